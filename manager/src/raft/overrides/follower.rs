//! A follower's side of appends: each one that it accepts resets the election timer.

use goat_raft_store::TypeConfig;
use goat_system::clock;
use openraft::alias::VoteOf;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendResult};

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

/// Resets the election timer if the sender is the leader that this manager follows.
fn record_contact(group: &Group, leader: &Vote) {
    let follows = group.with_metrics(|metrics| metrics.vote == *leader);
    if follows {
        group.network().contact.record(*leader, clock::boot_ms());
    }
}
