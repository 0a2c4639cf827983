//! `/exec`: commands in the containers of tasks on any node. A client creates a command, starts it on a connection that then
//! carries raw streams, and asks for its exit code. All three requests must reach the same manager.
//!
//! ```text
//! client ◄─ raw stream ─► this manager ◄─ Exec/RunCommand ─► leader ◄─► worker
//! ```

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bollard_stubs::models as docker;
use goat_core::model::{Task, TaskState};
use goat_proto::EXEC_INPUT_WINDOW;
use goat_proto::v1::exec_input::Input;
use goat_proto::v1::exec_output::Output;
use goat_proto::v1::{EndOfInput, ExecInput, ExecOutput, ExecStart, TerminalSize};
use http::{HeaderValue, StatusCode};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prost::Message;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use tracing::info;

use super::request::Call;
use super::response::{self, Channel, Reply, frame, stream_type, value};
use super::{Backend, containers, new_request_id, wait_while};
use crate::api::exec::admission;
use crate::security::requester::{RequestContext, forwarded};

/// Commands that are remembered. Beyond it, the oldest one that does not run is forgotten.
const MAX_COMMANDS: usize = 1_024;
const MAX_COMMAND_BYTES: usize = 64 << 10;
const MAX_INPUT_BYTES: usize = 32 << 10;
/// A client that has closed its input looks like one that has disconnected, until a write fails.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The exit code of a command that could not run, or whose end is unknown.
const FAILED: i32 = 126;

/// The commands of this manager, by id.
pub(super) type Commands = Arc<Mutex<HashMap<String, Arc<Command>>>>;

#[derive(Debug)]
pub(super) struct Command {
    client: String,
    created_at: Instant,
    container: String,
    start: ExecStart,
    /// Whether the client wants standard input, output and error.
    attached: [bool; 3],
    size: watch::Sender<Option<TerminalSize>>,
    progress: Mutex<Progress>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Created,
    Running,
    Exited(i32),
}

impl Command {
    /// Returns `false` if the command was started before.
    fn begin(&self) -> bool {
        let mut progress = self.progress.lock();
        (*progress == Progress::Created).then(|| *progress = Progress::Running).is_some()
    }
}

fn find(call: &Call) -> Result<Arc<Command>, Status> {
    let found =
        call.backend.commands.lock().get(&call.reference).filter(|found| found.client == call.client()).cloned();
    found.ok_or_else(|| Status::not_found(format!("No such exec instance: {}", call.reference)))
}

fn terminal_size(size: Option<&[usize]>) -> TerminalSize {
    match size {
        Some(&[rows @ 1..=0xffff, columns @ 1..=0xffff]) => TerminalSize { rows: rows as u32, columns: columns as u32 },
        _ => TerminalSize { rows: 24, columns: 80 },
    }
}

/// A container runs before its task does, but only a task that runs accepts commands.
pub(super) async fn running_task(call: &Call) -> Result<Task, Status> {
    let group = call.backend.group().await?;
    let id = containers::find(&group, &call.reference).await?.id;
    wait_while(&group, |state| state.task(id).is_some_and(|task| task.state < TaskState::Running)).await;
    let task = group.view().read().task(id).filter(|task| task.state == TaskState::Running).cloned();
    task.ok_or_else(|| {
        Status::already_exists(format!("container {} is not running, or not healthy yet", call.reference))
    })
}

pub(super) async fn create(call: Call) -> Reply {
    let config = call.json::<docker::ExecConfig>(&["Container", "Detach"])?;
    if config.privileged == Some(true) {
        return Err(Status::unimplemented("Privileged: a command has the privileges of its task; remove the option"));
    }
    let task = running_task(&call).await?;
    let mut start = ExecStart {
        task: task.id.to_string(),
        command: config.cmd.unwrap_or_default(),
        env: config.env.unwrap_or_default(),
        user: config.user.unwrap_or_default(),
        workdir: config.working_dir.unwrap_or_default(),
        terminal: (config.tty == Some(true)).then(|| terminal_size(config.console_size.as_deref())),
        ..ExecStart::default()
    };
    if start.command.is_empty() || start.encoded_len() > MAX_COMMAND_BYTES {
        return Err(Status::invalid_argument(format!("Cmd: expected a command of at most {MAX_COMMAND_BYTES} bytes")));
    }
    admission::authorize(&call.backend.local_group()?, &mut start).await?;
    let attached = [config.attach_stdin, config.attach_stdout, config.attach_stderr].map(Option::unwrap_or_default);
    let (client, container, progress) =
        (call.client().into(), task.container_id.unwrap_or_default().into(), Progress::Created.into());
    let command =
        Command { client, created_at: Instant::now(), container, start, attached, size: Default::default(), progress };
    let id = new_request_id() + &new_request_id();
    remember(&call.backend.commands, id.clone(), command);
    response::created(&json!({ "Id": id }))
}

