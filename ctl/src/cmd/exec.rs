//! `exec`: runs a command next to a task, and exits with its exit code.

use std::io::{self, IsTerminal, Read, stdin};
use std::os::fd::AsFd;

use goat_proto::EXEC_INPUT_WINDOW;
use goat_proto::v1::exec_input::Input;
use goat_proto::v1::exec_output::Output;
use goat_proto::v1::{EndOfInput, ExecInput, ExecOutput, ExecStart, GetTaskRequest, TaskDetail, TerminalSize};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{FileType, Stat, fstat, tell};
use rustix::io::retry_on_intr;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::cli::ExecArgs;
use crate::client::{Client, Control};
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};
use crate::output::pipe::Pipe;

/// Messages that may wait to be sent.
const QUEUE: usize = 8;
/// Maximum size of the input in one message.
const MAX_INPUT_BYTES: usize = 32 << 10;

type Inputs = mpsc::Sender<ExecInput>;

pub async fn exec(context: &CommandContext, args: ExecArgs) -> Result<(), Failure> {
    if context.out.is_json() {
        return Err(Failure::usage("the output of a command cannot be printed as JSON").with_hint("omit -o json"));
    }
    if args.tty && !std::io::stdin().is_terminal() {
        return Err(Failure::usage("the standard input is not a terminal").with_hint("omit --tty"));
    }
    if args.tty && !std::io::stdout().is_terminal() {
        print_stderr("warning: --tty changes the line ends of the output, which spoils a dump; omit it");
    }
    if !args.interactive && is_input_a_file() {
        print_stderr("warning: the command does not get the standard input; add -i to pass it on");
    }
    let terminal = args.tty.then(size).transpose()?;
    let ExecArgs { reference: task, command, env, user, workdir, .. } = args;
    let (inputs, queued) = mpsc::channel(QUEUE);
    let start = ExecStart { task: task.clone(), command, env, user, workdir, terminal, ..Default::default() };
    inputs.try_send(message(Input::Start(start))).expect("the queue is empty");
    find_task(&context.client, &task).await?;
    let outputs = context.client.exec(ReceiverStream::new(queued)).await?;
    let raw = args.tty.then(RawTerminal::enter).transpose()?;
    // Has an element for each message with input that the worker has not acknowledged.
    let (window, unacked) = mpsc::channel(EXEC_INPUT_WINDOW);
    let (unreadable, input_error) = oneshot::channel();
    if args.interactive {
        let inputs = inputs.clone();
        // Not a task of the runtime: the program does not wait for a read that never ends.
        std::thread::spawn(move || send_input(stdin(), &inputs, &window).map_err(|error| unreadable.send(error)));
    } else {
        inputs.try_send(message(Input::End(EndOfInput {}))).expect("there is room");
    }
    let code = tokio::select! {
        code = print_output(outputs, &inputs, unacked, args.tty) => code,
        Ok(error) = input_error => {
            Err(Failure::failed(format!("the standard input cannot be read, so the command was stopped: {error}")))
        }
    };
    drop(raw);
    match code? {
        0 => Ok(()),
        code => Err(Failure::of_command(code)),
    }
}

/// Checks the reference of a task. This also finds a manager that answers, as [`Client::exec`] needs it.
pub(super) async fn find_task(client: &Client, reference: &str) -> Result<TaskDetail, Failure> {
    let request = GetTaskRequest { reference: reference.to_owned(), ..GetTaskRequest::default() };
    client.unary(request, Control::get_task).await
}

/// Whether a file is redirected to the input, and nothing has read it yet, as in `psql < dump.sql`.
fn is_input_a_file() -> bool {
    let has_content =
        |found: Stat| FileType::from_raw_mode(found.st_mode) == FileType::RegularFile && found.st_size > 0;
    fstat(stdin()).is_ok_and(has_content) && tell(stdin()) == Ok(0)
}

fn message(input: Input) -> ExecInput {
    ExecInput { input: Some(input) }
}

