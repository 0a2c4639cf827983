//! The gRPC service that runs commands next to tasks, for `goatctl exec`.
//!
//! ```text
//! goatctl ── RunCommand ──► leader ── ExecWanted, over the session ──► worker
//!                           leader ◄─────────── AttachCommand ──────── worker
//! ```
//! The leader returns the worker's stream to the client, and the client's stream to the worker. There is no queue between
//! them: a side that stops reading stops the other. Other managers relay both streams.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use goat_core::model::{NodeId, TaskId, TaskState};
use goat_core::state::State;
use goat_proto::convert;
use goat_proto::v1::exec_input::Input;
use goat_proto::v1::exec_output::Output;
use goat_proto::v1::exec_server::Exec as ExecService;
use goat_proto::v1::{ExecInput, ExecOutput, ExecStart, ExecWanted, Operation, manager_message};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming, async_trait};
use tracing::info;

use super::lookup::{self, Access};
use super::{Reply, ReplyStream, author};
use crate::leader::dispatcher::SessionManager;
use crate::raft::group_cell::GroupCell;
use crate::raft::{Group, reads};
use crate::read_model;
use crate::rpc::quota::{Permit, Quota};
use crate::rpc::streams::until_stopped;

/// Largest message of both streams. Input and output are sent in parts of at most 64 KiB.
pub const MAX_EXEC_MESSAGE_BYTES: usize = 256 << 10;
/// Commands that clients run through one manager at the same time.
const MAX_COMMANDS: usize = 256;
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the worker to open its stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The service.
#[derive(Debug, Clone)]
pub struct Exec {
    group_cell: GroupCell,
    sessions: SessionManager,
    /// Ends the streams when this manager stops.
    stopping: CancellationToken,
    quota: Quota,
    waiting: WaitingClients,
}

/// The clients whose workers have not opened their streams yet, by stream id.
type WaitingClients = Arc<Mutex<HashMap<String, WaitingClient>>>;

#[derive(Debug)]
struct WaitingClient {
    inputs: Streaming<ExecInput>,
    /// Passes the worker's stream to the client.
    outputs: oneshot::Sender<Streaming<ExecOutput>>,
}

/// Removes a client from the waiting ones when its request ends.
struct Registration {
    id: String,
    waiting: WaitingClients,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.waiting.lock().remove(&self.id);
    }
}

impl Exec {
    pub fn new(group_cell: GroupCell, sessions: SessionManager, stopping: CancellationToken) -> Self {
        let quota = Quota::new(MAX_COMMANDS, MAX_COMMANDS);
        Self { group_cell, sessions, stopping, quota, waiting: WaitingClients::default() }
    }

    /// Asks the task's worker to run the command. Returns the worker's stream; this manager must lead. The permit is held
    /// while the stream is read.
    async fn start(
        &self,
        group: &Group,
        mut start: ExecStart,
        inputs: Streaming<ExecInput>,
    ) -> Result<(Streaming<ExecOutput>, Permit), Status> {
        reads::linearize(group).await.map_err(|error| error.into_status(group))?;
        let (task, node) = target_of(&group.view().read(), &start)?;
        if start.operation() == Operation::ListBackups {
            let [repository, password_secret, credentials_secret] = std::mem::take(&mut start.command)
                .try_into()
                .map_err(|_| Status::invalid_argument("command: expected the three fields of a store"))?;
            let store = goat_core::model::backup::BackupStore { repository, password_secret, credentials_secret };
            start.env = super::transfers::open_store(group, &store)?;
        }
        let permit = self.sessions.reserve_stream(node)?;
        let stream_id = format!("{task}-{:016x}", rand::random::<u64>());
        let (outputs, opened) = oneshot::channel();
        self.waiting.lock().insert(stream_id.clone(), WaitingClient { inputs, outputs });
        let _registration = Registration { id: stream_id.clone(), waiting: self.waiting.clone() };
        let wanted = ExecWanted { stream_id, task_id: task.to_string(), start: Some(start) };
        let opening = async {
            self.sessions.send(node, manager_message::Message::Exec(wanted)).await?;
            opened.await.map_err(|_| Status::unavailable("the task's worker has disconnected"))
        };
        let opened = tokio::time::timeout(OPEN_TIMEOUT, opening).await.map_err(|_| {
            Status::deadline_exceeded(format!(
                "the task's worker did not answer within {} s; `goatctl version` shows whether it is older than the managers",
                OPEN_TIMEOUT.as_secs()
            ))
        })?;
        Ok((opened?, permit))
    }
}

