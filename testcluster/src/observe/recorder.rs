//! Writes to a cluster continuously, records the acknowledged writes, and verifies that all of them are present.
//!
//! Each writer creates services without replicas (`rec-RUN-WRITER-N`) and removes its oldest one, so that the state
//! stays small. Writers start at different managers. A request is repeated with the same id until it is answered or
//! times out, as goatctl does. A write that was never answered may or may not have taken effect.

pub(crate) mod writer;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use goat_system::task_set::TaskSet;
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::Instant;
use writer::{REQUEST_TIMEOUT, RETRY_INTERVAL, WriteLog, Writer};

use crate::Error;
use crate::client::{Client, request_id};

/// Timeout of one attempt. A follower that forwards a request waits for a new leader meanwhile.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Concurrent removals of leftover services at the end.
const CONCURRENT_REMOVALS: usize = 16;
const STOP_GRACE: Duration = Duration::from_secs(15);

/// The results of a recorder.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    pub acknowledged: u64,
    /// Requests that failed after all attempts.
    pub failed: u64,
    /// Attempts that had to be repeated.
    pub repeated_attempts: u64,
    pub longest_gap_ms: f64,
    pub latency_p50_ms: f64,
    pub latency_p99_ms: f64,
    pub latency_max_ms: f64,
    /// Acknowledged writes that are missing, and acknowledgements out of order. Must be empty.
    pub violations: Vec<String>,
    /// The errors of the first failed requests.
    pub failures: Vec<String>,
}

/// A set of running writers.
#[derive(Debug)]
pub struct Recorder {
    write_log: Arc<Mutex<WriteLog>>,
    /// Number of acknowledgements so far.
    count: watch::Receiver<u64>,
    stop: watch::Sender<bool>,
    tasks: TaskSet,
    client: Client,
}

impl Recorder {
    /// Starts `writers` writers that make `rate_per_s` writes per second in total. A rate of 0 means as fast as
    /// possible.
    pub fn start(client: &Client, writers: usize, rate_per_s: f64) -> Self {
        let write_log = WriteLog::default();
        let (counter, count) = watch::channel(0);
        let (stop, stopped) = watch::channel(false);
        let counter = Arc::new(counter);
        let write_log = Arc::new(Mutex::new(write_log));
        let tasks = TaskSet::new("recorder");
        let run = &request_id()[..6];
        for at in 0..writers {
            let writer = Writer {
                client: client.with_limits(ATTEMPT_TIMEOUT, REQUEST_TIMEOUT),
                at,
                phase: at as f64 / writers as f64,
                prefix: format!("rec-{run}-{at}"),
                interval: (rate_per_s > 0.0).then(|| Duration::from_secs_f64(writers as f64 / rate_per_s)),
                write_log: write_log.clone(),
                count: counter.clone(),
                stop: stopped.clone(),
            };
            tasks.spawn("recorder", writer.run());
        }
        Self { write_log, count, stop, tasks, client: client.clone() }
    }

    fn write_log(&self) -> std::sync::MutexGuard<'_, WriteLog> {
        self.write_log.lock().expect("no panic holds it")
    }

    /// Waits for the first acknowledged write whose attempt began after `since`, and returns the time of its
    /// acknowledgement.
    pub async fn first_write_after(&self, since: Instant, within: Duration) -> Result<Instant, Error> {
        let mut count = self.count.clone();
        let found = async {
            loop {
                let found = self
                    .write_log()
                    .acks
                    .iter()
                    .rev()
                    .take_while(|(_, at)| *at >= since)
                    .filter(|(start, _)| *start >= since)
                    .map(|(_, at)| *at)
                    .min();
                if let Some(at) = found {
                    return Some(at);
                }
                if count.changed().await.is_err() {
                    return None;
                }
            }
        };
        match tokio::time::timeout(within, found).await {
            Ok(Some(at)) => Ok(at),
            _ => Err(Error::failed(format!("no write was accepted within {} s", within.as_secs()))),
        }
    }

    /// Returns the number of writes acknowledged after `since`.
    pub fn writes_since(&self, since: Instant) -> usize {
        self.write_log().acks.iter().rev().take_while(|(_, at)| *at >= since).count()
    }

    /// Returns the times of all acknowledgements so far.
    pub fn acknowledged_at(&self) -> Vec<Instant> {
        self.write_log().acks.iter().map(|(_, at)| *at).collect()
    }

    /// Returns the longest time without an acknowledgement between `since` and now.
    pub fn longest_gap(&self, since: Instant) -> Duration {
        let write_log = self.write_log();
        let mut times: Vec<_> = write_log.acks.iter().map(|(_, at)| *at).filter(|at| *at >= since).collect();
        times.extend([since, Instant::now()]);
        times.sort();
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// Stops the writers after their current requests, verifies all acknowledged writes, and removes the remaining
    /// services.
    pub async fn finish(self) -> Result<Report, Error> {
        let started = self.write_log().acks.first().map(|(_, at)| *at);
        let gap = started.map(|since| self.longest_gap(since)).unwrap_or_default();
        self.stop.send_replace(true);
        let deadline = Instant::now() + STOP_GRACE;
        while self.tasks.running() > 0 && Instant::now() < deadline {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        self.tasks.stop(Duration::from_secs(1)).await;
        self.read_back().await?;
        let present: Vec<_> = self.write_log().present.iter().cloned().collect();
        let removals = present.iter().map(|name| self.client.remove_service(name));
        futures::stream::iter(removals)
            .buffer_unordered(CONCURRENT_REMOVALS)
            .try_for_each(|_| async { Ok(()) })
            .await?;
        let write_log = self.write_log();
        let ms = |us: u64| us as f64 / 1e3;
        Ok(Report {
            acknowledged: write_log.acknowledged,
            failed: write_log.failed,
            repeated_attempts: write_log.repeated_attempts,
            longest_gap_ms: gap.as_secs_f64() * 1e3,
            latency_p50_ms: ms(write_log.latency_us.value_at_quantile(0.5)),
            latency_p99_ms: ms(write_log.latency_us.value_at_quantile(0.99)),
            latency_max_ms: ms(write_log.latency_us.max()),
            violations: write_log.violations.clone(),
            failures: write_log.failures.clone(),
        })
    }

    /// Stops the writers immediately, without verification.
    pub async fn abandon(self) {
        self.tasks.stop(Duration::from_secs(1)).await;
    }

    async fn read_back(&self) -> Result<(), Error> {
        let services = self.client.services().await?;
        let existing: BTreeSet<_> = services.into_iter().filter_map(|service| Some(service.spec?.name)).collect();
        let mut write_log = self.write_log();
        let missing: Vec<_> = write_log.present.difference(&existing).cloned().collect();
        let not_removed: Vec<_> = write_log.removed.intersection(&existing).cloned().collect();
        write_log.violations.extend(missing.iter().map(|name| format!("{name} was acknowledged but does not exist")));
        write_log.violations.extend(
            not_removed.iter().map(|name| format!("the removal of {name} was acknowledged but it still exists")),
        );
        for name in missing {
            write_log.present.remove(&name);
        }
        Ok(())
    }
}
