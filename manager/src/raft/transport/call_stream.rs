//! Makes calls to a peer as messages of one stream, which spares each call its headers and its tasks, and keeps their order.
//!
//! ```text
//! call 1 ── sends ── reads its reply ──┐
//! call 2 ── sends ── waits ────────────┴─ reads its reply ──┐     each call passes the replies on to the next one
//! call 3 ── sends ── waits ─────────────────────────────────┴─ ...
//! ```
//! A call that fails or is dropped closes the stream. The calls behind it fail, and the next one opens another stream.

use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use goat_proto::v1::RaftMessage;
use parking_lot::Mutex;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

/// Requests that wait for the connection, and that the peer handles at the same time.
pub(crate) const MAX_PENDING: usize = 32;

pub(crate) type Requests = ReceiverStream<RaftMessage>;
pub(crate) type Replies = BoxStream<'static, Result<RaftMessage, Status>>;

/// The behaviour of a call while earlier ones wait for their replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhenBusy {
    /// It follows them, and fails with them.
    Queue,
    /// It does not use the stream.
    Bypass,
}

/// The stream of one method on one connection.
#[derive(Default)]
pub(crate) struct CallStream(Mutex<State>);

#[derive(Default)]
enum State {
    #[default]
    Closed,
    Open {
        requests: mpsc::Sender<RaftMessage>,
        /// Gets the replies when the newest call has its own.
        replies: oneshot::Receiver<Replies>,
    },
    /// The peer's version lacks the method.
    Unsupported,
}

/// How a call gets the replies.
enum Turn {
    Opens(Requests),
    After(oneshot::Receiver<Replies>),
    Now(Replies),
}

impl std::fmt::Debug for CallStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CallStream").finish_non_exhaustive()
    }
}

impl CallStream {
    /// Returns the reply. `None` if the peer has not got the message, which then needs a call of its own.
    pub(crate) async fn call<F: Future<Output = Result<Replies, Status>>>(
        &self,
        message: &RaftMessage,
        when_busy: WhenBusy,
        open: impl FnOnce(Requests) -> F,
    ) -> Result<Option<RaftMessage>, Status> {
        let (next_call, passed_on) = oneshot::channel();
        let mut replies = match self.send(message, when_busy, passed_on) {
            None => return Ok(None),
            Some(Turn::Now(replies)) => replies,
            Some(Turn::After(earlier)) => match earlier.await {
                Ok(replies) => replies,
                Err(_) if matches!(*self.0.lock(), State::Unsupported) => return Ok(None),
                Err(_) => return Err(Status::unavailable("an earlier call has failed")),
            },
            // Boxed, since it is large and rare.
            Some(Turn::Opens(requests)) => match Box::pin(open(requests)).await {
                Err(status) if status.code() == Code::Unimplemented => {
                    *self.0.lock() = State::Unsupported;
                    return Ok(None);
                }
                opened => opened?,
            },
        };
        let reply = replies.next().await.ok_or_else(|| Status::unavailable("the peer has closed the stream"))??;
        // The connection may have been dropped.
        let _ = next_call.send(replies);
        Ok(Some(reply))
    }

