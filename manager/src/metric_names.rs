//! Every metric of a manager: name, labels and meaning. `docs/metrics.md` has the same table, and a test compares both
//! with the metrics of a running manager.

use goat_observe::metrics;

metrics! {
    BUILD = gauge "goat_build_info" ["program", "version"] "Always 1; the labels describe the build";

    RAFT_TERM = gauge "goat_raft_term" [] "Raft's current term on this manager";
    RAFT_IS_LEADER = gauge "goat_raft_is_leader" [] "1 while this manager leads, else 0";
    RAFT_HAS_LEADER = gauge "goat_raft_has_leader" [] "1 while this manager knows a leader, else 0";
    RAFT_CONTACT_AGE = gauge "goat_raft_contact_age_seconds" []
        "Time since the last message of the leader, or for the leader, since the last response of a majority";
    RAFT_LAST_LOG_INDEX = gauge "goat_raft_last_log_index" [] "Index of the last entry in this manager's log";
    RAFT_COMMITTED_INDEX = gauge "goat_raft_committed_index" []
        "Index up to which the group has committed, as far as this manager knows";
    RAFT_APPLIED_INDEX = gauge "goat_raft_applied_index" [] "Index up to which this manager has applied entries";
    RAFT_APPLY_LAG = gauge "goat_raft_apply_lag_entries" []
        "Entries that are committed but not applied on this manager yet";
    RAFT_PEER_LAG = gauge "goat_raft_peer_lag_entries" ["peer"]
        "Entries of the leader's log that another manager has not confirmed yet; only on the leader";
    RAFT_PEER_ROUND_TRIP = gauge "goat_raft_peer_round_trip_seconds" ["peer"]
        "Recent average round trip of a heartbeat to another manager; only on the leader";
    RAFT_PEER_APPEND_TIMEOUT = gauge "goat_raft_peer_append_timeout_seconds" ["peer"]
        "Timeout of an append to another manager, without the time for its bytes; only on the leader";
    RAFT_FSYNC = gauge "goat_raft_fsync_seconds" []
        "Recent average time until a write to this manager's log is durable";
    RAFT_SILENCE_LIMIT = gauge "goat_raft_silence_limit_seconds" []
        "Silence of the leader after which this manager counts it as lost; 0 on the leader";
    RAFT_MEMBERS = gauge "goat_raft_members" ["role"] "Managers in the group: voters, learners";
    RAFT_MISSED_PEERS = gauge "goat_raft_missed_peers" []
        "Managers that did not answer this manager's last heartbeat or vote";
    RAFT_ELECTIONS = counter "goat_raft_elections_total" [] "Terms that have begun since this manager started";
    RAFT_LEADER_CHANGES = counter "goat_raft_leader_changes_total" [] "Changes of the leader, as seen by this manager";
    RAFT_PROPOSALS = counter "goat_raft_proposals_total" ["outcome"]
        "Commands proposed at this manager as leader, by outcome";
    RAFT_COMMIT_SECONDS = histogram "goat_raft_commit_seconds" []
        "Time from a command's proposal at the leader until it is applied there";
    RAFT_WRITE_STAGE_SECONDS = histogram "goat_raft_write_stage_seconds" ["stage"]
        "Time of a batch of writes in each stage. On a follower: forward-queue, then forward. On the leader: queue, \
         then commit, which contains an append to each follower";
    RAFT_LOG_ENTRIES = gauge "goat_raft_log_entries" [] "Entries in the log that are not replaced by a snapshot yet";
    RAFT_SNAPSHOT_INDEX = gauge "goat_raft_snapshot_index" []
        "Index of the last entry in the newest snapshot; 0 if there is none";
    RAFT_SNAPSHOT_BYTES = gauge "goat_raft_snapshot_bytes" [] "Size of the newest snapshot; 0 if there is none";

    STORE_FILES = gauge "goat_store_files_bytes" ["family"] "RocksDB's table files: of the log, meta data, rows";
    STORE_LIVE = gauge "goat_store_live_bytes" ["family"]
        "Approximate size of the data in them that is not overwritten or deleted";
    STORE_MEMTABLES = gauge "goat_store_memtables_bytes" ["family"] "RocksDB's write buffers";
    STORE_PENDING_COMPACTION = gauge "goat_store_pending_compaction_bytes" ["family"]
        "Approximate size of the data that RocksDB still has to compact";
    STORE_BLOCK_CACHE = gauge "goat_store_block_cache_bytes" [] "RocksDB's cache of table blocks";
    STORE_COMPACTIONS = gauge "goat_store_running_compactions" [] "Compactions that RocksDB is running";
    STORE_ERRORS = counter "goat_store_background_errors_total" [] "Errors of RocksDB's flushes and compactions";
    STORE_STOPPED = gauge "goat_store_write_stopped" [] "1 while RocksDB blocks writes until it has compacted, else 0";

    PLANS = counter "goat_planner_plans_total" [] "Plans made by this manager as leader, including empty ones";
    PLAN_STEPS = counter "goat_planner_steps_total" ["kind"] "Steps of plans made by this manager as leader";
    PLAN_SECONDS = histogram "goat_planner_plan_seconds" [] "Time to make a plan";
    PLANNER_RESTARTS = counter "goat_planner_restarts_total" []
        "Times that the planner had to examine the whole state again, because it fell behind, the clock jumped or a plan was not accepted";
    PLANNER_PANICS = gauge "goat_planner_panics" []
        "Recent panics of this manager's planner; after each, this manager leads for longer before it plans, up to 60 s";
    PENDING = gauge "goat_scheduler_pending_tasks" ["reason"]
        "Tasks without a node: the filter that refuses most nodes, or due, backoff, no-node, other";

    SESSIONS = gauge "goat_dispatcher_sessions" [] "Workers that have a session with this manager as leader";
    SESSIONS_BEGUN = counter "goat_dispatcher_sessions_begun_total" []
        "Sessions that workers have started with this manager";
    GRANTS = counter "goat_dispatcher_grants_total" [] "Leases renewed by this manager as leader";
    HEARTBEATS_DROPPED = counter "goat_dispatcher_heartbeats_dropped_total" []
        "Heartbeats that a newer one of the same worker replaced before their quorum check";
    REPORTS = counter "goat_dispatcher_reports_total" [] "Task states that workers have reported to this manager";
    SILENCES = counter "goat_dispatcher_silences_total" ["state"]
        "Workers that this manager as leader has marked disconnected or down";

    SERVICES = gauge "goat_services" [] "Services in this manager's applied state";
    TASKS = gauge "goat_tasks" ["state"]
        "Tasks in this manager's applied state, including ended ones that are still remembered";
    NODES = gauge "goat_nodes" ["state"] "Workers in this manager's applied state";
    BACKUP_TIME = gauge "goat_volume_backup_timestamp_seconds" ["volume"]
        "Unix time of the last backup of a volume with settings for backups; 0 for none";
    BACKUP_FAILED = gauge "goat_volume_backup_failed" ["volume"]
        "1 if the newest attempt of a backup has failed, else 0";
    BACKUP_LATE = gauge "goat_volume_backup_late" ["volume"]
        "1 if a scheduled backup has been missing for an hour, else 0";
    BACKUP_PAUSED = gauge "goat_volume_backup_paused" ["volume"]
        "1 if no backup is made because the volume does not have the data of its backups, else 0";
    BACKUP_WARNED = gauge "goat_volume_backup_warned" ["volume"]
        "1 if the last backup has a warning, or is far smaller than an earlier one, else 0";
    NOTICES = gauge "goat_webhook_waiting_notices" [] "Notices that the webhook has not accepted yet";
    NODES_DRAINING = gauge "goat_nodes_draining" [] "Draining workers in this manager's applied state";

    RPCS = counter "goat_rpc_requests_total" ["method", "code"]
        "Calls that this manager has answered; streams are counted when they open";
    RPC_SECONDS = histogram "goat_rpc_seconds" ["method"] "Time until a call was answered or its stream opened";
}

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
