//! Keeps a follower's connections to the other voters open.
//!
//! A vote has less time than the leader's lease (0.7 s), but TCP and TLS take three round trips: 0.9 s at the longest
//! supported one. Without this, only the leader has connections, and no other manager can be elected on slow links.

use std::time::Duration;

use futures::future::join_all;
use goat_proto::v1::ProgressRequest;
use goat_raft_store::Member;
use openraft::ServerState;
use openraft::network::RaftNetworkFactory as _;
use tokio::time::{Instant, timeout};

use crate::raft::Raft;
use crate::raft::overrides::network::{Link, Network};
use crate::raft::overrides::roles::RoleWatch;
use crate::raft::timing::OPEN_CONNECTION_TIMEOUT;
use crate::raft::transport::peers::Purpose;

/// Pause between two checks of all connections. A manager that has started again is connected soon after it.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The leader is checked less often: an election needs the connections to the others.
const CHECKS_PER_LEADER_CHECK: u32 = 5;
/// The connections that an election needs: for votes, for the new leader's first entry, and for the first forwarded write.
const PURPOSES: [Purpose; 3] = [Purpose::Raft, Purpose::Log, Purpose::Requests];

/// Checks the connections, and opens missing ones, until it is cancelled or Raft stops. A leader's heartbeats and entries
/// do the same.
pub(crate) async fn run(raft: Raft, network: Network) {
    let mut roles = RoleWatch::new(&raft);
    for number in (0..CHECKS_PER_LEADER_CHECK).cycle() {
        let (is_leader, leader, membership) = {
            let metrics = roles.current();
            (metrics.state == ServerState::Leader, metrics.current_leader, metrics.membership_config.clone())
        };
        if !is_leader {
            let membership = membership.membership();
            let others =
                membership.voter_ids().filter(|voter| *voter != network.id && (number == 0 || Some(*voter) != leader));
            let others = others.filter_map(|voter| Some((voter, membership.get_node(&voter)?.clone())));
            check_all(&network, others).await;
        }
        if let Ok(Err(_)) = timeout(CHECK_INTERVAL, roles.changed()).await {
            return;
        }
    }
}

async fn check_all(network: &Network, others: impl Iterator<Item = (u64, Member)>) {
    let checks = others.flat_map(|(id, member)| PURPOSES.map(|purpose| (id, member.clone(), purpose)));
    let checks = checks.map(|(id, member, purpose)| async move {
        let link = network.clone().new_client(id, &member).await;
        check(&link, purpose).await;
    });
    join_all(checks).await;
}

/// Makes a call that changes nothing. If it fails, the connection may be dead, and the next check opens another one.
async fn check(link: &Link, purpose: Purpose) {
    let peers = &link.network.peers;
    // An invalid address is reported when a message is sent to it.
    let Ok(mut connection) = peers.raft_for(purpose, &link.address) else { return };
    let (call, began) = (connection.client.progress(ProgressRequest { from: link.network.id }), Instant::now());
    match timeout(OPEN_CONNECTION_TIMEOUT, call).await {
        Ok(Ok(_)) => link.network.reachability.record_round_trip(link.target, began.elapsed()),
        _ => peers.forget_failed(purpose, &link.address, connection.id),
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::Arc;

    use goat_core::model::ClusterId;
    use goat_raft_store::TypeConfig;
    use goat_tls::Transport;
    use openraft::alias::VoteOf;
    use openraft::network::{RPCOption, RaftNetworkV2 as _};
    use openraft::raft::{AppendEntriesRequest, VoteRequest};
    use tempfile::TempDir;

    use super::*;
    use crate::raft::machine::{Machine, View};
    use crate::raft::timing::ElectionTiming;
    use crate::raft::transport::leader_contact::LeaderContact;
    use crate::raft::transport::peers::{ChannelId, Peers};
    use crate::raft::transport::reachability::PeerReachability;

    const TIMING: ElectionTiming = ElectionTiming { shortest_ms: 300, lease_ms: 700, spread_ms: 200 };

    fn network(dir: &TempDir) -> Network {
        let options = goat_raft_store::Options { dir: dir.path().into(), ..Default::default() };
        let (store, _) = goat_raft_store::open(options, Machine::new(View::new())).expect("an empty directory opens");
        Network {
            store,
            stages: Default::default(),
            id: 1,
            peers: Peers::new(Transport::plaintext(), None),
            cluster: ClusterId::from_bits(1),
            reachability: PeerReachability::default(),
            view: View::new(),
            contact: Arc::new(LeaderContact::new(TIMING)),
        }
    }

    /// A manager that accepts connections but does not answer, as if it were far away.
    fn distant_manager() -> (TcpListener, Member) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
        listener.set_nonblocking(true).expect("the listener is open");
        let address = listener.local_addr().expect("the listener is open").to_string();
        (listener, Member { name: "m2".into(), address })
    }

    fn connection(link: &Link) -> ChannelId {
        link.network.peers.raft_for(Purpose::Raft, &link.address).expect("the address is valid").id
    }

    #[tokio::test(start_paused = true)]
    async fn connections_for_votes_and_entries_are_opened_before_an_election() {
        let (listener, member) = distant_manager();
        let dir = TempDir::new().expect("a temporary directory");
        check_all(&network(&dir), [(2, member)].into_iter()).await;
        for purpose in PURPOSES {
            assert!(listener.accept().is_ok(), "no connection for {purpose:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_connection_to_a_fast_peer_is_replaced_before_a_commit_times_out() {
        let (_listener, member) = distant_manager();
        let dir = TempDir::new().expect("a temporary directory");
        let mut link = network(&dir).new_client(2, &member).await;
        link.network.reachability.record_append(2, Duration::from_millis(3));
        let connection =
            |link: &Link| link.network.peers.raft_for(Purpose::Log, &link.address).expect("it is valid").id;
        let (silent, began) = (connection(&link), Instant::now());
        let entries = vec![openraft::entry::RaftEntry::new_blank(openraft::testing::log_id::<TypeConfig>(1, 1, 0))];
        let vote = VoteOf::<TypeConfig>::new_committed(1, 1);
        let append = AppendEntriesRequest { vote, prev_log_id: None, entries, leader_commit: None };
        link.append_batch(&append).await.expect_err("the peer does not answer");
        assert_eq!(began.elapsed().as_secs(), OPEN_CONNECTION_TIMEOUT.as_secs());
        assert_ne!(connection(&link), silent);
    }

    #[tokio::test(start_paused = true)]
    async fn a_vote_that_times_out_does_not_drop_a_connection_that_is_being_opened() {
        let (_listener, member) = distant_manager();
        let dir = TempDir::new().expect("a temporary directory");
        let mut link = network(&dir).new_client(2, &member).await;
        let opening = connection(&link);
        let vote = VoteOf::<TypeConfig>::new(2, 1);
        let option = RPCOption::new(Duration::from_millis(699));
        link.pre_vote(VoteRequest::new(vote, None), option.clone()).await.expect_err("the peer does not answer");
        link.vote(VoteRequest::new(vote, None), option.clone()).await.expect_err("the peer does not answer");
        assert_eq!(connection(&link), opening);

        let heartbeat = AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        link.append_entries(heartbeat, option).await.expect_err("the peer does not answer");
        assert_ne!(connection(&link), opening, "a heartbeat waits long enough to show that the connection is dead");
    }
}
