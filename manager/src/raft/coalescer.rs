//! Combines concurrent requests into batches. A request joins the next batch, never one that has begun. That batch begins
//! when the previous one is answered or may be overlapped, or [`PIPELINE_AFTER`] after it, so a single request does not wait.

use std::sync::Arc;

use goat_system::task_set::TaskSet;
use parking_lot::Mutex;
use prometheus_client::metrics::histogram::Histogram;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep};

use super::timing::PIPELINE_AFTER;

/// Requests in one batch.
pub(super) const MAX_REQUESTS: usize = 256;

type Batch<Q, A> = Vec<(Q, oneshot::Sender<A>)>;

/// Collects requests of type `Q` that get answers of type `A`.
#[derive(Debug)]
pub(super) struct Coalescer<Q, A> {
    waiting: Mutex<Batch<Q, A>>,
    /// Held by the newest batch for as long as it delays the next one.
    turn: tokio::sync::Mutex<()>,
    /// A batch that holds one of these does not delay the next one.
    overlaps: Semaphore,
    times: Option<BatchTimes>,
}

/// The times until a batch begins, and from then until it is answered.
#[derive(Debug, Clone)]
pub struct BatchTimes {
    pub waiting: Histogram,
    pub in_flight: Histogram,
}

impl<Q, A> Default for Coalescer<Q, A> {
    fn default() -> Self {
        Self {
            waiting: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            overlaps: Semaphore::new(0),
            times: None,
        }
    }
}

impl<Q: Send + 'static, A: Send + 'static> Coalescer<Q, A> {
    /// Lets `batches` be in flight without a wait. Records how long each batch waits, and how long it then takes.
    pub fn new(batches: usize, times: BatchTimes) -> Arc<Self> {
        Arc::new(Self { overlaps: Semaphore::new(batches - 1), times: Some(times), ..Self::default() })
    }

    /// Returns the answer to a request; `None` if its batch ended without one. The `send` of one of the callers answers the whole
    /// batch, in order. It runs in `tasks`, so that the others do not depend on this caller.
    pub async fn call<F>(
        self: &Arc<Self>,
        tasks: &TaskSet,
        request: Q,
        send: impl FnOnce(Vec<Q>) -> F + Send + 'static,
    ) -> Option<A>
    where
        F: Future<Output = Vec<A>> + Send + 'static,
    {
        let (reply, answer) = oneshot::channel();
        let opens_batch = {
            let mut waiting = self.waiting.lock();
            waiting.push((request, reply));
            waiting.len() % MAX_REQUESTS == 1
        };
        if opens_batch {
            tasks.spawn("batch of requests", self.clone().send_batch(send));
        }
        tasks.cancelled().run_until_cancelled(answer).await?.ok()
    }

    async fn send_batch<F: Future<Output = Vec<A>>>(self: Arc<Self>, send: impl FnOnce(Vec<Q>) -> F) {
        let opened_at = Instant::now();
        let turn = self.turn.lock().await;
        let began_at = Instant::now();
        let (requests, replies): (Vec<_>, Vec<_>) = {
            let mut waiting = self.waiting.lock();
            let count = waiting.len().min(MAX_REQUESTS);
            waiting.drain(..count).unzip()
        };
        let mut sent = Box::pin(send(requests));
        let (early, overlap) = tokio::select! {
            // `sent` is polled first, so that batches are sent in order.
            biased;
            answers = &mut sent => (Some(answers), None),
            overlap = self.overlaps.acquire() => (None, overlap.ok()),
            () = sleep(PIPELINE_AFTER) => (None, None),
        };
        drop(turn);
        let answers = match early {
            Some(answers) => answers,
            None => sent.await,
        };
        drop(overlap);
        if let Some(BatchTimes { waiting, in_flight }) = &self.times {
            waiting.observe((began_at - opened_at).as_secs_f64());
            in_flight.observe(began_at.elapsed().as_secs_f64());
        }
        for (reply, answer) in replies.into_iter().zip(answers) {
            // The caller may have stopped waiting.
            let _ = reply.send(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::join_all;

    use super::*;

    /// Makes a request at each of these times (ms). Returns when the batch of each began (ms), and its size.
    async fn batches(
        overlaps: usize,
        times_ms: impl Iterator<Item = u64>,
        answer_time: Duration,
    ) -> Vec<(u128, usize)> {
        let coalescer = Arc::new(Coalescer { overlaps: Semaphore::new(overlaps), ..Coalescer::default() });
        let (tasks, start) = (TaskSet::new("test"), Instant::now());
        let call = async |(number, at_ms)| {
            sleep(Duration::from_millis(at_ms)).await;
            let send = move |batch: Vec<usize>| async move {
                let began_ms = start.elapsed().as_millis();
                sleep(answer_time).await;
                batch.iter().map(|number| (*number, (began_ms, batch.len()))).collect()
            };
            let (answered, batch) = coalescer.call(&tasks, number, send).await.expect("it is answered");
            assert_eq!(answered, number);
            batch
        };
        join_all(times_ms.enumerate().map(call)).await
    }

    #[tokio::test(start_paused = true)]
    async fn requests_join_only_batches_that_have_not_begun() {
        let times_ms = (0..MAX_REQUESTS + 3).map(|number| u64::from(number > 0));
        let batches = batches(0, times_ms, 10 * PIPELINE_AFTER).await;
        let mut sizes: Vec<_> = batches.into_iter().map(|(_, size)| size).collect();
        sizes.sort_unstable();
        assert_eq!(sizes[..4], [1, 2, 2, MAX_REQUESTS]);
    }

    #[tokio::test(start_paused = true)]
    async fn batches_overlap_up_to_their_number() {
        let then_at = |late_ms| [(0, 1), (1, 1), (2, 1), (late_ms, 2), (late_ms, 2)];
        assert_eq!(batches(2, 0..5, Duration::from_millis(10)).await, then_at(10));
        assert_eq!(batches(2, 0..5, 10 * PIPELINE_AFTER).await, then_at(2 + PIPELINE_AFTER.as_millis()));
    }
}
