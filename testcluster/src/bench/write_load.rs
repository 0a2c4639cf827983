//! Clients that write as fast as they receive responses. Each updates the labels of its own service sequentially over
//! its own connection. Only counts the results.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use goat_proto::v1;
use goat_system::task_set::TaskSet;
use tokio::time::Instant;

use crate::Error;
use crate::cli::supervisor::SupervisedCluster;
use crate::client::{Client, Control, is_transient, request_id};

const STOP_GRACE: Duration = Duration::from_secs(5);

/// Counters shared by all clients.
#[derive(Debug)]
pub(super) struct WriteCounters {
    started: Instant,
    accepted: AtomicU64,
    failed: AtomicU64,
    /// Time of the last accepted write since `started`.
    last_us: AtomicU64,
    gap_us: AtomicU64,
}

impl WriteCounters {
    pub(super) fn accepted(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Returns the longest time without an accepted write since the last call.
    pub(super) fn take_gap(&self) -> Duration {
        Duration::from_micros(self.gap_us.swap(0, Ordering::Relaxed))
    }

    fn accept(&self) {
        self.accepted.fetch_add(1, Ordering::Relaxed);
        let now_us = self.started.elapsed().as_micros() as u64;
        let before_us = self.last_us.fetch_max(now_us, Ordering::Relaxed);
        self.gap_us.fetch_max(now_us.saturating_sub(before_us), Ordering::Relaxed);
    }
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
        let counters = Arc::new(WriteCounters {
            started: Instant::now(),
            accepted: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            last_us: AtomicU64::new(0),
            gap_us: AtomicU64::new(0),
        });
        let mut writers = Vec::new();
        for number in 0..clients {
            let client = supervised.cluster.client()?;
            let spec =
                v1::ServiceSpec { name: format!("{prefix}-{number}"), image: "none:1".into(), ..Default::default() };
            let id = client.create_service(spec.clone()).await?.id;
            writers.push(Writer { client, at: number, id, spec, counters: counters.clone() });
        }
        let ids = writers.iter().map(|writer| writer.id.clone()).collect();
        let tasks = TaskSet::new("writers");
        for writer in writers {
            tasks.spawn("write load", writer.run());
        }
        Ok(Self { counters, ids, tasks })
    }

    /// Stops the clients and removes their services. Returns the number of failed writes.
    pub(super) async fn stop(self, client: &Client) -> Result<u64, Error> {
        self.tasks.stop(STOP_GRACE).await;
        for id in self.ids {
            client.remove_service(&id).await?;
        }
        Ok(self.counters.failed.load(Ordering::Relaxed))
    }
}

struct Writer {
    client: Client,
    at: usize,
    id: String,
    spec: v1::ServiceSpec,
    counters: Arc<WriteCounters>,
}

impl Writer {
    async fn run(mut self) {
        for number in 0_u64.. {
            self.spec.labels.insert("number".into(), number.to_string());
            let request = v1::UpdateServiceRequest {
                request_id: request_id(),
                reference: self.id.clone(),
                seen_version: None,
                spec: Some(self.spec.clone()),
                ..Default::default()
            };
            let call = |mut control: Control, request| async move { control.update_service(request).await };
            match self.client.once(self.at, request, call).await {
                Ok(_) => self.counters.accept(),
                Err(status) => {
                    self.counters.failed.fetch_add(1, Ordering::Relaxed);
                    if !is_transient(&status) {
                        eprintln!("a write was refused: {}", status.message());
                        return;
                    }
                }
            }
        }
    }
}
