//! The loops that a manager runs while it leads, as in production: sessions, leases, planner, membership. The decisions
//! are core's; this module only decides when they are made, and on which state.

mod assignment_tracker;
pub(crate) mod indirect_probe;
pub(crate) mod leases;
pub(crate) mod members;
pub(crate) mod peer_discovery;
pub(crate) mod planner;
pub(crate) mod sessions;
mod task_data;
mod transfers;

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use goat_core::codec::{FORMAT, SAFETY_FORMAT};
use goat_core::lease::LeasePolicy;
use goat_core::lease::proposals::{ProposalKey, ProposalOutcome, ProposalResult};
use goat_core::lease::tracker::LeaseTracker;
use goat_core::model::{Authority, ClusterId, JoinSecrets, NodeId, NodeState, Secret};
use goat_core::orchestrator::{Planner, Policy};
use goat_core::state::State;
use goat_core::state::change::ChangeSet;
use goat_core::state::command::{Action, Outcome};

use crate::script::Bug;
use crate::world::{Event, LeaderEvent, Purpose, World, elections, false_reports, log};
use leases::LeaseLoop;
use sessions::Session;

#[derive(Debug)]
pub(crate) struct Leadership {
    pub term: u64,
    leases: LeaseLoop,
    // Planner.
    planner: Planner,
    changes: VecDeque<Rc<ChangeSet>>,
    is_planning: bool,
    next_plan_ms: u64,
    // Sessions.
    sessions: BTreeMap<u64, Session>,
    by_node: BTreeMap<NodeId, u64>,
    by_connection: BTreeMap<u32, u64>,
    last_session: u64,
}

impl Leadership {
    fn new(term: u64, state: &State, policy: LeasePolicy, now_ms: u64, plan_policy: Policy) -> Self {
        Self {
            term,
            leases: LeaseLoop::new(LeaseTracker::new(policy, state, now_ms), now_ms),
            planner: Planner::new(state, plan_policy),
            changes: VecDeque::new(),
            is_planning: false,
            next_plan_ms: u64::MAX,
            sessions: BTreeMap::new(),
            by_node: BTreeMap::new(),
            by_connection: BTreeMap::new(),
            last_session: 0,
        }
    }

    pub(crate) fn connections(&self) -> Vec<u32> {
        self.by_connection.keys().copied().collect()
    }
}

fn plan_policy(world: &World) -> Policy {
    Policy { history_per_slot: world.script.parameters.history, ..Policy::default() }
}

/// The lease durations that leaders assume.
fn lease_policy(world: &World) -> LeasePolicy {
    let policy = world.policy;
    if world.has_bug(Bug::KillTakesNoTime) { LeasePolicy { kill_ms: 0, ..policy } } else { policy }
}

/// Starts the leader's loops.
pub(crate) fn become_leader(world: &mut World, manager: usize, term: u64) {
    let replica = &world.managers[manager];
    if !replica.is_responsive() || (world.raft.term, world.raft.leader) != (term, manager) {
        // A frozen manager notices its election later. If another term has begun, it never does.
        if (world.raft.term, world.raft.leader) == (term, manager) && replica.is_up {
            world.schedule_in(500, Event::BecomeLeader { manager, term });
        }
        return;
    }
    if replica.applied < world.raft.log.len() {
        world.coverage.count("plans on an outdated state");
    }
    // Ends everything that it started in an earlier term.
    elections::step_down(world, manager);
    let replica = &world.managers[manager];
    let (policy, plan_policy) = (lease_policy(world), plan_policy(world));
    let now_ms = replica.clock_ms(world.now_ms);
    let leadership = Leadership::new(term, &replica.state, policy, now_ms, plan_policy);
    let is_first = replica.state.cluster_id().is_none() && world.raft.log.is_empty();
    world.managers[manager].leadership = Some(Box::new(leadership));
    world.managers[manager].known_leader = Some((manager, term));
    if world.has_bug(Bug::NewLeaderDoesNotWait) {
        skip_initial_wait(world, manager);
    }
    if is_first {
        bootstrap_cluster(world, manager, term);
    }
    for event in [LeaderEvent::Leases, LeaderEvent::Planner, LeaderEvent::Membership] {
        world.schedule_for_leader(manager, 1, event);
    }
}

