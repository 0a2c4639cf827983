//! Decides whether this manager may still take part: it may have been removed while it was stopped, or run on an old
//! copy of its disk.
//!
//! A manager that has acknowledged entries and then returns without them must not vote again: it could elect a leader
//! that misses those entries. A manager that lost its whole directory has also lost its id, and joins again under a new
//! one.

use std::time::Duration;

use futures::future::join_all;
use goat_proto::v1::ProgressReply;

use super::transport::peers::{Peers, fetch_progress};
use crate::raft::manager_identity::KnownPeers;

/// Time to wait for the other managers. None of them has to answer: without them, this manager may be needed for a
/// quorum. Opening a connection takes three round trips of up to 300 ms, and the request takes one more.
const REPLY_TIMEOUT: Duration = Duration::from_millis(1_500);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "this manager (number {id}) was removed from cluster {cluster}. Its data directory {dir} can no longer be used: \
         to let this machine take part again, empty the directory and run `goat-manager join`, which assigns a new \
         number"
    )]
    Removed { id: u64, cluster: String, dir: String },
    #[error(
        "the data directory {dir} is an old copy: its log ends at {last}, and this manager (number {id}) had \
         acknowledged everything up to {matched}. With it, acknowledged changes could be lost. Put the newest directory \
         back; or remove this manager with `goatctl manager rm`, empty the directory and let it join again"
    )]
    OldDisk { id: u64, dir: String, last: u64, matched: u64 },
}

/// The end of this manager's log and its last vote, as they are on disk.
#[derive(Debug, Clone, Copy)]
pub struct LocalLog {
    pub last_index: u64,
    pub vote_term: u64,
}

/// Asks the other managers before Raft starts.
pub async fn check(known_peers: &KnownPeers, peers: &Peers, own: LocalLog) -> Result<(), Error> {
    let asked = known_peers
        .others
        .iter()
        .map(|address| tokio::time::timeout(REPLY_TIMEOUT, fetch_progress(peers, known_peers.id, address)));
    let mut replies = join_all(asked).await.into_iter().filter_map(|asked| asked.ok().flatten());
    replies.try_for_each(|reply| check_reply(known_peers, own, &reply))
}

/// Checks the reply of one other manager.
fn check_reply(known_peers: &KnownPeers, own: LocalLog, reply: &ProgressReply) -> Result<(), Error> {
    let LocalLog { last_index: last, vote_term } = own;
    let KnownPeers { id, cluster, dir, .. } = known_peers;
    // Another cluster may run at the peer's address by now.
    if reply.cluster_id != *cluster {
        return Ok(());
    }
    if reply.is_caller_removed {
        return Err(Error::Removed { id: *id, cluster: cluster.clone(), dir: dir.clone() });
    }
    // A leader whose term this manager has left behind by a later vote may have replicated entries that a later leader
    // dropped.
    let is_deposed = reply.term < vote_term;
    if reply.caller_matched_index > last && !is_deposed {
        return Err(Error::OldDisk { id: *id, dir: dir.clone(), last, matched: reply.caller_matched_index });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known_peers() -> KnownPeers {
        KnownPeers { id: 2, cluster: "c".into(), dir: "/d".into(), others: Vec::new() }
    }

    fn reply(term: u64, caller_matched_index: u64) -> ProgressReply {
        ProgressReply { cluster_id: "c".into(), term, caller_matched_index, ..ProgressReply::default() }
    }

    #[test]
    fn a_deposed_leader_does_not_prove_that_a_disk_is_old() {
        let check = |reply| check_reply(&known_peers(), LocalLog { last_index: 105, vote_term: 7 }, &reply);
        assert!(matches!(check(reply(7, 110)), Err(Error::OldDisk { last: 105, matched: 110, .. })));
        check(reply(7, 105)).expect("the log contains everything that was acknowledged");
        check(reply(6, 110)).expect("a later leader has dropped the entries after 105");
    }

    #[test]
    fn only_a_manager_of_the_same_cluster_can_report_a_removal() {
        let check = |reply| check_reply(&known_peers(), LocalLog { last_index: 5, vote_term: 1 }, &reply);
        let removed = ProgressReply { is_caller_removed: true, ..reply(1, 0) };
        assert!(matches!(check(removed.clone()), Err(Error::Removed { id: 2, .. })));
        check(ProgressReply { cluster_id: "other".into(), ..removed }).expect("the reply is from another cluster");
    }
}
