//! The behaviour of openraft on which a manager relies, in the order of the table in `manager/src/raft/overrides.rs`.

use std::pin::pin;
use std::time::Duration;

use goat_raft_store::{Payload, TypeConfig};
use openraft::ServerState;
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::raft::{AppendEntriesRequest, AppendError, ConflictHint, TransferLeaderRequest, VoteRequest};
use tokio::time::{advance, timeout};

use crate::common::scripted::{HEARTBEAT_DEADLINE, LAST, Node, TICK, VOTE_DEADLINE, former_leader, unless_idle};
use crate::common::{Entry, LogId, Vote, log_id, put};

const LONG: Duration = Duration::from_secs(3_600);

fn append(prev_log_id: Option<LogId>, entries: Vec<Entry>) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest { vote: former_leader(), prev_log_id, entries, leader_commit: None }
}

async fn would_vote(node: &Node) -> bool {
    advance(TICK).await;
    node.raft.pre_vote(VoteRequest::new(Vote::new(2, 2), Some(log_id(1, LAST)))).await.unwrap().vote_granted
}

async fn end_lease(node: &Node) {
    node.raft.handle_transfer_leader(TransferLeaderRequest::new(former_leader(), 0, None)).await.unwrap().unwrap();
}

/// A follower whose disk does not finish the write of the entry after [`LAST`].
async fn follower_with_unsynced_entry() -> Node {
    let node = Node::follower().await;
    node.raft.append_entries(append(Some(log_id(1, LAST)), Vec::new())).await.unwrap().unwrap();
    node.disk.commit_permits.forget_permits(usize::MAX);
    let entry = append(Some(log_id(1, LAST)), vec![put(1, LAST + 1, "key=value")]);
    assert!(unless_idle(node.raft.append_entries(entry)).await.is_none(), "an entry is acknowledged before its fsync");
    node
}

#[tokio::test(start_paused = true)]
async fn elections_begin_only_on_request_and_have_the_shorter_timeout_as_their_deadline() {
    let mut node = Node::follower().await;
    assert!(timeout(LONG, node.votes.recv()).await.is_err());
    node.raft.trigger().elect(false).await.unwrap();
    assert_eq!(node.votes.recv().await.unwrap().deadline, VOTE_DEADLINE);
}

#[tokio::test(start_paused = true)]
async fn heartbeats_are_sent_only_on_request_and_have_their_interval_as_their_deadline() {
    let mut node = Node::leader().await;
    assert!(timeout(LONG, node.appends.recv()).await.is_err());
    node.raft.trigger().heartbeat().await.unwrap();
    let heartbeat = node.append().await;
    assert!(heartbeat.request.entries.is_empty());
    assert_eq!(heartbeat.deadline, HEARTBEAT_DEADLINE);
}

#[tokio::test(start_paused = true)]
async fn snapshots_are_taken_only_on_request() {
    let node = Node::leader().await;
    let wait = node.raft.wait(Some(LONG));
    let snapshot = async || wait.metrics(|metrics| metrics.snapshot.is_some(), "a snapshot").await.ok()?.snapshot;
    assert_eq!(snapshot().await, None);
    node.raft.trigger().snapshot().await.unwrap();
    assert_eq!(snapshot().await, Some(log_id(2, LAST + 1)));
}

#[tokio::test(start_paused = true)]
async fn a_transfer_to_nobody_ends_the_lease_and_does_nothing_else() {
    let mut node = Node::follower().await;
    assert!(!would_vote(&node).await, "the lease begins at the start");
    end_lease(&node).await;
    assert!(would_vote(&node).await);
    node.raft.append_entries(append(None, Vec::new())).await.unwrap().expect("the leader is still followed");

    assert!(timeout(LONG, node.votes.recv()).await.is_err());
    let role = node.raft.with_raft_state(|state| (state.server_state, *state.vote_ref())).await.unwrap();
    assert_eq!(role, (ServerState::Follower, former_leader()));
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_waits_only_for_the_entry_that_it_names() {
    let node = follower_with_unsynced_entry().await;
    let heartbeat = |index| unless_idle(node.raft.append_entries(append(Some(log_id(1, index)), Vec::new())));
    assert_eq!(heartbeat(LAST).await.expect("it is answered").unwrap(), Ok(Some(log_id(1, LAST))));
    assert!(heartbeat(LAST + 1).await.is_none());
}

#[tokio::test(start_paused = true)]
async fn an_append_of_nothing_is_answered_by_the_vote_alone() {
    let node = follower_with_unsynced_entry().await;
    let ask = |vote| unless_idle(node.raft.append_entries(AppendEntriesRequest { vote, ..append(None, Vec::new()) }));
    assert_eq!(ask(former_leader()).await.expect("it is answered").unwrap(), Ok(None));
    let deposed = ask(Vote::new_committed(0, 2)).await.expect("it is answered").unwrap();
    assert_eq!(deposed, Err(AppendError::HigherVote(former_leader())));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_has_begun_a_transfer_sends_no_heartbeat_and_stays_the_leader() {
    let mut node = Node::leader().await;
    node.raft.trigger().transfer_leader(2).await.unwrap();
    advance(LONG).await;
    node.raft.trigger().heartbeat().await.unwrap();
    assert!(timeout(LONG, node.appends.recv()).await.is_err());
    assert_eq!(node.raft.with_raft_state(|state| state.server_state).await.unwrap(), ServerState::Leader);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_begins_with_its_own_entry_and_follows_a_hint() {
    let mut node = Node::elected().await;
    let first = node.append().await;
    assert_eq!(first.request.prev_log_id, Some(log_id(1, LAST)));
    assert_eq!(first.request.last_log_id(), Some(log_id(2, LAST + 1)));

    let end = log_id(1, LAST - 7);
    first.answer(Err(AppendError::Conflict { log_id: log_id(1, LAST), hint: Some(ConflictHint::new(vec![end])) }));
    let second = node.append().await;
    assert_eq!(second.request.prev_log_id, Some(end));
    assert_eq!(second.request.last_log_id(), Some(log_id(2, LAST + 1)));
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_lags_hints_at_the_end_of_its_log() {
    let node = Node::follower().await;
    let result = node.raft.append_entries(append(Some(log_id(1, LAST + 7)), Vec::new())).await.unwrap();
    let Err(AppendError::Conflict { hint: Some(hint), .. }) = result else { panic!("{result:?}") };
    assert_eq!(hint.log_ids.last(), Some(&log_id(1, LAST)));
}

#[tokio::test(start_paused = true)]
async fn an_answer_confirms_no_read_that_began_after_its_request() {
    let mut node = Node::leader().await;
    let raft = node.raft.clone();
    let write = || raft.client_write_ff(Payload("key=value".into()), None);
    write().await.unwrap();
    let first = node.append().await;
    write().await.unwrap();
    let earlier = node.append().await;

    advance(TICK).await;
    let mut read = pin!(raft.get_read_log_id(LinearizerOption::new(Some(Duration::ZERO), true)));
    assert!(unless_idle(&mut read).await.is_none());
    let heartbeat = node.append().await;
    // The report of this commit is sent after the read began, and ends with the same entry as `earlier`.
    first.accept();
    let report = node.append().await;
    assert_eq!(report.request.last_log_id(), earlier.request.last_log_id());

    earlier.accept();
    assert!(unless_idle(&mut read).await.is_none());
    heartbeat.accept();
    unless_idle(&mut read).await.expect("the heartbeat confirms the read").unwrap();
}
