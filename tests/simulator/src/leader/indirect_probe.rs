//! Indirect probes: before a silent worker is declared down, other members try to reach it.

use goat_core::lease::tracker::ProbeResult;
use goat_core::model::NodeId;

use super::leases;
use crate::faults::Host;
use crate::world::{LeaderEvent, World};

const PROBE_INTERVAL_MS: u64 = 400;

/// Asks the other managers and two workers to probe each silent worker.
pub(crate) fn probe_suspects(world: &mut World, manager: usize) {
    let clock_ms = world.clock_ms(manager);
    let Some(leadership) = world.leadership(manager) else { return };
    let suspects = leadership.leases.tracker.leases.suspects(clock_ms);
    if suspects.is_empty() {
        leadership.leases.is_probing = false;
        return;
    }
    for node in suspects {
        let is_reached = is_reached_by_other_member(world, manager, node);
        if let Some(leadership) = world.leadership(manager) {
            leadership.leases.probes.push(ProbeResult { node, started_ms: clock_ms, is_reached });
        }
    }
    leases::wake_leases(world, manager);
    world.schedule_for_leader(manager, PROBE_INTERVAL_MS, LeaderEvent::IndirectProbe);
}

fn is_reached_by_other_member(world: &mut World, manager: usize, node: NodeId) -> bool {
    let Some(worker) = world.machines.iter().position(|machine| machine.id == node && machine.is_responsive()) else {
        return false;
    };
    let target = Host::Worker(worker);
    let by_manager = |other: usize| {
        other != manager
            && world.reaches(manager, other)
            && world.network.is_open_both_ways(Host::Manager(other), target)
    };
    let by_worker = |other: usize| {
        other != worker
            && world.machines[other].is_responsive()
            && world.network.is_open_both_ways(Host::Manager(manager), Host::Worker(other))
            && world.network.is_open_both_ways(Host::Worker(other), target)
    };
    let probing_workers = [worker + 1, worker + 2].map(|other| other % world.machines.len());
    (0..world.managers.len()).any(by_manager) || probing_workers.into_iter().any(by_worker)
}
