//! Checking the promises "one writer" and "make before break" for the steps of a plan.

use std::collections::BTreeSet;

use super::{CheckResult, Rows, ensure, has_ended};
use crate::model::{Cause, Desired, Mode, OnDisconnect, ServiceId, Task, TaskId, TaskState, UpdateOrder, volume};
use crate::state::command::NewTask;
use crate::state::{Service, State};

pub(super) fn incumbent<'a>(rows: &Rows<'a>, service: ServiceId, slot: u32) -> Option<&'a Task> {
    rows.of_slot(service, slot).filter(|task| task.handover.is_none()).max_by_key(|task| task.attempt)
}

pub(super) fn live_incumbent<'a>(rows: &Rows<'a>, service: ServiceId, slot: u32) -> Option<&'a Task> {
    incumbent(rows, service, slot).filter(|task| !has_ended(task))
}

/// Returns the incumbents whose successors have a node.
pub(super) fn leaving_incumbents(rows: &Rows<'_>) -> BTreeSet<TaskId> {
    let successors = rows.holders.values().flatten().filter(|task| task.handover.is_some());
    successors.filter_map(|task| live_incumbent(rows, task.service, task.slot)).map(|task| task.id).collect()
}

/// Whether a slot above the replica count may get further tasks.
pub(super) fn is_stand_in(state: &State, rows: &Rows<'_>, service: &Service, slot: u32) -> bool {
    let newest = || rows.of_slot(service.id, slot).max_by_key(|task| task.attempt);
    let is_kept =
        incumbent(rows, service.id, slot).or_else(newest).is_some_and(|task| task.desired != Desired::Removed);
    state.has_handovers() && service.spec.mode != Mode::Global && service.spec.job.is_none() && is_kept
}

/// Checks that a service stays within its replicas and its surge. `created` counts the plan's new tasks of the same kind, with
/// this one.
pub(super) fn check_creation(
    state: &State,
    rows: &Rows<'_>,
    service: &Service,
    new: &NewTask,
    created: usize,
) -> CheckResult {
    let live_in_slot: Vec<&Task> = rows.of_slot(service.id, new.slot).filter(|task| !has_ended(task)).collect();
    let live = |is_successor: bool| {
        rows.tasks_of(service.id).filter(|task| !has_ended(task) && task.handover.is_some() == is_successor).count()
    };
    let Some(handover) = new.handover else {
        ensure(live_in_slot.is_empty(), "creates a task although another of its slot may run")?;
        let is_counted = state.has_handovers() && service.spec.mode != Mode::Global && service.spec.job.is_none();
        let is_within = !is_counted || live(false) + created <= service.spec.replicas() as usize;
        return ensure(is_within, "gives a service more live tasks than replicas");
    };
    let [incumbent] = live_in_slot[..] else { return Err("creates a successor that has not exactly one incumbent") };
    ensure(incumbent.handover.is_none() && incumbent.desired == Desired::Running, "succeeds a task that is leaving")?;
    if handover.order == UpdateOrder::StopFirst {
        return Ok(());
    }
    let policy = state.replacement_policy(service);
    ensure(policy.order == UpdateOrder::StartFirst, "starts a task first although the service does not ask for that")?;
    ensure(live(true) + created <= policy.max_parallel() as usize, "gives a service more surge than it asks for")?;
    ensure(service.spec.on_disconnect() != OnDisconnect::Stop, "runs two tasks of a service that promises one")?;
    let spec = state.spec(service.id, new.spec_version.unwrap_or(service.spec_version));
    let had_mounts = state.spec_of(incumbent).is_some_and(|old| !old.mounts.is_empty());
    ensure(!(had_mounts && spec.is_some_and(|spec| volume::has_exclusive_data(spec))), "gives data a second writer")
}

/// Checks that the successor for which an incumbent is stopped has a node, and is prepared or runs there.
pub(super) fn check_takeover(rows: &Rows<'_>, task: &Task, successor: TaskId) -> CheckResult {
    let is_incumbent = live_incumbent(rows, task.service, task.slot).is_some_and(|incumbent| incumbent.id == task.id);
    ensure(is_incumbent && task.desired == Desired::Running, "hands over from a task that is not an incumbent")?;
    let successor = rows.of_slot(task.service, task.slot).find(|other| other.id == successor);
    let successor = successor.filter(|other| other.handover.is_some() && other.desired == Desired::Running);
    let is_ready = |other: &Task| match other.state {
        TaskState::Starting => other.is_held(),
        TaskState::Running | TaskState::Complete => true,
        _ => false,
    };
    ensure(successor.is_some_and(is_ready), "stops a task before its successor is ready")
}

/// Checks that no serving task of an earlier spec is stopped by an update without a handover.
pub(super) fn check_stop(state: &State, rows: &Rows<'_>, task: &Task, desired: Desired, cause: Cause) -> CheckResult {
    let is_serving = task.state == TaskState::Running && task.handover.is_none();
    let is_outdated = rows.services.get(&task.service).is_some_and(|row| row.spec_version != task.spec_version);
    let is_replaced = desired == Desired::Stopped && cause == Cause::Update && is_outdated;
    ensure(!(state.has_handovers() && is_serving && is_replaced), "stops a serving task that has no successor")
}
