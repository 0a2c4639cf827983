//! Known exceptions to the rules, with their values, which may only decrease.

/// Sleeps in tests. Each one polls a condition with a deadline, paces heartbeats, or sets the duration of a fault.
pub const SLEEPS: &[(&str, usize)] = &[
    // With a paused clock: the delays of a simulated peer.
    ("manager/src/raft/coalescer.rs", 2),
    ("manager/src/raft/overrides/network/pipeline.rs", 2),
    ("manager/tests/manager/cluster.rs", 2),
    // The delay of an agent behind a slow link.
    ("manager/tests/manager/indirect_probe.rs", 1),
    ("manager/tests/manager/leases.rs", 1),
    // Waits for several intervals to show that an unchanged state is not saved again.
    ("manager/tests/manager/restore.rs", 1),
    ("manager/tests/manager/worker.rs", 1),
    ("raft-store/tests/store/common/cluster.rs", 1),
    ("raft-store/tests/store/common.rs", 1),
    // The delay of a slow Docker daemon, and the time until all delayed requests are complete.
    ("testcluster/tests/docker_host.rs", 2),
    // These programs sleep in simulated time.
    ("tests/clustersim/src/client.rs", 2),
    ("tests/clustersim/src/deployer.rs", 1),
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
    ("tests/proving/src/chaos/positive_control.rs", 2),
    ("tests/proving/src/chaos/deployments.rs", 1),
    ("tests/proving/src/chaos/deployments/owner.rs", 1),
    ("tests/proving/src/chaos/environment.rs", 3),
    ("tests/proving/src/chaos/liveness_checks.rs", 2),
    ("tests/proving/src/chaos/round.rs", 3),
    ("tests/proving/src/fault_injector.rs", 5),
    ("tests/proving/src/power.rs", 2),
    ("tests/proving/src/workload.rs", 2),
    ("tests/src/cores.rs", 1),
    ("tests/src/wait.rs", 2),
    ("worker/tests/docker/processes.rs", 3),
    ("worker/tests/docker/worker.rs", 1),
    ("worker/tests/supervise.rs", 1),
    // Paused time.
    ("worker/src/runtime/docker/images.rs", 1),
];

/// Tasks outside of a task set: the server, which is stopped after the task set; the signal handler of main; and the
/// loops that accept connections, which end with their listeners.
pub const SPAWNS: &[(&str, usize)] = &[
    ("manager/src/cli.rs", 1),
    ("manager/src/server.rs", 1),
    ("tls/src/accept.rs", 1),
    ("worker/proxy/src/listeners.rs", 1),
];

/// Crates whose files form no import cycle, but whose folders do.
pub const FOLDER_CYCLES: &[&str] = &["core", "raft-store", "testcluster"];
