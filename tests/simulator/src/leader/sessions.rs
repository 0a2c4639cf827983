//! Workers' sessions at the leader.
//!
//! ```text
//! hello ─► RegisterNode ─► ReportTasks ─► Welcome, Assignments ─┬─► from the worker: heartbeats, reports
//!                                                               └─► to the worker: changes, grants, acks
//! ```
//! A newer session of a node ends the older one before any of its commands are proposed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use goat_core::model::network::{FURTHER_SLICES_LABEL, NETWORKS_LABEL};
use goat_core::model::node::FORMAT_LABEL;
use goat_core::model::{Driver, Inventory, NodeId, Resources, TASK_LEASES_LABEL, TaskId, TaskState};
use goat_core::state::change::ChangeSet;
use goat_core::state::command::{Action, Outcome, Refusal, TaskReport};

use super::assignment_tracker::AssignmentTracker;
use super::{leases, peer_discovery};
use crate::faults::Host;
use crate::wire::{Hello, ManagerMessage, WorkerMessage};
use crate::world::{LeaderEvent, Purpose, World, elections, log};

#[derive(Debug)]
pub(super) struct Session {
    pub node: NodeId,
    pub connection: u32,
    reported_tasks: Option<Vec<TaskReport>>,
    pub assignments: Option<AssignmentTracker>,
    pending_reports: VecDeque<(u64, Vec<TaskReport>)>,
    is_proposing: bool,
    /// The peers that the worker has received.
    pub sent_peers: Option<Vec<NodeId>>,
}

impl Session {
    fn new(node: NodeId, connection: u32, tasks: Vec<TaskReport>) -> Self {
        let (assignments, pending_reports, is_proposing, sent_peers) = (None, VecDeque::new(), false, None);
        Self { node, connection, reported_tasks: Some(tasks), assignments, pending_reports, is_proposing, sent_peers }
    }
}

/// One increment in so many is lost.
const CHANGES_PER_LOSS: u64 = 400;

/// Four CPUs: enough for a few tasks, but not always for all.
fn inventory() -> Inventory {
    Inventory {
        total: Resources { cpu_millis: 4_000, memory_bytes: 4 << 30, disk_bytes: 10 << 30 },
        drivers: [Driver::Docker].into(),
        disk_free_bytes: 10 << 30,
        ..Inventory::default()
    }
}

pub(crate) fn manager_receives(world: &mut World, manager: usize, connection: u32, message: WorkerMessage) {
    if !world.managers[manager].is_up {
        return;
    }
    if let WorkerMessage::Hello(hello) = message {
        return register(world, manager, connection, *hello);
    }
    let Some(leadership) = world.leadership(manager) else { return };
    let Some(number) = leadership.by_connection.get(&connection).copied() else { return };
    match message {
        WorkerMessage::Heartbeat { sequence, lease_sequence } => {
            leadership.leases.heartbeats.insert(number, (sequence, lease_sequence));
            if let Some(node) = leadership.sessions.get(&number).map(|session| session.node) {
                let term = leadership.term;
                crate::worker::disk::report(world, manager, term, node);
            }
            leases::wake_leases(world, manager);
        }
        WorkerMessage::Reports { sequence, reports } => {
            if let Some(session) = leadership.sessions.get_mut(&number) {
                session.pending_reports.push_back((sequence, reports));
            }
            propose_reports(world, manager, number);
        }
        WorkerMessage::Confirmations(confirmations) => {
            let Some(node) = leadership.sessions.get(&number).map(|session| session.node) else { return };
            let term = leadership.term;
            let action = Action::ConfirmLeases { node, confirmations };
            log::propose_action(world, manager, term, action, Purpose::Confirmations { session: number });
        }
        WorkerMessage::Close => end_session(world, manager, number, false),
        WorkerMessage::Hello(_) => {}
    }
}

