//! Bounds on GOAT's timing, in simulated time. They hold on any machine, and fail if the protocol begins to wait longer.

use crate::disk::DiskConditions;
use crate::kernel::{HostId, MS, SECOND};
use crate::world::World;

/// Number of clients, and their average pause. Each of them always waits for a write.
pub const WRITERS: usize = 16;
pub const WRITER_PACE_MS: u64 = 10;

const REPETITIONS: usize = 3;
/// Time after a failover in which the former leader returns, and followers learn how regular the new leader's messages are.
const REST: u64 = 13 * SECOND;
const FAILOVER_TIMEOUT: u64 = 10 * SECOND;
const SLOW_SYNC_MS: u64 = 200;
const SLOW_DISK_DURATION: u64 = 10 * SECOND;
/// Limit of a write's average duration, in fsyncs. If other work of a manager waits for fsyncs too, writes take longer.
const MAX_SYNCS_PER_WRITE: f64 = 3.5;

/// A failure of the leader, and the limit of the time until its successor has committed an entry.
struct Failover {
    name: &'static str,
    fail: fn(&mut World, HostId),
    limit: u64,
}

const FAILOVERS: [Failover; 3] = [
    Failover { name: "killed", fail: World::kill, limit: 150 * MS },
    Failover { name: "without power", fail: World::lose_power, limit: 600 * MS },
    Failover { name: "frozen", fail: |world, host| world.kernel.freeze(host, true), limit: 600 * MS },
];

/// Measures a cluster that is complete and idle. Returns a line for each result; one beyond its limit is also a violation.
pub(crate) fn measure(world: &mut World) -> Vec<String> {
    let mut results: Vec<_> = FAILOVERS.iter().map(|failover| measure_failovers(world, failover)).collect();
    results.push(measure_slow_disks(world));
    results.iter().filter(|(_, is_met)| !is_met).for_each(|(line, _)| world.invariants.violation(line.clone()));
    results.into_iter().map(|(line, _)| line).collect()
}

fn measure_failovers(world: &mut World, failover: &Failover) -> (String, bool) {
    let longest = (0..REPETITIONS).map(|_| fail_over(world, failover)).max().unwrap_or_default();
    let Failover { name, limit, .. } = *failover;
    (format!("leader {name}: next commit after at most {} ms, limit {} ms", longest / MS, limit / MS), longest <= limit)
}

fn fail_over(world: &mut World, failover: &Failover) -> u64 {
    world.run_for(REST);
    let (term, leader) = world.invariants.last_leader();
    let began = world.kernel.now();
    (failover.fail)(world, leader);
    while world.invariants.last_leader().0 == term && world.kernel.now() < began + FAILOVER_TIMEOUT {
        world.run_for(MS);
    }
    world.kernel.freeze(leader, false);
    world.start(leader);
    world.kernel.now() - began
}

fn measure_slow_disks(world: &mut World) -> (String, bool) {
    world.run_for(REST);
    let slow = DiskConditions { sync_ms: SLOW_SYNC_MS, is_steady: true, ..world.normal_disk };
    world.disks.iter().for_each(|disk| disk.set_conditions(slow));
    let before = world.workload.answered();
    world.workload.pause(false);
    world.run_for(SLOW_DISK_DURATION);
    world.workload.pause(true);
    // Little's law: duration = writes in progress / rate.
    let syncs_of_all_writers = WRITERS as u64 * SLOW_DISK_DURATION / (SLOW_SYNC_MS * MS);
    let syncs = syncs_of_all_writers as f64 / (world.workload.answered() - before) as f64;
    (format!("slow disks: a write takes {syncs:.2} fsyncs, limit {MAX_SYNCS_PER_WRITE}"), syncs <= MAX_SYNCS_PER_WRITE)
}
