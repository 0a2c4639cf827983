//! Leadership transfer, on request and before a planned stop.

use std::time::Duration;

use openraft::type_config::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::raft::proposer::Error;
use crate::raft::{Group, Leader};

/// The last term in which this manager has begun a transfer, and the time by which its successor should lead.
///
/// From the start of a transfer, Raft takes no write and sends no heartbeat in that term. If the successor does not campaign, only an
/// election ends that, and only silence causes one.
#[derive(Debug, Default)]
pub(crate) struct Resignation(Mutex<Option<(u64, Instant)>>);

impl Resignation {
    /// A repeated transfer keeps the first deadline.
    fn record(&self, term: u64, deadline: Instant) {
        let mut last = self.0.lock();
        if last.is_none_or(|(last_term, _)| last_term < term) {
            *last = Some((term, deadline));
        }
    }

    /// Whether the leader of this term must be silent, since nobody has taken over in time.
    pub(crate) fn is_overdue(&self, term: u64) -> bool {
        self.0.lock().is_some_and(|(last_term, deadline)| last_term == term && deadline <= Instant::now())
    }
}

/// The reachable voter with the longest matching log.
fn choose_successor(
    voters: impl Iterator<Item = u64>,
    is_reached: impl Fn(&u64) -> bool,
    matched_index: impl Fn(&u64) -> Option<u64>,
) -> Option<u64> {
    voters.filter(is_reached).max_by_key(matched_index)
}

/// The reachable voter with the longest matching log, except this manager. `None` if no other voter is reachable: a
/// transfer to an unreachable manager would leave the group without a leader until its election timers expire.
pub fn best_successor(group: &Group) -> Option<u64> {
    let reachability = &group.network().reachability;
    group.with_metrics(|metrics| {
        let replication = metrics.replication.as_ref();
        let matched =
            |id: &u64| replication.and_then(|progress| progress.get(id).copied().flatten()).map(|log_id| log_id.index);
        let others = metrics.membership_config.membership().voter_ids().filter(|id| *id != group.id());
        choose_successor(others, |id| reachability.stats(*id).is_reached, matched)
    })
}

/// Makes manager `to` the leader; this manager must lead. Returns the new leader, which may be another manager than
/// `to`.
pub async fn transfer_leadership(group: &Group, to: u64, timeout: Duration) -> Result<Leader, Error> {
    let deadline = Instant::now() + timeout;
    let mut metrics = group.metrics();
    if to != group.id() {
        let term = group.with_metrics(|metrics| metrics.current_term);
        let trigger = group.raft().trigger();
        trigger.transfer_leader(to).await.map_err(|fatal_error| Error::Stopped(fatal_error.to_string()))?;
        group.resignation().record(term, Instant::now() + group.network().contact.vote_deadline());
    }
    loop {
        if let Some(leader) = group.leader().filter(|leader| leader.id == to || !leader.is_self) {
            return Ok(leader);
        }
        match tokio::time::timeout_at(deadline, metrics.changed()).await {
            Ok(Ok(())) => {}
            Ok(Err(closed)) => return Err(Error::Stopped(format!("{closed:?}"))),
            Err(_) => return Err(Error::NoLeader),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_resignation_is_overdue_only_in_its_term_and_from_its_first_deadline() {
        let (resignation, second) = (Resignation::default(), Duration::from_secs(1));
        resignation.record(2, Instant::now() + second);
        assert!(!resignation.is_overdue(2));
        tokio::time::advance(second).await;
        resignation.record(2, Instant::now() + second);
        assert_eq!([2, 3].map(|term| resignation.is_overdue(term)), [true, false]);
    }

    #[test]
    fn leadership_goes_to_the_reachable_voter_with_the_longest_log() {
        let matched = |id: &u64| [None, None, Some(8), Some(9), Some(7), Some(9)][*id as usize];
        // In an idle cluster, a dead voter's log is as long as the others'.
        assert_eq!(choose_successor([2, 3, 4, 5].into_iter(), |id| *id != 5, matched), Some(3));
        assert_eq!(choose_successor([2, 4].into_iter(), |_| true, matched), Some(2));
        assert_eq!(choose_successor([2, 3].into_iter(), |_| false, matched), None);
    }
}
