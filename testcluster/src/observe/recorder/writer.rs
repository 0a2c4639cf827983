//! One writer of a recorder: creates and removes its own services and records the results in the shared log.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use goat_proto::v1;
use hdrhistogram::Histogram;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tonic::Code;

use crate::client::{Client, Control, is_transient, request_id};

/// Timeout of a request with all its attempts, the same as goatctl's.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
pub const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// Longer latencies are recorded as this value.
const MAX_LATENCY_US: u64 = 60_000_000;
/// Maximum number of services that a writer keeps.
const MAX_SERVICES: usize = 40;

/// The results of all writers of a recorder.
#[derive(Debug)]
pub struct WriteLog {
    pub present: BTreeSet<String>,
    pub removed: BTreeSet<String>,
    pub acknowledged: u64,
    pub failed: u64,
    pub repeated_attempts: u64,
    /// For each acknowledged write: the start of the attempt and the time of the acknowledgement.
    pub acks: Vec<(Instant, Instant)>,
    pub latency_us: Histogram<u64>,
    pub violations: Vec<String>,
    pub failures: Vec<String>,
}

impl Default for WriteLog {
    fn default() -> Self {
        Self {
            present: BTreeSet::new(),
            removed: BTreeSet::new(),
            acknowledged: 0,
            failed: 0,
            repeated_attempts: 0,
            acks: Vec::new(),
            latency_us: Histogram::new_with_max(MAX_LATENCY_US, 3).expect("three digits are allowed"),
            violations: Vec::new(),
            failures: Vec::new(),
        }
    }
}

#[derive(Debug)]
pub struct Writer {
    pub client: Client,
    pub at: usize,
    /// Offset of this writer within the write interval, from 0 to 1.
    pub phase: f64,
    pub prefix: String,
    pub interval: Option<Duration>,
    pub write_log: Arc<Mutex<WriteLog>>,
    pub count: Arc<watch::Sender<u64>>,
    pub stop: watch::Receiver<bool>,
}

impl Writer {
    fn write_log(&self) -> std::sync::MutexGuard<'_, WriteLog> {
        self.write_log.lock().expect("no panic holds it")
    }

    /// Writes until `stop` is set.
    pub async fn run(self) {
        let mut own = std::collections::VecDeque::new();
        let (mut next, mut index) = (0_u64, 0);
        // The writers' intervals are staggered to avoid bursts.
        let mut ticks =
            self.interval.map(|interval| interval_at(Instant::now() + interval.mul_f64(self.phase), interval));
        // Missed writes are not made up for. The offset stays, or all writers would be in step after a failover.
        ticks.iter_mut().for_each(|ticks| ticks.set_missed_tick_behavior(MissedTickBehavior::Skip));
        while !*self.stop.borrow() {
            if let Some(ticks) = &mut ticks {
                ticks.tick().await;
            }
            let name = format!("{}-{next}", self.prefix);
            next += 1;
            if let Some(acknowledged) = self.create(&name).await {
                self.check_order(&name, &mut index, acknowledged);
                own.push_back(name.clone());
                self.write_log().present.insert(name);
            }
            if own.len() > MAX_SERVICES
                && let Some(oldest) = own.pop_front()
            {
                // Until the removal is acknowledged, the service may or may not exist.
                self.write_log().present.remove(&oldest);
                if let Some(acknowledged) = self.remove(&oldest).await {
                    self.check_order(&oldest, &mut index, acknowledged);
                    self.write_log().removed.insert(oldest);
                }
            }
        }
    }

    /// Verifies that a later acknowledgement has a higher log index.
    fn check_order(&self, name: &str, last: &mut u64, index: u64) {
        if index <= *last {
            self.write_log()
                .violations
                .push(format!("{name} has log index {index}, but an earlier write of the same writer has {last}"));
        }
        *last = index;
    }

    async fn create(&self, name: &str) -> Option<u64> {
        let spec = v1::ServiceSpec {
            name: name.to_owned(),
            driver: "process".into(),
            command: vec!["/bin/true".into()],
            replicas: 0,
            ..Default::default()
        };
        let request = v1::CreateServiceRequest { request_id: request_id(), spec: Some(spec) };
        self.call_with_retries(name, request, Control::create_service).await
    }

    async fn remove(&self, name: &str) -> Option<u64> {
        let request = v1::RemoveServiceRequest { request_id: request_id(), reference: name.to_owned() };
        self.call_with_retries(name, request, Control::remove_service).await
    }

    /// Sends a request until it is answered. Returns the log index at which it took effect, or `None` if it failed.
    async fn call_with_retries<R: Clone, F>(&self, name: &str, request: R, call: F) -> Option<u64>
    where
        F: AsyncFnOnce(&mut Control, tonic::Request<R>) -> Result<tonic::Response<v1::ServiceReply>, tonic::Status>
            + Copy,
    {
        let started = Instant::now();
        let mut at = self.at;
        loop {
            let attempt = Instant::now();
            let status = match self.client.once(at, request.clone(), call).await {
                Ok(reply) => {
                    let now = Instant::now();
                    let mut write_log = self.write_log();
                    write_log.acknowledged += 1;
                    write_log.acks.push((attempt, now));
                    let us = (now - started).as_micros().min(u128::from(u64::MAX)) as u64;
                    write_log.latency_us.saturating_record(us);
                    self.count.send_replace(write_log.acknowledged);
                    return Some(reply.index);
                }
                Err(status) => status,
            };
            if !is_transient(&status) || started.elapsed() >= REQUEST_TIMEOUT {
                self.record_failure(name, &status);
                return None;
            }
            self.write_log().repeated_attempts += 1;
            at += 1;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn record_failure(&self, name: &str, status: &tonic::Status) {
        let mut write_log = self.write_log();
        write_log.failed += 1;
        if status.code() == Code::NotFound {
            write_log
                .violations
                .push(format!("{name} was acknowledged, but its removal failed because it does not exist"));
        }
        if write_log.failures.len() < 5 {
            write_log.failures.push(format!("{name}: {} ({:?})", status.message(), status.code()));
        }
    }
}
