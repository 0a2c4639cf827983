//! The leader's lease loop. The real [`LeaseTracker`] decides; this module supplies its events, in any order that the
//! manager's loop may see them in, and executes its decisions.

use std::collections::{BTreeMap, VecDeque};

use goat_core::lease::proposals::{ProposalResult, QueuedProposals};
use goat_core::lease::tracker::{GrantDecision, LeaseTracker, ProbeResult, STALL_AFTER_MS};
use goat_core::state::change::NodeChange;

use super::sessions;
use crate::invariants::leaders;
use crate::script::Bug;
use crate::wire::ManagerMessage;
use crate::world::{LeaderEvent, Purpose, World, log};

const QUORUM_TIMEOUT_MS: u64 = 1_800;

/// The newest heartbeat of each session: its sequence number, and that of the one whose grant the worker's lease is based on.
type Heartbeats = BTreeMap<u64, (u64, u64)>;

/// The tracker and its queues.
#[derive(Debug)]
pub(super) struct LeaseLoop {
    pub tracker: LeaseTracker,
    pub heartbeats: Heartbeats,
    /// The heartbeats for which the quorum is being confirmed.
    confirming: Heartbeats,
    pub node_changes: Vec<NodeChange>,
    pub probes: Vec<ProbeResult>,
    results: VecDeque<ProposalResult>,
    proposals: QueuedProposals,
    next_turn_ms: u64,
    pub is_probing: bool,
    /// When the manager began to lead, by its clock.
    leader_since_ms: u64,
}

impl LeaseLoop {
    pub(super) fn new(tracker: LeaseTracker, leader_since_ms: u64) -> Self {
        let (heartbeats, confirming, node_changes, probes, results, proposals) = Default::default();
        Self {
            tracker,
            heartbeats,
            confirming,
            node_changes,
            probes,
            results,
            proposals,
            next_turn_ms: 0,
            is_probing: false,
            leader_since_ms,
        }
    }
}

pub(super) fn wake_leases(world: &mut World, manager: usize) {
    schedule_turn(world, manager, world.now_ms);
}

fn schedule_turn(world: &mut World, manager: usize, at_ms: u64) {
    let Some(leadership) = world.leadership(manager) else { return };
    if at_ms < leadership.leases.next_turn_ms {
        leadership.leases.next_turn_ms = at_ms;
        world.schedule_for_leader(manager, at_ms - world.now_ms, LeaderEvent::Leases);
    }
}

pub(super) fn record_lease_result(world: &mut World, manager: usize, result: ProposalResult) {
    if let Some(leadership) = world.leadership(manager) {
        leadership.leases.results.push_back(result);
    }
    wake_leases(world, manager);
}

/// Runs one turn of the loop, if one is due.
pub(crate) fn run_lease_turn(world: &mut World, manager: usize) {
    let (now_ms, clock_ms, takes_results_first) = (world.now_ms, world.clock_ms(manager), world.random.once_in(2));
    if world.leadership(manager).is_none_or(|leadership| now_ms < leadership.leases.next_turn_ms) {
        return;
    }
    start_turn(world, manager);
    let replica = &mut world.managers[manager];
    let Some(leadership) = replica.leadership.as_deref_mut() else { return };
    let leases = &mut leadership.leases;
    leases.next_turn_ms = u64::MAX;
    if leases.confirming.is_empty() && !leases.heartbeats.is_empty() {
        leases.confirming = std::mem::take(&mut leases.heartbeats);
        let wait_ms = world.network.delay_ms(now_ms);
        world.schedule_for_leader(manager, wait_ms, LeaderEvent::CheckQuorum);
    } else if (takes_results_first || leases.node_changes.is_empty())
        && let Some(result) = leases.results.pop_front()
    {
        if let Some(node) = leases.tracker.record_result(&replica.state, result, clock_ms) {
            world.coverage.count("nodes down");
            sessions::end_node_session(world, manager, node);
        }
    } else {
        leases.node_changes.drain(..).for_each(|change| leases.tracker.observe(&change, clock_ms));
        leases.probes.drain(..).for_each(|probe| leases.tracker.record_probe(probe, clock_ms));
    }
    end_turn(world, manager);
}

fn start_turn(world: &mut World, manager: usize) {
    if std::mem::take(&mut world.managers[manager].stalled_ms) > STALL_AFTER_MS {
        reset_leases(world, manager);
    }
}

