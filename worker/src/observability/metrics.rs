//! A worker's metrics: counters that are updated during operation ([`Meters`]), and values that are read on request.

pub mod names;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use goat_core::model::{Driver, Inventory, TaskState};
use goat_observe::MetricWriter;
use goat_observe::metric::{Labels, MetricSource, counters, long_duration_histogram, register};
use goat_observe::process::ThisProcess;
use goat_proto::convert::WireEnum as _;
use goat_proto::v1::TaskUsage;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use tokio::sync::watch;

use crate::lease::Lease;
use crate::network::Networks;
use crate::persistence::outbox::Outbox;
use crate::resources::inventory::{CONDITIONS, NodeHealth};

/// Counters, updated by the code that does the work.
#[derive(Debug)]
pub struct Meters {
    sessions: AtomicU64,
    /// The leader's address during a session.
    leader: Mutex<Option<String>>,
    lease_expiries: AtomicU64,
    tasks: Mutex<BTreeMap<TaskState, usize>>,
    starts: Family<Labels<1>, Counter>,
    start: Histogram,
    pulls: Family<Labels<1>, Counter>,
    pull: Histogram,
    /// The last sample of each running task, with its labels.
    usage: Mutex<Vec<([String; 3], TaskUsage)>>,
}

impl Default for Meters {
    fn default() -> Self {
        Self {
            sessions: AtomicU64::new(0),
            leader: Mutex::default(),
            lease_expiries: AtomicU64::new(0),
            tasks: Mutex::default(),
            usage: Mutex::default(),
            starts: counters(&names::STARTS, &["started", "failed", "stopped"]),
            start: long_duration_histogram(),
            pulls: counters(&names::PULLS, &["done", "failed"]),
            pull: long_duration_histogram(),
        }
    }
}

impl Meters {
    /// Records a new session with a leader.
    pub fn session_began(&self, leader: &str) {
        self.sessions.fetch_add(1, Ordering::Relaxed);
        *self.leader.lock() = Some(leader.to_owned());
    }

    pub fn session_ended(&self) {
        *self.leader.lock() = None;
    }

    /// The leader's address during a session.
    pub fn leader(&self) -> Option<String> {
        self.leader.lock().clone()
    }

    pub fn set_usage(&self, usage: Vec<([String; 3], TaskUsage)>) {
        *self.usage.lock() = usage;
    }

    fn write_usage(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
        let usage = self.usage.lock().clone();
        let rows =
            |value: fn(&TaskUsage) -> u64| usage.iter().map(move |(labels, usage)| (labels.each_ref(), value(usage)));
        writer.write_labeled(
            &names::TASK_CPU,
            rows(|usage| usage.cpu_ns).map(|(labels, ns)| (labels, ns as f64 / 1e9)),
        )?;
        writer.write_labeled(&names::TASK_MEMORY, rows(|usage| usage.memory_bytes))?;
        writer.write_labeled(&names::TASK_READ, rows(|usage| usage.read_bytes))?;
        writer.write_labeled(&names::TASK_WRITTEN, rows(|usage| usage.written_bytes))?;
        writer.write_labeled(&names::TASK_RECEIVED, rows(|usage| usage.received_bytes))?;
        writer.write_labeled(&names::TASK_SENT, rows(|usage| usage.sent_bytes))
    }

    pub fn lease_expired(&self) {
        self.lease_expiries.fetch_add(1, Ordering::Relaxed);
    }

    /// Records the number of tracked tasks in each state.
    pub fn tasks(&self, by_state: BTreeMap<TaskState, usize>) {
        *self.tasks.lock() = by_state;
    }

    /// Records that a task was started, or ended before that; `state` is then its final state.
    pub fn start_finished(&self, state: TaskState, took: Duration) {
        let result = match state {
            TaskState::Stopped => "stopped",
            TaskState::Failed | TaskState::Rejected => "failed",
            _ => {
                self.start.observe(took.as_secs_f64());
                "started"
            }
        };
        self.starts.get_or_create(&names::STARTS.label([result])).inc();
    }

    pub fn pull_finished(&self, is_done: bool, took: Duration) {
        self.pulls.get_or_create(&names::PULLS.label([if is_done { "done" } else { "failed" }])).inc();
        self.pull.observe(took.as_secs_f64());
    }
}

/// The sources of the metrics.
#[derive(Debug, Clone)]
pub struct MetricSources {
    pub meters: Arc<Meters>,
    pub lease: Arc<Lease>,
    pub outbox: Arc<Outbox>,
    pub health: watch::Receiver<NodeHealth>,
    pub inventory: watch::Receiver<Inventory>,
    pub networks: Networks,
    /// The enabled runtimes.
    pub runtimes: Vec<Driver>,
}

/// Returns a registry with all metrics of a worker.
pub fn registry(sources: MetricSources) -> Registry {
    let mut registry = Registry::default();
    register(&mut registry, sources.networks.clone());
    register(&mut registry, sources);
    register(&mut registry, ThisProcess);
    registry
}

impl MetricSource for MetricSources {
    fn write_metrics(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
        let meters = &self.meters;
        writer.write_labeled(&names::BUILD, [(["goat-worker", env!("CARGO_PKG_VERSION")], true)])?;
        writer.write(&names::SESSION_UP, meters.leader.lock().is_some())?;
        writer.write(&names::SESSIONS, meters.sessions.load(Ordering::Relaxed))?;
        writer.write(&names::LEASE_REMAINING, self.lease.remaining_ms() as f64 / 1_000.0)?;
        writer.write(&names::LEASE_EXPIRIES, meters.lease_expiries.load(Ordering::Relaxed))?;
        writer.write(&names::UNACKED_REPORTS, self.outbox.unacked())?;
        let tasks = meters.tasks.lock().clone();
        let of_state = |state: &TaskState| ([state.wire_name()], tasks.get(state).copied().unwrap_or(0));
        writer.write_labeled(&names::TASKS, TaskState::ALL.iter().map(of_state))?;
        writer.encode(&names::STARTS, &meters.starts)?;
        writer.encode(&names::START_SECONDS, &meters.start)?;
        writer.encode(&names::PULLS, &meters.pulls)?;
        writer.encode(&names::PULL_SECONDS, &meters.pull)?;

        let health = self.health.borrow().clone();
        let up = self.runtimes.iter().map(|driver| ([driver.wire_name()], !health.runtimes_down.contains(driver)));
        writer.write_labeled(&names::RUNTIME_UP, up)?;
        writer.write(&names::WATCHDOG_UP, !health.is_watchdog_down)?;
        let inventory = self.inventory.borrow().clone();
        let holds = |word: &str| inventory.conditions.contains(word);
        writer.write_labeled(&names::CONDITION, CONDITIONS.map(|condition| ([condition], holds(condition))))?;
        meters.write_usage(writer)?;
        writer.write(&names::DISK_FREE, inventory.disk_free_bytes)?;
        writer.write(&names::IMAGES, inventory.images.len())
    }
}
