//! Planning the slots of a service: creating missing tasks, and replacing, stopping or deleting others.
//!
//! Global services: one task on each node that the placement allows. The slot of a node is its number.
//!
//! Removing services: their tasks are stopped and deleted, then the service.

use super::drain::{self, EvictionReason};
use super::job;
use super::plan_builder::{PlanBuilder, SLOTS_PER_EVALUATION};
use super::queue::SlotQueue;
use super::restart::{RestartDecision, decide_in_service};
use super::run_slots::{decide_in_job, is_of_active_run};
use super::selection::{Selection, SlotDemand, demand};
use super::update::{self, kept_spec_version, spec_version_before_pause};
use super::{handover, update_failure};
use crate::model::{Cause, Desired, ServiceId, Task, TaskId, TaskState};
use crate::state::command::{NewTask, Step};
use crate::state::{Service, State};

/// The phase of evaluating a service, with the next slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServicePhase {
    /// Slots that should have a task, from this one upwards.
    Required(u32),
    /// Slots that should have none, from this one downwards.
    Surplus(u32),
    /// Slots of a removed service, from this one upwards.
    Removed(u32),
}

/// The progress of evaluating a service. A large service takes several plans.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ServiceCursor {
    pub(super) phase: ServicePhase,
    /// Whether the service has changed since the evaluation began, so that it must be repeated.
    pub(super) has_changed: bool,
}

impl Default for ServicePhase {
    fn default() -> Self {
        Self::Required(1)
    }
}

impl ServicePhase {
    /// Starts again from the beginning if the service was removed in the meantime, or its removal was cancelled.
    fn checked_for(self, service: &Service) -> Self {
        match self {
            Self::Required(_) | Self::Surplus(_) if service.removed => Self::Removed(0),
            Self::Removed(_) if !service.removed => Self::default(),
            phase => phase,
        }
    }
}

/// Plans the slots of a service, from `at` on. Returns where to continue if the plan is full. Removes the planned
/// slots from `slots`, the queue of changed slots.
pub(super) fn plan_service(
    builder: &mut PlanBuilder<'_>,
    id: ServiceId,
    at: ServicePhase,
    slots: &mut SlotQueue,
) -> Option<ServicePhase> {
    let state = builder.state;
    let service = state.service(id)?;
    let mut at = at.checked_for(service);
    if at == ServicePhase::default() && update_failure::plan_failed_update(builder, service) {
        return None;
    }
    if let ServicePhase::Required(from) = at {
        for slot in state.required_slots(service, from) {
            if builder.is_full() {
                return Some(ServicePhase::Required(slot));
            }
            slots.remove(id, slot);
            plan_slot(builder, service, slot);
        }
        at = ServicePhase::Surplus(u32::MAX);
    }
    if let ServicePhase::Surplus(from) = at {
        if let Some(next) = plan_surplus(builder, service, from, slots) {
            return Some(ServicePhase::Surplus(next));
        }
        update::plan_update(builder, service);
        job::plan_job(builder, service);
    }
    if let ServicePhase::Removed(from) = at {
        return plan_removed(builder, service, from, slots);
    }
    None
}

/// Plans the slots that should have no task, from `from` downwards. Returns the next one if the plan is full.
fn plan_surplus(builder: &mut PlanBuilder<'_>, service: &Service, from: u32, slots: &mut SlotQueue) -> Option<u32> {
    for slot in builder.state.surplus_slots(service, from) {
        if builder.is_full() {
            return Some(slot);
        }
        slots.remove(service.id, slot);
        plan_slot(builder, service, slot);
    }
    builder.is_full().then_some(0)
}

/// Plans a single slot.
pub(super) fn plan_slot_by_id(builder: &mut PlanBuilder<'_>, id: ServiceId, slot: u32) {
    let Some(service) = builder.state.service(id) else { return };
    if !service.removed {
        plan_slot(builder, service, slot);
        return;
    }
    let is_clear = clear_slot(builder, id, slot);
    if is_clear && builder.state.slots_in(id, ..).all(|(other, _)| other == slot) {
        delete_service(builder, service);
    }
}

