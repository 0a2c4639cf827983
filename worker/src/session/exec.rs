//! Runs a command next to a task for a user. The command has its own connection to the manager that requested it.
//!
//! The command is killed if the connection or the user's client ends before it.

mod copies;
mod operations;
mod output;

use std::pin::Pin;
use std::time::Duration;

use goat_proto::EXEC_INPUT_WINDOW;
use goat_proto::v1::exec_client::ExecClient;
use goat_proto::v1::exec_input::Input;
use goat_proto::v1::exec_output::Output;
use goat_proto::v1::{ExecInput, ExecOutput, ExecStart, ExecWanted, InputTaken};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tracing::{debug, info};

use super::SessionDeps;
use crate::runtime::{AttachedCommand, CommandControl, TerminalSize};

/// Time limit for starting the command; it may run without a limit.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// Messages that may wait to be sent.
const QUEUE_LEN: usize = 4;

const DISCONNECTED: &str = "the client has disconnected";

type Outputs = mpsc::Sender<ExecOutput>;

/// Runs the command until it ends or nobody waits for it any more.
pub(super) async fn run(wanted: ExecWanted, manager: String, deps: SessionDeps) {
    let ExecWanted { stream_id, task_id, start } = wanted;
    let (outputs, queued) = mpsc::channel(QUEUE_LEN);
    let first = ExecOutput { output: Some(Output::StreamId(stream_id)) };
    outputs.try_send(first).expect("the queue is empty");
    let attached = async {
        let mut client = ExecClient::new(deps.connector.open(&manager).await?);
        let inputs = client.attach_command(ReceiverStream::new(queued)).await;
        inputs.map(|inputs| inputs.into_inner()).map_err(|status| status.message().to_owned())
    };
    let mut inputs = match attached.await {
        Ok(inputs) => inputs,
        Err(error) => return debug!(task_id, error, "nobody waits for the command"),
    };
    let start = start.unwrap_or_default();
    info!(task_id, program = start.command.first(), "a user runs a command next to a task");
    let last = match run_command(&task_id, start, &mut inputs, &outputs, &deps).await {
        Ok(code) => Output::ExitCode(code),
        Err(problem) => Output::Error(problem),
    };
    if outputs.send(ExecOutput { output: Some(last) }).await.is_ok() {
        // The client ends the connection when it has received everything.
        while let Ok(Some(_)) = inputs.message().await {}
    }
}

async fn run_command(
    task_id: &str,
    start: ExecStart,
    inputs: &mut Streaming<ExecInput>,
    outputs: &Outputs,
    deps: &SessionDeps,
) -> Result<i32, String> {
    let terminal = start.terminal.map(size);
    let started = tokio::time::timeout(START_TIMEOUT, operations::start(task_id, start, deps)).await;
    let AttachedCommand { input, output, mut control } =
        started.map_err(|_| "the runtime does not answer".to_owned())??;
    let (to_command, received) = mpsc::channel(EXEC_INPUT_WINDOW + 1);
    // It stays open until the kill. Otherwise the command would take a part of its input for the whole.
    let mut stdin = Some(input);
    // All at the same time: a command that waits for a reader of its output may not read its input.
    let sent = tokio::select! {
        sent = output::send(output, outputs, control.as_ref()) => sent,
        problem = receive_input(inputs, &to_command, (control.as_ref(), terminal)) => Err(problem),
        () = write_input(received, &mut stdin, outputs) => Err(DISCONNECTED.into()),
    };
    if let Err(problem) = sent {
        control.kill().await;
        return Err(problem);
    }
    control.exit_code().await.map_err(|error| error.to_string())
}

/// Receives the user's input until the client disconnects. Never waits for the command, so that it notices the disconnect.
async fn receive_input(
    inputs: &mut Streaming<ExecInput>,
    to_command: &mpsc::Sender<Input>,
    (control, terminal): (&dyn CommandControl, Option<TerminalSize>),
) -> String {
    if let Some(size) = terminal {
        // Docker before version 23 ignores the size in the request that starts the command.
        control.resize(size).await;
    }

    while let Ok(Some(message)) = inputs.message().await {
        match message.input {
            Some(input @ (Input::Data(_) | Input::End(_))) => {
                if to_command.try_send(input).is_err() {
                    return format!("the client sent more than {EXEC_INPUT_WINDOW} unacknowledged messages with input");
                }
            }
            Some(Input::Size(changed)) => control.resize(size(changed)).await,
            Some(Input::Start(_)) | None => {}
        }
    }
    DISCONNECTED.into()
}

/// Passes input to the command and acknowledges it. Returns when the connection has ended.
async fn write_input(
    mut received: mpsc::Receiver<Input>,
    stdin: &mut Option<Pin<Box<dyn AsyncWrite + Send>>>,
    outputs: &Outputs,
) {
    while let Some(input) = received.recv().await {
        let Input::Data(data) = input else {
            if let Some(mut open) = stdin.take() {
                let _ = open.shutdown().await;
            }
            continue;
        };
        if let Some(open) = stdin.as_mut()
            && (open.write_all(&data).await.is_err() || open.flush().await.is_err())
        {
            // The command has closed its input, which is not an error.
            *stdin = None;
        }
        if outputs.send(ExecOutput { output: Some(Output::Taken(InputTaken {})) }).await.is_err() {
            return;
        }
    }
}

fn size(size: goat_proto::v1::TerminalSize) -> TerminalSize {
    let limited = |number: u32| u16::try_from(number).unwrap_or(u16::MAX);
    TerminalSize { columns: limited(size.columns), rows: limited(size.rows) }
}
