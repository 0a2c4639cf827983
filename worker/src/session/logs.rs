//! Streams a task's output to the leader that requested it. Each stream has its own connection, so that a slow reader
//! blocks neither the session nor other streams.

mod cursor;

use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use goat_proto::MAX_MESSAGE_BYTES;
use goat_proto::logs::pad;
use goat_proto::v1::dispatcher_client::DispatcherClient;
use goat_proto::v1::{self, LogsWanted, PushLogsMessage};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::Channel;
use tracing::debug;

use super::SessionDeps;
use crate::runtime::{Error, LogChunk, LogStream, Runtime};
use crate::task::TaskMeta;

/// Time limit for opening the task's output; reading it has no limit.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum size of the output in one message.
const MAX_CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of chunks that are merged if they are available at the same time.
const MAX_MERGED: usize = 256;
/// Messages that may wait to be sent.
const QUEUE_LEN: usize = 4;

pub(super) type Chunks = BoxStream<'static, Result<v1::LogChunk, String>>;

/// Streams the requested output until it ends or the leader cancels the request.
pub(super) async fn push(wanted: LogsWanted, manager: String, deps: SessionDeps) {
    let stream_id = wanted.stream_id.clone();
    let first = PushLogsMessage { stream_id: stream_id.clone(), ..Default::default() };
    let output = tokio::time::timeout(OPEN_TIMEOUT, open_output(wanted, deps.clone()).boxed()).await;
    let output = output.unwrap_or_else(|_| Err("the runtime does not answer".to_owned()));
    let output = output.unwrap_or_else(|problem| futures::stream::iter([Err(problem)]).boxed());
    // The first message is empty, so that the leader knows the stream before there is any output.
    let messages = futures::stream::iter([first]).chain(messages(stream_id.clone(), output)).boxed();
    let sent = match deps.connector.open(&manager).await {
        Ok(channel) => send(channel, messages).await.map_err(|status| status.message().to_owned()),
        Err(problem) => Err(problem),
    };
    if let Err(error) = sent {
        debug!(stream_id, error, "a log stream ended");
    }
}

/// Sends messages until the output ends or the leader closes the stream with an answer.
async fn send(channel: Channel, mut messages: BoxStream<'static, PushLogsMessage>) -> Result<(), Status> {
    let mut client = DispatcherClient::new(channel).max_encoding_message_size(MAX_MESSAGE_BYTES);
    let (to_leader, queued) = mpsc::channel(QUEUE_LEN);
    let forward = async move {
        while let Some(message) = messages.next().await {
            if to_leader.send(message).await.is_err() {
                return;
            }
        }
    };
    let mut pushed = std::pin::pin!(client.push_logs(ReceiverStream::new(queued)));
    // Wait for the answer at the same time: a task without output must not keep a cancelled stream open.
    let answer = tokio::select! {
        biased;
        answer = &mut pushed => answer,
        () = forward => pushed.await,
    };
    answer.map(|_| ())
}

/// Returns a task of this worker with its runtime.
pub(super) async fn find_task(task_id: &str, deps: &SessionDeps) -> Result<(TaskMeta, Arc<dyn Runtime>), String> {
    let task = task_id.parse().map_err(|error| format!("task_id: {error}"))?;
    let observed = deps.reconciler.find(task).await.map_err(|gone| gone.to_string())?;
    let meta = observed.ok_or_else(|| format!("task {task} is not on this worker any more"))?;
    let runtime = deps.runtimes.get(meta.driver).ok_or("its runtime is not enabled")?;
    Ok((meta, runtime.clone()))
}

async fn open_output(wanted: LogsWanted, deps: SessionDeps) -> Result<Chunks, String> {
    let (meta, runtime) = find_task(&wanted.task_id, &deps).await?;
    let (reader, options) = cursor::Reader::new(&wanted, goat_system::clock::now_ms());
    Ok(reader.read(runtime.logs(&meta, options).await.map_err(|error| error.to_string())?))
}

fn messages(stream_id: String, output: Chunks) -> BoxStream<'static, PushLogsMessage> {
    let message = move |piece: Result<v1::LogChunk, String>| {
        let (chunk, error) = piece.map_or_else(|error| (None, error), |chunk| (Some(chunk), String::new()));
        PushLogsMessage { stream_id: stream_id.clone(), chunk, error }
    };
    output.map(message).boxed()
}

/// The output in chunks that may wait unread: small ones are merged and padded, large ones are split.
pub(super) fn chunks(output: LogStream) -> Chunks {
    let chunks = output.ready_chunks(MAX_MERGED).flat_map(|pieces| {
        let chunks: Vec<Result<v1::LogChunk, String>> = merge_chunks(pieces)
            .into_iter()
            .flat_map(|piece| match piece {
                Ok(chunk) => split_chunk(chunk).map(|chunk| Ok(pad(chunk))).collect(),
                Err(error) => vec![Err(error)],
            })
            .collect();
        futures::stream::iter(chunks)
    });
    chunks.boxed()
}

/// Merges consecutive chunks of the same stream, since a runtime may return each line separately.
fn merge_chunks(pieces: Vec<Result<LogChunk, Error>>) -> Vec<Result<LogChunk, String>> {
    let mut merged: Vec<Result<LogChunk, String>> = Vec::new();
    for piece in pieces {
        match (piece, merged.last_mut()) {
            (Ok(next), Some(Ok(last))) if next.is_stderr == last.is_stderr => {
                // Both conversions keep the buffer.
                let mut data = Vec::from(std::mem::take(&mut last.data));
                data.extend_from_slice(&next.data);
                last.data = data.into();
            }
            (next, _) => merged.push(next.map_err(|error| error.to_string())),
        }
    }
    merged
}

fn split_chunk(mut chunk: LogChunk) -> impl Iterator<Item = v1::LogChunk> {
    let stream = if chunk.is_stderr { "stderr" } else { "stdout" };
    std::iter::from_fn(move || {
        if chunk.data.is_empty() {
            return None;
        }
        let data = chunk.data.split_to(chunk.data.len().min(MAX_CHUNK_BYTES));
        Some(v1::LogChunk { data, stream: stream.into(), ..Default::default() })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_are_available_together_are_merged_in_order() {
        let chunk = |is_stderr, text: &'static str| Ok(LogChunk { is_stderr, data: text.into() });
        let pieces = vec![
            chunk(false, "a\n"),
            chunk(false, "b\n"),
            chunk(true, "c\n"),
            chunk(false, "d\n"),
            chunk(false, "e\n"),
        ];
        let merge_chunks: Vec<_> = merge_chunks(pieces)
            .into_iter()
            .map(|piece| piece.map(|chunk| (chunk.is_stderr, String::from_utf8_lossy(&chunk.data).into_owned())))
            .collect();
        let expected = [(false, "a\nb\n"), (true, "c\n"), (false, "d\ne\n")];
        assert_eq!(merge_chunks, expected.map(|(is_stderr, text)| Ok((is_stderr, text.to_owned()))));
    }
}