fn plan_slot(builder: &mut PlanBuilder<'_>, service: &Service, slot: u32) {
    // The service may get another spec.
    let is_changing = builder.failed_updates.contains(&service.id);
    if is_changing || !builder.begin_slot(service.id, slot) {
        return;
    }
    let state = builder.state;
    let tasks: Vec<&Task> = state.tasks_of_slot(service.id, slot).collect();
    // The row of an awaited task keeps its rivals from starting.
    let is_deletable = |task: &&Task| !state.is_awaited(task);
    let demand = demand(state, service, slot, || is_selected(builder, service, slot));
    if let SlotDemand::Remove(cause) = demand {
        remove_tasks(builder, &tasks.into_iter().filter(is_deletable).collect::<Vec<_>>(), cause);
        return;
    }
    let incumbent = state.incumbent(service.id, slot);
    if let Some(incumbent) = incumbent {
        handover::plan_successor(builder, service, incumbent, demand);
    }
    match incumbent {
        // Its own incumbent was deleted while the slot was being dropped.
        Some(task) if task.handover.is_some() && !task.state.is_terminal() => {
            builder.set_desired(task, Desired::Stopped, task.cause)
        }
        Some(task) if !task.state.is_terminal() => plan_live_task(builder, service, task, demand),
        // A cancelled successor, or the task that stood in for a readopted one, may not have ended yet.
        Some(_) if tasks.iter().any(|task| !task.state.is_terminal()) => {}
        _ if matches!(demand, SlotDemand::Keep | SlotDemand::Stop) || !builder.may_create_task(service) => {}
        None => {
            let new = first_task(state, service, slot, builder.task_id(service.id, slot, 1));
            create_within_replicas(builder, service, new)
        }
        Some(ended) => plan_replacement(builder, service, ended),
    }
    trim_history(builder, tasks.into_iter().filter(|task| task.state.is_terminal() && is_deletable(task)).collect());
}

/// Deletes the oldest of a slot's ended tasks.
fn trim_history(builder: &mut PlanBuilder<'_>, ended: Vec<&Task>) {
    // The newest task that was an incumbent is kept: it shows that the slot was used and why it gets no new task.
    let last_incumbent = ended.iter().rfind(|task| task.handover.is_none());
    // So is the record that its run's work is done, which a task that was readopted and then failed does not replace.
    let run = last_incumbent.map(|task| task.run).filter(|run| *run > 0);
    let last_complete = ended.iter().rfind(|task| task.state == TaskState::Complete && Some(task.run) == run);
    let is_record = |task: &Task| [last_incumbent, last_complete].into_iter().flatten().any(|kept| kept.id == task.id);
    let kept = builder.history_per_slot.max(1);
    for task in ended[..ended.len().saturating_sub(kept)].iter().filter(|task| !is_record(task)) {
        builder.plan.steps.push(Step::DeleteTask { task: task.id, seen_version: task.version });
    }
}

/// Creates a task, unless tasks of other slots that are still stopping hold its place.
fn create_within_replicas(builder: &mut PlanBuilder<'_>, service: &Service, new: NewTask) {
    if builder.state.has_free_replicas(service, builder.new_tasks_of(service) + 1) {
        builder.create(new);
    } else {
        builder.waits.push((service.id, new.slot, None));
    }
}

fn remove_tasks(builder: &mut PlanBuilder<'_>, tasks: &[&Task], cause: Cause) {
    for task in tasks {
        if task.state.is_terminal() {
            builder.plan.steps.push(Step::DeleteTask { task: task.id, seen_version: task.version });
        } else {
            builder.set_desired(task, Desired::Removed, cause);
        }
    }
}

fn plan_replacement(builder: &mut PlanBuilder<'_>, service: &Service, newest: &Task) {
    let previous = builder.state.successor_of(newest).unwrap_or(newest);
    // An overflow needs an invalid attempt number from a worker, which only format 1 accepted.
    let Some(attempt) = previous.attempt.checked_add(1) else { return };
    let id = builder.task_id(service.id, newest.slot, attempt);
    let kept_spec_version = kept_spec_version(builder.state, newest);
    let decision = match service.spec.job {
        Some(_) => decide_in_job(builder.state, service, newest, id.bits()),
        // A failure under another spec does not count for the current one.
        None if newest.spec_version != service.spec_version && kept_spec_version.is_none() => {
            RestartDecision::Restart { wait_ms: 0, failures: 0, cause: Cause::Update }
        }
        _ => decide_in_service(builder.state, service, newest, id.bits()),
    };
    let RestartDecision::Restart { wait_ms, failures, cause } = decision else {
        return;
    };
    let new = NewTask {
        previous: Some(previous.id),
        attempt,
        failures,
        not_before_ms: if wait_ms == 0 { 0 } else { builder.now_ms.saturating_add(wait_ms) },
        spec_version: kept_spec_version,
        ..NewTask::first(service, newest.slot, id, cause)
    };
    create_within_replicas(builder, service, new);
}

