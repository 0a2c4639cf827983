//! Watches a client's connection between its requests: how long it is silent, and whether the next head has two lengths.
//!
//! hyper lets `Transfer-Encoding` win over `Content-Length`, and does not say that there were both. So the bytes of each head
//! are examined on their way to it. A pipelined head is not; hyper closes the connection after such a request.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, sleep_until};

use crate::head_scanner::HeadScanner;

/// Time for the handshake with the first head, and for each later head from its first byte.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the 60 s of common load balancers, so that they close first.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

#[derive(Debug)]
pub(crate) struct Activity(Mutex<State>);

#[derive(Debug)]
struct State {
    open_requests: u32,
    /// Applies while no request is open.
    deadline: Instant,
    head: HeadScanner,
}

impl Activity {
    pub fn new() -> Self {
        let deadline = Instant::now() + HEAD_TIMEOUT;
        Self(Mutex::new(State { open_requests: 0, deadline, head: HeadScanner::default() }))
    }

    /// Returns whether the head had a `Content-Length`.
    pub fn begin_request(&self) -> bool {
        let mut state = self.0.lock();
        state.open_requests += 1;
        std::mem::replace(&mut state.head, HeadScanner::ended()).has_content_length
    }

    pub fn end_request(&self, is_http1: bool) {
        let mut state = self.0.lock();
        state.open_requests -= 1;
        state.deadline = Instant::now() + IDLE_TIMEOUT;
        state.head.has_ended = !is_http1;
    }

    pub fn set_deadline(&self, within: Duration) {
        self.0.lock().deadline = Instant::now() + within;
    }

    /// Returns when the client has exceeded a time limit.
    pub async fn wait_until_overdue(&self) {
        loop {
            // No event sets a deadline that is nearer than this.
            let latest = Instant::now() + HEAD_TIMEOUT;
            let deadline = Some(&*self.0.lock()).filter(|state| state.open_requests == 0).map(|state| state.deadline);
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                return;
            }
            sleep_until(deadline.map_or(latest, |deadline| deadline.min(latest))).await;
        }
    }

    fn record(&self, received: &[u8]) {
        let mut state = self.0.lock();
        let had_begun = state.head.has_begun;
        state.head.scan(received);
        if state.head.has_begun && !had_begun && !state.head.has_ended {
            state.deadline = state.deadline.min(Instant::now() + HEAD_TIMEOUT);
        }
    }
}

/// A client's stream, after TLS.
#[derive(Debug)]
pub(crate) struct WatchedStream<S> {
    pub stream: S,
    pub activity: Arc<Activity>,
}

impl<S: AsyncRead + Unpin> AsyncRead for WatchedStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.activity.record(&buffer.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WatchedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_length_is_found_only_in_the_head_however_it_is_split() {
        for (text, expected) in [
            ("\r\nPOST / HTTP/1.1\r\nCONTENT-length: 3\r\n\r\n", true),
            ("POST / HTTP/1.1\r\nX-Content-Length: 3\r\nA: content-length:\r\n\r\n", false),
            ("POST / HTTP/1.1\r\nA: b\r\n\r\nContent-Length: 3\r\n", false),
        ] {
            for size in 1..=text.len() {
                let activity = Activity::new();
                text.as_bytes().chunks(size).for_each(|chunk| activity.record(chunk));
                assert_eq!(activity.begin_request(), expected, "{text:?} in pieces of {size}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silence_and_slow_heads_are_limited_but_open_requests_are_not() {
        let overdue_after = async |activity: &Activity| {
            let began = Instant::now();
            tokio::time::timeout(Duration::from_secs(3_600), activity.wait_until_overdue()).await.ok()?;
            Some(Instant::now() - began)
        };
        let activity = Activity::new();
        assert_eq!(overdue_after(&activity).await, Some(HEAD_TIMEOUT));
        activity.begin_request();
        assert_eq!(overdue_after(&activity).await, None);
        activity.end_request(true);
        assert_eq!(overdue_after(&activity).await, Some(IDLE_TIMEOUT));
        activity.begin_request();
        activity.end_request(true);
        activity.record(b"GET / HT");
        assert_eq!(overdue_after(&activity).await, Some(HEAD_TIMEOUT));
    }
}
