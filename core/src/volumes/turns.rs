//! Lets the transfers of different volumes take turns if they need the same tasks. One would stop or pause the task in which
//! another runs its command, or cancel the other's successor. Two commands may use the same temporary file.
//! A pause also takes turns with updates.

use std::collections::BTreeSet;

use super::commands::{candidates, command_service, is_step, writes};
use super::groups::slots_moving;
use crate::model::backup::BackupMethod;
use crate::model::transfer::{Transfer, TransferPhase, TransferWork};
use crate::model::volume::{binding_mounts, may_be_named, name_of};
use crate::model::{Cause, FailureAction, NodeState, ServiceId, ServiceSpec, Task};
use crate::state::State;

/// Time from its start for which a move, or a backup with a pause, waits for updates.
pub(super) const UPDATE_WAIT_MS: u64 = 1_800_000;
/// Time that a task gets to become ready before a transfer stops it.
const START_WAIT_MS: u64 = 30_000;
/// Time that a replica gets to become ready before a backup or a move interrupts another one.
const REPLICA_WAIT_MS: u64 = 600_000;
/// Time that a running task without a health check gets to install its signal handlers.
const HANDLER_WAIT_MS: u64 = 3_000;

/// Returns the transfer or the task that a prepared transfer must wait for, as text.
pub(super) fn blocker(state: &State, row: &Transfer) -> Option<String> {
    if let Some(other) = state.active_transfers().find(|other| is_in_the_way(state, other, row)) {
        return Some(other.title());
    }
    // Only a command needs a running task. A stop has the bounded wait of `starting_task`.
    command_service(row)?;
    // The transfer before it has ended, and its successors are still starting.
    let names = candidates(state, row);
    // The command may be the client of a server in another task.
    let is_needed = |spec: &ServiceSpec| names.contains(spec.name.as_str()) || writes(spec, &row.volumes[0]);
    let mut tasks =
        state.tasks_mounting(&row.volumes).filter(|task| state.spec_of(task).is_some_and(|it| is_needed(it)));
    let starting = tasks.find(|task| task.cause == Cause::Transfer && task.is_wanted() && !task.is_ready())?;
    Some(format!("{}.{} to start", state.spec_of(starting)?.name, starting.slot))
}

/// Returns a task that a transfer would stop while it is still starting, or the replica that it waits for. PID 1 loses a signal for
/// which it has no handler yet, so the program would serve for its grace period, and then be killed.
pub(super) fn starting_task<'a>(state: &'a State, row: &'a Transfer, now_ms: u64) -> Option<&'a Task> {
    if row.phase != TransferPhase::Preparing {
        return None;
    }
    let is_starting = |task: &&Task| {
        !state.is_held(task)
            && start_deadline_ms(state, row, task, START_WAIT_MS).is_some_and(|until_ms| now_ms < until_ms)
    };
    let stopped = if row.work.stops_tasks() { state.tasks_stopped_by(row) } else { Vec::new() };
    stopped.into_iter().find(is_starting).or_else(|| awaited_replica(state, row, now_ms))
}

/// Returns a task of another replica that should serve before a backup or a move interrupts its own.
pub(super) fn awaited_replica<'a>(state: &'a State, row: &'a Transfer, now_ms: u64) -> Option<&'a Task> {
    let own = spares_replicas(row).then(|| state.tasks_stopped_by(row))?;
    // A move may be the remedy: for its own task that does not serve, or for a replica that fits on no node.
    let is_move = !interrupts_for_backup(row);
    if is_move && !own.iter().any(|task| task.is_ready()) {
        return None;
    }
    let replicas = unready_replicas(state, &own);
    replicas.into_iter().filter(|task| !is_move || task.node.is_some()).find(|task| {
        let until_ms = start_deadline_ms(state, row, task, REPLICA_WAIT_MS).max(return_deadline_ms(state, row, task));
        until_ms.is_some_and(|until_ms| now_ms < until_ms)
    })
}

/// Returns until when a slot that a transfer has stopped may take to return (Unix ms), even if it has no node or crashes meanwhile.
/// The reason of such a crash may well keep the next replica from starting, too.
fn return_deadline_ms(state: &State, row: &Transfer, task: &Task) -> Option<u64> {
    let spec = state.spec_of(task).filter(|_| task.is_wanted())?;
    let names: Vec<String> = binding_mounts(spec).map(|mount| name_of(mount, spec, task, None)).collect();
    // A replica of the same volume cannot serve during the backup, nor a companion that its own volume ties to that node.
    let is_on_node = |name: &String| state.volumes().nodes_with(name).eq([row.node]);
    let is_tied_companion = names.iter().any(is_on_node) && state.companions_of(row).contains(&task.service);
    if row.volumes.iter().any(|name| names.contains(name)) || is_tied_companion {
        return None;
    }
    let has_stopped_slot = |other: &&Transfer| {
        // Unlike a restore, a backup does not help a slot that was down before it.
        let is_replacement = task.previous.is_some() && task.created_at_ms >= other.started_at_ms;
        other.phase != TransferPhase::Preparing
            && other.work.stops_tasks()
            && (is_replacement || !interrupts_for_backup(other))
            && other.volumes.iter().any(|name| names.contains(name))
            && state.node(other.node).is_some_and(|node| node.state == NodeState::Ready)
    };
    state.transfers().filter(has_stopped_slot).map(|other| other.phase_since_ms + REPLICA_WAIT_MS).max()
}

