//! Every metric of a manager: name, labels and meaning. `docs/metrics.md` has the same table, and a test compares both
//! with the metrics of a running manager.

use goat_observe::Metric;

pub const BUILD: Metric =
    Metric::gauge("goat_build_info", &["program", "version"], "Always 1; the labels describe the build");

pub const RAFT_TERM: Metric = Metric::gauge("goat_raft_term", &[], "Raft's current term on this manager");
pub const RAFT_IS_LEADER: Metric = Metric::gauge("goat_raft_is_leader", &[], "1 while this manager leads, else 0");
pub const RAFT_HAS_LEADER: Metric =
    Metric::gauge("goat_raft_has_leader", &[], "1 while this manager knows a leader, else 0");
pub const RAFT_CONTACT_AGE: Metric = Metric::gauge(
    "goat_raft_contact_age_seconds",
    &[],
    "Time since the last message of the leader, or for the leader, since the last response of a majority",
);
pub const RAFT_LAST_LOG_INDEX: Metric =
    Metric::gauge("goat_raft_last_log_index", &[], "Index of the last entry in this manager's log");
pub const RAFT_COMMITTED_INDEX: Metric = Metric::gauge(
    "goat_raft_committed_index",
    &[],
    "Index up to which the group has committed, as far as this manager knows",
);
pub const RAFT_APPLIED_INDEX: Metric =
    Metric::gauge("goat_raft_applied_index", &[], "Index up to which this manager has applied entries");
pub const RAFT_APPLY_LAG: Metric =
    Metric::gauge("goat_raft_apply_lag_entries", &[], "Entries that are committed but not applied on this manager yet");
pub const RAFT_PEER_LAG: Metric = Metric::gauge(
    "goat_raft_peer_lag_entries",
    &["peer"],
    "Entries of the leader's log that another manager has not confirmed yet; only on the leader",
);
pub const RAFT_PEER_ROUND_TRIP: Metric = Metric::gauge(
    "goat_raft_peer_round_trip_seconds",
    &["peer"],
    "Recent average round trip of a heartbeat to another manager; only on the leader",
);
pub const RAFT_PEER_APPEND_TIMEOUT: Metric = Metric::gauge(
    "goat_raft_peer_append_timeout_seconds",
    &["peer"],
    "Timeout of an append to another manager, without the time for its bytes; only on the leader",
);
pub const RAFT_FSYNC: Metric =
    Metric::gauge("goat_raft_fsync_seconds", &[], "Recent average time until a write to this manager's log is durable");
pub const RAFT_SILENCE_LIMIT: Metric = Metric::gauge(
    "goat_raft_silence_limit_seconds",
    &[],
    "Silence of the leader after which this manager counts it as lost; 0 on the leader",
);
pub const RAFT_MEMBERS: Metric =
    Metric::gauge("goat_raft_members", &["role"], "Managers in the group: voters, learners");
pub const RAFT_MISSED_PEERS: Metric =
    Metric::gauge("goat_raft_missed_peers", &[], "Managers that did not answer this manager's last heartbeat or vote");
pub const RAFT_ELECTIONS: Metric =
    Metric::counter("goat_raft_elections_total", &[], "Terms that have begun since this manager started");
pub const RAFT_LEADER_CHANGES: Metric =
    Metric::counter("goat_raft_leader_changes_total", &[], "Changes of the leader, as seen by this manager");
pub const RAFT_PROPOSALS: Metric = Metric::counter(
    "goat_raft_proposals_total",
    &["outcome"],
    "Commands proposed at this manager as leader, by outcome",
);
pub const RAFT_COMMIT_SECONDS: Metric = Metric::histogram(
    "goat_raft_commit_seconds",
    &[],
    "Time from a command's proposal at the leader until it is applied there",
);
pub const RAFT_WRITE_STAGE_SECONDS: Metric = Metric::histogram(
    "goat_raft_write_stage_seconds",
    &["stage"],
    "Time of a batch of writes in each stage. On a follower: forward-queue, then forward. On the leader: queue, then commit, which \
     contains an append to each follower",
);
pub const RAFT_LOG_ENTRIES: Metric =
    Metric::gauge("goat_raft_log_entries", &[], "Entries in the log that are not replaced by a snapshot yet");
