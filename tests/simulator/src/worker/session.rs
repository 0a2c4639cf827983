//! An agent's session with the leader: connects through any manager, and reconnects if the session is lost.

use goat_core::lease::WorkerLease;
use goat_core::model::NodeId;

use super::{Activity, Agent, Machine, OpenSession, Session, TrackedTask, peers, task_execution, watchdog};
use crate::faults::{Host, MAX_MANAGERS};
use crate::script::Bug;
use crate::wire::{Hello, ManagerMessage, WorkerMessage};
use crate::world::World;

const SILENCE_LIMIT_MS: u64 = 1_000;
const CONNECT_TIMEOUT_MS: u64 = 1_000;

impl Agent {
    /// When the agent's next timer is due.
    pub(super) fn next_ms(&self, machine: &Machine, has_leased_task: bool, now_ms: u64) -> u64 {
        let session_ms = match &self.session {
            Session::None { dial_at_ms } => *dial_at_ms,
            Session::Connecting { until_ms, .. } => *until_ms,
            Session::Open(open) => open.heartbeat_due_ms.min(open.received_ms + SILENCE_LIMIT_MS),
        };
        let peers_ms = if has_leased_task && !self.is_probing { self.next_probe_ms(machine) } else { u64::MAX };
        session_ms.min(peers_ms).max(now_ms)
    }

    /// The next manager to try: the leader hint once, then all in turn. Two managers that name each other must not keep
    /// the agent from trying the others.
    fn next_candidate(&mut self, managers: usize) -> usize {
        if let Some(hint) = self.leader_hint.take() {
            self.tried_hint = Some(hint);
            return hint;
        }
        let next = self.next_manager % managers;
        self.next_manager = (self.next_manager + 1) % MAX_MANAGERS;
        next
    }
}

pub(super) fn run_agent(world: &mut World, worker: usize) {
    // Tasks are stopped before they are reported.
    task_execution::run_tasks(world, worker);
    maintain_session(world, worker);
    peers::probe_peers(world, worker);
    send_reports(world, worker);
}

fn maintain_session(world: &mut World, worker: usize) {
    let now_ms = world.now_ms;
    let Some(agent) = &world.machines[worker].agent else { return };
    match &agent.session {
        Session::None { dial_at_ms } if *dial_at_ms <= now_ms => connect(world, worker),
        Session::Connecting { until_ms, .. } if *until_ms <= now_ms => drop_session(world, worker, 20),
        Session::Open(open) if open.received_ms + SILENCE_LIMIT_MS <= now_ms => drop_session(world, worker, 1),
        Session::Open(open) if open.heartbeat_due_ms <= now_ms => send_heartbeat(world, worker),
        _ => {}
    }
}

fn connect(world: &mut World, worker: usize) {
    let machine = &mut world.machines[worker];
    let tasks = machine.local_tasks.iter().filter_map(|(task, local)| local.report(*task, None)).collect();
    let is_stopping = |tracked: &TrackedTask| matches!(tracked.activity, Activity::Stopping { .. });
    let stopping = machine.local_tasks.iter().filter(|(_, local)| local.tracked.as_ref().is_some_and(is_stopping));
    let stopping = stopping.map(|(task, _)| *task).collect();
    let (id, term, count) = (machine.id, machine.term, world.managers.len());
    let Some(agent) = &mut machine.agent else { return };
    let relay = agent.relay.take();
    if relay.is_some() {
        // A relay is tried once. The leader that it names is tried directly, and then all managers in turn.
        agent.tried_hint = None;
    }
    let manager = relay.unwrap_or_else(|| agent.next_candidate(count));
    let connection = world.connections.open(worker, manager);
    let until_ms = world.now_ms + CONNECT_TIMEOUT_MS;
    agent.session = Session::Connecting { connection, until_ms };
    let is_running = world.managers[manager].is_up && world.raft.is_member(manager);
    let is_open = world.network.is_open_both_ways(Host::Worker(worker), Host::Manager(manager));
    if is_running && !is_open {
        // Nothing is sent before the other end has answered.
        world.connections.close_manager_end(connection);
    } else if is_running {
        let is_unverified = world.script.parameters.has_slow_runtimes && world.random.once_in(4);
        let hello = Hello { node: id, term, tasks, stopping, is_unverified, is_relay: relay.is_some() };
        world.send_to_manager(connection, WorkerMessage::Hello(Box::new(hello)));
    } else {
        // The connection is refused at once.
        world.connections.close_manager_end(connection);
        drop_session(world, worker, 30);
    }
}

/// Ends the session or the connection attempt, and tries the next manager after a delay.
pub(super) fn drop_session(world: &mut World, worker: usize, wait_ms: u64) {
    let (now_ms, random) = (world.now_ms, world.machines[worker].random.below(wait_ms.max(1)));
    let Some(agent) = &mut world.machines[worker].agent else { return };
    let dial_at_ms = now_ms + 1 + random;
    let before = std::mem::replace(&mut agent.session, Session::None { dial_at_ms });
    if let Some(connection) = before.connection() {
        world.send_to_manager(connection, WorkerMessage::Close);
        world.connections.close_worker_end(connection);
    }
    watchdog::wake_machine(world, worker, dial_at_ms);
}

fn send_heartbeat(world: &mut World, worker: usize) {
    let (now_ms, heartbeat_ms) = (world.now_ms, world.policy.heartbeat_ms);
    let clock_ms = world.machines[worker].clock_ms(now_ms);
    let Some(Agent { session: Session::Open(open), .. }) = &mut world.machines[worker].agent else { return };
    open.last_heartbeat += 1;
    open.heartbeat_due_ms = now_ms + heartbeat_ms;
    open.sent.insert(open.last_heartbeat, clock_ms);
    let (connection, sequence, lease_sequence) = (open.connection, open.last_heartbeat, open.lease_sequence);
    world.send_to_manager(connection, WorkerMessage::Heartbeat { sequence, lease_sequence });
}

