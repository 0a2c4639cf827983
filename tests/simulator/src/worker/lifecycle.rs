//! Crashes, freezes and suspends of machines and agents, and the adoption of tasks by a new agent.

use goat_core::model::{OnDisconnect, TaskState};

use super::{Activity, Agent, TrackedTask, watchdog};
use crate::faults::Host;
use crate::script::Bug;
use crate::wire::WorkerMessage;
use crate::world::World;

/// Time from waking up until processes whose lease expired during the suspend have ended: the watchdog and the agent
/// need a moment.
const WAKE_GRACE_MS: u64 = 800;

pub(crate) fn crash_machine(world: &mut World, worker: usize) {
    world.drop_connections_of(Host::Worker(worker));
    let machine = &mut world.machines[worker];
    (machine.is_up, machine.is_suspended, machine.is_agent_frozen, machine.agent) = (false, false, false, None);
    // No lease was granted since the machine started.
    (machine.lease, machine.peer_extended_until_ms) = (None, 0);
    for local in machine.local_tasks.values_mut() {
        local.tracked = None;
        if local.is_alive {
            (local.is_alive, local.exit, local.scheduled_exit) = (false, Some(TaskState::Failed), None);
        }
    }
}

pub(crate) fn start_machine(world: &mut World, worker: usize) {
    let machine = &mut world.machines[worker];
    if !machine.is_up {
        (machine.is_up, machine.has_watchdog) = (true, true);
        start_agent(world, worker);
    }
}

/// Kills only the agent. The kernel closes its connections.
pub(crate) fn kill_agent(world: &mut World, worker: usize) {
    let machine = &mut world.machines[worker];
    // Killing both the agent and its watchdog disables fencing, which is not simulated.
    if !machine.is_up || machine.is_suspended || !machine.has_watchdog {
        return;
    }
    machine.is_agent_frozen = false;
    let Some(agent) = machine.agent.take() else { return };
    for local in machine.local_tasks.values_mut() {
        local.tracked = None;
    }
    if let Some(connection) = agent.session.connection() {
        world.send_to_manager(connection, WorkerMessage::Close);
        world.connections.close_worker_end(connection);
    }
    watchdog::wake_machine(world, worker, world.now_ms);
}

pub(crate) fn start_agent(world: &mut World, worker: usize) {
    let machine = &mut world.machines[worker];
    if !machine.is_up || machine.is_suspended || machine.agent.is_some() {
        return;
    }
    machine.agent = Some(Agent::new(worker));
    machine.tombstones.retain(|_, is_on_disk| *is_on_disk);
    world.coverage.count("agents restarted");
    adopt_tasks(world, worker);
    watchdog::wake_machine(world, worker, world.now_ms);
}

/// Compares the journal with the containers, as the worker's own adoption does.
fn adopt_tasks(world: &mut World, worker: usize) {
    let (ignores_tasks, ignores_ended_tasks) =
        (world.has_bug(Bug::AdoptionForgets), world.has_bug(Bug::JournalForgets));
    let (machine, now_ms) = (&mut world.machines[worker], world.now_ms);
    if ignores_tasks {
        return;
    }
    // A container that never ran is removed, and created again if the task is still assigned.
    machine.local_tasks.retain(|_, local| local.journal.is_some() || local.is_alive || local.exit.is_some());
    let mut adopted = 0;
    for local in machine.local_tasks.values_mut() {
        let (state, activity) = match (local.journal, local.is_alive, local.exit) {
            (Some(ended), ..) if ended.is_terminal() => {
                if ignores_ended_tasks {
                    continue;
                }
                (ended, Activity::Idle)
            }
            (journal, true, _) => {
                adopted += 1;
                let is_ready = !local.has_health || journal == Some(TaskState::Running);
                (if is_ready { TaskState::Running } else { TaskState::Starting }, Activity::Running)
            }
            // The process ended while no agent ran; the new agent reports that at once.
            (_, false, _) => (TaskState::Starting, Activity::Running),
        };
        local.tracked = Some(TrackedTask { state, activity, next_ms: now_ms, at_ms: now_ms });
    }
    world.coverage.add("tasks adopted", adopted);
}

pub(crate) fn freeze_agent(world: &mut World, worker: usize) {
    let machine = &mut world.machines[worker];
    machine.is_agent_frozen = machine.agent.is_some() && machine.has_watchdog;
}

pub(crate) fn thaw_agent(world: &mut World, worker: usize) {
    world.machines[worker].is_agent_frozen = false;
    world.resume_streams();
    let wait_ms = resume_delay_ms(world);
    watchdog::wake_machine(world, worker, world.now_ms + wait_ms);
}

/// A process that continues after a freeze either reads its messages first or checks the clock first.
fn resume_delay_ms(world: &mut World) -> u64 {
    if world.random.once_in(2) { 2 } else { 0 }
}

/// Kills the watchdog. The agent restarts it, and starts no leased task in the meantime.
pub(crate) fn kill_watchdog(world: &mut World, worker: usize) {
    let machine = &mut world.machines[worker];
    if machine.is_responsive() && machine.has_watchdog {
        machine.has_watchdog = false;
        machine.watchdog_restart_ms = world.now_ms + 200 + machine.random.below(1_000);
        watchdog::wake_machine(world, worker, world.now_ms);
    }
}

pub(crate) fn suspend(world: &mut World, worker: usize) {
    let machine = &mut world.machines[worker];
    machine.is_suspended = machine.is_up;
}

pub(crate) fn resume(world: &mut World, worker: usize) {
    let machine = &mut world.machines[worker];
    if std::mem::take(&mut machine.is_suspended) {
        let now_ms = world.now_ms;
        let expired = [OnDisconnect::Stop, OnDisconnect::StopIfIsolated].map(|policy| !machine.allows(policy, now_ms));
        for local in machine.local_tasks.values_mut() {
            let has_expired = match local.on_disconnect {
                OnDisconnect::Keep => false,
                OnDisconnect::Stop => expired[0],
                OnDisconnect::StopIfIsolated => expired[1],
            };
            local.wake_grace_until_ms = if has_expired { now_ms + WAKE_GRACE_MS } else { 0 };
        }
        world.resume_streams();
        let wait_ms = resume_delay_ms(world);
        watchdog::wake_machine(world, worker, world.now_ms + wait_ms);
    }
}