fn target_of(state: &State, start: &ExecStart) -> Result<(TaskId, NodeId), Status> {
    match start.operation() {
        Operation::RemoveVolume => {
            let name = &start.target;
            let row = state
                .volumes()
                .get(name, convert::parse("task", &start.task)?)
                .ok_or_else(|| Status::not_found("there is no such volume"))?;
            if let Some(transfer) = state.transfer_of(name) {
                return Err(Status::failed_precondition(format!(
                    "{} is in progress; wait for it, or cancel it",
                    transfer.title()
                )));
            }
            let volume = read_model::volume(state, row);
            match volume.services.first().filter(|_| !volume.is_spare) {
                None => Ok((TaskId::from_bits(0), row.node)),
                Some(service) => Err(Status::failed_precondition(format!(
                    "service {service} mounts the volume {name}; remove the mount or the service first"
                ))),
            }
        }
        // The files of a task that has ended can still be read.
        Operation::CopyFrom => {
            let task = lookup::task_with_output(state, &start.task)?;
            task.node.map_or_else(|| running_task(state, &start.task), |node| Ok((task.id, node)))
        }
        Operation::TraceIngress
        | Operation::NetworkState
        | Operation::OfferImage
        | Operation::UploadChunks
        | Operation::ListBackups
        | Operation::FindVolumes => Ok((TaskId::from_bits(0), lookup::node(state, &start.task, Access::Read)?.id)),
        Operation::Command | Operation::CopyTo | Operation::Usage | Operation::ListProcesses | Operation::Trace => {
            running_task(state, &start.task)
        }
    }
}

/// The newest running task that the reference names.
fn running_task(state: &State, reference: &str) -> Result<(TaskId, NodeId), Status> {
    let named = lookup::task(state, reference, Access::Read)?;
    let of_slot = state.slot(named.service, named.slot).iter().rev().filter_map(|id| state.task(*id));
    let is_id = reference == named.id.to_string();
    let mut candidates = std::iter::once(named).chain(of_slot.filter(|_| !is_id));
    let running = candidates.find_map(|task| Some((task.id, task.node.filter(|_| task.state == TaskState::Running)?)));
    running.ok_or_else(|| {
        let problem = format!("task {reference} does not run: its state is {}", named.state.as_str());
        Status::failed_precondition(problem)
    })
}

pub(crate) async fn first_message<T>(messages: &mut Streaming<T>) -> Result<T, Status> {
    let first = tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, messages.message()).await;
    let first = first.map_err(|_| Status::deadline_exceeded("the first message did not arrive in time"))??;
    first.ok_or_else(|| Status::invalid_argument("the stream is empty"))
}

/// The messages of a stream whose first one was already read, for the leader. They end if the connection breaks.
fn relayed<T: Send + 'static>(first: T, rest: Streaming<T>) -> impl Stream<Item = T> + Send {
    stream::iter([first]).chain(tokio_stream::StreamExt::map_while(rest, Result::ok))
}

#[async_trait]
impl ExecService for Exec {
    type RunCommandStream = ReplyStream<ExecOutput>;
    type AttachCommandStream = Pin<Box<dyn Stream<Item = Result<ExecInput, Status>> + Send>>;

    async fn run_command(&self, request: Request<Streaming<ExecInput>>) -> Reply<Self::RunCommandStream> {
        let permit = self.quota.take("").map_err(|_| {
            Status::resource_exhausted(format!("{MAX_COMMANDS} commands run through this manager, which is the limit"))
        })?;
        let (client, mut inputs) = (author(&request), request.into_inner());
        let Some(Input::Start(start)) = first_message(&mut inputs).await?.input else {
            return Err(Status::invalid_argument("the first message must be the start of a command"));
        };
        let group = self.group_cell.joined()?;
        let leader = group.leader().ok_or_else(|| Status::unavailable("no manager leads at present; try again"))?;
        let (outputs, of_worker) = if leader.is_self {
            let program = start.command.first().cloned().unwrap_or_default();
            // `docker stats` measures each task every second.
            if start.operation() != Operation::Usage {
                info!(client, task = start.task, program, operation = ?start.operation(), path = start.target, "a client runs a command next to a task");
            }
            let (outputs, permit) = self.start(&group, start, inputs).await?;
            (outputs, Some(permit))
        } else {
            let first = ExecInput { input: Some(Input::Start(start)) };
            let peer = group.peers().exec_for_stream(&leader.address);
            let mut peer = peer.map_err(|error| Status::unavailable(error.to_string()))?;
            (peer.run_command(relayed(first, inputs)).await?.into_inner(), None)
        };
        let outputs = outputs.map(move |output| {
            let _ = (&permit, &of_worker);
            output
        });
        Ok(Response::new(until_stopped(outputs, self.stopping.clone()).boxed()))
    }

    async fn attach_command(&self, request: Request<Streaming<ExecOutput>>) -> Reply<Self::AttachCommandStream> {
        let mut outputs = request.into_inner();
        let Some(Output::StreamId(id)) = first_message(&mut outputs).await?.output else {
            return Err(Status::invalid_argument("the first message must be the stream's id"));
        };
        let gone = || Status::not_found("no client waits for this command");
        let client = self.waiting.lock().remove(&id);
        if let Some(client) = client {
            client.outputs.send(outputs).map_err(|_| gone())?;
            return Ok(Response::new(client.inputs.boxed()));
        }
        let group = self.group_cell.joined()?;
        let leader = group.leader().filter(|leader| !leader.is_self).ok_or_else(gone)?;
        let peer = group.peers().exec_for_stream(&leader.address);
        let mut peer = peer.map_err(|error| Status::unavailable(error.to_string()))?;
        let first = ExecOutput { output: Some(Output::StreamId(id)) };
        Ok(Response::new(peer.attach_command(relayed(first, outputs)).await?.into_inner().boxed()))
    }
}