    /// Queues the message, unless it returns `None`.
    fn send(&self, message: &RaftMessage, when_busy: WhenBusy, passed_on: oneshot::Receiver<Replies>) -> Option<Turn> {
        let mut state = self.0.lock();
        match &mut *state {
            State::Closed => {}
            State::Unsupported => return None,
            State::Open { requests, replies } => match replies.try_recv() {
                Err(TryRecvError::Empty) if when_busy == WhenBusy::Bypass => return None,
                Err(TryRecvError::Empty) => {
                    requests.try_send(message.clone()).ok()?;
                    return Some(Turn::After(std::mem::replace(replies, passed_on)));
                }
                Ok(mut idle) => {
                    // An idle stream has nothing to report but its end.
                    if idle.next().now_or_never().is_none() && requests.try_send(message.clone()).is_ok() {
                        *replies = passed_on;
                        return Some(Turn::Now(idle));
                    }
                }
                Err(TryRecvError::Closed) => {}
            },
        }
        let (requests, queued) = mpsc::channel(MAX_PENDING);
        requests.try_send(message.clone()).ok()?;
        *state = State::Open { requests, replies: passed_on };
        Some(Turn::Opens(ReceiverStream::new(queued)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::join_all;
    use tokio::task::yield_now;

    use super::*;

    /// Echoes messages, and ends each stream after `answers` of them.
    struct Peer {
        stream: CallStream,
        opened: AtomicUsize,
        answers: Result<usize, Code>,
    }

    impl Peer {
        fn new(answers: Result<usize, Code>) -> Self {
            Self { stream: CallStream::default(), opened: AtomicUsize::new(0), answers }
        }

        async fn call(&self, number: u64, when_busy: WhenBusy) -> Result<Option<u64>, Code> {
            let open = async |requests: Requests| {
                self.opened.fetch_add(1, Ordering::Relaxed);
                yield_now().await;
                let answers = self.answers.map_err(|code| Status::new(code, "refused"))?;
                let echo = |message| yield_now().map(|()| Ok(message));
                Ok(requests.take(answers).map(echo).buffered(MAX_PENDING).boxed())
            };
            let message = RaftMessage { from: number, ..RaftMessage::default() };
            let reply = self.stream.call(&message, when_busy, open).await.map_err(|status| status.code())?;
            Ok(reply.map(|reply| reply.from))
        }

        async fn call_together(&self, numbers: [u64; 3], when_busy: WhenBusy) -> Vec<Result<Option<u64>, Code>> {
            join_all(numbers.map(|number| self.call(number, when_busy))).await
        }

        fn opened(&self) -> usize {
            self.opened.load(Ordering::Relaxed)
        }
    }

    #[tokio::test]
    async fn calls_share_one_stream_and_get_their_own_replies() {
        let peer = Peer::new(Ok(100));
        assert_eq!(peer.call_together([1, 2, 3], WhenBusy::Queue).await, [1, 2, 3].map(Some).map(Ok));
        assert_eq!(peer.call_together([4, 5, 6], WhenBusy::Queue).await, [4, 5, 6].map(Some).map(Ok));
        assert_eq!(peer.opened(), 1);
        assert_eq!(peer.call_together([7, 8, 9], WhenBusy::Bypass).await, [Some(7), None, None].map(Ok));
    }

    #[tokio::test]
    async fn the_reply_to_a_dropped_call_reaches_no_other_call() {
        let peer = Peer::new(Ok(100));
        assert_eq!(peer.call(1, WhenBusy::Queue).await, Ok(Some(1)));
        let [mut dropped, mut behind] = [2, 3].map(|number| Box::pin(peer.call(number, WhenBusy::Queue)));
        assert!(futures::poll!(&mut dropped).is_pending() && futures::poll!(&mut behind).is_pending());
        drop(dropped);
        assert_eq!(behind.await, Err(Code::Unavailable));
        assert_eq!((peer.call(4, WhenBusy::Queue).await, peer.opened()), (Ok(Some(4)), 2));
    }

    #[tokio::test]
    async fn a_stream_that_ended_while_it_was_idle_fails_no_call() {
        let peer = Peer::new(Ok(1));
        assert_eq!(peer.call(1, WhenBusy::Queue).await, Ok(Some(1)));
        assert_eq!((peer.call(2, WhenBusy::Queue).await, peer.opened()), (Ok(Some(2)), 2));
    }

    #[tokio::test]
    async fn an_older_peer_is_asked_for_a_stream_once() {
        let peer = Peer::new(Err(Code::Unimplemented));
        for _ in 0..3 {
            assert_eq!(peer.call_together([1, 2, 3], WhenBusy::Queue).await, [Ok(None); 3]);
        }
        assert_eq!(peer.opened(), 1);
    }

    #[tokio::test]
    async fn a_refusal_reaches_the_caller() {
        let peer = Peer::new(Err(Code::PermissionDenied));
        assert_eq!(peer.call(1, WhenBusy::Queue).await, Err(Code::PermissionDenied));
    }
}
