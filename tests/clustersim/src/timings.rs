//! Bounds on GOAT's timing, in simulated time. They hold on any machine, and fail if the protocol begins to wait longer.

use crate::conditions;
use crate::disk::DiskConditions;
use crate::kernel::{HostId, MS, SECOND};
use crate::net::LinkConditions;
use crate::world::World;

/// Number of clients, and their average pause.
pub const WRITERS: usize = 16;
pub const WRITER_PACE_MS: u64 = 10;

const REPETITIONS: usize = 3;
/// Time after a failover in which the former leader returns, and followers learn how regular the new leader's messages are.
const REST: u64 = 13 * SECOND;
const FAILOVER_TIMEOUT: u64 = 10 * SECOND;

/// Writes on disks of one speed.
struct Writes {
    sync_ms: u64,
    duration: u64,
    /// The limit of a write's average duration, in fsyncs. Writes take longer if batches wait for each other, or if other work
    /// of a manager waits for fsyncs too.
    limit: f64,
}

const WRITES: [Writes; 2] = [
    Writes { sync_ms: 5, duration: 2 * SECOND, limit: 2.8 },
    Writes { sync_ms: 200, duration: 10 * SECOND, limit: 2.5 },
];

/// A failure of the leader, and the limit of the time until its successor has committed an entry.
struct Failover {
    name: &'static str,
    fail: fn(&mut World, HostId),
    limit: u64,
}

const FAILOVERS: [Failover; 3] = [
    Failover { name: "killed", fail: World::kill, limit: 25 * MS },
    Failover { name: "without power", fail: World::lose_power, limit: 600 * MS },
    Failover { name: "frozen", fail: |world, host| world.kernel.freeze(host, true), limit: 600 * MS },
];

const ROUND_TRIP: u64 = 300 * MS;
/// The closed connection takes half a round trip. One each is for the refused connection, the question whether the others would
/// vote, the vote, and the first entry.
const DISTANT_FAILOVER: Failover =
    Failover { name: "killed, at round trips of 300 ms", fail: World::kill, limit: 5 * ROUND_TRIP };

/// Measures a cluster that is complete and idle. Returns a line for each result; one beyond its limit is also a violation.
pub(crate) fn measure(world: &mut World) -> Vec<String> {
    let mut results: Vec<_> = FAILOVERS.iter().map(|failover| measure_failovers(world, failover)).collect();
    results.extend(WRITES.map(|writes| measure_writes(world, writes)));
    results.push(measure_distant_failovers(world));
    results.iter().filter(|(_, is_met)| !is_met).for_each(|(line, _)| world.invariants.violation(line.clone()));
    results.into_iter().map(|(line, _)| line).collect()
}

fn measure_failovers(world: &mut World, failover: &Failover) -> (String, bool) {
    let longest = (0..REPETITIONS).map(|_| fail_over(world, failover)).max().unwrap_or_default();
    let Failover { name, limit, .. } = *failover;
    (format!("leader {name}: next commit after at most {} ms, limit {} ms", longest / MS, limit / MS), longest <= limit)
}

/// Must follow the writes, so that a leader that searched its log for the end of a follower's would need further round trips.
fn measure_distant_failovers(world: &mut World) -> (String, bool) {
    world.conditions.links = Some(LinkConditions { latency: ROUND_TRIP / 2, ..LinkConditions::default() });
    conditions::apply(world);
    measure_failovers(world, &DISTANT_FAILOVER)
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

fn measure_writes(world: &mut World, Writes { sync_ms, duration, limit }: Writes) -> (String, bool) {
    world.run_for(REST);
    world.set_disks(DiskConditions { sync_ms, is_steady: true, ..world.normal_disk });
    let before = world.workload.answered();
    let mut waited_ms = 0;
    world.workload.pause(false);
    for _ in 0..duration / MS {
        world.run_for(MS);
        waited_ms += world.workload.pending();
    }
    world.workload.pause(true);
    let syncs = waited_ms as f64 / ((world.workload.answered() - before) * sync_ms) as f64;
    (format!("fsyncs of {sync_ms} ms: a write takes {syncs:.2} of them, limit {limit}"), syncs <= limit)
}
