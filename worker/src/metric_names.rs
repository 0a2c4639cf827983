//! All metrics of a worker: name, labels and description. `docs/metrics.md` has the same table; a test compares both
//! with the output of a running worker.

use goat_observe::Metric;

pub const BUILD: Metric =
    Metric::gauge("goat_build_info", &["program", "version"], "Always 1; the labels describe the build");

pub const SESSION_UP: Metric =
    Metric::gauge("goat_worker_session_up", &[], "1 while this worker has a session with a leader, else 0");
pub const SESSION_RELAYED: Metric =
    Metric::gauge("goat_worker_session_relayed", &[], "1 while another manager relays this worker's session, else 0");
pub const SESSIONS: Metric = Metric::counter("goat_worker_sessions_total", &[], "Sessions established with a leader");
pub const LEASE_REMAINING: Metric = Metric::gauge(
    "goat_worker_lease_remaining_seconds",
    &[],
    "Remaining time of this worker's lease; 0 if it has expired",
);
pub const LEASE_EXPIRIES: Metric =
    Metric::counter("goat_worker_lease_expiries_total", &[], "Number of times the lease has expired");
pub const UNACKED_REPORTS: Metric =
    Metric::gauge("goat_worker_unacked_reports", &[], "Task reports that no leader has acknowledged yet");

pub const TASKS: Metric = Metric::gauge(
    "goat_worker_tasks",
    &["state"],
    "Tasks tracked by this worker, including ended ones until managers delete them",
);
pub const STARTS: Metric = Metric::counter(
    "goat_worker_starts_total",
    &["outcome"],
    "Attempts to start a task, by outcome: started, failed, stopped before the start",
);
pub const START_SECONDS: Metric = Metric::histogram(
    "goat_worker_start_seconds",
    &[],
    "Time from a task's assignment to the start of its program, including waits and pulls",
);
pub const PULLS: Metric =
    Metric::counter("goat_worker_pulls_total", &["outcome"], "Image pulls for tasks: done, failed");
pub const PULL_SECONDS: Metric = Metric::histogram("goat_worker_pull_seconds", &[], "Duration of image pulls");

pub const RUNTIME_UP: Metric =
    Metric::gauge("goat_worker_runtime_up", &["runtime"], "1 while a runtime answers, else 0");
pub const WATCHDOG_UP: Metric = Metric::gauge("goat_worker_watchdog_up", &[], "1 while a watchdog is running, else 0");
pub const CONDITION: Metric = Metric::gauge(
    "goat_worker_condition",
    &["condition"],
    "1 while this worker reports the condition to managers, else 0",
);
pub const DISK_FREE: Metric = Metric::gauge(
    "goat_worker_disk_free_bytes",
    &[],
    "Free disk space of the runtime as reported to managers, in steps of 64 MiB",
);
pub const IMAGES: Metric = Metric::gauge("goat_worker_images", &[], "Images present on this worker");

const OF_TASK: &[&str] = &["service", "slot", "task"];
pub const TASK_CPU: Metric =
    Metric::counter("goat_task_cpu_seconds_total", OF_TASK, "Processor time of a running task");
pub const TASK_MEMORY: Metric =
    Metric::gauge("goat_task_memory_bytes", OF_TASK, "Memory of a running task, without cached files");
pub const TASK_READ: Metric =
    Metric::counter("goat_task_read_bytes_total", OF_TASK, "Bytes that a running task has read from disks");
pub const TASK_WRITTEN: Metric =
    Metric::counter("goat_task_written_bytes_total", OF_TASK, "Bytes that a running task has written to disks");
pub const TASK_RECEIVED: Metric =
    Metric::counter("goat_task_received_bytes_total", OF_TASK, "Bytes that a running container has received");
pub const TASK_SENT: Metric =
    Metric::counter("goat_task_sent_bytes_total", OF_TASK, "Bytes that a running container has sent");

pub const HTTP_RESPONSES: Metric = Metric::counter(
    "goat_worker_http_responses_total",
    &["service", "class"],
    "Responses of the HTTP proxy, from 1xx to 5xx; the service is empty for requests without a route",
);
pub const HTTP_SECONDS: Metric = Metric::counter(
    "goat_worker_http_response_seconds_total",
    &["service"],
    "Time from the heads of requests to the ends of their responses",
);
pub const HTTP_CONNECTIONS: Metric =
    Metric::gauge("goat_worker_http_connections", &[], "Open connections of clients to the HTTP proxy");
pub const HTTP_FAILURES: Metric = Metric::counter(
    "goat_worker_http_failures_total",
    &["kind"],
    "Failures in the HTTP proxy: attempt (the request was tried again), handshake (of TLS), log-line (not written)",
);
pub const HTTP_PROBLEMS: Metric =
    Metric::gauge("goat_worker_http_problems", &[], "Ports and certificates that the HTTP proxy cannot serve");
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

/// All metrics but those of the process, which are in `goat_observe::process::ALL`.
pub const ALL: &[Metric] = &[
    BUILD,
    SESSION_UP,
    SESSION_RELAYED,
    SESSIONS,
    LEASE_REMAINING,
    LEASE_EXPIRIES,
    UNACKED_REPORTS,
    TASKS,
    STARTS,
    START_SECONDS,
    PULLS,
    PULL_SECONDS,
    RUNTIME_UP,
    WATCHDOG_UP,
    CONDITION,
    DISK_FREE,
    IMAGES,
    HTTP_RESPONSES,
    HTTP_SECONDS,
    HTTP_CONNECTIONS,
    HTTP_FAILURES,
    HTTP_PROBLEMS,
    NETWORKS,
    ENDPOINTS,
    UNREACHABLE_NODES,
    UNAVAILABLE_PORTS,
    APPLY_SECONDS,
    APPLY_FAILURES,
    DNS_QUERIES,
    PROXY_CONNECTIONS,
    TASK_CPU,
    TASK_MEMORY,
    TASK_READ,
    TASK_WRITTEN,
    TASK_RECEIVED,
    TASK_SENT,
];

#[cfg(test)]
mod tests {
    use goat_observe::metric::markdown_table;

    #[test]
    fn the_docs_page_describes_every_metric_as_declared() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/metrics.md");
        let page = std::fs::read_to_string(path).expect("the file exists");
        for metrics in [super::ALL, goat_observe::process::ALL] {
            let table = markdown_table(metrics);
            assert!(page.contains(&table), "docs/metrics.md must contain\n{table}");
        }
    }
}
