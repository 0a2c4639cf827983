//! A worker's metrics: counters that are updated during operation ([`Meters`]), and values that are read on request.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use goat_core::model::{Driver, Inventory, TaskState};
use goat_observe::MetricWriter;
use goat_observe::metric::{MetricSource, register};
use goat_observe::process::ThisProcess;
use goat_proto::convert::WireEnum as _;
use prometheus_client::registry::Registry;
use tokio::sync::watch;

use crate::lease::Lease;
use crate::meters::Meters;
use crate::metric_names;
use crate::network::Networks;
use crate::persistence::outbox::Outbox;
use crate::resources::inventory::{CONDITIONS, NodeHealth};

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
        writer.write_labeled(&metric_names::BUILD, [(["goat-worker", env!("CARGO_PKG_VERSION")], true)])?;
        writer.write(&metric_names::SESSION_UP, meters.leader.lock().is_some())?;
        writer.write(&metric_names::SESSION_RELAYED, meters.is_relayed.load(Ordering::Relaxed))?;
        writer.write(&metric_names::SESSIONS, meters.sessions.load(Ordering::Relaxed))?;
        writer.write(&metric_names::LEASE_REMAINING, self.lease.remaining_ms() as f64 / 1_000.0)?;
        writer.write(&metric_names::LEASE_EXPIRIES, meters.lease_expiries.load(Ordering::Relaxed))?;
        writer.write(&metric_names::UNACKED_REPORTS, self.outbox.unacked())?;
        let tasks = meters.tasks.lock().clone();
        let of_state = |state: &TaskState| ([state.wire_name()], tasks.get(state).copied().unwrap_or(0));
        writer.write_labeled(&metric_names::TASKS, TaskState::ALL.iter().map(of_state))?;
        writer.encode(&metric_names::STARTS, &meters.starts)?;
        writer.encode(&metric_names::START_SECONDS, &meters.start)?;
        writer.encode(&metric_names::PULLS, &meters.pulls)?;
        writer.encode(&metric_names::PULL_SECONDS, &meters.pull)?;

        let health = self.health.borrow().clone();
        let up = self.runtimes.iter().map(|driver| ([driver.wire_name()], !health.runtimes_down.contains(driver)));
        writer.write_labeled(&metric_names::RUNTIME_UP, up)?;
        writer.write(&metric_names::WATCHDOG_UP, !health.is_watchdog_down)?;
        let inventory = self.inventory.borrow().clone();
        let holds = |word: &str| inventory.conditions.contains(word);
        writer.write_labeled(&metric_names::CONDITION, CONDITIONS.map(|condition| ([condition], holds(condition))))?;
        meters.write_usage(writer)?;
        writer.write(&metric_names::DISK_FREE, inventory.disk_free_bytes)?;
        writer.write(&metric_names::IMAGES, inventory.images.len())
    }
}