pub const RAFT_SNAPSHOT_INDEX: Metric = Metric::gauge(
    "goat_raft_snapshot_index",
    &[],
    "Index of the last entry in the newest snapshot; 0 if there is none",
);
pub const RAFT_SNAPSHOT_BYTES: Metric =
    Metric::gauge("goat_raft_snapshot_bytes", &[], "Size of the newest snapshot; 0 if there is none");

pub const STORE_FILES: Metric =
    Metric::gauge("goat_store_files_bytes", &["family"], "RocksDB's table files: of the log, meta data, rows");
pub const STORE_LIVE: Metric = Metric::gauge(
    "goat_store_live_bytes",
    &["family"],
    "Approximate size of the data in them that is not overwritten or deleted",
);
pub const STORE_MEMTABLES: Metric = Metric::gauge("goat_store_memtables_bytes", &["family"], "RocksDB's write buffers");
pub const STORE_PENDING_COMPACTION: Metric = Metric::gauge(
    "goat_store_pending_compaction_bytes",
    &["family"],
    "Approximate size of the data that RocksDB still has to compact",
);
pub const STORE_BLOCK_CACHE: Metric =
    Metric::gauge("goat_store_block_cache_bytes", &[], "RocksDB's cache of table blocks");
pub const STORE_COMPACTIONS: Metric =
    Metric::gauge("goat_store_running_compactions", &[], "Compactions that RocksDB is running");
pub const STORE_ERRORS: Metric =
    Metric::counter("goat_store_background_errors_total", &[], "Errors of RocksDB's flushes and compactions");
pub const STORE_STOPPED: Metric =
    Metric::gauge("goat_store_write_stopped", &[], "1 while RocksDB blocks writes until it has compacted, else 0");

pub const PLANS: Metric =
    Metric::counter("goat_planner_plans_total", &[], "Plans made by this manager as leader, including empty ones");
pub const PLAN_STEPS: Metric =
    Metric::counter("goat_planner_steps_total", &["kind"], "Steps of plans made by this manager as leader");
pub const PLAN_SECONDS: Metric = Metric::histogram("goat_planner_plan_seconds", &[], "Time to make a plan");
pub const PLANNER_RESTARTS: Metric = Metric::counter(
    "goat_planner_restarts_total",
    &[],
    "Times that the planner had to examine the whole state again, because it fell behind or a plan was not accepted",
);
pub const PLANNER_PANICS: Metric = Metric::gauge(
    "goat_planner_panics",
    &[],
    "Recent panics of this manager's planner; after each, this manager leads for longer before it plans, up to 60 s",
);
pub const PENDING: Metric = Metric::gauge(
    "goat_scheduler_pending_tasks",
    &["reason"],
    "Tasks without a node: the filter that refuses most nodes, or due, backoff, no-node, other",
);

pub const SESSIONS: Metric =
    Metric::gauge("goat_dispatcher_sessions", &[], "Workers that have a session with this manager as leader");
pub const SESSIONS_BEGUN: Metric = Metric::counter(
    "goat_dispatcher_sessions_begun_total",
    &[],
    "Sessions that workers have started with this manager",
);
pub const GRANTS: Metric =
    Metric::counter("goat_dispatcher_grants_total", &[], "Leases renewed by this manager as leader");
pub const HEARTBEATS_DROPPED: Metric = Metric::counter(
    "goat_dispatcher_heartbeats_dropped_total",
    &[],
    "Heartbeats that a newer one of the same worker replaced before their quorum check",
);
pub const REPORTS: Metric =
    Metric::counter("goat_dispatcher_reports_total", &[], "Task states that workers have reported to this manager");
pub const SILENCES: Metric = Metric::counter(
    "goat_dispatcher_silences_total",
    &["state"],
    "Workers that this manager as leader has marked disconnected or down",
);

