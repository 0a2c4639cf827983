//! Forwards commands from a follower to the leader. Small commands that arrive together share one call.

use bytes::Bytes;
use futures::StreamExt as _;
use futures::future::join_all;
use goat_core::codec::{self, SECOND_RELEASE_FORMAT};
use goat_core::state::command::Command;
use goat_proto::v1::RaftMessage;
use goat_proto::v1::raft_client::RaftClient;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use tracing::Instrument;

use super::{Applied, COMMIT_TIMEOUT, Error, FORWARDING_TIME, Written, encoded};
use crate::raft::Group;
use crate::raft::coalescer::MAX_REQUESTS;
use crate::raft::transport::call_stream::WhenBusy;
use crate::raft::transport::message_codec;
use crate::raft::transport::peers::{Connection, Purpose};

/// A larger command is sent alone, so that a batch has at most 1 MiB.
const MAX_BATCHED_BYTES: usize = (1 << 20) / MAX_REQUESTS;

/// Proposes a command at the leader, once.
pub(super) async fn forward(group: &Group, command: &Command) -> Result<Applied, Error> {
    let bytes = Bytes::from(encoded(command)?);
    let span =
        goat_observe::child_span!("propose", "otel.kind" = "client", leader = group.leader().map(|leader| leader.name));
    // A trace follows one call.
    let is_traced = goat_observe::traces::traceparent(&span).is_some();
    let has_batches = group.view().directory().format() >= SECOND_RELEASE_FORMAT;
    let written = if is_traced || bytes.len() > MAX_BATCHED_BYTES || !has_batches {
        let call = call_leader(group, bytes, |mut leader, request| async move { leader.client.propose(request).await });
        Box::pin(call).instrument(span).await.map(|reply| (reply.index, reply.outcome))?
    } else {
        let shared = group.clone();
        let send = |commands: Vec<Bytes>| async move {
            send_batch(&shared, &commands).await.unwrap_or_else(|error| vec![Err(error); commands.len()])
        };
        group.shared_calls().forwarded.call(group.tasks(), bytes, send).await.unwrap_or(Err(Error::NoQuorum))?
    };
    Applied::decode(written)
}

async fn send_batch(group: &Group, commands: &[Bytes]) -> Result<Vec<Written>, Error> {
    let payload = message_codec::encode(&commands).expect("bytes can be written to a Vec");
    let reply = call_leader(group, payload.into(), |Connection { mut client, stream, .. }, request| async move {
        let opener = &mut client;
        let open = |requests| async move { Ok(opener.propose_stream(requests).await?.into_inner().boxed()) };
        match stream.call(request.get_ref(), WhenBusy::Queue, open).await? {
            Some(reply) => Ok(Response::new(reply)),
            None => Box::pin(client.propose_batch(request)).await,
        }
    });
    message_codec::decode(&reply.await?.payload).map_err(|_| Error::NoQuorum)
}

async fn call_leader<T, F>(
    group: &Group,
    payload: Bytes,
    call: impl FnOnce(Connection<RaftClient<Channel>>, Request<RaftMessage>) -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    let leader = group.leader().filter(|leader| !leader.is_self).ok_or(Error::NoLeader)?;
    let connection = group.peers().raft_for(Purpose::Requests, &leader.address).map_err(|_| Error::NoLeader)?;
    let cluster_id = group.cluster_id().to_string();
    let message = RaftMessage { cluster_id, to: leader.id, from: group.id(), payload, ..RaftMessage::default() };
    let mut request = Request::new(message);
    goat_observe::traces::inject(request.metadata_mut().as_mut());
    tokio::select! {
        reply = tokio::time::timeout(COMMIT_TIMEOUT + FORWARDING_TIME, call(connection, request)) => match reply {
            Ok(reply) => reply.map(Response::into_inner).map_err(|status| Error::from_leader_status(&status)),
            Err(_) => Err(Error::NoQuorum),
        },
        // The old leader may still commit the command.
        () = group.wait_until_replaced(&leader) => Err(Error::NoQuorum),
    }
}

/// Proposes the commands that a follower has forwarded together.
pub(in crate::raft) async fn propose_batch(group: &Group, commands: &[Bytes]) -> Result<Vec<Written>, Status> {
    if commands.len() > MAX_REQUESTS {
        return Err(Status::resource_exhausted(format!(
            "{} commands are over the limit of {MAX_REQUESTS} for one batch",
            commands.len()
        )));
    }
    let commands: Result<Vec<Command>, _> = commands.iter().map(|bytes| codec::decode("command", bytes)).collect();
    let propose = |command: Command| async move {
        match group.propose_locally_within(command.request, command.action, COMMIT_TIMEOUT).await {
            Ok(applied) => Ok((applied.index, codec::encode(&applied.outcome).into())),
            // The follower has not stopped, and can try the next leader.
            Err(Error::Stopped(_)) => Err(Error::NoQuorum),
            Err(error) => Err(error),
        }
    };
    Ok(join_all(commands.map_err(|error| Status::invalid_argument(error.to_string()))?.into_iter().map(propose)).await)
}
