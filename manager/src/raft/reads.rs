//! Linearizable reads from any manager: the leader returns the index up to which the log must be applied.

use std::time::Duration;

use goat_proto::v1::ReadIndexRequest;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use tokio::time::Instant;

use super::coalescer::Coalescer;
use super::proposer::{COMMIT_TIMEOUT, Error, FORWARDING_TIME};
use super::timing::HEARTBEAT_TIMEOUT;
use super::{Group, LEADER_WAIT, Leader};

/// A read waits for the heartbeat in flight and for another one.
const READ_INDEX_TIMEOUT: Duration = HEARTBEAT_TIMEOUT.saturating_add(Duration::from_millis(500));

/// Concurrent reads share a read index.
pub(super) type Batches = Coalescer<(), Result<u64, Error>>;

/// Returns when this manager's view contains everything that was acknowledged before the call.
pub async fn linearize(group: &Group) -> Result<(), Error> {
    let deadline = Instant::now() + LEADER_WAIT;
    let index = loop {
        let shared = group.clone();
        let send = |reads: Vec<()>| async move { vec![read_index(&shared).await; reads.len()] };
        let result = group.shared_calls().read_indexes.call(group.tasks(), (), send).await;
        match result.unwrap_or_else(|| Err(Error::Stopped("this manager is stopping".into()))) {
            Ok(index) => break index,
            Err(error @ Error::Stopped(_)) => return Err(error),
            Err(error) if Instant::now() >= deadline => return Err(error),
            Err(_) => group.wait_for_leader_change(deadline - LEADER_WAIT).await,
        }
    };
    let mut applied = group.view().applied();
    let caught_up = async { applied.wait_for(|applied| *applied >= index).await.map(drop) };
    let caught_up = tokio::time::timeout(COMMIT_TIMEOUT, caught_up).await;
    match caught_up {
        Ok(Ok(())) => Ok(()),
        Ok(Err(closed)) => Err(Error::Stopped(closed.to_string())),
        Err(_) => Err(Error::Behind { applied: *applied.borrow(), needed: index }),
    }
}

async fn read_index(group: &Group) -> Result<u64, Error> {
    match group.leader() {
        None => Err(Error::NoLeader),
        Some(leader) if leader.is_self => local_read_index(group).await,
        Some(leader) => tokio::select! {
            result = remote_read_index(group, &leader) => result,
            () = group.wait_until_replaced(&leader) => Err(Error::NotLeader),
        },
    }
}

/// The index that a linearizable read has to wait for. This manager must be the leader, and a majority confirms
/// that after the call began.
pub async fn local_read_index(group: &Group) -> Result<u64, Error> {
    // An earlier acknowledgement does not count: a majority has to answer a heartbeat that is sent from now on.
    let fresh = LinearizerOption::new(Some(Duration::ZERO), true).with_wait_timeout(READ_INDEX_TIMEOUT);
    let read = group.raft().get_read_log_id(fresh);
    match tokio::time::timeout(READ_INDEX_TIMEOUT, read).await {
        Err(_) => Err(Error::NoQuorum),
        Ok(Ok((read, _))) => Ok(read.index()),
        Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_)))) => Err(Error::NotLeader),
        Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) => Err(Error::NoQuorum),
        Ok(Err(RaftError::Fatal(fatal))) => Err(Error::Stopped(fatal.to_string())),
    }
}

async fn remote_read_index(group: &Group, leader: &Leader) -> Result<u64, Error> {
    let mut client = group.peers().raft(&leader.address).map_err(|_| Error::NoLeader)?;
    match tokio::time::timeout(
        READ_INDEX_TIMEOUT + FORWARDING_TIME,
        client.read_index(ReadIndexRequest { to: leader.id }),
    )
    .await
    {
        Ok(Ok(reply)) => Ok(reply.into_inner().index),
        Ok(Err(_)) => Err(Error::NotLeader),
        Err(_) => Err(Error::NoQuorum),
    }
}
