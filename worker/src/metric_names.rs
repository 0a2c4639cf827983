//! All metrics of a worker: name, labels and description. `docs/metrics.md` has the same table; a test compares both
//! with the output of a running worker.

use goat_observe::metrics;

const OF_TASK: [&str; 3] = ["service", "slot", "task"];

metrics! {
    BUILD = gauge "goat_build_info" ["program", "version"] "Always 1; the labels describe the build";

    SESSION_UP = gauge "goat_worker_session_up" [] "1 while this worker has a session with a leader, else 0";
    SESSION_RELAYED = gauge "goat_worker_session_relayed" []
        "1 while another manager relays this worker's session, else 0";
    SESSIONS = counter "goat_worker_sessions_total" [] "Sessions established with a leader";
    LEASE_REMAINING = gauge "goat_worker_lease_remaining_seconds" []
        "Remaining time of this worker's lease; 0 if it has expired";
    LEASE_EXPIRIES = counter "goat_worker_lease_expiries_total" [] "Number of times the lease has expired";
    UNACKED_REPORTS = gauge "goat_worker_unacked_reports" [] "Task reports that no leader has acknowledged yet";

    TASKS = gauge "goat_worker_tasks" ["state"]
        "Tasks tracked by this worker, including ended ones until managers delete them";
    STARTS = counter "goat_worker_starts_total" ["outcome"]
        "Attempts to start a task, by outcome: started, failed, stopped before the start";
    START_SECONDS = histogram "goat_worker_start_seconds" []
        "Time from a task's assignment to the start of its program, including waits and pulls";
    PULLS = counter "goat_worker_pulls_total" ["outcome"] "Image pulls for tasks: done, failed";
    PULL_SECONDS = histogram "goat_worker_pull_seconds" [] "Duration of image pulls";

    RUNTIME_UP = gauge "goat_worker_runtime_up" ["runtime"] "1 while a runtime answers, else 0";
    WATCHDOG_UP = gauge "goat_worker_watchdog_up" [] "1 while a watchdog is running, else 0";
    CONDITION = gauge "goat_worker_condition" ["condition"]
        "1 while this worker reports the condition to managers, else 0";
    DISK_FREE = gauge "goat_worker_disk_free_bytes" []
        "Free disk space of the runtime as reported to managers, in steps of 64 MiB";
    IMAGES = gauge "goat_worker_images" [] "Images present on this worker";

    HTTP_RESPONSES = counter "goat_worker_http_responses_total" ["service", "class"]
        "Responses of the HTTP proxy, from 1xx to 5xx; the service is empty for requests without a route";
    HTTP_SECONDS = counter "goat_worker_http_response_seconds_total" ["service"]
        "Time from the heads of requests to the ends of their responses";
    HTTP_CONNECTIONS = gauge "goat_worker_http_connections" [] "Open connections of clients to the HTTP proxy";
    HTTP_FAILURES = counter "goat_worker_http_failures_total" ["kind"]
        "Failures in the HTTP proxy: attempt (the request was tried again), handshake (of TLS), log-line (not written)";
    HTTP_PROBLEMS = gauge "goat_worker_http_problems" [] "Ports and certificates that the HTTP proxy cannot serve";

    NETWORKS = gauge "goat_worker_networks" ["state"] "Networks in which this worker has a slice: ready, unavailable";
    ENDPOINTS = gauge "goat_worker_endpoints" ["state"]
        "Endpoints in these networks, as this worker sees them: ready, disconnected, unreachable, not-ready, withdrawn";
    UNREACHABLE_NODES = gauge "goat_worker_unreachable_nodes" []
        "Other nodes with ready endpoints that do not answer this worker";
    UNAVAILABLE_PORTS = gauge "goat_worker_unavailable_ports" []
        "Ports for the proxy or for other nodes on which this worker cannot listen";
    APPLY_SECONDS = histogram "goat_worker_network_apply_seconds" []
        "Time to apply a change of networks or endpoints to the kernel";
    APPLY_FAILURES = counter "goat_worker_network_apply_failures_total" []
        "Changes and audits of the kernel's interfaces, routes and rules that failed";
    DNS_QUERIES = counter "goat_worker_dns_queries_total" ["outcome"]
        "DNS queries of tasks: answered by this worker, forwarded to another server, failed to be forwarded";
    PROXY_CONNECTIONS = counter "goat_worker_proxy_connections_total" ["outcome"]
        "Connections to the proxy's ingress ports: forwarded, failed since no task accepted them, refused at the limit";

    TASK_CPU = counter "goat_task_cpu_seconds_total" OF_TASK "Processor time of a running task";
    TASK_MEMORY = gauge "goat_task_memory_bytes" OF_TASK "Memory of a running task, without cached files";
    TASK_READ = counter "goat_task_read_bytes_total" OF_TASK "Bytes that a running task has read from disks";
    TASK_WRITTEN = counter "goat_task_written_bytes_total" OF_TASK "Bytes that a running task has written to disks";
    TASK_RECEIVED = counter "goat_task_received_bytes_total" OF_TASK "Bytes that a running container has received";
    TASK_SENT = counter "goat_task_sent_bytes_total" OF_TASK "Bytes that a running container has sent";
}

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
