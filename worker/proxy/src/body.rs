//! The body of a request on its way to a task. Each frame is passed on when it arrives.

use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::time::{Sleep, sleep};

/// Longest pause of a client within a body, and longest time for which it may not read.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct RequestBody {
    /// `None` for an empty body.
    inner: Option<Incoming>,
    may_pause: bool,
    stall: Option<Pin<Box<Sleep>>>,
}

#[derive(Debug, thiserror::Error)]
#[error("the client has not sent the whole body")]
pub(crate) struct IncompleteBody;

impl RequestBody {
    /// `may_pause`: the body is a stream of messages.
    pub fn new(inner: Incoming, may_pause: bool) -> Self {
        Self { inner: Some(inner), may_pause, stall: None }
    }

    pub fn has_caused(error: &hyper::Error) -> bool {
        error.source().is_some_and(|source| source.is::<IncompleteBody>())
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = IncompleteBody;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, IncompleteBody>>> {
        let Some(inner) = &mut self.inner else { return Poll::Ready(None) };
        match Pin::new(inner).poll_frame(cx) {
            Poll::Ready(frame) => {
                self.stall = None;
                Poll::Ready(frame.map(|frame| frame.map_err(|_| IncompleteBody)))
            }
            Poll::Pending if self.may_pause => Poll::Pending,
            Poll::Pending => {
                ready!(self.stall.get_or_insert_with(|| Box::pin(sleep(STALL_TIMEOUT))).as_mut().poll(cx));
                Poll::Ready(Some(Err(IncompleteBody)))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.inner.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.as_ref().map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}
