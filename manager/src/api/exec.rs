//! The gRPC service that runs commands next to tasks, for `goatctl exec`. The typed operations take the same way.
//!
//! ```text
//! goatctl ── RunCommand ──► leader ── ExecWanted, over the session ──► worker
//!                           leader ◄─────────── AttachCommand ──────── worker
//! ```
//! The leader returns the worker's stream to the client, and the client's stream to the worker. There is no queue between
//! them: a side that stops reading stops the other. Other managers relay both streams.

pub(crate) mod admission;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt, stream};
use goat_proto::operations::WorkerOperation;
use goat_proto::released::operation_of;
use goat_proto::v1::exec_input::Input;
use goat_proto::v1::exec_output::Output;
use goat_proto::v1::exec_server::Exec as ExecService;
use goat_proto::v1::{ExecInput, ExecOutput, ExecStart, ExecWanted, manager_message};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming, async_trait};
use tracing::info;

use super::{Reply, ReplyStream, author};
use crate::leader::dispatcher::SessionManager;
use crate::raft::group_cell::GroupCell;
use crate::raft::{Group, reads};
use crate::rpc::quota::{Permit, Quota};
use crate::rpc::streams::{holding, until_stopped};
use crate::security::requester::{RequestContext, SharedLoss, forwarded};
use admission::target_of;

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

struct WaitingClient {
    inputs: ReplyStream<ExecInput>,
    /// Passes the worker's stream to the client.
    outputs: oneshot::Sender<Streaming<ExecOutput>>,
}

impl std::fmt::Debug for WaitingClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WaitingClient").finish_non_exhaustive()
    }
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

    /// Takes one of this manager's places for commands.
    pub(super) fn reserve(&self) -> Result<Permit, Status> {
        self.quota.take("").map_err(|_| {
            Status::resource_exhausted(format!("{MAX_COMMANDS} commands run through this manager, which is the limit"))
        })
    }

    /// Checks and records a client's command or operation, and starts it through the leader. Returns the worker's messages.
    pub(super) async fn open(
        &self,
        permit: Permit,
        client: String,
        mut start: ExecStart,
        inputs: impl Stream<Item = Result<ExecInput, Status>> + Send + 'static,
    ) -> Result<ReplyStream<ExecOutput>, Status> {
        let group = self.group_cell.joined()?;
        let leader = group.leader().ok_or_else(|| Status::unavailable("no manager leads at present; try again"))?;
        let context = RequestContext::current()?;
        if !context.is_forwarded() {
            admission::admit(&group, &mut start).await?;
        }
        // Both directions share one verdict. Otherwise the input could end first, and the client would get the worker's answer to
        // that, "the client has disconnected", instead of the reason.
        let loss = SharedLoss::new(&context);
        // The end of the input stops the command, also if the client reads no output.
        let inputs = loss.while_allowed(inputs);
        let (outputs, of_worker) = if leader.is_self {
            let program = start.command.first().cloned().unwrap_or_default();
            // `docker stats` measures each task every second.
            if !matches!(operation_of(&start)?, Some(WorkerOperation::GetUsage(_))) {
                info!(client, task = start.task, program, operation = ?start.operation(), path = start.target, "a client runs a command next to a task");
            }
            let (outputs, permit) = self.start(&group, start, inputs.boxed()).await?;
            (outputs, Some(permit))
        } else {
            let first = ExecInput { input: Some(Input::Start(start)) };
            let mut peer = group.peers().exec_for_stream(&leader.address)?;
            (peer.run_command(forwarded(relayed(first, inputs))).await?.into_inner(), None)
        };
        let outputs = holding(outputs, (permit, of_worker));
        Ok(loss.while_allowed(until_stopped(outputs, self.stopping.clone())).boxed())
    }

    /// Asks the task's worker to run the command. Returns the worker's stream; this manager must lead. The permit is held
    /// while the stream is read.
    async fn start(
        &self,
        group: &Group,
        mut start: ExecStart,
        inputs: ReplyStream<ExecInput>,
    ) -> Result<(Streaming<ExecOutput>, Permit), Status> {
        reads::linearize(group).await.map_err(|error| error.into_status(group))?;
        let (task, node) = target_of(&group.view().read(), &start)?;
        match operation_of(&start)? {
            Some(WorkerOperation::ListBackups(request)) => {
                // The worker gets restic's variables in place of the store.
                start.env = super::transfers::open_store(group, &request.store.unwrap_or_default().into())?;
                start.command.clear();
            }
            Some(WorkerOperation::RemoveVolume(_)) => {
                // The worker checks where these paths lead. An older one ignores them.
                start.env = group.view().read().store_paths();
            }
            _ => {}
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

pub(crate) async fn first_message<T>(messages: &mut Streaming<T>) -> Result<T, Status> {
    let first = tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, messages.message()).await;
    let first = first.map_err(|_| Status::deadline_exceeded("the first message did not arrive in time"))??;
    first.ok_or_else(|| Status::invalid_argument("the stream is empty"))
}

/// The messages of a stream whose first one was already read, for the leader. They end if the connection breaks.
fn relayed<T: Send + 'static>(
    first: T,
    rest: impl Stream<Item = Result<T, Status>> + Send + 'static,
) -> impl Stream<Item = T> {
    stream::iter([first]).chain(tokio_stream::StreamExt::map_while(rest, Result::ok))
}

#[async_trait]
impl ExecService for Exec {
    type RunCommandStream = ReplyStream<ExecOutput>;
    type AttachCommandStream = ReplyStream<ExecInput>;

    async fn run_command(&self, request: Request<Streaming<ExecInput>>) -> Reply<Self::RunCommandStream> {
        let permit = self.reserve()?;
        let (client, mut inputs) = (author(&request), request.into_inner());
        let Some(Input::Start(start)) = first_message(&mut inputs).await?.input else {
            return Err(Status::invalid_argument("the first message must be the start of a command"));
        };
        self.open(permit, client, start, inputs).await.map(Response::new)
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
            return Ok(Response::new(client.inputs));
        }
        let group = self.group_cell.joined()?;
        let leader = group.leader().filter(|leader| !leader.is_self).ok_or_else(gone)?;
        let mut peer = group.peers().exec_for_stream(&leader.address)?;
        let first = ExecOutput { output: Some(Output::StreamId(id)) };
        Ok(Response::new(peer.attach_command(relayed(first, outputs)).await?.into_inner().boxed()))
    }
}