/// Sends no end after an error, since the command would take a part of its input for the whole.
fn send_input(mut source: impl Read + AsFd, inputs: &Inputs, window: &mpsc::Sender<()>) -> io::Result<()> {
    let mut buffer = vec![0; MAX_INPUT_BYTES];
    while window.blocking_send(()).is_ok() {
        let input = match read_or_wait(&mut source, &mut buffer)? {
            0 => Input::End(EndOfInput {}),
            bytes => Input::Data(buffer[..bytes].to_vec().into()),
        };
        let is_end = matches!(input, Input::End(_));
        if inputs.blocking_send(message(input)).is_err() || is_end {
            break;
        }
    }
    Ok(())
}

/// The caller may have left the input in non-blocking mode.
fn read_or_wait(source: &mut (impl Read + AsFd), buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        match source.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                retry_on_intr(|| poll(&mut [PollFd::new(&*source, PollFlags::IN)], None))?;
            }
            read => return read,
        }
    }
}

/// Prints the output until the command has ended, and returns its exit code.
async fn print_output(
    mut outputs: Streaming<ExecOutput>,
    inputs: &Inputs,
    mut unacked: mpsc::Receiver<()>,
    is_tty: bool,
) -> Result<i32, Failure> {
    let mut pipe = Pipe::new();
    let mut new_size = None;
    let mut resized = signal(SignalKind::window_change())?;
    let ended = loop {
        tokio::select! {
            output = outputs.message() => match print(&mut pipe, &mut unacked, output).await {
                Ok(None) => {}
                Ok(Some(code)) => break Ok(code),
                Err(failure) => break Err(failure),
            },
            _ = resized.recv(), if is_tty => new_size = Some(size()?),
            // Waits behind input on a slow link, while the output goes on.
            Ok(place) = inputs.reserve(), if new_size.is_some() => {
                if let Some(size) = new_size.take() {
                    place.send(message(Input::Size(size)));
                }
            }
        }
    };
    pipe.finish().await?;
    ended
}

/// Prints a part of the output. Returns the exit code if it was the last one.
async fn print(
    pipe: &mut Pipe,
    unacked: &mut mpsc::Receiver<()>,
    output: Result<Option<ExecOutput>, Status>,
) -> Result<Option<i32>, Failure> {
    let lost = "the connection was lost, and the command was stopped";
    match output.map(|output| output.and_then(|output| output.output)) {
        Ok(Some(Output::Chunk(chunk))) => pipe.write(chunk.into()).await?,
        Ok(Some(Output::StreamId(_))) => {}
        Ok(Some(Output::Taken(_))) => unacked.try_recv().unwrap_or_default(),
        Ok(Some(Output::ExitCode(code))) => return Ok(Some(code)),
        Ok(Some(Output::Error(problem))) => return Err(Failure::failed(problem)),
        Err(status) if std::error::Error::source(&status).is_none() => {
            return Err(Failure::failed(format!("{lost}: {}", status.message())));
        }
        // The connection broke, at the client or between managers.
        Ok(None) | Err(_) => return Err(Failure::failed(lost)),
    }
    Ok(None)
}

/// The terminal in raw mode: it passes every key on, Ctrl-C included, and prints nothing itself. Dropping this restores it.
pub struct RawTerminal {
    original: Termios,
}

impl RawTerminal {
    pub fn enter() -> io::Result<Self> {
        let original = tcgetattr(stdin())?;
        let mut raw = original.clone();
        raw.make_raw();
        tcsetattr(stdin(), OptionalActions::Drain, &raw)?;
        Ok(Self { original })
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        let _ = tcsetattr(stdin(), OptionalActions::Drain, &self.original);
    }
}

/// Returns the size of the terminal at standard input.
pub fn size() -> io::Result<TerminalSize> {
    let size = tcgetwinsize(stdin())?;
    Ok(TerminalSize { columns: size.ws_col.into(), rows: size.ws_row.into() })
}