fn plan_live_task(builder: &mut PlanBuilder<'_>, service: &Service, task: &Task, demand: SlotDemand) {
    if task.desired != Desired::Running {
        return;
    }
    if service.spec.job.is_some() && !is_of_active_run(builder.state, task) {
        builder.set_desired(task, Desired::Stopped, Cause::User);
        return;
    }
    if task.state == TaskState::Pending {
        if demand == SlotDemand::Keep {
            builder.set_desired(task, Desired::Stopped, Cause::Drain);
            return;
        }
        if task.spec_version == service.spec_version || kept_spec_version(builder.state, task).is_some() {
            builder.pending.push(task.id);
        } else {
            // The task has not started and must not start with the old spec.
            builder.set_desired(task, Desired::Stopped, Cause::Update);
        }
        return;
    }
    match drain::eviction_reason(builder.state, service, task, builder.now_ms) {
        None => {}
        Some(EvictionReason::DrainedAtOnce) if !drain::is_handed_over(builder.state, service, task) => {
            builder.set_desired(task, Desired::Stopped, Cause::Drain)
        }
        Some(reason) => builder.evictions.push((task.id, reason)),
    }
}

pub(super) fn plan_removed(
    builder: &mut PlanBuilder<'_>,
    service: &Service,
    from: u32,
    slots: &mut SlotQueue,
) -> Option<ServicePhase> {
    // If this does not cover all slots, `plan_slot_by_id` deletes the service with its last slot.
    let mut is_clear = from == 0;
    for (slot, _) in builder.state.slots_in(service.id, from..) {
        if builder.is_full() {
            return Some(ServicePhase::Removed(slot));
        }
        slots.remove(service.id, slot);
        is_clear &= clear_slot(builder, service.id, slot);
    }
    if is_clear {
        delete_service(builder, service);
    }
    None
}

/// Deletes the ended tasks of a slot and stops the others. Returns whether no task is left.
pub(super) fn clear_slot(builder: &mut PlanBuilder<'_>, service: ServiceId, slot: u32) -> bool {
    let is_first_look = builder.begin_slot(service, slot);
    let mut is_clear = true;
    for task in builder.state.tasks_of_slot(service, slot) {
        match task.state.is_terminal() {
            true if !is_first_look => {}
            true => builder.plan.steps.push(Step::DeleteTask { task: task.id, seen_version: task.version }),
            false => {
                builder.set_desired(task, Desired::Removed, Cause::User);
                is_clear = false;
            }
        }
    }
    is_clear
}

pub(super) fn delete_service(builder: &mut PlanBuilder<'_>, service: &Service) {
    if builder.deleted_services.insert(service.id) {
        builder.plan.steps.push(Step::DeleteService { service: service.id, seen_version: service.version });
    }
}

fn first_task(state: &State, service: &Service, slot: u32, id: TaskId) -> NewTask {
    // Scaling changes the service's version but not the spec's.
    let cause = if service.version == service.spec_version { Cause::User } else { Cause::Scale };
    NewTask {
        spec_version: spec_version_before_pause(state, service, slot),
        ..NewTask::first(service, slot, id, cause)
    }
}

/// Whether the slot should hold a task. The slots of a service are selected together, once per plan.
fn is_selected(builder: &mut PlanBuilder<'_>, service: &Service, slot: u32) -> bool {
    if !builder.selections.contains_key(&service.id) {
        let selection = Selection::of(builder.state, service, builder.now_ms);
        builder.evaluations += selection.slots_examined / SLOTS_PER_EVALUATION;
        builder.selections.insert(service.id, selection);
    }
    builder.selections.get(&service.id).is_none_or(|selection| selection.contains(slot))
}
