//! Known exceptions to the rules, with their values, which may only decrease.

/// Files over the target of 300 lines.
pub const LONG_FILES: &[(&str, usize)] = &[
    ("core/src/lease/leader/tests.rs", 306),
    ("core/src/state.rs", 442),
    ("core/src/state/command.rs", 327),
    ("core/tests/core/disaster_recovery.rs", 378),
    ("ctl/src/client.rs", 367),
    ("ctl/tests/ctl/control.rs", 332),
    ("ctl/tests/ctl/reads.rs", 312),
    ("manager/src/cluster/identity.rs", 361),
    ("manager/src/raft.rs", 394),
    ("manager/src/raft/network.rs", 324),
    ("manager/src/raft/proposer.rs", 343),
    ("manager/tests/manager/cluster.rs", 304),
    ("proto/src/convert/spec.rs", 313),
    ("raft-store/src/durability_mark.rs", 304),
    ("raft-store/src/log.rs", 328),
    ("raft-store/src/machine.rs", 343),
    ("testcluster/src/client.rs", 329),
    ("testcluster/src/cluster.rs", 317),
    ("testcluster/src/cluster/layout.rs", 312),
    ("testcluster/src/cluster/network_proxy.rs", 301),
    ("testcluster/src/drill/context.rs", 324),
    ("tls/tests/connections.rs", 311),
    ("worker/src/persistence/identity.rs", 328),
    ("worker/src/reconciler/control_loop.rs", 318),
    ("worker/src/runtime/process.rs", 362),
    ("manager/src/api.rs", 303),
];

/// Number of production files under 60 lines, by crate.
pub const SHORT_FILES: &[(&str, usize)] = &[
    ("core", 7),
    ("ctl", 1),
    ("manager", 13),
    ("proto", 2),
    ("raft-store/librocksdb-sys", 1),
    ("system", 5),
    ("testcluster", 4),
    ("tls", 1),
    ("worker", 5),
];

/// Functions over the target of 40 lines.
pub const LONG_FUNCTIONS: &[(&str, usize)] = &[
    ("core/src/orchestrator.rs: place", 44),
    ("core/src/state/actions.rs: execute", 61),
    ("core/tests/core/disaster_recovery.rs: after_a_restore_no_task_runs_twice_and_matching_tasks_keep_running", 46),
    ("core/tests/core/extreme_numbers.rs: action", 53),
    ("core/tests/core/properties/random_commands.rs: some_step", 44),
    ("core/tests/core/refusals.rs: refusals_contain_a_remedy", 59),
    ("ctl/src/cmd/events.rs: events", 44),
    ("manager/src/api/logs.rs: stream", 42),
    ("manager/src/backup/schedule.rs: run", 41),
    ("manager/src/cluster/bootstrap.rs: write_initial_state", 41),
    ("manager/src/leader/dispatcher/leases.rs: run", 48),
    ("manager/src/observability/metrics.rs: show_raft", 44),
    ("manager/src/offline/recover.rs: plan", 42),
    ("manager/src/raft.rs: start", 52),
    ("manager/src/raft/snapshot_transfer.rs: send_snapshot", 44),
    ("manager/src/server.rs: run", 48),
    ("manager/tests/manager/restore.rs: managers_save_periodic_backups_and_keep_the_newest", 46),
    ("manager/tests/manager/restore.rs: the_cluster_is_restored_from_a_file_after_the_loss_of_all_managers", 48),
    (
        "raft-store/tests/store/cluster.rs: a_group_replicates_sends_a_snapshot_to_a_new_member_and_restarts_from_disk",
        47,
    ),
    ("raft-store/tests/store/crash.rs: child", 41),
    ("testcluster/src/bin/echo/http.rs: read", 59),
    ("testcluster/src/cli/detach.rs: up", 42),
    ("testcluster/src/drill.rs: run_drill", 43),
    ("testcluster/tests/commands.rs: a_cluster_survives_all_faults_and_leaves_nothing_behind", 52),
    ("tests/proving/src/chaos/recovery_checks.rs: run", 44),
    ("tests/proving/src/chaos/round.rs: run_on", 45),
    ("tests/proving/src/chaos/stress.rs: apply_stress", 43),
    ("tests/proving/src/workload.rs: send", 46),
    ("tests/proving/tests/linearizability.rs: histories_without_a_valid_order_are_rejected", 43),
    ("tests/proving/tests/linearizability.rs: linearizable_histories_are_accepted", 45),
    ("tests/tests/goatctl.rs: a_service_is_created_scaled_drained_and_removed", 55),
    ("worker/src/agent.rs: run", 64),
    ("worker/src/session/connect.rs: try_all_managers", 70),
    ("worker/tests/session/worker.rs: start_with", 44),
];

