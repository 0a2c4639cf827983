//! The gRPC service for the other managers: Raft's messages, and requests that followers forward to the leader.

use std::time::Instant;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use goat_core::codec;
use goat_core::state::command::Command;
use goat_proto::v1::raft_server::Raft as RaftService;
use goat_proto::v1::{
    FindCallerReply, FindCallerRequest, ProgressReply, ProgressRequest, ProposeReply, RaftMessage, ReadIndexReply,
    ReadIndexRequest, SnapshotChunk, WatchProcessReply, WatchProcessRequest,
};
use goat_raft_store::{IncomingSnapshot, TypeConfig};
use goat_tls::Caller;
use openraft::alias::{SnapshotMetaOf, SnapshotOf, VoteOf};
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::group_cell::GroupCell;
use super::overrides::{election, follower};
use super::proposer::{COMMIT_TIMEOUT, forwarding};
use super::transport::call_stream::{MAX_PENDING, Replies};
use super::transport::message_codec;
use super::transport::wire_types::{AppendReply, Candidacy};
use super::{Group, own_address, reads};
use crate::rpc::Reply;

/// The service. Until this manager belongs to a group, it only reports its progress.
#[derive(Debug, Clone)]
pub struct Service {
    pub group_cell: GroupCell,
    /// Cancelled when this manager stops.
    pub stop: CancellationToken,
}

impl Service {
    fn group(&self) -> Result<Group, Status> {
        self.group_cell.group().ok_or_else(|| Status::unavailable("this manager has not joined its group yet"))
    }

    /// Decodes a message. Refuses one for another manager or from another cluster.
    fn decode_message<T: DeserializeOwned>(
        &self,
        caller: Option<Caller>,
        message: &RaftMessage,
    ) -> Result<(Group, T), Status> {
        let group = self.group()?;
        check_certificate(caller, message)?;
        check_sender(&group, message)?;
        let body = message_codec::decode(&message.payload)?;
        Ok((group, body))
    }

    fn decode_candidacy(
        &self,
        caller: Option<Caller>,
        message: &RaftMessage,
    ) -> Result<(Group, VoteRequest<TypeConfig>), Status> {
        let (group, candidacy) = self.decode_message::<Candidacy>(caller, message)?;
        let request = candidacy.into_request(group.with_metrics(|metrics| metrics.vote));
        Ok((group, request))
    }

    async fn answer_append(self, caller: Option<Caller>, message: RaftMessage) -> Reply<RaftMessage> {
        let since = Instant::now();
        let (group, body) = self.decode_message::<AppendEntriesRequest<TypeConfig>>(caller, &message)?;
        let (reply, conflict_hint) = AppendReply::encode(follower::append(&group, body).await.map_err(stopped)?);
        Ok(reply_message(&group, message.from, &reply, since)?.map(|reply| RaftMessage { conflict_hint, ..reply }))
    }

    async fn answer_batch(self, caller: Option<Caller>, message: RaftMessage) -> Reply<RaftMessage> {
        let since = Instant::now();
        let (group, commands) = self.decode_message::<Vec<bytes::Bytes>>(caller, &message)?;
        let outcomes = forwarding::propose_batch(&group, &commands).await?;
        reply_message(&group, message.from, &outcomes, since)
    }

    /// Answers the messages of a stream in order, until this manager stops. Each one is checked like a call of its own.
    fn answer_each<F>(
        &self,
        request: Request<Streaming<RaftMessage>>,
        answer: fn(Self, Option<Caller>, RaftMessage) -> F,
    ) -> Response<Replies>
    where
        F: Future<Output = Reply<RaftMessage>> + Send + 'static,
    {
        let service = self.clone();
        let (caller, messages) = split_request(request);
        let replies = messages
            .take_until(self.stop.clone().cancelled_owned())
            .map_ok(move |message| answer(service.clone(), caller.clone(), message).map_ok(Response::into_inner));
        Response::new(replies.try_buffered(MAX_PENDING).boxed())
    }
}

