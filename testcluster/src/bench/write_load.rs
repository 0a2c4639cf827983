//! Clients that write at an interval, or as fast as they receive responses. Each updates the labels of its own service
//! sequentially over its own connection. As a baseline, they can read that service instead.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use goat_proto::known_fields::declare;
use goat_proto::v1;
use goat_system::task_set::TaskSet;
use hdrhistogram::Histogram;
use tokio::time::Instant;
use tonic::Status;

use crate::Error;
use crate::cli::supervisor::SupervisedCluster;
use crate::client::{Client, Control, is_transient, request_id};

const STOP_GRACE: Duration = Duration::from_secs(5);
const WARM_UP_TIME: Duration = Duration::from_secs(2);

/// The call that clients repeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Call {
    Update,
    /// Costs as much gRPC and TLS as an update, but involves neither a disk nor another manager.
    StaleRead,
}

/// A client of GOAT or of a baseline.
pub(super) trait Caller: Send + 'static {
    /// Makes its call with this number, counted from 0.
    fn call(&mut self, number: u32) -> impl Future<Output = Result<(), Status>> + Send;
}

/// Counters shared by all clients.
#[derive(Debug)]
pub(super) struct WriteCounters {
    started: Instant,
    accepted: AtomicU64,
    failed: AtomicU64,
    /// Time of the last accepted write since `started`.
    last_us: AtomicU64,
    gap_us: AtomicU64,
    latencies_us: Mutex<Histogram<u64>>,
}

impl WriteCounters {
    pub(super) fn accepted(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Returns the longest time without an accepted write since the last call.
    pub(super) fn take_gap(&self) -> Duration {
        Duration::from_micros(self.gap_us.swap(0, Ordering::Relaxed))
    }

    /// Returns the latencies since the last call.
    pub(super) fn take_latencies_us(&self) -> Histogram<u64> {
        std::mem::replace(&mut self.latencies_us.lock().expect("no panic holds it"), histogram())
    }

    fn accept(&self, latency: Duration) {
        self.latencies_us.lock().expect("no panic holds it").saturating_record(latency.as_micros() as u64);
        self.accepted.fetch_add(1, Ordering::Relaxed);
        let now_us = self.started.elapsed().as_micros() as u64;
        let before_us = self.last_us.fetch_max(now_us, Ordering::Relaxed);
        self.gap_us.fetch_max(now_us.saturating_sub(before_us), Ordering::Relaxed);
    }
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_max(60_000_000, 3).expect("three digits are allowed")
}

/// A set of running clients.
#[derive(Debug)]
pub(super) struct WriteLoad {
    pub(super) counters: Arc<WriteCounters>,
    ids: Vec<String>,
    tasks: TaskSet,
}

impl WriteLoad {
    /// Starts clients that are spread over the managers.
    pub(super) async fn start(supervised: &SupervisedCluster, clients: usize, prefix: &str) -> Result<Self, Error> {
        Self::start_paced(supervised, clients, prefix, Call::Update, Duration::ZERO).await
    }

    /// Starts clients that each write once per `interval`, one after the other.
    pub(super) async fn start_paced(
        supervised: &SupervisedCluster,
        clients: usize,
        prefix: &str,
        call: Call,
        interval: Duration,
    ) -> Result<Self, Error> {
        let (creator, mut writers) = (supervised.cluster.client()?, Vec::new());
        for number in 0..clients {
            let client = supervised.cluster.client()?;
            let spec =
                v1::ServiceSpec { name: format!("{prefix}-{number}"), image: "none:1".into(), ..Default::default() };
            let id = creator.create_service(spec.clone()).await?.id;
            // The connection is opened before the load begins.
            client.status_of(number).await.map_err(|status| Error::failed(status.message()))?;
            writers.push(Writer { client, at: number, id, spec, call, seen_version: None });
        }
        let ids = writers.iter().map(|writer| writer.id.clone()).collect();
        Ok(Self { ids, ..Self::of(writers, interval) })
    }

