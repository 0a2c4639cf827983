//! Pipelined appends: the next batch is sent when the previous entries are acknowledged, or [`PIPELINE_AFTER`] after it.
//!
//! ```text
//! sent       1 ── 2 ── 3 ──────────────►
//! answered        ...  1 ── 3 ── 2          results are returned in the order 1, 2, 3
//! ```
//! A peer of an older version gets each batch as a call of its own, so one may overtake another and be refused as a conflict.
//! openraft would take that for a follower that has lost acknowledged entries. Such a batch is therefore sent again after its
//! predecessor's acknowledgement, and only the second answer counts.

use std::collections::VecDeque;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, FuturesOrdered};
use futures::{Stream, StreamExt as _};
use goat_raft_store::TypeConfig;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tokio::time::{Instant, sleep_until, timeout};

use super::{Answer, BEFORE_HARD_LIMIT, Call, Link};
use crate::raft::timing::{COMMIT_DELAY, HEARTBEAT_TIMEOUT, PIPELINE_AFTER, max_transmission_time};
use crate::raft::transport::batch;
use crate::raft::transport::wire_types::AppendReply;

/// A failure drops the calls in flight, and an HTTP/2 server closes a connection with more than 20 unread resets.
const MAX_IN_FLIGHT: usize = 16;

type Request = AppendEntriesRequest<TypeConfig>;
/// The outcome of one batch.
pub(super) type Appended = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// The connection that a pipeline uses. Each call has its own copy, which records what the call has learned.
pub(super) trait AppendLink: Clone + Send + 'static {
    fn batch_bytes(&self) -> u64;
    /// `is_pipelined`: whether earlier batches are in flight.
    fn append(&mut self, request: &Request, is_pipelined: bool) -> impl Future<Output = Appended> + Send;
}

impl Link {
    /// Sends a heartbeat, or entries.
    pub(in crate::raft) async fn append_batch(&mut self, request: &Request) -> Appended {
        if request.entries.is_empty() {
            let timeout = HEARTBEAT_TIMEOUT - BEFORE_HARD_LIMIT;
            return self.call(Call::Heartbeat, request, timeout, |reply| AppendReply::decode(reply, request)).await;
        }
        let bytes = batch::request_bytes(request);
        match self.call_append(request, bytes).await {
            Ok(answer) => {
                self.network.stages.append.observe(answer.elapsed.as_secs_f64());
                let shortest = self.network.reachability.shortest_round_trip(self.target);
                let transmission = answer.network_time().saturating_sub(shortest);
                self.batch.record_success(bytes, transmission);
                Ok(answer.body)
            }
            Err(error) => {
                self.batch.record_failure();
                self.look_up_address();
                Err(error)
            }
        }
    }

    /// Sends an append of `bytes` on the connection for entries.
    async fn call_append(
        &self,
        request: &Request,
        bytes: u64,
    ) -> Result<Answer<AppendResult<TypeConfig>>, RPCError<TypeConfig>> {
        let (reachability, since) = (&self.network.reachability, Instant::now());
        let timeout = reachability.append_timeout(self.target) + max_transmission_time(bytes);
        let answer = self.call_peer(Call::Append, request, timeout, |reply| AppendReply::decode(reply, request)).await;
        reachability.record_append(self.target, since.elapsed());
        answer
    }
}

impl AppendLink for Link {
    fn batch_bytes(&self) -> u64 {
        self.batch.bytes()
    }

    async fn append(&mut self, request: &Request, is_pipelined: bool) -> Appended {
        if is_pipelined && request.entries.is_empty() {
            // On the connection of heartbeats, it would overtake the entries.
            return Ok(self.call_append(request, 0).await?.body);
        }
        self.append_batch(request).await
    }
}

struct Pipeline<'s, L, S> {
    link: &'s mut L,
    input: stream::Fuse<S>,
    /// Taken from `input`, and still to be sent.
    unsent: VecDeque<Request>,
    /// The batches in flight, and whether each was sent before its predecessor's acknowledgement.
    sent: VecDeque<(Request, bool)>,
    replies: FuturesOrdered<BoxFuture<'static, (L, Appended)>>,
    sent_at: Instant,
}

