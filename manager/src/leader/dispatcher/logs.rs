//! Streams a task's output from its worker to a client: the leader requests it over the worker's session, and the
//! worker opens a separate stream for it.
//!
//! A client that stops reading holds one stream: [`QUEUE`] messages here, and what fits into the windows of the
//! connections. Each stream has its own connection, so a stalled client blocks no other stream and no session.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use goat_core::model::NodeId;
use goat_proto::logs::pad;
use goat_proto::v1::{self, manager_message};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tonic::{Status, Streaming};

use super::LeaderSessions;
use crate::rpc::quota::{Exceeded, Permit, Quota};
use crate::rpc::streams::{StreamEnd, ending, holding};

/// Timeout for the worker to open its stream.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of the first message of a worker's stream.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a client that reads nothing. After that its stream ends with an error.
const STALL_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
/// Messages queued for a slow client.
const QUEUE: usize = 2;
/// Concurrent log streams and commands of all workers.
const MAX_STREAMS: usize = 256;
/// Concurrent log streams and commands of one worker.
pub(super) const MAX_STREAMS_PER_NODE: usize = 32;

/// Chunks of output, until the end or an error.
pub type LogChunks = Pin<Box<dyn Stream<Item = Result<v1::LogChunk, Status>> + Send>>;

/// The receiver of a worker's stream.
#[derive(Debug)]
struct Sink {
    chunks: mpsc::Sender<v1::LogChunk>,
    ending: StreamEnd,
}

/// Passes the [`Sink`] to the worker's stream when the stream arrives.
type Reply = oneshot::Sender<Sink>;

type WaitingStreams = Arc<Mutex<HashMap<String, mpsc::Sender<Reply>>>>;

/// The streams that clients wait for, and the number of open streams.
#[derive(Debug)]
pub(super) struct Broker {
    waiting: WaitingStreams,
    open: Quota,
}

impl Default for Broker {
    fn default() -> Self {
        Self { waiting: Arc::default(), open: Quota::new(MAX_STREAMS, MAX_STREAMS_PER_NODE) }
    }
}

/// Removes a stream from the waiting ones when its opening ends, with or without success.
struct Waiting {
    id: String,
    waiting: WaitingStreams,
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.waiting.lock().remove(&self.id);
    }
}

fn exceeded(node: NodeId, limit: Exceeded) -> Status {
    Status::resource_exhausted(match limit {
        Exceeded::Each(limit) => {
            format!("{limit} log streams and commands of node {node} are open, which is the limit: close one of them")
        }
        Exceeded::Total(limit) => {
            format!("{limit} log streams and commands are open, which is the limit: close one of them")
        }
    })
}

fn broken() -> Status {
    Status::unavailable("the log stream from the task's worker broke")
}

/// Reserves one of the streams that a worker may have open for logs and commands. Each has its own connection, and
/// together they must leave room for the worker's other connections.
pub(super) fn reserve_stream(active: &LeaderSessions, node: NodeId) -> Result<Permit, Status> {
    active.logs.open.take(&node.to_string()).map_err(|limit| exceeded(node, limit))
}

pub(super) async fn open_logs(
    active: &LeaderSessions,
    node: NodeId,
    wanted: v1::LogsWanted,
) -> Result<LogChunks, Status> {
    let session = active.wait_for_session(node).await.ok_or_else(|| {
        Status::unavailable(
            "the task's worker is not connected to the leader at present; the output is still on the worker",
        )
    })?;
    let permit = reserve_stream(active, node)?;
    let (opened, mut replies) = mpsc::channel(1);
    let id = wanted.stream_id.clone();
    let waiting = active.logs.waiting.clone();
    waiting.lock().insert(id.clone(), opened);
    let _waiting = Waiting { id, waiting };
    let message = active.message(manager_message::Message::Logs(wanted));
    let unanswered =
        || Status::deadline_exceeded(format!("the task's worker did not answer within {} s", OPEN_TIMEOUT.as_secs()));
    let opening = async {
        session
            .to_worker
            .send(Ok(message))
            .await
            .map_err(|_| Status::unavailable("the task's worker has disconnected"))?;
        replies.recv().await.ok_or_else(|| Status::unavailable("the leader is stepping down"))
    };
    let reply = tokio::time::timeout(OPEN_TIMEOUT, opening).await.map_err(|_| unanswered())??;
    let (chunks, output) = mpsc::channel(QUEUE);
    let end = StreamEnd::new(broken());
    let sink = Sink { chunks, ending: end.clone() };
    reply.send(sink).map_err(|_| Status::unavailable("the task's worker has disconnected"))?;
    Ok(holding(ending(output, end), permit).boxed())
}