/// Fewer commands can run than are remembered.
fn remember(commands: &Commands, id: String, command: Command) {
    let mut commands = commands.lock();
    if commands.len() >= MAX_COMMANDS {
        let idle = commands.iter().filter(|(_, command)| *command.progress.lock() != Progress::Running);
        let oldest = idle.min_by_key(|(_, command)| command.created_at).map(|(id, _)| id.clone());
        commands.remove(&oldest.unwrap_or_default());
    }
    commands.insert(id, Arc::new(command));
}

pub(super) async fn inspect(call: Call) -> Reply {
    let command = find(&call)?;
    let (progress, [stdin, stdout, stderr]) = (*command.progress.lock(), command.attached);
    let mut described = value(&docker::ExecInspectResponse {
        id: Some(call.reference),
        container_id: Some(command.container.clone()),
        running: Some(progress == Progress::Running),
        open_stdin: Some(stdin),
        open_stdout: Some(stdout),
        open_stderr: Some(stderr),
        ..Default::default()
    });
    described["ExitCode"] = json!(if let Progress::Exited(code) = progress { Some(code) } else { None });
    response::ok(&described)
}

pub(super) async fn resize(call: Call) -> Reply {
    find(&call)?.size.send_replace(Some(terminal_size(Some(&[call.number("h")?, call.number("w")?]))));
    response::empty(StatusCode::OK)
}

pub(super) async fn start(mut call: Call) -> Reply {
    let (config, command) = (call.json::<docker::ExecStartConfig>(&[])?, find(&call)?);
    let upgrade = call.upgrade.take().filter(|_| config.detach != Some(true));
    if upgrade.is_none() && config.detach != Some(true) {
        return Err(Status::invalid_argument(
            "send the headers `Connection: Upgrade` and `Upgrade: tcp`, or set Detach",
        ));
    }
    let (permit, backend) = (call.backend.reserve_stream(call.client())?, call.backend.clone());
    if !command.begin() {
        return Err(Status::already_exists(format!("exec command {} has already run", call.reference)));
    }
    if let Err(status) = admission::admit(&backend.local_group()?, &mut command.start.clone()).await {
        *command.progress.lock() = Progress::Exited(FAILED);
        return Err(status);
    }
    info!(
        client = command.client,
        task = command.start.task,
        program = command.start.command.first(),
        "a Docker client runs a command next to a task"
    );
    let status = if upgrade.is_some() { StatusCode::SWITCHING_PROTOCOLS } else { StatusCode::OK };
    let mut response = response::bytes(status, stream_type(call.version, command.start.terminal.is_some()), "");
    if upgrade.is_some() {
        response.headers_mut().insert("connection", HeaderValue::from_static("Upgrade"));
        response.headers_mut().insert("upgrade", HeaderValue::from_static("tcp"));
    }
    let context = call.context.clone();
    call.backend.tasks.spawn("docker exec", async move {
        let _permit = permit;
        match futures::future::OptionFuture::from(upgrade).await {
            None => run(&backend, &command, &context, tokio::io::join(tokio::io::empty(), tokio::io::sink())).await,
            Some(Ok(connection)) => run(&backend, &command, &context, TokioIo::new(connection)).await,
            Some(Err(_)) => *command.progress.lock() = Progress::Exited(FAILED),
        }
    });
    Ok(response)
}

