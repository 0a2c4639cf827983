//! Applies the actions of a script, and ends all faults.

use goat_core::model::{Availability, NodeId, NodeState};
use goat_core::state::State;
use goat_core::state::command::Action;

use super::requests::{self, ClientRequest};
use super::{Event, Purpose, World, elections, false_reports, log, manager};
use crate::faults::{FaultAction, Host};
use crate::invariants::recovery;
use crate::leader::planner;
use crate::worker::lifecycle;

pub(super) fn apply_action(world: &mut World, index: usize) {
    let scheduled = world.script.actions[index].clone();
    match scheduled.action {
        FaultAction::CrashManager(manager) => manager::crash_manager(world, manager),
        FaultAction::StartManager(manager) => manager::start_manager(world, manager),
        FaultAction::FreezeManager(manager) => manager::freeze_manager(world, manager),
        FaultAction::ThawManager(manager) => manager::thaw_manager(world, manager),
        FaultAction::SetClock { manager, ahead_ms } => {
            world.coverage.count("clocks set");
            world.managers[manager].wall_offset_ms = ahead_ms;
            // The real planner reads the clock at least once a minute.
            planner::wake_planner(world, manager, 1);
        }
        FaultAction::FalseReports { worker, kind } => false_reports::send_false_reports(world, worker, kind),
        FaultAction::Elect(manager) => {
            if world.raft.voters.contains(&manager) && world.has_quorum(manager) {
                elections::elect(world, manager);
            }
        }
        FaultAction::Cut { from, to } => set_cut(world, from, to, true),
        FaultAction::Heal { from, to } => set_cut(world, from, to, false),
        FaultAction::Isolate(host) => set_isolated(world, host, true),
        FaultAction::Rejoin(host) => set_isolated(world, host, false),
        FaultAction::Slow { for_ms, max_delay_ms } => world.network.delay_messages(world.now_ms + for_ms, max_delay_ms),
        FaultAction::Congest { worker, for_ms } => world.network.congest(worker, world.now_ms..world.now_ms + for_ms),
        FaultAction::SaveSnapshot => save_snapshot(world),
        FaultAction::Ask { via, request } => {
            requests::submit_request(world, ClientRequest::new(scheduled.number, via, request))
        }
        FaultAction::CrashMachine(worker) => lifecycle::crash_machine(world, worker),
        FaultAction::StartMachine(worker) => lifecycle::start_machine(world, worker),
        FaultAction::KillAgent(worker) => lifecycle::kill_agent(world, worker),
        FaultAction::StartAgent(worker) => lifecycle::start_agent(world, worker),
        FaultAction::FreezeAgent(worker) => lifecycle::freeze_agent(world, worker),
        FaultAction::ThawAgent(worker) => lifecycle::thaw_agent(world, worker),
        FaultAction::KillWatchdog(worker) => lifecycle::kill_watchdog(world, worker),
        FaultAction::Data { worker, fault } => crate::worker::disk::apply_fault(world, worker, fault),
        FaultAction::Suspend(worker) => lifecycle::suspend(world, worker),
        FaultAction::Resume(worker) => lifecycle::resume(world, worker),
    }
}

fn save_snapshot(world: &mut World) {
    let rows = world.committed_state().rows().into_iter().filter_map(|row| Some((row.key, row.value?)));
    match State::from_rows(rows) {
        Ok(saved) => world.snapshot = Some(saved),
        Err(error) => world.fail(format!("a snapshot cannot be loaded: {error}")),
    }
}

fn set_cut(world: &mut World, from: Host, to: Host, is_cut: bool) {
    world.network.set_cut(from, to, is_cut);
    on_links_changed(world);
}

fn set_isolated(world: &mut World, host: Host, is_isolated: bool) {
    world.network.set_isolated(host, is_isolated);
    on_links_changed(world);
}

fn on_links_changed(world: &mut World) {
    elections::update_raft(world);
    world.resume_streams();
}

/// Ends all faults. No new ones occur afterwards.
pub(super) fn heal(world: &mut World) {
    world.is_healed = true;
    world.restores_data = true;
    world.network.heal();
    for manager in 0..world.managers.len() {
        manager::thaw_manager(world, manager);
        manager::start_manager(world, manager);
    }
    for worker in 0..world.machines.len() {
        lifecycle::start_machine(world, worker);
        lifecycle::resume(world, worker);
        lifecycle::start_agent(world, worker);
        lifecycle::thaw_agent(world, worker);
    }
    on_links_changed(world);
    activate_all(world);
    world.schedule_in(1_000, Event::CheckRecovery);
}

/// Activates all draining and paused nodes; otherwise some tasks would have no node to run on.
fn activate_all(world: &mut World) {
    let drained = world.committed_state().nodes().filter(|node| node.availability != Availability::Active);
    let nodes: Vec<NodeId> = drained.map(|node| node.id).collect();
    for node in nodes {
        let action = Action::SetAvailability { node, availability: Availability::Active };
        log::propose_at_leader(world, action, Purpose::Unwatched);
    }
}

/// Whether the cluster has recovered.
pub(super) fn is_recovered(world: &mut World) -> bool {
    activate_all(world);
    // A node whose machine has joined again with another id never returns.
    let is_ready = |node: &goat_core::model::Node| {
        node.state == NodeState::Ready || !world.machines.iter().any(|machine| machine.id == node.id)
    };
    let all_ready = world.committed_state().nodes().all(is_ready);
    all_ready && recovery::recovery_blocker(world).is_none()
}
