//! Planning [handovers](crate::model::handover): creating, retrying and cancelling successors, and stopping their incumbents.
//!
//! Updates and evictions decide when a handover begins and when its incumbent stops. This module keeps it going in between.

use super::drain;
use super::plan_builder::PlanBuilder;
use super::restart::{RestartDecision, decide_restart, is_finished};
use super::selection::SlotDemand;
use crate::model::transfer::{Transfer, TransferPhase, TransferWork};
use crate::model::{Cause, Desired, Handover, RestartCondition, RestartPolicy, Task, TaskState, UpdateOrder, Version};
use crate::state::command::NewTask;
use crate::state::{Service, State, has_wanted_spec};

/// Failed successors after which a request is dropped, and a drain without a deadline stops the incumbent regardless.
const MAX_FAILED_SUCCESSORS: u32 = 10;

/// Whether a successor can take over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Readiness {
    Ready,
    /// The successor runs, and will have been monitored at this time (Unix ms).
    At(u64),
    NotReady,
}

pub(super) fn readiness(state: &State, service: &Service, successor: &Task, now_ms: u64) -> Readiness {
    let is_loading = || state.predecessor_of(successor).is_some_and(|incumbent| load_in(state, incumbent).is_some());
    match successor.state {
        _ if !state.can_take_over(successor) => Readiness::NotReady,
        TaskState::Complete if !is_finished(state, service, successor) => Readiness::NotReady,
        TaskState::Starting | TaskState::Running if is_loading() => Readiness::NotReady,
        TaskState::Running if !successor.is_held() => {
            let since_ms = successor.running_since_ms.unwrap_or(now_ms);
            let monitored_ms = since_ms.saturating_add(state.replacement_policy(service).monitor_ms);
            if monitored_ms > now_ms { Readiness::At(monitored_ms) } else { Readiness::Ready }
        }
        _ => Readiness::Ready,
    }
}

/// Whether a transfer is a load for which the tasks of this service may have to wait.
fn is_load_of(state: &State, row: &Transfer, service: &Service) -> bool {
    matches!(row.work, TransferWork::Load { .. }) && state.services_delayed_by(row).contains(&service.id)
}

/// Returns the load that may be running in a task or in its namespaces. A stop would leave a part of the dump in the volume.
fn load_in<'a>(state: &'a State, task: &Task) -> Option<&'a Transfer> {
    let ends_with_task = |other: &Task| {
        if other.service == task.service {
            return other.id == task.id;
        }
        other.node == task.node && state.with_namespace_owners(other.service).contains(&task.service)
    };
    state.active_transfers().find(|row| {
        row.is_loading() && task.state == TaskState::Running && state.tasks_loading(row).any(ends_with_task)
    })
}

/// Returns from when a progress deadline counts (Unix ms): `since_ms`, or the end of a later load. `u64::MAX` during a load.
pub(super) fn after_loads_ms(state: &State, service: &Service, since_ms: u64) -> u64 {
    let end_ms = |row: &Transfer| if row.phase == TransferPhase::Copying { u64::MAX } else { row.phase_since_ms };
    let later = state.transfers().filter(|row| end_ms(row) > since_ms && is_load_of(state, row, service));
    later.map(end_ms).max().unwrap_or(since_ms)
}

/// Returns the successor of a handover in progress: one that is live, or that has ended and was not cancelled.
pub(super) fn current_successor<'a>(state: &'a State, incumbent: &Task) -> Option<&'a Task> {
    let successor = state.successor_of(incumbent)?;
    let is_of_earlier_update = successor.spec_version != incumbent.spec_version
        && state.current_update(incumbent.service).is_some_and(|update| successor.created_at_ms < update.started_at_ms);
    let is_dropped = is_requested(successor) && successor.failures >= MAX_FAILED_SUCCESSORS;
    let is_continued = successor.desired == Desired::Running
        && has_wanted_spec(state, incumbent, successor)
        && !is_of_earlier_update
        && !is_dropped;
    (!successor.state.is_terminal() || is_continued).then_some(successor)
}

fn is_requested(successor: &Task) -> bool {
    successor.handover.is_some_and(|handover| handover.is_requested)
}

