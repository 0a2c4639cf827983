//! The client's side of an operation on the streams of `Exec/RunCommand`: sends the input within its window, and reads the output.

use bytes::Bytes;
use futures::channel::mpsc;
use futures::future::{Either, select};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use goat_core::model::text::truncated;
use tonic::Status;

use crate::EXEC_INPUT_WINDOW;
use crate::v1::{EndOfInput, ExecInput, ExecOutput, exec_input, exec_output};

/// Maximum size of the input in one message.
pub const MAX_INPUT_BYTES: usize = 32 << 10;
/// A worker's error travels in a header, whose size is limited.
const MAX_ERROR_BYTES: usize = 4 << 10;

/// The bytes that a worker returns. Dropping the stream cancels the operation.
pub type Output = BoxStream<'static, Result<Bytes, Status>>;

/// The sender of an operation's messages after its start.
#[derive(Debug)]
pub struct InputSender(mpsc::Sender<ExecInput>);

/// Returns the sender, and the messages that follow the start in the request. They end when the sender or its [`Output`] is dropped.
pub fn input_channel() -> (InputSender, impl Stream<Item = ExecInput> + Send + 'static) {
    let (sender, messages) = mpsc::channel(EXEC_INPUT_WINDOW + 1);
    (InputSender(sender), messages)
}

impl InputSender {
    /// Sends `input` while the result is read. `outputs` is the response of `RunCommand`.
    pub fn exchange(
        self,
        input: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
        outputs: impl Stream<Item = Result<ExecOutput, Status>> + Send + 'static,
    ) -> Output {
        let input = input.map_ok(|data| stream::iter(split(data).into_iter().map(Ok::<Bytes, Status>))).try_flatten();
        let exchange = Exchange { sender: self.0, input: Some(input.boxed()), outputs: outputs.boxed(), unacked: 0 };
        stream::try_unfold(exchange, Exchange::next_output).boxed()
    }
}

fn split(mut data: Bytes) -> Vec<Bytes> {
    let mut parts = Vec::new();
    while !data.is_empty() {
        parts.push(data.split_to(data.len().min(MAX_INPUT_BYTES)));
    }
    parts
}

struct Exchange {
    sender: mpsc::Sender<ExecInput>,
    /// `None` after its end.
    input: Option<BoxStream<'static, Result<Bytes, Status>>>,
    outputs: BoxStream<'static, Result<ExecOutput, Status>>,
    /// The messages with input that the worker has not acknowledged.
    unacked: usize,
}

impl Exchange {
    /// Returns the next part of the output; `None` after the operation has succeeded.
    async fn next_output(mut self) -> Result<Option<(Bytes, Self)>, Status> {
        loop {
            match self.next_message().await?.and_then(|message| message.output) {
                Some(exec_output::Output::Chunk(chunk)) => return Ok(Some((chunk.data, self))),
                Some(exec_output::Output::Taken(_)) => self.unacked = self.unacked.saturating_sub(1),
                Some(exec_output::Output::StreamId(_)) => {}
                Some(exec_output::Output::ExitCode(_)) => return Ok(None),
                Some(exec_output::Output::Error(problem)) => {
                    return Err(Status::unknown(truncated(problem, MAX_ERROR_BYTES)));
                }
                None => return Err(lost()),
            }
        }
    }

    /// Sends input until the worker's next message arrives.
    async fn next_message(&mut self) -> Result<Option<ExecOutput>, Status> {
        loop {
            let has_room = self.unacked < EXEC_INPUT_WINDOW;
            let Some(input) = self.input.as_mut().filter(|_| has_room) else {
                return self.outputs.try_next().await.map_err(interrupted);
            };
            let data = match select(self.outputs.try_next(), input.try_next()).await {
                Either::Left((message, _)) => return message.map_err(interrupted),
                Either::Right((data, _)) => data?,
            };
            self.send(data)?;
        }
    }

    /// Sends a part of the input, or its end.
    fn send(&mut self, data: Option<Bytes>) -> Result<(), Status> {
        if data.is_none() {
            self.input = None;
        }
        self.unacked += 1;
        let input = data.map_or(exec_input::Input::End(EndOfInput {}), exec_input::Input::Data);
        match self.sender.try_send(ExecInput { input: Some(input) }) {
            Ok(()) => Ok(()),
            Err(error) if error.is_full() => {
                Err(Status::internal("the worker has acknowledged input that it has not read"))
            }
            // The request has ended, and the output says why.
            Err(_) => {
                self.input = None;
                Ok(())
            }
        }
    }
}

fn lost() -> Status {
    Status::unavailable("the connection to the worker was lost; try again")
}

/// Keeps the end of a client's rights. Every other error of the stream comes from a connection that has broken on the way.
fn interrupted(status: Status) -> Status {
    if status.code() == tonic::Code::PermissionDenied { status } else { lost() }
}
