//! Probes of other workers, sent only if no manager answers.

use goat_core::isolation::{EVIDENCE_TTL_MS, Evidence, PROBE_AFTER_MS, PROBE_INTERVAL_MS, PROBE_TIMEOUT_MS, evidence};

use super::{Agent, Machine, watchdog};
use crate::faults::Host;
use crate::script::FaultModel;
use crate::world::{Event, World};

impl Agent {
    /// When the next probe is due, in simulated time.
    pub(super) fn next_probe_ms(&self, machine: &Machine) -> u64 {
        let Some(lease) = machine.lease else { return u64::MAX };
        let probe_due_ms = machine.real_ms(lease.sent_ms + PROBE_AFTER_MS);
        probe_due_ms.max(machine.real_ms(self.probed_ms + PROBE_INTERVAL_MS))
    }
}

pub(super) fn probe_peers(world: &mut World, worker: usize) {
    let now_ms = world.now_ms;
    let machine = &world.machines[worker];
    let clock_ms = machine.clock_ms(now_ms);
    let has_leased_task = machine.local_tasks.values().any(|local| local.is_alive && local.on_disconnect.is_leased());
    let Some(agent) = &machine.agent else { return };
    let is_due = machine.lease.is_some_and(|lease| clock_ms >= lease.sent_ms + PROBE_AFTER_MS)
        && clock_ms >= agent.probed_ms + PROBE_INTERVAL_MS;
    if !is_due || !has_leased_task || agent.is_probing {
        return;
    }
    // A worker that has joined again with a new id does not answer for its old one.
    let others = machine.peers.iter().filter_map(|id| world.machines.iter().find(|other| other.id == *id));
    let grant_ages_ms: Vec<Option<u64>> = others.filter_map(|other| peer_answer(world, worker, other.index)).collect();
    let wait_ms = if grant_ages_ms.is_empty() { PROBE_TIMEOUT_MS } else { 5 + world.random.below(100) };
    if let Some(agent) = &mut world.machines[worker].agent {
        (agent.probed_ms, agent.is_probing) = (clock_ms, true);
    }
    world.schedule_in(wait_ms, Event::PeerAnswers { worker, probed_ms: clock_ms, grant_ages_ms });
}

/// The age of the peer's last grant, if it has one. `None` if the peer does not answer.
fn peer_answer(world: &World, worker: usize, other: usize) -> Option<Option<u64>> {
    let (peer, is_open) =
        (&world.machines[other], world.network.is_open_both_ways(Host::Worker(worker), Host::Worker(other)));
    let answers = is_open && peer.is_responsive() && world.script.parameters.fault_model != FaultModel::NoPeerAnswers;
    answers.then(|| peer.lease.map(|lease| peer.clock_ms(world.now_ms).saturating_sub(lease.sent_ms)))
}

pub(crate) fn on_peer_answers(world: &mut World, worker: usize, probed_ms: u64, grant_ages_ms: Vec<Option<u64>>) {
    let now_ms = world.now_ms;
    let machine = &mut world.machines[worker];
    let is_responsive = machine.is_responsive();
    let Some(agent) = &mut machine.agent else { return };
    if agent.probed_ms != probed_ms {
        // An earlier agent sent this probe.
        return;
    }
    agent.is_probing = false;
    // Answers that arrive while the agent is frozen are not counted.
    if is_responsive && evidence(grant_ages_ms) == Evidence::ManagersGone {
        machine.peer_extended_until_ms = machine.peer_extended_until_ms.max(probed_ms + EVIDENCE_TTL_MS);
        world.coverage.count("leases extended by peers");
    }
    watchdog::wake_machine(world, worker, now_ms);
}
