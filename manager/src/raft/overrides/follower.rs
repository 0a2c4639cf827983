//! A follower's side of appends: each one that it accepts resets the election timer.

use goat_raft_store::TypeConfig;
use goat_system::clock;
use openraft::RaftState;
use openraft::alias::VoteOf;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::sync::oneshot;

use crate::raft::Group;

type Vote = VoteOf<TypeConfig>;

/// Handles a leader's append.
pub(crate) async fn append(
    group: &Group,
    request: AppendEntriesRequest<TypeConfig>,
) -> Result<AppendResult<TypeConfig>, RaftError<TypeConfig>> {
    let leader = request.vote;
    record_contact(group, &leader);
    let result = group.raft().append_entries(request).await?;
    if result.is_ok() {
        record_contact(group, &leader);
        group.record_leader_contact();
    }
    Ok(result)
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