/// Records the exit code before it closes the connection, because the client then asks for it.
async fn run(backend: &Backend, command: &Command, context: &RequestContext, connection: impl AsyncRead + AsyncWrite) {
    let ((mut reader, mut writer), (inputs, queued)) = (tokio::io::split(connection), mpsc::channel(EXEC_INPUT_WINDOW));
    let window = Semaphore::new(EXEC_INPUT_WINDOW);
    let first = ExecInput { input: Some(Input::Start(command.start.clone())) };
    inputs.try_send(first).expect("the queue is empty");
    let ended = tokio::select! {
        status = context.loss_of_rights() => Err(status),
        ended = send_output(backend, command, (queued, &window), &mut writer) => ended,
        () = send_input(command, &mut reader, &inputs, &window) => Err(Status::cancelled("the client has disconnected")),
        () = send_sizes(command.size.subscribe(), &inputs) => Err(Status::unavailable("the connection was lost")),
    };
    drop(inputs);
    *command.progress.lock() = Progress::Exited(*ended.as_ref().unwrap_or(&FAILED));
    let problem = ended.err().map(|status| format!("{}\n", status.message()));
    let last = problem
        .map(|text| frame(Channel::Stderr, command.start.terminal.is_some(), text.as_bytes()))
        .unwrap_or_default();
    // The client may have disconnected, or may not read.
    let _ = tokio::time::timeout(PROBE_INTERVAL, writer.write_all(&last)).await;
    // With unread input, the kernel would reset the connection, and drop the output that a slow client has not read.
    goat_system::linger::close(tokio::io::join(reader, writer)).await;
}

/// Calls `RunCommand` on the leader.
pub(super) async fn open_stream(
    backend: &Backend,
    inputs: impl futures::Stream<Item = ExecInput> + Send + 'static,
) -> Result<Streaming<ExecOutput>, Status> {
    let group = backend.group().await?;
    let leader = group.leader().ok_or_else(|| Status::unavailable("no manager leads at present; try again"))?;
    let mut client = group.peers().exec_for_stream(&leader.address)?;
    Ok(client.run_command(forwarded(inputs)).await?.into_inner())
}

async fn send_output(
    backend: &Backend,
    command: &Command,
    (inputs, window): (mpsc::Receiver<ExecInput>, &Semaphore),
    writer: &mut (impl AsyncWrite + Unpin),
) -> Result<i32, Status> {
    let (mut outputs, is_tty) =
        (open_stream(backend, ReceiverStream::new(inputs)).await?, command.start.terminal.is_some());
    loop {
        let mut output = Vec::new();
        match tokio::time::timeout(PROBE_INTERVAL, outputs.message()).await {
            Err(_) => output = frame(Channel::Stdout, is_tty, &[]),
            Ok(message) => match message?.and_then(|message| message.output) {
                Some(Output::Chunk(chunk)) => {
                    let channel = if chunk.stream == "stderr" { Channel::Stderr } else { Channel::Stdout };
                    if command.attached[channel as usize] {
                        output = frame(channel, is_tty, &chunk.data);
                    }
                }
                Some(Output::Taken(_)) => {
                    window.add_permits(usize::from(window.available_permits() < EXEC_INPUT_WINDOW))
                }
                Some(Output::StreamId(_)) => {}
                Some(Output::ExitCode(code)) => return Ok(code),
                Some(Output::Error(problem)) => return Err(Status::unknown(problem)),
                None => return Err(Status::unavailable("the connection was lost, and the command was stopped")),
            },
        }
        writer.write_all(&output).await?;
        writer.flush().await?;
    }
}

/// Returns when the client has disconnected, as far as its input shows that.
async fn send_input(
    command: &Command,
    mut reader: impl AsyncRead + Unpin,
    inputs: &mpsc::Sender<ExecInput>,
    window: &Semaphore,
) {
    let send = |input| inputs.send(ExecInput { input: Some(input) });
    let (mut buffer, [has_input, ..]) = (vec![0; MAX_INPUT_BYTES], command.attached);
    while has_input && let Ok(permit) = window.acquire().await {
        permit.forget();
        match reader.read(&mut buffer).await {
            Ok(0) if command.start.terminal.is_none() => break,
            Ok(0) | Err(_) => return,
            Ok(bytes) => drop(send(Input::Data(buffer[..bytes].to_vec().into())).await),
        }
    }
    // If the stream has ended, its output reports why.
    let _ = send(Input::End(EndOfInput {})).await;
    std::future::pending().await
}

async fn send_sizes(mut sizes: watch::Receiver<Option<TerminalSize>>, inputs: &mpsc::Sender<ExecInput>) {
    sizes.mark_changed();
    while sizes.changed().await.is_ok() {
        let size = *sizes.borrow_and_update();
        if let Some(size) = size {
            let _ = inputs.send(ExecInput { input: Some(Input::Size(size)) }).await;
        }
    }
}
