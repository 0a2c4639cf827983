//! Runs a worker's tasks: starts, stops, observes, journals, reports and deletes them.

use goat_core::agent::plan::{Action, StopReason};
use goat_core::model::{Desired, TaskId, TaskState};
use goat_core::scheduler::mix;
use goat_core::state::command::TaskReport;

use super::{Activity, LocalTask, Machine, TrackedTask};
use crate::faults::Defect;
use crate::invariants;
use crate::script::Bug;
use crate::world::World;

/// A random number that depends only on the seed, the task and `purpose`, so that other events do not change how a task
/// runs.
fn task_random(seed: u64, task: TaskId, purpose: u64) -> u64 {
    mix(seed ^ mix(task.bits() ^ purpose))
}

const NEVER_MS: u64 = 1 << 50;

/// Handles everything that is due for a machine's tasks.
pub(super) fn run_tasks(world: &mut World, worker: usize) {
    super::policies::follow_assignments(world, worker);
    advance_tasks(world, worker);
    let knows_only_names = world.has_bug(Bug::WritersByServiceName);
    for action in world.machines[worker].plan(world.now_ms) {
        match action {
            Action::Start { task } if world.machines[worker].awaits_former_writer(task, knows_only_names) => {}
            Action::Start { task } => start_task(world, worker, task),
            Action::Stop { task, grace_ms, reason } => {
                stop_task(world, worker, task, grace_ms, reason == StopReason::LeaseExpired)
            }
            Action::Reject { .. } => unreachable!("simulated workers support all specs"),
            Action::Decline { task } => decline(world, worker, task),
            Action::Remove { task } => {
                let machine = &mut world.machines[worker];
                let was_started = machine.local_tasks.remove(&task).is_some_and(|local| local.journal.is_some());
                machine.tombstones.insert(task, was_started);
            }
        }
    }
}

fn add_local_task(world: &mut World, worker: usize, task: TaskId, state: TaskState, activity: Activity) {
    let now_ms = world.now_ms;
    let machine = &mut world.machines[worker];
    let Some(assignment) = machine.assignment(task) else { return };
    let tracked = TrackedTask { state, activity, next_ms: now_ms, at_ms: now_ms };
    let local = LocalTask {
        service: assignment.service,
        slot: assignment.slot,
        on_disconnect: assignment.lease.policy.filter(|_| machine.has_task_leases).unwrap_or(assignment.on_disconnect),
        first_policy: assignment.on_disconnect,
        stop_grace_ms: assignment.stop_grace_ms,
        has_health: assignment.has_health,
        is_alive: false,
        has_container: false,
        scheduled_exit: None,
        wake_grace_until_ms: 0,
        exit: None,
        journal: None,
        tracked: Some(tracked),
    };
    machine.local_tasks.insert(task, local);
}

fn start_task(world: &mut World, worker: usize, task: TaskId) {
    if world.machines[worker].local_tasks.get(&task).is_some_and(|local| local.is_alive) {
        return world.fail(format!("w{worker} starts {task}, which already runs there"));
    }
    if world.machines[worker].tombstones.contains_key(&task) {
        world.coverage.count("tasks rejected as ended before");
        add_local_task(world, worker, task, TaskState::Rejected, Activity::Idle);
        return report(world, worker, task, Some("ended-here-before"));
    }
    let random = task_random(world.script.parameters.seed, task, 1);
    if !world.is_healed && random.is_multiple_of(40) {
        add_local_task(world, worker, task, TaskState::Rejected, Activity::Idle);
        return report(world, worker, task, Some("no-runtime"));
    }
    add_local_task(world, worker, task, TaskState::Preparing, Activity::Running);
    let duration_ms = 20 + random % 600;
    if let Some(tracked) = world.machines[worker].local_tasks.get_mut(&task).and_then(|local| local.tracked.as_mut()) {
        tracked.next_ms = world.now_ms + duration_ms;
    }
    report(world, worker, task, None);
}

fn decline(world: &mut World, worker: usize, task: TaskId) {
    // Not journaled: a restarted agent would report the same again.
    add_local_task(world, worker, task, TaskState::Stopped, Activity::Idle);
    report(world, worker, task, Some("stop-requested"));
}

fn stop_task(world: &mut World, worker: usize, task: TaskId, grace_ms: u64, is_lease_over: bool) {
    if is_lease_over {
        world.coverage.count("tasks stopped by the agent at lease end");
        invariants::fencing::check_lease_stop(world, worker, task);
    }
    let (machine, now_ms) = (&mut world.machines[worker], world.now_ms);
    let duration_ms = 1 + machine.random.below(grace_ms.max(1));
    let Some(local) = machine.local_tasks.get_mut(&task) else { return };
    let Some(tracked) = &mut local.tracked else { return };
    tracked.activity = Activity::Stopping { grace_ms };
    if local.is_alive {
        let ends_ms = local.scheduled_exit.map_or(now_ms + duration_ms, |(at_ms, _)| at_ms.min(now_ms + duration_ms));
        local.scheduled_exit = Some((ends_ms, TaskState::Stopped));
        tracked.next_ms = ends_ms;
    } else {
        tracked.next_ms = now_ms;
    }
}