/// Returns when the progress deadline of a handover that is not part of an update passes (Unix ms).
pub(super) fn expires_at_ms(state: &State, service: &Service, successor: &Task) -> u64 {
    if successor.failures >= MAX_FAILED_SUCCESSORS {
        return 0;
    }
    let newest_first = state.tasks_of_slot(successor.service, successor.slot).rev();
    let attempts = newest_first.take_while(|task| task.handover.is_some()).take(successor.failures as usize + 1);
    let began_ms = attempts.last().unwrap_or(successor).created_at_ms;
    after_loads_ms(state, service, began_ms).saturating_add(service.spec.update.max_stall_ms(&service.spec))
}

/// Plans the successor of a slot's incumbent, if it has one.
pub(super) fn plan_successor(builder: &mut PlanBuilder<'_>, service: &Service, incumbent: &Task, demand: SlotDemand) {
    let state = builder.state;
    let Some(successor) = current_successor(state, incumbent).filter(|task| task.desired == Desired::Running) else {
        return;
    };
    // The task of a global service on a paused node is only kept, and must still return after a transfer.
    let resumes = demand == SlotDemand::Keep && successor.cause == Cause::Transfer;
    if (demand != SlotDemand::Run && !resumes) || !is_needed(builder, service, incumbent, successor) {
        if !successor.state.is_terminal() {
            let is_evicted = demand != SlotDemand::Run
                || drain::eviction_reason(state, service, successor, builder.now_ms).is_some();
            let cause = match incumbent.stop_cause {
                _ if is_evicted => Cause::Drain,
                Some(Cause::User) => Cause::User,
                _ => successor.cause,
            };
            builder.set_desired(successor, Desired::Stopped, cause);
        }
        return;
    }
    if successor.state == TaskState::Pending {
        builder.pending.push(successor.id);
    }
    if incumbent.desired != Desired::Running {
        return;
    }
    // A transfer stops all of its tasks together, and fails with a successor.
    if state.transfer_succeeded_by(successor).is_some() {
        return builder.wait(incumbent, Some(expires_at_ms(state, service, successor)));
    }
    match readiness(state, service, successor, builder.now_ms) {
        Readiness::NotReady if successor.state.is_terminal() => retry(builder, service, incumbent, successor),
        _ if !is_requested(successor) => {}
        Readiness::Ready if !waits_for_surplus(state, service, successor) => {
            builder.stop_incumbent(incumbent, successor)
        }
        Readiness::At(at_ms) => builder.wait(incumbent, Some(at_ms)),
        _ => builder.wait(incumbent, Some(expires_at_ms(state, service, successor))),
    }
}

/// Whether a held successor would start while its service still has too many tasks, after a scale-down.
pub(super) fn waits_for_surplus(state: &State, service: &Service, successor: &Task) -> bool {
    successor.is_held() && !state.has_free_replicas(service, 0)
}

/// Whether the reason for a handover still holds.
fn is_needed(builder: &PlanBuilder<'_>, service: &Service, incumbent: &Task, successor: &Task) -> bool {
    let state = builder.state;
    if incumbent.state.is_terminal() || incumbent.stop_cause == Some(Cause::User) {
        return false;
    }
    if incumbent.desired != Desired::Running {
        // Nothing else will serve. A held task of a spec that was taken back has not run, and must not.
        return !successor.is_held()
            || [incumbent.spec_version, service.spec_version].contains(&successor.spec_version);
    }
    if !successor.state.is_terminal() && drain::eviction_reason(state, service, successor, builder.now_ms).is_some() {
        return false;
    }
    match successor.spec_version == incumbent.spec_version {
        false => has_wanted_spec(state, incumbent, successor),
        true if is_requested(successor) => builder.now_ms < expires_at_ms(state, service, successor),
        true => drain::eviction_reason(state, service, incumbent, builder.now_ms).is_some(),
    }
}

/// Decides whether a successor that has ended is followed by another. The restart policy limits only attempts that have run.
fn decide_retry(service: &Service, ended: &Task, random: u64) -> RestartDecision {
    let restart = &service.spec.restart;
    if ended.started_at_ms.is_some() || ended.exit_code.is_some() {
        return decide_restart(restart, ended, random);
    }
    let always = RestartPolicy { condition: RestartCondition::Always, max_attempts: None, ..restart.clone() };
    decide_restart(&always, ended, random)
}

