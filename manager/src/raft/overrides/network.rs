//! openraft's network over gRPC. The appends of a connection share a [`CallStream`], but each has its own deadline, so
//! that a dead link cannot block them. [`pipeline`] decides when the next call begins.
//!
//! ```text
//! heartbeats         own connection   deadline 2 s    decide whether a peer is reachable; wait for no fsync
//! votes              the same one     0.7 s           decide the same; wait for the fsync of the vote
//! entries            own connection   2.5 s and more  cut into batches that the link transmits in 0.2 s
//! snapshots          own connection   30 s per chunk
//! ```
//! Calls on the last two connections end early if heartbeats have not been answered for 4 s: the connection may be
//! dead. [`crate::raft::failover::open_connections`] keeps a follower's connections open, since a vote has no time to open one.

mod pipeline;

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, Stream, StreamExt as _};
use goat_core::model::ClusterId;
use goat_proto::v1;
use goat_proto::v1::raft_client::RaftClient;
use goat_raft_store::{LogStore, Member, SnapshotFile, TypeConfig};
use openraft::alias::{SnapshotOf, VoteOf};

use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use serde::Serialize;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::raft::machine::View;
use crate::raft::meters::WriteStages;
use crate::raft::transport::batch::BatchSize;
use crate::raft::transport::call_stream::{CallStream, WhenBusy};
use crate::raft::transport::leader_contact::LeaderContact;
use crate::raft::transport::message_codec;
use crate::raft::transport::peers::{Connection, Peers, Purpose};
use crate::raft::transport::reachability::PeerReachability;
use crate::raft::transport::wire_types::Candidacy;

/// openraft counts a call as failed at its hard limit, but does not end it. The call ends itself shortly before.
const BEFORE_HARD_LIMIT: Duration = Duration::from_millis(50);
/// Retry interval for an unreachable peer. A follower that returns must receive a message from the leader before its
/// election timeout, or it asks for votes.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Creates a [`Link`] to each peer.
#[derive(Debug, Clone)]
pub(crate) struct Network {
    pub id: u64,
    pub peers: Peers,
    pub cluster: ClusterId,
    pub reachability: PeerReachability,
    /// Has a manager's new address before the membership does.
    pub view: View,
    pub store: LogStore,
    pub stages: WriteStages,
    /// Notified when a voter has a longer log than this manager.
    pub contact: Arc<LeaderContact>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, member: &Member) -> Link {
        let address = self.address_of(target).unwrap_or_else(|| member.address.clone());
        Link { network: self.clone(), target, address, batch: BatchSize::default() }
    }
}

impl Network {
    fn address_of(&self, id: u64) -> Option<String> {
        // The directory is used because it does not take the state's lock.
        self.view.directory().address(id).map(str::to_owned)
    }
}

/// The connection to one peer.
#[derive(Debug, Clone)]
pub(crate) struct Link {
    pub network: Network,
    pub target: u64,
    pub address: String,
    pub(crate) batch: BatchSize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Call {
    /// An append without entries: a heartbeat, a probe, or a new commit index.
    Heartbeat,
    Append,
    Vote,
    PreVote,
    TransferLeader,
}

impl Call {
    const fn purpose(self) -> Purpose {
        match self {
            Self::Append => Purpose::Log,
            Self::Heartbeat | Self::Vote | Self::PreVote | Self::TransferLeader => Purpose::Raft,
        }
    }

    /// Whether the call has enough time to open a connection. openraft ends votes and transfers after the leader's
    /// lease, which is shorter. Their failure must not drop a connection that is still being opened.
    const fn may_open_connection(self) -> bool {
        matches!(self, Self::Heartbeat | Self::Append)
    }
}

/// A peer's reply with its timing.
struct Answer<T> {
    body: T,
    elapsed: Duration,
    /// The part of `elapsed` that the peer needed to handle the call.
    handled: Duration,
}

impl<T> Answer<T> {
    fn network_time(&self) -> Duration {
        self.elapsed.saturating_sub(self.handled)
    }
}

impl Link {
    pub fn message<T: Serialize>(&self, body: &T) -> Result<v1::RaftMessage, RPCError<TypeConfig>> {
        let payload = message_codec::encode(body).map_err(|error| NetworkError::new(&error))?;
        Ok(v1::RaftMessage {
            cluster_id: self.network.cluster.to_string(),
            to: self.target,
            from: self.network.id,
            payload: payload.into(),
            ..v1::RaftMessage::default()
        })
    }

    /// Sends a heartbeat or a vote, whose success decides whether the peer is reachable.
    async fn call<U>(
        &mut self,
        call: Call,
        body: &impl Serialize,
        timeout: Duration,
        decode: impl FnOnce(&v1::RaftMessage) -> Result<U, Status>,
    ) -> Result<U, RPCError<TypeConfig>> {
        let outcome = self.call_peer(call, body, timeout, decode).await;
        let reachability = &self.network.reachability;
        match outcome {
            Ok(answer) => {
                reachability.record_answer(self.target, &self.address, answer.network_time());
                Ok(answer.body)
            }
            Err(error) => {
                reachability.record_failure(self.target, &self.address, &error);
                self.look_up_address();
                Err(error)
            }
        }
    }

