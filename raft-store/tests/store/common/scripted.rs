//! One real Raft node, manager 1 of three, whose peers are played by the test. Its own timers are off, as in a manager.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, Stream, StreamExt as _};
use goat_raft_store::{Member, SnapshotFile, TypeConfig};
use openraft::alias::SnapshotOf;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
use openraft::{Config, SnapshotPolicy};
use tempfile::TempDir;
use tokio::sync::{mpsc, oneshot};

use super::cluster::Raft;
use super::disk::{MemoryDisk, Tables};
use super::{KeyValueMachine, Vote, membership, put};

/// Longer than the lease, which `Config::validate` would refuse.
pub const HEARTBEAT_DEADLINE: Duration = Duration::from_millis(2_000);
pub const VOTE_DEADLINE: Duration = Duration::from_millis(699);
/// The resolution of tokio's clock.
pub const TICK: Duration = Duration::from_millis(1);
/// The index of the last entry at the start. All entries are of term 1.
pub const LAST: u64 = 1_000;
/// The peer that the test plays. The other one never answers.
const PEER: u64 = 2;
const MAX_IN_FLIGHT: usize = 16;

/// A call to the peer. It never ends unless it is answered.
pub struct Call<Q, A> {
    pub request: Q,
    pub deadline: Duration,
    reply: oneshot::Sender<A>,
}

pub type AppendCall = Call<AppendEntriesRequest<TypeConfig>, AppendResult<TypeConfig>>;
pub type VoteCall = Call<VoteRequest<TypeConfig>, VoteResponse<TypeConfig>>;

impl<Q, A> Call<Q, A> {
    pub fn answer(self, answer: A) {
        assert!(self.reply.send(answer).is_ok(), "Raft has dropped its call");
    }
}

impl AppendCall {
    pub fn accept(self) {
        let last = self.request.last_log_id();
        self.answer(Ok(last));
    }
}

#[derive(Clone)]
struct Link {
    target: u64,
    appends: mpsc::UnboundedSender<AppendCall>,
    votes: mpsc::UnboundedSender<VoteCall>,
}

async fn call<Q, A>(
    target: u64,
    calls: mpsc::UnboundedSender<Call<Q, A>>,
    request: Q,
    option: RPCOption,
) -> Result<A, RPCError<TypeConfig>> {
    let (reply, answer) = oneshot::channel();
    if target == PEER
        && calls.send(Call { request, deadline: option.hard_ttl(), reply }).is_ok()
        && let Ok(answer) = answer.await
    {
        return Ok(answer);
    }
    std::future::pending().await
}

impl RaftNetworkFactory<TypeConfig> for Link {
    type Network = Self;

    async fn new_client(&mut self, target: u64, _: &Member) -> Self {
        Self { target, ..self.clone() }
    }
}

type Appended = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotFile;

    async fn append_entries(&mut self, request: AppendEntriesRequest<TypeConfig>, option: RPCOption) -> Appended {
        call(self.target, self.appends.clone(), request, option).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Appended>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let calls = input.map(move |request| call(self.target, self.appends.clone(), request, option.clone()));
        std::future::ready(Ok(calls.buffered(MAX_IN_FLIGHT).boxed())).boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        call(self.target, self.votes.clone(), request, option).await
    }

    async fn full_snapshot(
        &mut self,
        _: Vote,
        _: SnapshotOf<TypeConfig, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        Err(cancel.await.into())
    }
}

pub struct Node {
    pub raft: Raft,
    pub disk: Arc<MemoryDisk>,
    pub appends: mpsc::UnboundedReceiver<AppendCall>,
    pub votes: mpsc::UnboundedReceiver<VoteCall>,
    _dir: TempDir,
}

/// The leader that the node has followed before its start.
pub fn former_leader() -> Vote {
    Vote::new_committed(1, 3)
}

impl Node {
    pub async fn follower() -> Self {
        let disk = MemoryDisk::new(Tables::default());
        let (dir, mut log, machine) = disk.open(KeyValueMachine::default()).unwrap();
        log.save_vote(&former_leader()).await.unwrap();
        let entries = std::iter::once(membership(1, 0)).chain((1..=LAST).map(|index| put(1, index, "key=value")));
        log.blocking_append(entries.collect::<Vec<_>>()).await.unwrap();
        let config = Config {
            heartbeat_interval: HEARTBEAT_DEADLINE.as_millis() as u64,
            enable_heartbeat: false,
            election_timeout_min: VOTE_DEADLINE.as_millis() as u64,
            election_timeout_max: VOTE_DEADLINE.as_millis() as u64 + 1,
            enable_elect: false,
            snapshot_policy: SnapshotPolicy::Never,
            ..Config::default()
        };
        let (append_sender, appends) = mpsc::unbounded_channel();
        let (vote_sender, votes) = mpsc::unbounded_channel();
        let link = Link { target: 0, appends: append_sender, votes: vote_sender };
        let raft = Raft::new(1, Arc::new(config), link, log, machine).await.unwrap();
        Self { raft, disk, appends, votes, _dir: dir }
    }

    /// A node that has just won the election of term 2.
    pub async fn elected() -> Self {
        let mut node = Self::follower().await;
        node.raft.trigger().elect(false).await.unwrap();
        let call = node.votes.recv().await.unwrap();
        let granted = VoteResponse::new(call.request.vote, None, true);
        call.answer(granted);
        node
    }

    /// A leader whose peer has all entries.
    pub async fn leader() -> Self {
        let mut node = Self::elected().await;
        while let Some(call) = unless_idle(node.appends.recv()).await {
            call.unwrap().accept();
        }
        node
    }

    /// The next append to the peer.
    pub async fn append(&mut self) -> AppendCall {
        unless_idle(self.appends.recv()).await.flatten().expect("Raft sends an append")
    }
}

/// `None` if all tasks wait before `work` has ended. The clock must be paused.
pub async fn unless_idle<T>(work: impl Future<Output = T>) -> Option<T> {
    // On a paused clock, Raft learns of a completed write one tick late.
    tokio::time::timeout(5 * TICK, work).await.ok()
}