impl<L: AppendLink, S: Stream<Item = Request> + Unpin> Pipeline<'_, L, S> {
    /// Returns the outcome of the oldest batch. The stream ends after a failure.
    async fn next(mut self) -> Option<(Appended, Option<Self>)> {
        let reply = loop {
            let (link, reply) = self.send_until_reply().await?;
            let (request, is_pipelined) = self.sent.pop_front()?;
            // The copy of a pipelined call lacks what its predecessors have learned, so it must not raise the batch size.
            if !is_pipelined || link.batch_bytes() <= self.link.batch_bytes() {
                *self.link = link;
            }
            if !(is_pipelined && matches!(reply, Ok(Err(AppendError::Conflict { .. })))) {
                break reply;
            }
            // The later batches were refused as well. Their calls are not dropped: see `crate::raft::overrides::confirm`.
            while self.replies.next().await.is_some() {}
            self.sent.drain(..).rev().for_each(|(later, _)| self.unsent.push_front(later));
            self.unsent.push_front(request);
        };
        let continues = matches!(reply, Ok(Ok(_)));
        Some((reply, continues.then_some(self)))
    }

    /// Returns `None` when the input has ended and everything is answered.
    async fn send_until_reply(&mut self) -> Option<(L, Appended)> {
        loop {
            // Heartbeats wait behind the bytes on the link, so large batches are not pipelined.
            let bytes: u64 = self.sent.iter().map(|(request, _)| batch::request_bytes(request)).sum();
            let has_room = self.sent.len() < MAX_IN_FLIGHT && bytes < self.link.batch_bytes() / 4;
            let next = async {
                if bytes > 0 {
                    sleep_until(self.sent_at + PIPELINE_AFTER).await;
                }
                match self.unsent.pop_front() {
                    None if self.sent.is_empty() => next_with_commit(&mut self.input).await,
                    None => self.input.next().await,
                    unsent => unsent,
                }
            };
            tokio::select! {
                biased;
                Some(reply) = self.replies.next() => return Some(reply),
                Some(request) = next, if has_room => self.send(request),
                else => return None,
            }
        }
    }

    fn send(&mut self, request: Request) {
        let (request, rest) = batch::split(request, self.link.batch_bytes());
        rest.into_iter().for_each(|rest| self.unsent.push_front(rest));
        let (mut link, is_pipelined) = (self.link.clone(), !self.sent.is_empty());
        self.sent.push_back((request.clone(), is_pipelined));
        self.sent_at = Instant::now();
        self.replies.push_back(Box::pin(async move {
            let reply = link.append(&request, is_pipelined).await;
            (link, reply)
        }));
    }
}

/// Returns the next request. One that only reports a commit is dropped if another one follows within [`COMMIT_DELAY`], since
/// that reports it too.
async fn next_with_commit(input: &mut (impl Stream<Item = Request> + Unpin)) -> Option<Request> {
    let request = input.next().await?;
    if !request.entries.is_empty() {
        return Some(request);
    }
    Some(timeout(COMMIT_DELAY, input.next()).await.ok().flatten().unwrap_or(request))
}

