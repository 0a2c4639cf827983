//! Streams that distinguish a complete end from an interruption. A stream that merely stops looks complete to its
//! reader. So the producer has to confirm that it has sent everything, and any other end is an error.

use std::sync::Arc;

use futures::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// Returns the same stream, which holds the permits until it is dropped.
pub fn holding<S: Stream, P>(items: S, permits: P) -> impl Stream<Item = S::Item> {
    items.inspect(move |_| {
        let _ = &permits;
    })
}

/// The result of a stream, set by its producer. Clones share it.
#[derive(Debug, Clone)]
pub struct StreamEnd(Arc<Mutex<Option<Status>>>);

impl StreamEnd {
    /// Starts with this error, which remains unless the producer calls another method.
    pub fn new(broken: Status) -> Self {
        Self(Arc::new(Mutex::new(Some(broken))))
    }

    /// Records that everything was sent.
    pub fn complete(&self) {
        *self.0.lock() = None;
    }

    /// Records that the stream ends with this error.
    pub fn fail(&self, status: Status) {
        *self.0.lock() = Some(status);
    }
}

/// The received values, followed by the error that the stream ended with, if any.
pub fn ending<T: Send + 'static>(
    receiver: mpsc::Receiver<T>,
    ending: StreamEnd,
) -> impl Stream<Item = Result<T, Status>> + Send {
    let last = stream::once(async move { ending.0.lock().take() });
    ReceiverStream::new(receiver).map(Ok).chain(last.filter_map(|status| std::future::ready(status.map(Err))))
}

/// The same stream until this manager stops, which ends it with an error.
pub fn until_stopped<T: Send + 'static>(
    stream: impl Stream<Item = Result<T, Status>> + Send + 'static,
    stopping: CancellationToken,
) -> impl Stream<Item = Result<T, Status>> + Send {
    let stopped = stopping.clone();
    let last = stream::once(async move { stopped.is_cancelled() }).filter_map(|is_stopped| {
        std::future::ready(is_stopped.then(|| Err(Status::unavailable("this manager is stopping"))))
    });
    // Complete streams end by themselves. A stream that was complete when the manager stopped may be requested again.
    stream.take_until(stopping.cancelled_owned()).chain(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stream_that_merely_stops_ends_with_an_error() {
        let (sender, receiver) = mpsc::channel(1);
        let end = StreamEnd::new(Status::unavailable("broken"));
        let mut read = std::pin::pin!(ending(receiver, end.clone()));
        sender.send(1).await.expect("the receiver is open");
        drop(sender);
        assert_eq!(read.next().await.expect("a value arrives").expect("the value is intact"), 1);
        assert_eq!(read.next().await.expect("the stream ends").expect_err("an error").message(), "broken");
        assert!(read.next().await.is_none());

        let (sender, receiver) = mpsc::channel::<u8>(1);
        let end = StreamEnd::new(Status::unavailable("broken"));
        let mut read = std::pin::pin!(ending(receiver, end.clone()));
        end.complete();
        drop(sender);
        assert!(read.next().await.is_none(), "nothing is missing");
    }

    #[tokio::test]
    async fn a_stopping_manager_ends_streams_with_an_error() {
        let stopping = CancellationToken::new();
        let endless = stream::pending::<Result<u8, Status>>();
        let mut read = std::pin::pin!(until_stopped(endless, stopping.clone()));
        stopping.cancel();
        assert!(read.next().await.expect("the stream ends").is_err());
    }
}