fn reset_leases(world: &mut World, manager: usize) {
    let clock_ms = world.clock_ms(manager);
    let replica = &mut world.managers[manager];
    if let Some(leadership) = replica.leadership.as_deref_mut() {
        leadership.leases.tracker.reset(&replica.state, clock_ms);
    }
}

/// Proposes and probes as the tracker decides, and waits for the next event or deadline.
fn end_turn(world: &mut World, manager: usize) {
    let clock_ms = world.clock_ms(manager);
    let replica = &mut world.managers[manager];
    let Some(leadership) = replica.leadership.as_deref_mut() else { return };
    let (leases, term) = (&mut leadership.leases, leadership.term);
    leases.tracker.follow_freeze(&replica.state, clock_ms, &mut leases.proposals);
    leases.tracker.submit_due(&replica.state, clock_ms, &mut leases.proposals);
    let starts_probe = !leases.is_probing && !leases.tracker.leases.suspects(clock_ms).is_empty();
    leases.is_probing |= starts_probe;
    let has_events = (leases.confirming.is_empty() && !leases.heartbeats.is_empty())
        || !(leases.node_changes.is_empty() && leases.probes.is_empty() && leases.results.is_empty());
    let next_ms = if has_events { Some(clock_ms) } else { leases.tracker.next_deadline_ms(clock_ms) };
    let led_ms = clock_ms - leases.leader_since_ms;
    for (key, proposal) in std::mem::take(&mut leases.proposals) {
        if let Some(problem) = leaders::check_silence(&world.policy, led_ms, key, proposal) {
            world.fail(problem);
        }
        log::propose_action(world, manager, term, proposal.action(key), Purpose::Lease { key, proposal });
    }
    if starts_probe {
        world.schedule_for_leader(manager, 1, LeaderEvent::IndirectProbe);
    }
    if let Some(next_ms) = next_ms {
        schedule_turn(world, manager, world.managers[manager].real_ms(next_ms).max(world.now_ms));
    }
}

/// Whether a majority would confirm that this manager leads.
pub(super) fn is_confirmed_leader(world: &World, manager: usize) -> bool {
    let term = world.managers[manager].led_term();
    (world.raft.leader, Some(world.raft.term)) == (manager, term) && world.has_quorum(manager)
}

/// Asks a majority whether this manager still leads.
pub(crate) fn check_quorum(world: &mut World, manager: usize) {
    let is_confirmed = is_confirmed_leader(world, manager) || world.has_bug(Bug::NoQuorumCheck);
    let wait_ms = if is_confirmed { world.network.delay_ms(world.now_ms) } else { QUORUM_TIMEOUT_MS };
    world.schedule_for_leader(manager, wait_ms, LeaderEvent::QuorumResult { is_confirmed });
}

pub(crate) fn on_quorum_result(world: &mut World, manager: usize, is_confirmed: bool) {
    start_turn(world, manager);
    let Some(leadership) = world.leadership(manager) else { return };
    let arrived = std::mem::take(&mut leadership.leases.confirming);
    if is_confirmed {
        grant_leases(world, manager, arrived);
    } else {
        world.coverage.count("grants refused without a quorum");
        reset_leases(world, manager);
    }
    end_turn(world, manager);
}

fn grant_leases(world: &mut World, manager: usize, arrived: Heartbeats) {
    let clock_ms = world.clock_ms(manager);
    for (number, sequences) in arrived {
        let replica = &mut world.managers[manager];
        let Some(leadership) = replica.leadership.as_deref_mut() else { return };
        // A session that has ended has no lease to renew.
        let Some(session) = leadership.sessions.get(&number) else { continue };
        let (leases, connection, term) = (&mut leadership.leases, session.connection, leadership.term);
        match leases.tracker.decide_grant(&replica.state, session.node, sequences, clock_ms, &mut leases.proposals) {
            GrantDecision::Grant { ttl_ms } => {
                world.coverage.count("grants");
                world.send_to_worker(connection, term, ManagerMessage::Lease { sequence: sequences.0, ttl_ms });
            }
            GrantDecision::Defer => world.coverage.count("grants deferred"),
            GrantDecision::EndSession => sessions::end_session(world, manager, number, true),
        }
    }
}
