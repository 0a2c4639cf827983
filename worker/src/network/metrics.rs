//! The metrics of a node's networks.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use goat_observe::MetricWriter;
use goat_observe::metric::{Labels, MetricSource, counters, duration_histogram};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

use super::Networks;
use super::plan::liveness::EndpointState;
use crate::metric_names::{
    APPLY_FAILURES, APPLY_SECONDS, DNS_QUERIES, ENDPOINTS, NETWORKS, PROXY_CONNECTIONS, UNAVAILABLE_PORTS,
    UNREACHABLE_NODES,
};

/// Counters, updated by the code that does the work.
#[derive(Debug)]
pub(super) struct Meters {
    apply: Histogram,
    apply_failures: AtomicU64,
    queries: Family<Labels<1>, Counter>,
    connections: Family<Labels<1>, Counter>,
}

impl Default for Meters {
    fn default() -> Self {
        Self {
            apply: duration_histogram(),
            apply_failures: AtomicU64::new(0),
            queries: counters(&DNS_QUERIES, &["answered", "forwarded", "failed"]),
            connections: counters(&PROXY_CONNECTIONS, &["forwarded", "failed", "refused"]),
        }
    }
}

impl Meters {
    /// Records a pass over the kernel. `took` is `None` for an audit.
    pub fn apply_finished(&self, is_done: bool, took: Option<Duration>) {
        self.apply_failures.fetch_add(u64::from(!is_done), Ordering::Relaxed);
        if let Some(took) = took {
            self.apply.observe(took.as_secs_f64());
        }
    }

    pub fn count_query(&self, outcome: &'static str) {
        self.queries.get_or_create(&DNS_QUERIES.label([outcome])).inc();
    }

    pub fn count_connection(&self, outcome: &'static str) {
        self.connections.get_or_create(&PROXY_CONNECTIONS.label([outcome])).inc();
    }
}

impl MetricSource for Networks {
    fn write_metrics(&self, writer: &mut MetricWriter<'_>) -> fmt::Result {
        let status = self.status();
        let unavailable = status.view.networks.iter().filter(|local| !status.is_set_up(local)).count();
        let ready = status.view.all().count() - unavailable;
        writer.write_labeled(&NETWORKS, [(["ready"], ready), (["unavailable"], unavailable)])?;
        let count = |state| status.view.all().flat_map(|local| local.states.values()).filter(|s| **s == state).count();
        writer.write_labeled(&ENDPOINTS, EndpointState::ALL.map(|state| ([state.as_str()], count(state))))?;
        let unreachable = self.liveness.borrow().peers.values().filter(|peer| peer.is_unreachable).count();
        writer.write(&UNREACHABLE_NODES, unreachable)?;
        writer.write(&UNAVAILABLE_PORTS, status.port_problems.len())?;
        writer.encode(&APPLY_SECONDS, &self.meters.apply)?;
        writer.write(&APPLY_FAILURES, self.meters.apply_failures.load(Ordering::Relaxed))?;
        writer.encode(&DNS_QUERIES, &self.meters.queries)?;
        writer.encode(&PROXY_CONNECTIONS, &self.meters.connections)?;
        self.routes.write_metrics(writer)
    }
}
