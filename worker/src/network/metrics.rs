//! The metrics of a node's networks.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use goat_observe::metric::{Labels, MetricSource, counters, duration_histogram};
use goat_observe::{Metric, MetricWriter};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

use super::Networks;
use super::liveness::EndpointState;

pub const NETWORKS: Metric =
    Metric::gauge("goat_worker_networks", &["state"], "Networks in which this worker has a slice: ready, unavailable");
pub const ENDPOINTS: Metric = Metric::gauge(
    "goat_worker_endpoints",
    &["state"],
    "Endpoints in these networks, as this worker sees them: ready, disconnected, unreachable, not-ready, withdrawn",
);
pub const UNREACHABLE_NODES: Metric = Metric::gauge(
    "goat_worker_unreachable_nodes",
    &[],
    "Other nodes with ready endpoints that do not answer this worker",
);
pub const UNAVAILABLE_PORTS: Metric = Metric::gauge(
    "goat_worker_unavailable_ports",
    &[],
    "Ports for the proxy or for other nodes on which this worker cannot listen",
);
pub const APPLY_SECONDS: Metric = Metric::histogram(
    "goat_worker_network_apply_seconds",
    &[],
    "Time to apply a change of networks or endpoints to the kernel",
);
pub const APPLY_FAILURES: Metric = Metric::counter(
    "goat_worker_network_apply_failures_total",
    &[],
    "Changes and audits of the kernel's interfaces, routes and rules that failed",
);
pub const DNS_QUERIES: Metric = Metric::counter(
    "goat_worker_dns_queries_total",
    &["outcome"],
    "DNS queries of tasks: answered by this worker, forwarded to another server, failed to be forwarded",
);
pub const PROXY_CONNECTIONS: Metric = Metric::counter(
    "goat_worker_proxy_connections_total",
    &["outcome"],
    "Connections to the proxy's ingress ports: forwarded, failed since no task accepted them, refused at the limit",
);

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
        let status = self.status.borrow().clone();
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
        writer.encode(&PROXY_CONNECTIONS, &self.meters.connections)
    }
}