/// Sends the requests in batches, and returns the outcome of each batch.
pub(super) fn send_appends<L: AppendLink, S>(link: &mut L, input: S) -> BoxStream<'_, Appended>
where
    S: Stream<Item = Request> + Send + Unpin + 'static,
{
    let pipeline = Pipeline {
        link,
        input: input.fuse(),
        unsent: VecDeque::new(),
        sent: VecDeque::new(),
        replies: FuturesOrdered::new(),
        sent_at: Instant::now(),
    };
    stream::unfold(Some(pipeline), |pipeline| async move { pipeline?.next().await }).boxed()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use openraft::alias::{EntryOf, VoteOf};
    use openraft::entry::RaftEntry as _;
    use openraft::testing::log_id;
    use parking_lot::Mutex;
    use tokio::time::sleep;

    use super::*;

    const ONE_WAY: Duration = Duration::from_millis(100);

    /// A follower with the index of its last entry. The batch after entry `delayed` is overtaken.
    #[derive(Clone, Default)]
    struct Follower {
        last: Arc<Mutex<u64>>,
        delayed: Option<u64>,
    }

    impl AppendLink for Follower {
        fn batch_bytes(&self) -> u64 {
            batch::MAX_BYTES
        }

        async fn append(&mut self, request: &Request, _: bool) -> Appended {
            let log_id = request.prev_log_id.expect("it is set");
            let previous = log_id.index;
            sleep(if self.delayed == Some(previous) { 2 * ONE_WAY } else { ONE_WAY }).await;
            let fits = *self.last.lock() == previous;
            *self.last.lock() += u64::from(fits && !request.entries.is_empty());
            sleep(ONE_WAY).await;
            Ok(if fits { Ok(request.last_log_id()) } else { Err(AppendError::Conflict { log_id, hint: None }) })
        }
    }

    fn request(index: u64) -> Request {
        Request {
            vote: VoteOf::<TypeConfig>::new_committed(1, 1),
            prev_log_id: Some(log_id::<TypeConfig>(1, 1, index - 1)),
            entries: vec![EntryOf::<TypeConfig>::new_blank(log_id::<TypeConfig>(1, 1, index))],
            leader_commit: None,
        }
    }

    /// Returns the acknowledged indexes, with `None` for a conflict.
    async fn append(mut follower: Follower, indexes: Vec<u64>) -> Vec<Option<u64>> {
        let outcomes = send_appends(&mut follower, stream::iter(indexes).map(request));
        outcomes.map(|outcome| Some(outcome.expect("the link works").ok()??.index)).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn entries_do_not_wait_for_the_report_of_a_commit() {
        let requests = [Request { entries: Vec::new(), ..request(1) }, request(1)];
        let began = Instant::now();
        let outcomes = send_appends(&mut Follower::default(), stream::iter(requests)).count().await;
        assert_eq!((outcomes, began.elapsed()), (1, 2 * ONE_WAY));
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_is_reported_alone_if_no_entries_follow() {
        let requests = [Request { entries: Vec::new(), ..request(1) }];
        let began = Instant::now();
        send_appends(&mut Follower::default(), stream::iter(requests).chain(stream::pending())).next().await;
        assert_eq!(began.elapsed(), COMMIT_DELAY + 2 * ONE_WAY);
    }

    #[tokio::test(start_paused = true)]
    async fn entries_do_not_wait_for_the_answer_to_such_a_report() {
        let (mut follower, (requests, input)) = (Follower::default(), futures::channel::mpsc::unbounded());
        let mut outcomes = send_appends(&mut follower, input);
        requests.unbounded_send(Request { entries: Vec::new(), ..request(1) }).expect("it is open");
        timeout(2 * COMMIT_DELAY, outcomes.next()).await.expect_err("the report is in flight");
        let began = Instant::now();
        requests.unbounded_send(request(1)).expect("it is open");
        assert_eq!((outcomes.take(2).count().await, began.elapsed()), (2, 2 * ONE_WAY));
    }

    #[tokio::test(start_paused = true)]
    async fn batches_share_a_round_trip() {
        let began = Instant::now();
        assert_eq!(append(Follower::default(), vec![1, 2, 3]).await, [1, 2, 3].map(Some));
        assert_eq!(began.elapsed(), 2 * ONE_WAY + 2 * PIPELINE_AFTER);
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_that_overtook_another_is_sent_again() {
        let follower = Follower { delayed: Some(1), ..Follower::default() };
        assert_eq!(append(follower, vec![1, 2, 3, 4]).await, [1, 2, 3, 4].map(Some));
    }

    #[tokio::test(start_paused = true)]
    async fn a_real_conflict_ends_the_stream() {
        assert_eq!(append(Follower::default(), vec![1, 3, 4]).await, [Some(1), None]);
    }
}