    /// Lets each of the callers call once per `interval`, one after the other.
    pub(super) fn of(callers: Vec<impl Caller>, interval: Duration) -> Self {
        let counters = Arc::new(WriteCounters {
            started: Instant::now(),
            accepted: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            last_us: AtomicU64::new(0),
            gap_us: AtomicU64::new(0),
            latencies_us: Mutex::new(histogram()),
        });
        let tasks = TaskSet::new("writers");
        let count = callers.len() as u32;
        for (caller, position) in callers.into_iter().zip(0..) {
            let first = Instant::now() + interval * position / count;
            tasks.spawn("write load", repeat(caller, counters.clone(), first, interval));
        }
        Self { counters, ids: Vec::new(), tasks }
    }

    /// Returns the accepted calls in each second after a warm-up.
    pub(super) async fn rates(&self, how_long: Duration) -> Vec<f64> {
        tokio::time::sleep(WARM_UP_TIME).await;
        let mut samples = Vec::new();
        for _ in 0..how_long.as_secs().max(1) {
            let before = self.counters.accepted();
            let since = Instant::now();
            tokio::time::sleep(Duration::from_secs(1)).await;
            let count = self.counters.accepted() - before;
            samples.push(count as f64 / since.elapsed().as_secs_f64());
        }
        samples
    }

    /// Returns the latencies of the calls after a warm-up.
    pub(super) async fn latencies_us(&self, how_long: Duration) -> Histogram<u64> {
        tokio::time::sleep(WARM_UP_TIME).await;
        self.counters.take_latencies_us();
        tokio::time::sleep(how_long).await;
        self.counters.take_latencies_us()
    }

    /// Stops the clients. Returns the number of failed calls.
    pub(super) async fn stop_clients(&self) -> u64 {
        self.tasks.stop(STOP_GRACE).await;
        self.counters.failed.load(Ordering::Relaxed)
    }

    /// Stops the clients and removes their services. Returns the number of failed writes.
    pub(super) async fn stop(self, client: &Client) -> Result<u64, Error> {
        let failed = self.stop_clients().await;
        for id in self.ids {
            client.remove_service(&id).await?;
        }
        Ok(failed)
    }
}

async fn repeat(mut caller: impl Caller, counters: Arc<WriteCounters>, first: Instant, interval: Duration) {
    for number in 0_u32.. {
        if !interval.is_zero() {
            tokio::time::sleep_until(first + interval * number).await;
        }
        let began = Instant::now();
        match caller.call(number).await {
            Ok(()) => counters.accept(began.elapsed()),
            Err(status) => {
                counters.failed.fetch_add(1, Ordering::Relaxed);
                if !is_transient(&status) {
                    eprintln!("a call was refused: {}", status.message());
                    return;
                }
            }
        }
    }
}

struct Writer {
    client: Client,
    at: usize,
    id: String,
    spec: v1::ServiceSpec,
    call: Call,
    /// As in goatctl, each update applies only to the version that the client has seen.
    seen_version: Option<u64>,
}

impl Caller for Writer {
    async fn call(&mut self, number: u32) -> Result<(), Status> {
        let seen_version = self.seen_version.take();
        self.seen_version = Some(match self.call {
            Call::Update => self.update(number, seen_version).await?,
            Call::StaleRead => self.read().await?,
        });
        Ok(())
    }
}

impl Writer {
    /// Returns the service's new version.
    async fn update(&mut self, number: u32, seen_version: Option<u64>) -> Result<u64, Status> {
        self.spec.labels.insert("number".into(), number.to_string());
        let request = v1::UpdateServiceRequest {
            request_id: request_id(),
            reference: self.id.clone(),
            seen_version,
            spec: Some(self.spec.clone()),
            ..Default::default()
        };
        let call =
            self.client.once(self.at, request, async |control, request| control.update_service(declare(request)).await);
        Ok(call.await?.version)
    }

    /// Returns the service's version.
    async fn read(&self) -> Result<u64, Status> {
        let request = v1::GetServiceRequest { read: Some(v1::ReadOptions { stale: true }), reference: self.id.clone() };
        Ok(self.client.once(self.at, request, Control::get_service).await?.version)
    }
}