fn advance_tasks(world: &mut World, worker: usize) {
    let now_ms = world.now_ms;
    let machine = &world.machines[worker];
    let is_due = |task: TaskId, local: &LocalTask| {
        local.tracked.as_ref().is_some_and(|tracked| {
            !tracked.state.is_terminal()
                && ((local.is_waiting() && is_released(machine, task))
                    || tracked.next_ms <= now_ms
                    || (local.exit.is_some() && !local.is_alive))
        })
    };
    let due: Vec<TaskId> =
        machine.local_tasks.iter().filter(|(task, local)| is_due(**task, local)).map(|(task, _)| *task).collect();
    for task in due {
        advance_task(world, worker, task);
    }
}

/// Whether the task's assignment lets it start.
fn is_released(machine: &Machine, task: TaskId) -> bool {
    machine.assignment(task).is_some_and(|assignment| assignment.desired == Desired::Running && !assignment.is_held)
}

/// Moves a task to its next state.
fn advance_task(world: &mut World, worker: usize, task: TaskId) {
    let Some(local) = world.machines[worker].local_tasks.get_mut(&task) else { return };
    let is_waiting = local.is_waiting();
    let Some(tracked) = &mut local.tracked else { return };
    let is_stopping = matches!(tracked.activity, Activity::Stopping { .. });
    if let Some(state) = local.exit {
        return end_task(world, worker, task, state, None);
    }
    match tracked.state {
        _ if is_stopping && !local.is_alive => {
            end_task(world, worker, task, TaskState::Stopped, Some("stop-requested"))
        }
        TaskState::Preparing => create_container(world, worker, task),
        TaskState::Starting if is_waiting => start_container(world, worker, task),
        TaskState::Starting if local.is_alive => {
            tracked.next_ms = NEVER_MS;
            finish_start(world, worker, task);
        }
        // The process was started and has disappeared; its exit was not observed.
        TaskState::Starting => end_task(world, worker, task, TaskState::Failed, Some("container-lost")),
        _ => {
            tracked.next_ms = local.scheduled_exit.map_or(NEVER_MS, |(at_ms, _)| at_ms);
        }
    }
}

/// The pull has ended: creates the container, and starts it unless the task is held.
fn create_container(world: &mut World, worker: usize, task: TaskId) {
    let (seed, now_ms, is_healed) = (world.script.parameters.seed, world.now_ms, world.is_healed);
    let start = task_random(seed, task, 2);
    if !is_healed && start.is_multiple_of(30) {
        let reasons = ["image-pull-failed", "registry-unreachable", "disk-full", "runtime-down"];
        let reason = reasons[(start / 30 % 4) as usize];
        world.coverage.count("tasks failed");
        return end_task(world, worker, task, TaskState::Failed, Some(reason));
    }
    if defect_of(world, task) == Some(Defect::MissingImage) {
        return end_task(world, worker, task, TaskState::Failed, Some("image-not-found"));
    }
    // The agent looks for the data before it holds the task, so that an update stops no other one in vain.
    if !super::disk::find_required(world, worker, task) {
        return end_task(world, worker, task, TaskState::Failed, Some("volume-missing"));
    }
    invariants::deploys::on_container_created(world, task);
    if is_released(&world.machines[worker], task) {
        return start_container(world, worker, task);
    }
    world.coverage.count("tasks held");
    let Some(local) = world.machines[worker].local_tasks.get_mut(&task) else { return };
    let Some(tracked) = &mut local.tracked else { return };
    local.has_container = true;
    (tracked.state, tracked.at_ms, tracked.next_ms) = (TaskState::Starting, now_ms, NEVER_MS);
    report(world, worker, task, None);
}

fn defect_of(world: &World, task: TaskId) -> Option<Defect> {
    let state = world.committed_state();
    Defect::of(state.spec_of(state.task(task)?)?).filter(|_| !world.is_healed)
}