pub const SERVICES: Metric = Metric::gauge("goat_services", &[], "Services in this manager's applied state");
pub const TASKS: Metric = Metric::gauge(
    "goat_tasks",
    &["state"],
    "Tasks in this manager's applied state, including ended ones that are still remembered",
);
pub const NODES: Metric = Metric::gauge("goat_nodes", &["state"], "Workers in this manager's applied state");
pub const BACKUP_TIME: Metric = Metric::gauge(
    "goat_volume_backup_timestamp_seconds",
    &["volume"],
    "Unix time of the last backup of a volume with settings for backups; 0 for none",
);
pub const BACKUP_FAILED: Metric =
    Metric::gauge("goat_volume_backup_failed", &["volume"], "1 if the newest attempt of a backup has failed, else 0");
pub const BACKUP_LATE: Metric = Metric::gauge(
    "goat_volume_backup_late",
    &["volume"],
    "1 if a scheduled backup has been missing for an hour, else 0",
);
pub const NOTICES: Metric =
    Metric::gauge("goat_webhook_waiting_notices", &[], "Notices that the webhook has not accepted yet");
pub const NODES_DRAINING: Metric =
    Metric::gauge("goat_nodes_draining", &[], "Draining workers in this manager's applied state");

pub const RPCS: Metric = Metric::counter(
    "goat_rpc_requests_total",
    &["method", "code"],
    "Calls that this manager has answered; streams are counted when they open",
);
pub const RPC_SECONDS: Metric =
    Metric::histogram("goat_rpc_seconds", &["method"], "Time until a call was answered or its stream opened");

/// `goat_observe::process::ALL` has the metrics of the process.
pub const ALL: &[Metric] = &[
    BUILD,
    RAFT_TERM,
    RAFT_IS_LEADER,
    RAFT_HAS_LEADER,
    RAFT_CONTACT_AGE,
    RAFT_LAST_LOG_INDEX,
    RAFT_COMMITTED_INDEX,
    RAFT_APPLIED_INDEX,
    RAFT_APPLY_LAG,
    RAFT_PEER_LAG,
    RAFT_PEER_ROUND_TRIP,
    RAFT_PEER_APPEND_TIMEOUT,
    RAFT_FSYNC,
    RAFT_SILENCE_LIMIT,
    RAFT_MEMBERS,
    RAFT_MISSED_PEERS,
    RAFT_ELECTIONS,
    RAFT_LEADER_CHANGES,
    RAFT_PROPOSALS,
    RAFT_COMMIT_SECONDS,
    RAFT_WRITE_STAGE_SECONDS,
    RAFT_LOG_ENTRIES,
    RAFT_SNAPSHOT_INDEX,
    RAFT_SNAPSHOT_BYTES,
    STORE_FILES,
    STORE_LIVE,
    STORE_MEMTABLES,
    STORE_PENDING_COMPACTION,
    STORE_BLOCK_CACHE,
    STORE_COMPACTIONS,
    STORE_ERRORS,
    STORE_STOPPED,
    PLANS,
    PLAN_STEPS,
    PLAN_SECONDS,
    PLANNER_RESTARTS,
    PLANNER_PANICS,
    PENDING,
    SESSIONS,
    SESSIONS_BEGUN,
    GRANTS,
    HEARTBEATS_DROPPED,
    REPORTS,
    SILENCES,
    SERVICES,
    TASKS,
    NODES,
    BACKUP_TIME,
    BACKUP_FAILED,
    BACKUP_LATE,
    NOTICES,
    NODES_DRAINING,
    RPCS,
    RPC_SECONDS,
];

#[cfg(test)]
mod tests {
    use goat_observe::metric::markdown_table;

    #[test]
    fn the_docs_page_describes_every_metric_as_declared() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/metrics.md");
        let page = std::fs::read_to_string(path).expect("docs/metrics.md is readable");
        for metrics in [super::ALL, goat_observe::process::ALL] {
            let table = markdown_table(metrics);
            assert!(page.contains(&table), "docs/metrics.md has to have\n{table}");
        }
    }
}