/// Whether a successor has ended, and no other follows.
pub(super) fn is_given_up(service: &Service, successor: &Task) -> bool {
    successor.state.is_terminal() && decide_retry(service, successor, 0) == RestartDecision::Leave
}

fn retry(builder: &mut PlanBuilder<'_>, service: &Service, incumbent: &Task, ended: &Task) {
    let random = builder.task_id(service.id, ended.slot, ended.attempt).bits();
    let RestartDecision::Restart { wait_ms, failures, .. } = decide_retry(service, ended, random) else { return };
    let Some(mut new) = new_successor(builder, service, incumbent, ended.spec_version, ended.cause) else {
        return builder.wait(incumbent, None);
    };
    if is_requested(ended) {
        let order = if ended.is_held() { UpdateOrder::StopFirst } else { order_of(&new) };
        new.handover = Some(Handover { order, is_requested: true });
    }
    new.failures = failures;
    new.not_before_ms = if wait_ms == 0 { 0 } else { builder.now_ms.saturating_add(wait_ms) };
    builder.create(new);
}

fn order_of(new: &NewTask) -> UpdateOrder {
    new.handover.map_or(UpdateOrder::StopFirst, |handover| handover.order)
}

/// Whether the task's worker has yet to confirm a stricter lease. An older agent never does.
fn is_confirmation_due(state: &State, task: &Task) -> bool {
    let Some(node) = task.node.and_then(|id| state.node(id)) else { return false };
    node.has_task_leases() && state.wanted_policy(task, node).is_stricter_than(task.lease.confirmed)
}

/// Returns a successor for a task; `None` if the slot or the service cannot have one now.
pub(super) fn new_successor(
    builder: &PlanBuilder<'_>,
    service: &Service,
    incumbent: &Task,
    spec_version: Version,
    cause: Cause,
) -> Option<NewTask> {
    let state = builder.state;
    let is_alone =
        state.tasks_of_slot(service.id, incumbent.slot).all(|task| task.id == incumbent.id || task.state.is_terminal());
    let order = state.handover_order(service, incumbent, state.spec(service.id, spec_version)?);
    let has_surge =
        order == UpdateOrder::StopFirst || state.has_free_surge(service, builder.new_successors_of(service) + 1);
    if !is_alone || !has_surge || builder.has_new_successor(incumbent) || builder.stopping.contains(&incumbent.id) {
        return None;
    }
    // If the incumbent's node were lost now, it would run on next to its successor, and no row would count it.
    if order == UpdateOrder::StartFirst && is_confirmation_due(state, incumbent) {
        return None;
    }
    let newest = state.successor_of(incumbent).unwrap_or(incumbent);
    let id = builder.task_id(service.id, incumbent.slot, newest.attempt.checked_add(1)?);
    NewTask::successor(state, incumbent, id, spec_version, cause, Handover { order, is_requested: false })
}

/// Returns what a task in a handover is waiting for, as text.
pub(super) fn blocker(state: &State, task: &Task) -> Option<String> {
    if let Some(incumbent) = state.predecessor_of(task) {
        let is_prepared = task.is_held() && task.state == TaskState::Starting;
        return is_prepared.then(|| format!("task {} to stop", incumbent.id));
    }
    if let Some(transfer) = state.transfer_succeeded_by(task) {
        return Some(transfer.title());
    }
    let successor =
        current_successor(state, task).filter(|next| task.is_wanted() && next.desired == Desired::Running)?;
    if let Some(load) = load_in(state, task) {
        return Some(load.title());
    }
    let newest_first = state.tasks_of_slot(task.service, task.slot).rev();
    let mut attempts = newest_first.take_while(|attempt| attempt.handover.is_some()).take(2);
    let problem = attempts.find_map(|attempt| attempt.error.as_deref()).filter(|_| successor.failures > 0);
    Some(match (successor.state, successor.error.as_deref().or(problem)) {
        (TaskState::Running, _) => "its successor to be monitored".into(),
        (TaskState::Starting, _) if successor.is_held() => "its turn".into(),
        (_, Some(problem)) => format!("its successor ({problem})"),
        (_, None) => "its successor to be prepared".into(),
    })
}