fn split_request<T>(request: Request<T>) -> (Option<Caller>, T) {
    let caller = request.extensions().get::<Caller>().cloned();
    (caller, request.into_inner())
}

/// Refuses a message whose sender is not the manager that the certificate names.
fn check_certificate(caller: Option<Caller>, message: &RaftMessage) -> Result<(), Status> {
    match caller.and_then(|caller| caller.subject) {
        Some(subject) if subject.id != message.from.to_string() => Err(Status::permission_denied(format!(
            "a message from manager {} came with the certificate of manager {}",
            message.from, subject.id
        ))),
        _ => Ok(()),
    }
}

/// Refuses a message for another manager, from another cluster, or from a manager that was removed.
fn check_sender(group: &Group, message: &RaftMessage) -> Result<(), Status> {
    let own = group.cluster_id().to_string();
    if own != message.cluster_id {
        return Err(Status::failed_precondition(format!(
            "manager {} belongs to cluster {}, this one to cluster {own}",
            message.from, message.cluster_id
        )));
    }
    if message.to != group.id() {
        return Err(Status::failed_precondition(format!(
            "this is manager {}, but manager {} sent a message for manager {}: one of them runs with another \
                 manager's data directory or address",
            group.id(),
            message.from,
            message.to
        )));
    }
    if group.is_removed(message.from) {
        return Err(Status::failed_precondition(format!("manager {} was removed from the cluster", message.from)));
    }
    Ok(())
}

/// Builds the reply. `since`: when the request arrived.
fn reply_message<T: Serialize>(group: &Group, to: u64, body: &T, since: Instant) -> Reply<RaftMessage> {
    let payload = message_codec::encode(body).map_err(|error| Status::internal(error.to_string()))?;
    Ok(Response::new(RaftMessage {
        cluster_id: group.cluster_id().to_string(),
        to,
        from: group.id(),
        payload: payload.into(),
        handled_us: since.elapsed().as_micros() as u64,
        ..RaftMessage::default()
    }))
}

fn stopped(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("raft has stopped: {error}"))
}

#[async_trait]
impl RaftService for Service {
    type AppendStreamStream = Replies;
    type ProposeStreamStream = Replies;
    type WatchProcessStream = BoxStream<'static, Result<WatchProcessReply, Status>>;

    async fn watch_process(&self, _: Request<WatchProcessRequest>) -> Reply<Self::WatchProcessStream> {
        let stopped = self.stop.clone().cancelled_owned();
        Ok(Response::new(futures::stream::pending().take_until(stopped).boxed()))
    }

    async fn append(&self, request: Request<RaftMessage>) -> Reply<RaftMessage> {
        let (caller, message) = split_request(request);
        self.clone().answer_append(caller, message).await
    }

    async fn append_stream(&self, request: Request<Streaming<RaftMessage>>) -> Reply<Replies> {
        Ok(self.answer_each(request, Self::answer_append))
    }

    async fn vote(&self, request: Request<RaftMessage>) -> Reply<RaftMessage> {
        let since = Instant::now();
        let (caller, message) = split_request(request);
        let (group, body) = self.decode_candidacy(caller, &message)?;
        let reply = election::vote(&group, body).await.map_err(stopped)?;
        reply_message(&group, message.from, &reply, since)
    }

    async fn pre_vote(&self, request: Request<RaftMessage>) -> Reply<RaftMessage> {
        let since = Instant::now();
        let (caller, message) = split_request(request);
        let (group, body) = self.decode_candidacy(caller, &message)?;
        let reply = election::pre_vote(&group, body).await.map_err(stopped)?;
        reply_message(&group, message.from, &reply, since)
    }