fn register(world: &mut World, manager: usize, connection: u32, hello: Hello) {
    let Some(leadership) = world.leadership(manager) else {
        return redirect_session(world, manager, connection, hello);
    };
    let term = leadership.term;
    if hello.term > term {
        // The worker has followed a newer leader.
        world.send_to_worker(connection, 0, ManagerMessage::Close);
        return world.connections.close_manager_end(connection);
    }
    leadership.last_session += 1;
    let number = leadership.last_session;
    let older = leadership.by_node.insert(hello.node, number);
    leadership.by_connection.insert(connection, number);
    let running = hello.tasks.iter().filter(|report| report.state == TaskState::Running);
    let running = running.filter(|report| !hello.stopping.contains(&report.task));
    let mut running: Vec<TaskId> = running.map(|report| report.task).collect();
    let unverified = if hello.is_unverified { std::mem::take(&mut running) } else { Vec::new() };
    let node = hello.node;
    leadership.sessions.insert(number, Session::new(node, connection, hello.tasks));
    if let Some(older) = older {
        end_session(world, manager, older, true);
    }
    world.coverage.count("sessions");
    let name = world.connections.all.get(&connection).map_or(0, |connection| connection.worker);
    // They came with the same release of the agent.
    let abilities = [TASK_LEASES_LABEL, FURTHER_SLICES_LABEL, FORMAT_LABEL].map(|label| {
        (label.into(), if label == FORMAT_LABEL { goat_core::codec::FORMAT.to_string() } else { "true".into() })
    });
    let abilities = abilities.into_iter().filter(|_| world.machines[name].has_task_leases);
    let register = Action::RegisterNode {
        node,
        name: format!("w{name}"),
        address: format!("10.0.1.{name}"),
        labels: [(NETWORKS_LABEL.into(), "vxlan".into())].into_iter().chain(abilities).collect(),
        inventory: inventory(),
        running,
        unverified,
    };
    log::propose_action(world, manager, term, register, Purpose::Register { session: number });
}

/// Redirects the worker to the leader, or relays its session.
fn redirect_session(world: &mut World, manager: usize, connection: u32, hello: Hello) {
    let leader = elections::leader_known_to(world, manager).filter(|_| world.raft.is_member(manager));
    if let Some(leader) = leader.filter(|_| hello.is_relay)
        && world.network.is_open_both_ways(Host::Manager(manager), Host::Manager(leader))
        && let Some(relayed) = world.connections.all.get_mut(&connection)
    {
        (relayed.manager, relayed.via) = (leader, Some(manager));
        world.coverage.count("relayed sessions");
        return world.send_to_manager(connection, WorkerMessage::Hello(Box::new(hello)));
    }
    world.send_to_worker(connection, 0, ManagerMessage::Redirect(leader));
    world.connections.close_manager_end(connection);
}

/// Ends a session. `notify_worker` closes the worker's end as well.
pub(super) fn end_session(world: &mut World, manager: usize, number: u64, notify_worker: bool) {
    let Some(leadership) = world.leadership(manager) else { return };
    let Some(session) = leadership.sessions.remove(&number) else { return };
    if leadership.by_node.get(&session.node) == Some(&number) {
        leadership.by_node.remove(&session.node);
    }
    leadership.by_connection.remove(&session.connection);
    if notify_worker {
        world.send_to_worker(session.connection, 0, ManagerMessage::Close);
    }
    world.connections.close_manager_end(session.connection);
}

pub(super) fn on_registered(world: &mut World, manager: usize, number: u64, outcome: &Outcome) {
    let Some(leadership) = world.leadership(manager) else { return };
    let term = leadership.term;
    let Some(session) = leadership.sessions.get_mut(&number) else { return };
    let (node, connection) = (session.node, session.connection);
    if let Outcome::Refused(refusal) = outcome {
        if let Refusal::NodeNameTaken { name } = refusal {
            record_name_claim(world, manager, node, name);
        }
        if matches!(refusal, Refusal::NodeRemoved { .. }) {
            world.send_to_worker(connection, term, ManagerMessage::Removed);
        }
        return end_session(world, manager, number, true);
    }
    let reports = session.reported_tasks.take().unwrap_or_default();
    peer_discovery::send_peers_to_all(world, manager);
    if reports.is_empty() {
        return open_session(world, manager, number);
    }
    let action = Action::ReportTasks { node, reports };
    log::propose_action(world, manager, term, action, Purpose::RegistrationReports { session: number });
}

/// Reports to the lease tracker that an unknown worker was refused because a silent node has its name.
fn record_name_claim(world: &mut World, manager: usize, worker: NodeId, name: &str) {
    let clock_ms = world.managers[manager].clock_ms(world.now_ms);
    let state = &world.managers[manager].state;
    let holder = state.node_by_name(name).filter(|holder| holder.state == goat_core::model::NodeState::Disconnected);
    let Some(holder) = holder.filter(|_| state.node(worker).is_none()).map(|holder| holder.id) else { return };
    let Some(leadership) = world.leadership(manager) else { return };
    leadership.leases.tracker.leases.record_name_claim(holder, clock_ms);
    leases::wake_leases(world, manager);
}