    fn look_up_address(&mut self) {
        if let Some(address) = self.network.address_of(self.target) {
            self.address = address;
        }
    }

    async fn call_peer<U>(
        &self,
        call: Call,
        body: &impl Serialize,
        timeout: Duration,
        decode: impl FnOnce(&v1::RaftMessage) -> Result<U, Status>,
    ) -> Result<Answer<U>, RPCError<TypeConfig>> {
        let message = self.message(body)?;
        let client = self.network.peers.raft_for(call.purpose(), &self.address);
        let Connection { id: connection, client, stream } = client.map_err(|error| Unreachable::new(&error))?;
        let since = Instant::now();
        let reply = tokio::select! {
            reply = tokio::time::timeout(timeout, send(client, &stream, call, message)) => {
                reply.map_err(|elapsed| Unreachable::new(&elapsed).into()).and_then(|reply| {
                    reply.map_err(|status| {
                        if status.code() == Code::FailedPrecondition {
                            self.network.reachability.record_refusal(self.target, &self.address, &status);
                        }
                        rpc_error(&status)
                    })
                })
            }
            () = self.network.reachability.wait_until_lost(self.target), if call == Call::Append => {
                Err(Unreachable::new(&PeerLost).into())
            }
        };
        let elapsed = since.elapsed();
        let answer = reply.and_then(|reply| {
            let body = decode(&reply).map_err(|status| NetworkError::new(&status))?;
            Ok(Answer { body, elapsed, handled: Duration::from_micros(reply.handled_us) })
        });
        if answer.is_err() && call.may_open_connection() {
            // The connection may be dead.
            self.network.peers.forget_failed(call.purpose(), &self.address, connection);
        }
        answer
    }

    async fn ask_for_vote(
        &mut self,
        call: Call,
        request: VoteRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let reply: VoteResponse<TypeConfig> = self
            .call(call, &Candidacy::new(&request), timeout_within(option), |reply| {
                message_codec::decode(&reply.payload)
            })
            .await?;
        if reply.last_log_id > request.last_log_id {
            self.network.contact.record_longer_log();
        }
        Ok(reply)
    }
}

async fn send(
    mut client: RaftClient<Channel>,
    stream: &CallStream,
    call: Call,
    message: v1::RaftMessage,
) -> Result<v1::RaftMessage, Status> {
    if matches!(call, Call::Heartbeat | Call::Append) {
        // A heartbeat must not fail because an earlier one is late.
        let when_busy = if call == Call::Append { WhenBusy::Queue } else { WhenBusy::Bypass };
        let client = &mut client;
        let open = |requests| async move { Ok(client.append_stream(requests).await?.into_inner().boxed()) };
        if let Some(reply) = stream.call(&message, when_busy, open).await? {
            return Ok(reply);
        }
    }
    let reply = match call {
        Call::Heartbeat | Call::Append => client.append(message).boxed(),
        Call::Vote => client.vote(message).boxed(),
        Call::PreVote => client.pre_vote(message).boxed(),
        Call::TransferLeader => client.transfer_leader(message).boxed(),
    };
    reply.await.map(Response::into_inner)
}

/// The peer has stopped answering heartbeats.
#[derive(Debug, thiserror::Error)]
#[error("the peer has not answered heartbeats for a while")]
pub(crate) struct PeerLost;

/// The timeout of a call that must end before openraft gives it up.
fn timeout_within(option: &RPCOption) -> Duration {
    let hard = option.hard_ttl();
    hard.saturating_sub(BEFORE_HARD_LIMIT).max(hard / 2)
}

pub(crate) fn rpc_error(status: &Status) -> RPCError<TypeConfig> {
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::FailedPrecondition => {
            Unreachable::new(status).into()
        }
        _ => NetworkError::new(status).into(),
    }
}

pub(crate) fn into_streaming(error: RPCError<TypeConfig>) -> StreamingError<TypeConfig> {
    match error {
        RPCError::Timeout(error) => error.into(),
        RPCError::Unreachable(error) => error.into(),
        RPCError::Network(error) => error.into(),
        RPCError::RemoteError(error) => NetworkError::new(&error).into(),
    }
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        self.append_batch(&request).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, pipeline::Appended>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        Box::pin(std::future::ready(Ok(pipeline::send_appends(self, input))))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_for_vote(Call::Vote, request, &option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.ask_for_vote(Call::PreVote, request, &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf<TypeConfig, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            closed = cancel => Err(closed.into()),
            answer = self.send_snapshot(vote, snapshot, &option) => answer,
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call(Call::TransferLeader, &request, timeout_within(&option), |reply| {
            message_codec::decode(&reply.payload)
        })
        .await
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_AFTER)))
    }
}