/// Forwards a worker's stream to the client until the stream ends or the client disconnects.
pub(super) async fn receive_logs(
    active: &LeaderSessions,
    mut messages: Streaming<v1::PushLogsMessage>,
) -> Result<(), Status> {
    let first = tokio::time::timeout(FIRST_MESSAGE_TIMEOUT, messages.message()).await.map_err(|_| {
        Status::deadline_exceeded(format!(
            "no first message of a log stream within {} s",
            FIRST_MESSAGE_TIMEOUT.as_secs()
        ))
    })??;
    let first = first.ok_or_else(|| Status::invalid_argument("the log stream is empty"))?;
    let opened = active.logs.waiting.lock().get(&first.stream_id).cloned();
    let opened = opened.ok_or_else(|| Status::not_found("no client waits for this log stream"))?;
    let (reply, sink) = oneshot::channel();
    opened.try_send(reply).map_err(|_| Status::not_found("no client waits for this log stream"))?;
    let sink = sink.await.map_err(|_| Status::cancelled("no client waits for this log stream any more"))?;
    let ended = active.tasks.cancelled();
    tokio::select! {
        outcome = forward(first, messages, &sink) => match &outcome {
            Ok(()) => sink.ending.complete(),
            Err(status) => sink.ending.fail(status.clone()),
        },
        () = sink.chunks.closed() => {}
        () = ended.cancelled() => sink.ending.fail(Status::unavailable("the leader is stepping down")),
    }
    Ok(())
}

/// Forwards the output until the worker has sent everything.
async fn forward(
    first: v1::PushLogsMessage,
    mut messages: Streaming<v1::PushLogsMessage>,
    sink: &Sink,
) -> Result<(), Status> {
    let mut next = Some(first);
    while let Some(v1::PushLogsMessage { chunk, error, .. }) = next {
        if !error.is_empty() {
            return Err(Status::failed_precondition(error));
        }
        if let Some(chunk) = chunk {
            send_chunk(&sink.chunks, pad(chunk)).await?;
        }
        next = messages.message().await.map_err(|_| broken())?;
    }
    Ok(())
}

/// Waits until the client has room for the chunk, but at most for [`STALL_TIMEOUT`].
async fn send_chunk(chunks: &mpsc::Sender<v1::LogChunk>, chunk: v1::LogChunk) -> Result<(), Status> {
    let sent = tokio::time::timeout(STALL_TIMEOUT, chunks.send(chunk)).await;
    let hours = STALL_TIMEOUT.as_secs() / 3_600;
    sent.map_err(|_| Status::deadline_exceeded(format!("the client has read nothing for {hours} h")))?
        .map_err(|_| broken())
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;
    use tonic::Code;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_log_reader_that_accepts_nothing_for_a_day_is_disconnected() {
        let (chunks, mut output) = mpsc::channel(1);
        send_chunk(&chunks, v1::LogChunk::default()).await.expect("there is room");
        let (blocked_at, blocked) = (Instant::now(), send_chunk(&chunks, v1::LogChunk::default()).await);
        assert_eq!(blocked.expect_err("nothing is read").code(), Code::DeadlineExceeded);
        assert_eq!(blocked_at.elapsed(), STALL_TIMEOUT);
        output.recv().await.expect("the first chunk");
        send_chunk(&chunks, v1::LogChunk::default()).await.expect("there is room again");
    }
}
