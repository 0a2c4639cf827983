//! The work that workers do for goatctl. An operation is not repeated, since it may have run. It goes to the manager that has answered
//! the last request. If that manager is older and lacks the method, it gets the operation in the released form.

use std::pin::pin;

use bytes::Bytes;
use futures::future::{Either, select};
use futures::{Stream, StreamExt, TryStreamExt, stream};
use goat_proto::operations::{Upload, WorkerOperation};
use goat_proto::released::{Answer, Answers, input_channel};
use goat_proto::v1::{ExecInput, exec_input};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{Client, Stub, is_connection_lost};
use crate::exit::{Exit, Failure};

/// Size of the parts in which a file is uploaded.
pub const UPLOAD_PART_BYTES: usize = 64 << 10;

impl Client {
    /// Returns the answer of an operation that has one message.
    pub async fn operate<S: Stub, R: Into<WorkerOperation> + Clone, T: Answer>(
        &self,
        request: R,
        call: impl AsyncFn(&mut S, Request<R>) -> Result<Response<Streaming<T>>, Status>,
    ) -> Result<T, Failure> {
        self.start(request, call).await?.try_next().await.map_err(failure_of)?.ok_or_else(lost)
    }

    /// Passes each message of an operation's answer to `receive`.
    pub async fn download<S: Stub, R: Into<WorkerOperation> + Clone, T: Answer>(
        &self,
        request: R,
        call: impl AsyncFn(&mut S, Request<R>) -> Result<Response<Streaming<T>>, Status>,
        mut receive: impl FnMut(T) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut answers = self.start(request, call).await?;
        while let Some(part) = answers.try_next().await.map_err(failure_of)? {
            receive(part)?;
        }
        Ok(())
    }

    /// Sends `first`, and then a message for each of the `parts`. Returns the messages of the answer.
    pub async fn upload<S: Stub, R: Upload, T: Answer>(
        &self,
        first: R,
        parts: impl Stream<Item = Bytes> + Send + 'static,
        call: impl AsyncFn(&mut S, ReceiverStream<R>) -> Result<Response<Streaming<T>>, Status>,
    ) -> Result<Vec<T>, Failure> {
        let (sender, queued) = mpsc::channel(1);
        sender.try_send(first.clone()).expect("the queue is empty");
        let mut stub = S::with_channel(self.last_channel()?);
        // No part is read before the manager has accepted the method, so the released form gets them all.
        let Some(answers) = unless_unknown(self.within_timeout(call(&mut stub, ReceiverStream::new(queued))).await?)?
        else {
            let input = parts.map(|data| R::with_data(data).take_input());
            return self.start_released(first.into(), input).await?.try_collect().await.map_err(failure_of);
        };
        let send = async move {
            let mut parts = pin!(parts);
            while let Some(data) = parts.next().await {
                if sender.send(R::with_data(data)).await.is_err() {
                    break;
                }
            }
        };
        // A worker that fails answers before the end of its input.
        let receive = pin!(answers.try_collect::<Vec<T>>());
        let send = pin!(send);
        let received = match select(receive, send).await {
            Either::Left((received, _)) => received,
            Either::Right(((), receive)) => receive.await,
        };
        received.map_err(failure_of)
    }

    async fn start<S: Stub, R: Into<WorkerOperation> + Clone, T: Answer>(
        &self,
        request: R,
        call: impl AsyncFn(&mut S, Request<R>) -> Result<Response<Streaming<T>>, Status>,
    ) -> Result<Answers<T>, Failure> {
        let mut stub = S::with_channel(self.last_channel()?);
        match unless_unknown(self.within_timeout(call(&mut stub, Request::new(request.clone()))).await?)? {
            Some(answers) => Ok(answers.boxed()),
            None => self.start_released(request.into(), stream::empty()).await,
        }
    }

    async fn start_released<T: Answer>(
        &self,
        operation: WorkerOperation,
        input: impl Stream<Item = Bytes> + Send + 'static,
    ) -> Result<Answers<T>, Failure> {
        let (sender, rest) = input_channel();
        let start = ExecInput { input: Some(exec_input::Input::Start(operation.into())) };
        let outputs = self.exec(stream::iter([start]).chain(rest)).await?;
        Ok(T::read(sender.exchange(input.map(Ok), outputs)))
    }
}

/// Returns `None` if the manager does not know the method.
fn unless_unknown<T>(response: Result<Response<T>, Status>) -> Result<Option<T>, Failure> {
    match response {
        Ok(response) => Ok(Some(response.into_inner())),
        Err(status) if status.code() == Code::Unimplemented => Ok(None),
        Err(status) => Err(Failure::from_status(&status)),
    }
}

/// Returns the failure of an operation that has begun.
fn failure_of(status: Status) -> Failure {
    if is_connection_lost(&status) { lost() } else { Failure::failed(status.message()) }
}

fn lost() -> Failure {
    Failure::new(Exit::Unreachable, "the connection was lost before the end").with_hint("repeat the command")
}