pub(super) fn open_session(world: &mut World, manager: usize, number: u64) {
    let replica = &mut world.managers[manager];
    let Some(leadership) = replica.leadership.as_deref_mut() else { return };
    let term = leadership.term;
    let Some(session) = leadership.sessions.get_mut(&number) else { return };
    let mut assignments = AssignmentTracker::new(session.node);
    let (connection, full_set) = (session.connection, assignments.full_set(&replica.state));
    session.assignments = Some(assignments);
    world.coverage.count("assignments sent in full");
    world.send_to_worker(connection, term, ManagerMessage::Welcome);
    world.send_to_worker(connection, term, full_set);
    peer_discovery::start_peer_discovery(world, manager, number);
}

fn propose_reports(world: &mut World, manager: usize, number: u64) {
    let Some(leadership) = world.leadership(manager) else { return };
    let term = leadership.term;
    let Some(session) = leadership.sessions.get_mut(&number) else { return };
    if session.is_proposing || session.assignments.is_none() {
        return;
    }
    // All reports that arrived during the last proposal are proposed together.
    let Some(sequence) = session.pending_reports.back().map(|(sequence, _)| *sequence) else { return };
    let reports = session.pending_reports.drain(..).flat_map(|(_, reports)| reports).collect();
    session.is_proposing = true;
    let action = Action::ReportTasks { node: session.node, reports };
    log::propose_action(world, manager, term, action, Purpose::Reports { session: number, sequence });
}

pub(super) fn on_reports_applied(world: &mut World, manager: usize, number: u64, sequence: u64) {
    let Some(leadership) = world.leadership(manager) else { return };
    let term = leadership.term;
    let Some(session) = leadership.sessions.get_mut(&number) else { return };
    session.is_proposing = false;
    let connection = session.connection;
    world.send_to_worker(connection, term, ManagerMessage::Ack(sequence));
    propose_reports(world, manager, number);
}

/// Sends each worker the changes of its assignments.
pub(super) fn send_assignment_changes(world: &mut World, manager: usize, changes: &ChangeSet) {
    let mut changed_tasks: BTreeMap<NodeId, BTreeSet<TaskId>> = BTreeMap::new();
    let replica = &mut world.managers[manager];
    let of_services = changes.services.iter().flat_map(|service| replica.state.tasks_of_service(*service));
    let of_services = of_services.filter_map(|task| Some((task.node?, task.id)));
    for (node, task) in changes.tasks.iter().filter_map(|change| Some((change.node?, change.task))).chain(of_services) {
        changed_tasks.entry(node).or_default().insert(task);
    }
    let Some(leadership) = replica.leadership.as_deref_mut() else { return };
    let term = leadership.term;
    let mut messages = Vec::new();
    for (node, tasks) in changed_tasks {
        let session = leadership.by_node.get(&node).and_then(|number| leadership.sessions.get_mut(number));
        if let Some(session) = session
            && let Some(assignments) = &mut session.assignments
            && let Some(message) = assignments.changes(&replica.state, tasks)
        {
            messages.push((session.connection, message));
        }
    }
    for (connection, message) in messages {
        if world.is_healed || !world.random.once_in(CHANGES_PER_LOSS) {
            world.send_to_worker(connection, term, message);
        } else {
            // A leader that notices the loss sends the full set. Otherwise the worker has to detect the gap with
            // the next increment.
            let wait_ms = world.random.between(500, 8_000);
            let sends_full_set = world.random.once_in(2);
            world.schedule_for_leader(manager, wait_ms, LeaderEvent::AfterLostMessage { connection, sends_full_set });
        }
    }
}

/// Sends the message that follows a lost increment: the full set, or another increment.
pub(crate) fn send_after_loss(world: &mut World, manager: usize, connection: u32, sends_full_set: bool) {
    let replica = &mut world.managers[manager];
    let Some(leadership) = replica.leadership.as_deref_mut() else { return };
    let term = leadership.term;
    let session = leadership.by_connection.get(&connection).and_then(|number| leadership.sessions.get_mut(number));
    if let Some(assignments) = session.and_then(|session| session.assignments.as_mut()) {
        let message = if sends_full_set { assignments.full_set(&replica.state) } else { assignments.empty_changes() };
        world.send_to_worker(connection, term, message);
    }
}

/// Ends the session of a node that was declared down: its worker must register again.
pub(super) fn end_node_session(world: &mut World, manager: usize, node: NodeId) {
    let number = world.leadership(manager).and_then(|leadership| leadership.by_node.get(&node).copied());
    if let Some(number) = number {
        end_session(world, manager, number, true);
    }
}