/// Starts the container, if the lease still allows it.
fn start_container(world: &mut World, worker: usize, task: TaskId) {
    let (seed, now_ms, is_healed) = (world.script.parameters.seed, world.now_ms, world.is_healed);
    let machine = &mut world.machines[worker];
    let Some(local) = machine.local_tasks.get(&task) else { return };
    // Checked again right before the start.
    if local.on_disconnect.is_leased() && !machine.allows(local.on_disconnect, now_ms) {
        return end_task(world, worker, task, TaskState::Stopped, Some("lease-expired"));
    }
    let defect = defect_of(world, task);
    let start = task_random(seed, task, 2);
    if !super::disk::mount(world, worker, task) {
        return end_task(world, worker, task, TaskState::Failed, Some("volume-missing"));
    }
    let random = task_random(seed, task, 3);
    let scheduled_exit = match random % 8 {
        _ if is_healed => None,
        _ if defect == Some(Defect::Crashes) => Some((now_ms + 100, TaskState::Failed)),
        0 => Some((now_ms + 50 + random / 8 % 3_000, TaskState::Failed)),
        1 => Some((now_ms + 2_000 + random / 8 % 40_000, TaskState::Failed)),
        2 => Some((now_ms + 500 + random / 8 % 30_000, TaskState::Complete)),
        3..=6 if world.checker.jobs.contains(task) => Some((now_ms + 50 + random / 8 % 8_000, TaskState::Complete)),
        _ => None,
    };
    let Some(local) = world.machines[worker].local_tasks.get_mut(&task) else { return };
    (local.is_alive, local.has_container, local.scheduled_exit) = (true, true, scheduled_exit);
    local.journal = Some(TaskState::Starting);
    let health_delay_ms = if local.has_health { 50 + start / 7 % 1_500 } else { 0 };
    let Some(tracked) = &mut local.tracked else { return };
    (tracked.state, tracked.at_ms, tracked.next_ms) = (TaskState::Starting, now_ms, now_ms + health_delay_ms);
    invariants::check_start(world, worker, task);
    if health_delay_ms == 0 {
        finish_start(world, worker, task);
    } else {
        report(world, worker, task, None);
    }
}

fn finish_start(world: &mut World, worker: usize, task: TaskId) {
    let (now_ms, seed) = (world.now_ms, world.script.parameters.seed);
    let is_healed = world.is_healed;
    let Some(local) = world.machines[worker].local_tasks.get_mut(&task) else { return };
    let Some(tracked) = &mut local.tracked else { return };
    if local.has_health && !is_healed && task_random(seed, task, 4).is_multiple_of(20) {
        // The task never becomes healthy: it is stopped and has failed.
        tracked.activity = Activity::Stopping { grace_ms: 100 };
        local.scheduled_exit = Some((now_ms + 100, TaskState::Failed));
        tracked.next_ms = now_ms + 100;
        return;
    }
    local.journal = Some(TaskState::Running);
    tracked.next_ms = local.scheduled_exit.map_or(NEVER_MS, |(at_ms, _)| at_ms);
    (tracked.state, tracked.at_ms) = (TaskState::Running, now_ms);
    report(world, worker, task, None);
}

fn end_task(world: &mut World, worker: usize, task: TaskId, state: TaskState, reason: Option<&'static str>) {
    let now_ms = world.now_ms;
    let Some(local) = world.machines[worker].local_tasks.get_mut(&task) else { return };
    let Some(tracked) = &mut local.tracked else { return };
    if state == TaskState::Failed && reason.is_none() {
        world.coverage.count("tasks failed");
    }
    if state == TaskState::Complete {
        world.checker.jobs.record_completion(task);
    }
    (tracked.state, tracked.activity, tracked.at_ms) = (state, Activity::Idle, now_ms);
    local.journal = Some(state);
    report(world, worker, task, reason);
}

fn report(world: &mut World, worker: usize, task: TaskId, reason: Option<&'static str>) {
    let machine = &mut world.machines[worker];
    let Some(report) = machine.local_tasks.get(&task).and_then(|local| local.report(task, reason)) else { return };
    if let Some(agent) = &mut machine.agent {
        agent.outbox.push(task, report.state, size_of_val(&report), report);
    }
}

impl LocalTask {
    /// Whether the container was created, and waits for its start.
    fn is_waiting(&self) -> bool {
        let is_prepared =
            |tracked: &TrackedTask| tracked.state == TaskState::Starting && tracked.activity == Activity::Running;
        self.journal.is_none() && self.tracked.as_ref().is_some_and(is_prepared)
    }

    pub(super) fn report(&self, task: TaskId, reason: Option<&str>) -> Option<TaskReport> {
        let tracked = self.tracked.as_ref()?;
        let exit_code = match tracked.state {
            TaskState::Complete => Some(0),
            TaskState::Failed => Some(1),
            TaskState::Stopped => Some(143),
            _ => None,
        };
        Some(TaskReport {
            task,
            state: tracked.state,
            exit_code,
            reason: reason.map(str::to_owned),
            error: None,
            container_id: self.has_container.then(|| format!("c-{task}")),
            at_ms: crate::world::EPOCH_MS + tracked.at_ms,
        })
    }
}
