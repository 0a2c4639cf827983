//! Counters and histograms that a worker updates while it works. They are read when a client requests the metrics.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use goat_core::model::TaskState;
use goat_observe::MetricWriter;
use goat_observe::metric::{Labels, counters, long_duration_histogram};
use goat_proto::v1::TaskUsage;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

use crate::metric_names;

/// Counters, updated by the code that does the work.
#[derive(Debug)]
pub struct Meters {
    pub(crate) sessions: AtomicU64,
    /// The leader's address during a session.
    pub(crate) leader: Mutex<Option<String>>,
    pub(crate) is_relayed: AtomicBool,
    pub(crate) lease_expiries: AtomicU64,
    pub(crate) tasks: Mutex<BTreeMap<TaskState, usize>>,
    pub(crate) starts: Family<Labels<1>, Counter>,
    pub(crate) start: Histogram,
    pub(crate) pulls: Family<Labels<1>, Counter>,
    pub(crate) pull: Histogram,
    /// The last sample of each running task, with its labels.
    usage: Mutex<Vec<([String; 3], TaskUsage)>>,
}

impl Default for Meters {
    fn default() -> Self {
        Self {
            sessions: AtomicU64::new(0),
            leader: Mutex::default(),
            is_relayed: AtomicBool::new(false),
            lease_expiries: AtomicU64::new(0),
            tasks: Mutex::default(),
            usage: Mutex::default(),
            starts: counters(&metric_names::STARTS, &["started", "failed", "stopped"]),
            start: long_duration_histogram(),
            pulls: counters(&metric_names::PULLS, &["done", "failed"]),
            pull: long_duration_histogram(),
        }
    }
}

impl Meters {
    /// Records a new session with a leader.
    pub fn session_began(&self, leader: &str, is_relayed: bool) {
        self.is_relayed.store(is_relayed, Ordering::Relaxed);
        self.sessions.fetch_add(1, Ordering::Relaxed);
        *self.leader.lock() = Some(leader.to_owned());
    }

    pub fn session_ended(&self) {
        self.is_relayed.store(false, Ordering::Relaxed);
        *self.leader.lock() = None;
    }

    /// The leader's address during a session.
    pub fn leader(&self) -> Option<String> {
        self.leader.lock().clone()
    }

    pub fn set_usage(&self, usage: Vec<([String; 3], TaskUsage)>) {
        *self.usage.lock() = usage;
    }

    pub(crate) fn write_usage(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
        let usage = self.usage.lock().clone();
        let rows =
            |value: fn(&TaskUsage) -> u64| usage.iter().map(move |(labels, usage)| (labels.each_ref(), value(usage)));
        writer.write_labeled(
            &metric_names::TASK_CPU,
            rows(|usage| usage.cpu_ns).map(|(labels, ns)| (labels, ns as f64 / 1e9)),
        )?;
        writer.write_labeled(&metric_names::TASK_MEMORY, rows(|usage| usage.memory_bytes))?;
        writer.write_labeled(&metric_names::TASK_READ, rows(|usage| usage.read_bytes))?;
        writer.write_labeled(&metric_names::TASK_WRITTEN, rows(|usage| usage.written_bytes))?;
        writer.write_labeled(&metric_names::TASK_RECEIVED, rows(|usage| usage.received_bytes))?;
        writer.write_labeled(&metric_names::TASK_SENT, rows(|usage| usage.sent_bytes))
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
        self.starts.get_or_create(&metric_names::STARTS.label([result])).inc();
    }

    pub fn pull_finished(&self, is_done: bool, took: Duration) {
        self.pulls.get_or_create(&metric_names::PULLS.label([if is_done { "done" } else { "failed" }])).inc();
        self.pull.observe(took.as_secs_f64());
    }
}