fn send_reports(world: &mut World, worker: usize) {
    let Some(Agent { session: Session::Open(open), outbox, .. }) = &mut world.machines[worker].agent else { return };
    let connection = open.connection;
    if let Some((sequence, reports)) = outbox.take_batch() {
        world.send_to_manager(connection, WorkerMessage::Reports { sequence, reports });
    }
}

pub(crate) fn agent_receives(world: &mut World, worker: usize, connection: u32, term: u64, message: ManagerMessage) {
    if world.machines[worker].agent.as_ref().and_then(|agent| agent.session.connection()) != Some(connection) {
        return;
    }
    match message {
        ManagerMessage::Redirect(leader) => return follow_redirect(world, worker, connection, leader),
        ManagerMessage::Close => return drop_session(world, worker, 30),
        ManagerMessage::Removed => return leave_cluster(world, worker),
        _ => {}
    }
    let machine = &mut world.machines[worker];
    if term < machine.term {
        world.coverage.count("stale leaders rejected by workers");
        return drop_session(world, worker, 30);
    }
    machine.term = machine.term.max(term);
    if let Some(Agent { session: Session::Open(open), .. }) = &mut machine.agent {
        open.received_ms = world.now_ms;
    }
    handle_message(world, worker, connection, message);
    watchdog::wake_machine(world, worker, world.now_ms);
}

fn handle_message(world: &mut World, worker: usize, connection: u32, message: ManagerMessage) {
    let (now_ms, ignores_gaps) = (world.now_ms, world.has_bug(Bug::GapNotNoticed));
    let machine = &mut world.machines[worker];
    let Some(agent) = &mut machine.agent else { return };
    if matches!(message, ManagerMessage::Welcome) {
        agent.outbox.begin_session();
        let open = OpenSession { connection, received_ms: now_ms, heartbeat_due_ms: now_ms, ..Default::default() };
        (agent.session, agent.tried_hint) = (Session::Open(open), None);
        return;
    }
    let Session::Open(open) = &mut agent.session else { return };
    match message {
        ManagerMessage::Assignments { sequence, tasks } => {
            open.sequence = Some(sequence);
            agent.assigned = Some(tasks.into_iter().map(|assignment| (assignment.task, assignment)).collect());
        }
        ManagerMessage::Changes { sequence, .. } if open.sequence != sequence.checked_sub(1) && !ignores_gaps => {
            world.coverage.count("assignment gaps detected");
            drop_session(world, worker, 1);
        }
        ManagerMessage::Changes { sequence, set, removed } => {
            open.sequence = Some(sequence);
            let assigned = agent.assigned.get_or_insert_default();
            for task in removed {
                assigned.remove(&task);
            }
            assigned.extend(set.into_iter().map(|assignment| (assignment.task, assignment)));
        }
        ManagerMessage::Ack(sequence) => agent.outbox.acked(sequence),
        ManagerMessage::Peers(peers) => machine.peers = peers,
        ManagerMessage::Lease { sequence, ttl_ms } => {
            let sent_ms = open.sent.get(&sequence).copied();
            open.sent.retain(|other, _| *other > sequence);
            if let Some(sent_ms) = sent_ms {
                open.lease_sequence = open.lease_sequence.max(sequence);
                accept_grant(world, worker, sent_ms, ttl_ms);
            }
        }
        ManagerMessage::Welcome | ManagerMessage::Redirect(_) | ManagerMessage::Removed | ManagerMessage::Close => {}
    }
}

fn accept_grant(world: &mut World, worker: usize, sent_ms: u64, ttl_ms: u64) {
    let counts_from_receipt = world.has_bug(Bug::LeaseFromReceipt);
    let machine = &mut world.machines[worker];
    let sent_ms = if counts_from_receipt { machine.clock_ms(world.now_ms) } else { sent_ms };
    if machine.lease.is_none_or(|lease| lease.sent_ms < sent_ms) {
        machine.lease = Some(WorkerLease { sent_ms, ttl_ms });
    }
}

fn follow_redirect(world: &mut World, worker: usize, connection: u32, leader: Option<usize>) {
    let from = world.connections.all.get(&connection).map(|connection| connection.manager);
    let was_open = matches!(&world.machines[worker].agent, Some(Agent { session: Session::Open(_), .. }));
    drop_session(world, worker, if was_open { 5 } else { 60 });
    let Some(agent) = &mut world.machines[worker].agent else { return };
    if let Some(leader) = leader {
        // The manager that hint the leader may relay the session if the leader cannot be reached.
        let is_second_attempt = agent.tried_hint == Some(leader) && !was_open;
        agent.leader_hint = Some(leader);
        agent.relay = from.filter(|_| is_second_attempt || world.random.once_in(6));
    }
}

/// Handles the removal of the node: deletes all data, and joins again with a new id.
pub(super) fn leave_cluster(world: &mut World, worker: usize) {
    world.coverage.count("nodes removed");
    drop_session(world, worker, 3_000);
    let machine = &mut world.machines[worker];
    machine.rejoin_count += 1;
    machine.id = NodeId::from_bits(machine.index as u64 + 1 + 100 * machine.rejoin_count);
    machine.local_tasks.clear();
    machine.tombstones.clear();
    (machine.lease, machine.peer_extended_until_ms, machine.term) = (None, 0, 0);
    machine.peers.clear();
    if let Some(agent) = &mut machine.agent {
        (agent.assigned, agent.outbox) = (None, Default::default());
    }
}