/// Implements [`Bug::NewLeaderDoesNotWait`]: the manager behaves as if it had led for a minute and received
/// heartbeats from an unknown node. If one node responds, the silence of the others counts.
fn skip_initial_wait(world: &mut World, manager: usize) {
    let (policy, now_ms) = (lease_policy(world), world.clock_ms(manager));
    let first_ms = now_ms.saturating_sub(60_000);
    let mut tracker = LeaseTracker::new(policy, &world.managers[manager].state, first_ms);
    let heartbeats = (first_ms..=now_ms).step_by(policy.heartbeat_ms as usize);
    heartbeats.for_each(|at_ms| tracker.leases.record_grant(NodeId::from_bits(1 << 40), at_ms));
    if let Some(leadership) = world.leadership(manager) {
        leadership.leases.tracker = tracker;
    }
}

/// Returns the format to which the cluster is raised.
pub(crate) fn newest_format(world: &World) -> u8 {
    if world.has_bug(crate::script::Bug::TransfersWithoutSuccessors) { SAFETY_FORMAT } else { FORMAT }
}

fn bootstrap_cluster(world: &mut World, manager: usize, term: u64) {
    let secret = |text: &str| Secret::new(text.into());
    let authority = Authority { certificate: "certificate-0".into(), key: secret("key-0") };
    let secrets = JoinSecrets { manager: secret("for managers"), worker: secret("for workers") };
    log::propose_action(world, manager, term, Action::InitCluster { id: ClusterId::from_bits(1) }, Purpose::Unwatched);
    // The other clusters start with an old format, and some are upgraded later.
    if world.random.once_in(2) {
        log::propose_action(
            world,
            manager,
            term,
            Action::SetFormat { format: newest_format(world) },
            Purpose::Unwatched,
        );
    }
    log::propose_action(world, manager, term, Action::InitSecurity { authority, secrets }, Purpose::Unwatched);
    for index in 0..world.script.parameters.managers {
        let action = Action::AddManager { name: format!("m{index}"), address: format!("10.0.0.{}:7700", index + 1) };
        log::propose_action(world, manager, term, action, Purpose::Unwatched);
    }
}

/// Notifies the leader's loops of an applied change.
pub(crate) fn on_leader_applied(world: &mut World, manager: usize, changes: Rc<ChangeSet>) {
    if changes.is_empty() {
        return;
    }
    sessions::send_assignment_changes(world, manager, &changes);
    let Some(leadership) = world.leadership(manager) else { return };
    leadership.leases.node_changes.extend(changes.nodes.iter().cloned());
    let has_nodes = !changes.nodes.is_empty();
    leadership.changes.push_back(changes);
    if has_nodes {
        leases::wake_leases(world, manager);
    }
    planner::wake_planner(world, manager, 1);
}

pub(crate) fn proposal_done(world: &mut World, manager: usize, purpose: Purpose, outcome: Outcome) {
    match purpose {
        Purpose::Unwatched | Purpose::Request(_) | Purpose::Confirmations { .. } => {}
        Purpose::FalseReports => false_reports::check_false_reports(world, &outcome),
        Purpose::Register { session } => sessions::on_registered(world, manager, session, &outcome),
        Purpose::RegistrationReports { session } => sessions::open_session(world, manager, session),
        Purpose::Reports { session, sequence } => sessions::on_reports_applied(world, manager, session, sequence),
        Purpose::Plan => planner::on_plan_applied(world, manager, &outcome),
        Purpose::Lease { key, proposal } => {
            let is_done = matches!(outcome, Outcome::Done(_));
            if is_done && proposal.state == NodeState::Disconnected {
                world.coverage.count("nodes disconnected");
            }
            world
                .coverage
                .add("unleased tasks given up", u64::from(is_done && matches!(key, ProposalKey::GiveUpUnleased(_))));
            let outcome = if is_done { ProposalOutcome::Done } else { ProposalOutcome::Refused };
            leases::record_lease_result(world, manager, ProposalResult { key, proposal, outcome });
        }
    }
}

pub(crate) fn proposal_failed(world: &mut World, manager: usize, purpose: Purpose) {
    match purpose {
        Purpose::Unwatched | Purpose::Request(_) | Purpose::FalseReports => {}
        Purpose::Register { session }
        | Purpose::RegistrationReports { session }
        | Purpose::Reports { session, .. }
        | Purpose::Confirmations { session } => {
            sessions::end_session(world, manager, session, true);
        }
        Purpose::Plan => planner::plan_failed(world, manager),
        Purpose::Lease { key, proposal } => {
            let outcome = ProposalOutcome::Unknown { has_quorum: leases::is_confirmed_leader(world, manager) };
            leases::record_lease_result(world, manager, ProposalResult { key, proposal, outcome });
        }
    }
}
