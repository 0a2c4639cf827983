//! A follower's side of appends.
//!
//! openraft answers an append when everything that the follower has accepted is durable, even if the append has no
//! entries. A heartbeat would then wait for the fsync of earlier entries. But its answer claims less: the follower
//! follows this leader, and its log is durable up to the entry that the heartbeat names. If an earlier answer already
//! claimed that much, the heartbeat is answered as soon as Raft has handled it.

use goat_raft_store::TypeConfig;
use goat_system::clock;
use openraft::RaftState;
use openraft::alias::{LogIdOf, VoteOf};
use openraft::entry::RaftEntry as _;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::raft::Group;

type Vote = VoteOf<TypeConfig>;
type LogId = LogIdOf<TypeConfig>;

/// The position up to which this manager has confirmed to a leader that its log is durable.
#[derive(Debug, Default)]
pub(crate) struct Acknowledged(Mutex<Option<(Vote, Option<LogId>)>>);

impl Acknowledged {
    fn covers(&self, leader: &Vote, entry: Option<LogId>) -> bool {
        self.0.lock().is_some_and(|(vote, upto)| vote == *leader && entry <= upto)
    }

    fn record(&self, leader: Vote, upto: Option<LogId>) {
        let mut acknowledged = self.0.lock();
        let earlier = acknowledged.filter(|(vote, _)| *vote == leader).and_then(|(_, upto)| upto);
        *acknowledged = Some((leader, upto.max(earlier)));
    }
}

/// Handles a leader's append. See the module about when it is answered.
pub(crate) async fn append(
    group: &Group,
    request: AppendEntriesRequest<TypeConfig>,
) -> Result<AppendEntriesResponse<TypeConfig>, RaftError<TypeConfig>> {
    let (leader, previous) = (request.vote, request.prev_log_id);
    let last = request.entries.last().map(|entry| entry.log_id()).or(previous);
    let is_answered_early = request.entries.is_empty() && group.acknowledged().covers(&leader, previous);
    record_contact(group, &leader);
    let mut durable = std::pin::pin!(group.raft().append_entries(request));
    let reply = if is_answered_early {
        tokio::select! {
            // `biased`: Raft must receive the append before the question about its vote.
            biased;
            reply = &mut durable => reply?,
            follows = follows(group, leader) => match follows {
                true => AppendEntriesResponse::Success,
                false => durable.await?,
            },
        }
    } else {
        durable.await?
    };
    if matches!(reply, AppendEntriesResponse::Success) {
        record_contact(group, &leader);
        group.record_leader_contact();
        if !is_answered_early {
            group.acknowledged().record(leader, last);
        }
    }
    Ok(reply)
}

/// Whether Raft's vote is for this leader, after Raft has handled everything that was sent to it before this call.
pub(crate) async fn follows(group: &Group, leader: Vote) -> bool {
    // `with_raft_state` logs an error if its caller has stopped waiting.
    let (answer, follows) = oneshot::channel();
    let question = move |state: &RaftState<TypeConfig>| {
        let _ = answer.send(*state.vote_ref() == leader);
    };
    group.raft().external_request(question).await.is_ok() && follows.await.unwrap_or(false)
}

/// Resets the election timer if the sender is the leader that this manager follows.
fn record_contact(group: &Group, leader: &Vote) {
    let follows = group.with_metrics(|metrics| metrics.vote == *leader);
    if follows {
        group.network().contact.record(*leader, clock::boot_ms());
    }
}

#[cfg(test)]
mod tests {
    use openraft::impls::leader_id_std::LeaderId;
    use openraft::vote::RaftLeaderId as _;

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(LeaderId::new(term, 1).to_committed(), index)
    }

    #[test]
    fn only_entries_durable_under_the_same_leader_are_acknowledged_early() {
        let acknowledged = Acknowledged::default();
        let (first, second) = (Vote::new_committed(1, 1), Vote::new_committed(2, 2));
        assert!(!acknowledged.covers(&first, None));
        acknowledged.record(first, Some(id(1, 7)));
        assert!(acknowledged.covers(&first, None) && acknowledged.covers(&first, Some(id(1, 7))));
        assert!(!acknowledged.covers(&first, Some(id(1, 8))));
        assert!(!acknowledged.covers(&second, Some(id(1, 7))), "another leader may have cut the log");
        acknowledged.record(first, Some(id(1, 5)));
        assert!(acknowledged.covers(&first, Some(id(1, 7))), "answers may overtake each other");
        acknowledged.record(second, Some(id(1, 3)));
        assert!(!acknowledged.covers(&first, None) && !acknowledged.covers(&second, Some(id(1, 7))));
    }
}