/// Returns the tasks of those other slots of the same services in which no task is ready.
fn unready_replicas<'a>(state: &'a State, affected: &[&Task]) -> Vec<&'a Task> {
    let slots: BTreeSet<(ServiceId, u32)> = affected.iter().map(|task| (task.service, task.slot)).collect();
    let services: BTreeSet<ServiceId> = slots.iter().map(|(service, _)| *service).collect();
    let is_unready = |task: &&Task| {
        !task.state.is_terminal()
            && !slots.contains(&(task.service, task.slot))
            && !state.tasks_of_slot(task.service, task.slot).any(Task::is_ready)
    };
    services.into_iter().flat_map(|id| state.tasks_of_service(id)).filter(is_unready).collect()
}

/// Returns until when a transfer leaves a task to its start (Unix ms); `None` if it has no reason to wait.
fn start_deadline_ms(state: &State, row: &Transfer, task: &Task, wait_ms: u64) -> Option<u64> {
    let spec = state.spec_of(task)?;
    if !task.is_wanted() || state.node(task.node?)?.state != NodeState::Ready {
        return None;
    }
    // A crash loop always has a new task, so only a first restart from before the transfer counts.
    let is_looping = task.failures > 1 || (task.failures == 1 && task.created_at_ms > row.started_at_ms);
    if is_looping && task.cause != Cause::Transfer {
        return None;
    }
    if task.is_ready() {
        return if spec.health.is_some() { None } else { Some(task.running_since_ms? + HANDLER_WAIT_MS) };
    }
    // The successor of a transfer is created before the copy, and starts after it.
    let has_held_task = |other: &&Transfer| {
        task.cause == Cause::Transfer
            && other.phase != TransferPhase::Preparing
            && other.work.stops_tasks()
            && services_of(state, other).contains(&task.service)
    };
    let releases_ms = state.transfers().filter(has_held_task).map(|other| other.phase_since_ms);
    Some(releases_ms.fold(task.created_at_ms, u64::max) + wait_ms)
}

/// Returns the update whose automatic rollback might not run on the target of a move, as text. A task that it has not replaced
/// moves with the earlier spec, so the checks of the target cover that.
pub(super) fn revocable_update(state: &State, row: &Transfer) -> Option<String> {
    let is_revocable = |task: &Task, spec: &ServiceSpec| {
        let Some((update, earlier)) = state.current_update(task.service).zip(state.previous_revision(task.service))
        else {
            return false;
        };
        update.spec_version == task.spec_version
            && earlier.spec_version != task.spec_version
            && update.policy(spec).failure_action == FailureAction::Rollback
    };
    let slots = slots_moving(state, &row.volumes);
    slots
        .into_iter()
        .find(|(task, spec)| is_revocable(task, spec))
        .map(|(_, spec)| format!("the update of {}", spec.name))
}

/// Returns the update, the step or the restart that a move or a pause waits for, as text. A frozen task cannot fail, so it would pass its
/// monitor time.
pub(super) fn monitored_change(state: &State, row: &Transfer) -> Option<String> {
    let pauses = matches!(&row.work, TransferWork::Backup(settings) if settings.method == BackupMethod::Pause);
    if row.started_at_ms + UPDATE_WAIT_MS <= state.clock_ms() {
        return None;
    }
    if !pauses {
        return matches!(row.work, TransferWork::Move { .. }).then(|| revocable_update(state, row))?;
    }
    for task in state.tasks_mounting(&row.volumes).filter(|task| task.is_wanted() && task.node == Some(row.node)) {
        let Some(spec) = state.spec_of(task).filter(|spec| {
            spec.mounts.iter().any(|mount| !mount.read_only && may_be_named(mount, spec, &row.volumes[0]))
        }) else {
            continue;
        };
        if state.current_update(task.service).is_some_and(|update| update.spec_version == task.spec_version) {
            return Some(format!("the update of {}", spec.name));
        }
        // A backup of half a migration fits neither release.
        if !task.state.is_terminal() && (spec.is_marked_as_awaited() || is_step(state, spec)) {
            return Some(format!("{} to complete, since another service awaits that", spec.name));
        }
        // A successor that starts first is monitored also without an update.
        if task.handover.is_some_and(|handover| handover.is_requested) && !task.is_held() {
            return Some(format!("the next task of {}.{} to take over", spec.name, task.slot));
        }
    }
    None
}

fn is_in_the_way(state: &State, other: &Transfer, row: &Transfer) -> bool {
    let has_tasks = matches!(other.phase, TransferPhase::Stopping | TransferPhase::Copying);
    let shares_node = other.nodes().any(|node| row.nodes().any(|own| own == node));
    // Replicas with a volume each usually have one schedule, and a drain may come at any time.
    let take_turns_everywhere = spares_replicas(other) && spares_replicas(row);
    if !has_tasks || !(shares_node || take_turns_everywhere) {
        return false;
    }
    !services_of(state, other).is_disjoint(&services_of(state, row))
}

/// Whether a transfer interrupts tasks, and can wait until other replicas serve. A restore is a repair, and cannot.
fn spares_replicas(row: &Transfer) -> bool {
    interrupts_for_backup(row) || matches!(row.work, TransferWork::Move { .. })
}

fn interrupts_for_backup(row: &Transfer) -> bool {
    matches!(&row.work, TransferWork::Backup(settings) if matches!(settings.method, BackupMethod::Stop | BackupMethod::Pause))
}

fn services_of(state: &State, row: &Transfer) -> BTreeSet<ServiceId> {
    let mounting = row.volumes.iter().flat_map(|name| state.services_mounting(name));
    mounting.map(|service| service.id).chain(state.companions_of(row)).collect()
}