/// Sleeps in tests. Each one polls a condition with a deadline, paces heartbeats, or sets the duration of a fault.
pub const SLEEPS: &[(&str, usize)] = &[
    // With a paused clock: the delays of a simulated peer.
    ("manager/src/raft/coalescer.rs", 2),
    ("manager/src/raft/network/pipeline.rs", 2),
    ("manager/tests/manager/cluster.rs", 1),
    // The delay of an agent behind a slow link.
    ("manager/tests/manager/indirect_probe.rs", 1),
    ("manager/tests/manager/leases.rs", 1),
    // Waits for several intervals to show that an unchanged state is not saved again.
    ("manager/tests/manager/restore.rs", 1),
    ("manager/tests/manager/worker.rs", 1),
    ("raft-store/tests/store/common/cluster.rs", 1),
    ("raft-store/tests/store/common.rs", 1),
    ("testcluster/tests/common/mod.rs", 1),
    // The delay of a slow Docker daemon, and the time until all delayed requests are complete.
    ("testcluster/tests/docker_host.rs", 2),
    ("testcluster/tests/drills.rs", 1),
    // These programs sleep in simulated time.
    ("tests/clustersim/src/client.rs", 2),
    ("tests/clustersim/src/kernel.rs", 1),
    ("tests/clustersim/src/disk.rs", 1),
    ("tests/clustersim/src/machine/runtime.rs", 2),
    ("tests/clustersim/src/manager.rs", 1),
    ("tests/clustersim/src/shared_identity.rs", 2),
    ("tests/clustersim/src/worker.rs", 1),
    ("tests/proving/tests/clocks.rs", 1),
    // The campaign polls its threads; the planner has a function with `sleep` in its name.
    ("tests/simulator/src/campaign.rs", 1),
    ("tests/simulator/src/leader/planner.rs", 3),
    ("tests/proving/examples/clock_skew.rs", 1),
    ("tests/proving/src/chaos/positive_control.rs", 4),
    ("tests/proving/src/chaos/environment.rs", 3),
    ("tests/proving/src/chaos/fault_actions.rs", 2),
    ("tests/proving/src/chaos/heal.rs", 1),
    ("tests/proving/src/chaos/membership.rs", 2),
    ("tests/proving/src/chaos/replica_state.rs", 1),
    ("tests/proving/src/chaos/history_checks.rs", 1),
    ("tests/proving/src/chaos/liveness_checks.rs", 2),
    ("tests/proving/src/chaos/recovery_checks.rs", 2),
    ("tests/proving/src/chaos/stress.rs", 1),
    ("tests/proving/src/chaos/round.rs", 3),
    ("tests/proving/src/chaos/services.rs", 1),
    ("tests/proving/src/fault_injector.rs", 8),
    ("tests/proving/src/fault_injector/membership.rs", 2),
    ("tests/proving/src/power.rs", 2),
    ("tests/proving/src/power/cut.rs", 1),
    ("tests/proving/src/power/damage.rs", 1),
    ("tests/proving/src/round.rs", 1),
    ("tests/proving/src/workload.rs", 3),
    ("tests/tests/cluster/mod.rs", 1),
    ("worker/tests/docker/processes.rs", 1),
    ("worker/tests/docker/worker.rs", 1),
    ("worker/tests/supervise.rs", 1),
    // Paused time.
    ("worker/src/runtime/docker/images.rs", 1),
];

/// Tasks outside of a task set: the server, which is stopped after the task set; the signal handler of main; and the
/// loop that accepts connections, which ends with its listener.
pub const SPAWNS: &[(&str, usize)] =
    &[("manager/src/cli.rs", 1), ("manager/src/server.rs", 1), ("tls/src/accept.rs", 1)];