    async fn install_snapshot(&self, request: Request<Streaming<SnapshotChunk>>) -> Reply<RaftMessage> {
        let since = Instant::now();
        let (caller, mut chunks) = split_request(request);
        let first = chunks.message().await?.ok_or_else(|| Status::invalid_argument("the snapshot stream is empty"))?;
        let head = first.head.ok_or_else(|| Status::invalid_argument("the first snapshot chunk has no header"))?;
        let (group, (vote, meta)) =
            self.decode_message::<(VoteOf<TypeConfig>, SnapshotMetaOf<TypeConfig>)>(caller, &head)?;
        let mut incoming =
            group.store().receive_snapshot().await.map_err(|error| Status::internal(error.to_string()))?;
        append_chunk(&mut incoming, 0, first.offset, &first.data).await?;
        let mut received = first.data.len() as u64;
        while let Some(chunk) = chunks.message().await? {
            append_chunk(&mut incoming, received, chunk.offset, &chunk.data).await?;
            received += chunk.data.len() as u64;
        }
        let file = incoming.finish().await.map_err(|error| Status::data_loss(error.to_string()))?;
        let snapshot = SnapshotOf::<TypeConfig, _> { meta, snapshot: file };
        let reply = group.raft().install_full_snapshot(vote, snapshot).await.map_err(stopped)?;
        reply_message(&group, head.from, &reply, since)
    }

    async fn transfer_leader(&self, request: Request<RaftMessage>) -> Reply<RaftMessage> {
        let since = Instant::now();
        let (caller, message) = split_request(request);
        let (group, body) = self.decode_message::<TransferLeaderRequest<TypeConfig>>(caller, &message)?;
        group.record_handover();
        let reply = group.raft().handle_transfer_leader(body).await.map_err(stopped)?;
        reply_message(&group, message.from, &reply, since)
    }

    async fn propose(&self, request: Request<RaftMessage>) -> Reply<ProposeReply> {
        let (caller, message) = split_request(request);
        let group = self.group()?;
        check_certificate(caller, &message)?;
        check_sender(&group, &message)?;
        let command: Command =
            codec::decode("command", &message.payload).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let applied = group.propose_locally_within(command.request, command.action, COMMIT_TIMEOUT).await;
        let applied = applied.map_err(|error| error.into_status(&group))?;
        Ok(Response::new(ProposeReply { index: applied.index, outcome: codec::encode(&applied.outcome).into() }))
    }

    async fn propose_batch(&self, request: Request<RaftMessage>) -> Reply<RaftMessage> {
        let (caller, message) = split_request(request);
        self.clone().answer_batch(caller, message).await
    }

    async fn propose_stream(&self, request: Request<Streaming<RaftMessage>>) -> Reply<Replies> {
        Ok(self.answer_each(request, Self::answer_batch))
    }

    async fn read_index(&self, request: Request<ReadIndexRequest>) -> Reply<ReadIndexReply> {
        let group = self.group()?;
        if request.get_ref().to != group.id() {
            return Err(Status::failed_precondition("the request is for another manager"));
        }
        let index = reads::local_read_index(&group).await.map_err(|error| error.into_status(&group))?;
        Ok(Response::new(ReadIndexReply { index }))
    }

    async fn progress(&self, request: Request<ProgressRequest>) -> Reply<ProgressReply> {
        Ok(Response::new(self.group_cell.progress(request.into_inner().from)))
    }

    async fn find_caller(&self, request: Request<FindCallerRequest>) -> Reply<FindCallerReply> {
        let group = self.group()?;
        let (caller, request) = split_request(request);
        let source = caller.and_then(|caller| caller.address);
        let address = own_address::find_manager(&group, request.from, &request.addresses, source).await;
        Ok(Response::new(FindCallerReply { address: address.unwrap_or_default() }))
    }
}

async fn append_chunk(incoming: &mut IncomingSnapshot, expected: u64, offset: u64, data: &[u8]) -> Result<(), Status> {
    if offset != expected {
        return Err(Status::data_loss(format!("snapshot chunk at offset {offset}, expected offset {expected}")));
    }
    incoming.append(data).await.map_err(|error| Status::internal(error.to_string()))
}
