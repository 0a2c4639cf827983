//! Applying the steps of plans. Each step is checked against the current state, and a stale one is skipped.

use super::apply::Apply;
use super::command::{Answer, NewTask, Step};
use super::queries::allows_node;
use super::{State, addresses, handovers, runs, services, updates};
use crate::codec::LIVES_FORMAT;
use crate::model::{
    Availability, Cause, Desired, Node, NodeId, NodeState, ResourceUnit, Task, TaskId, TaskState, Version,
};

pub(super) fn apply_plan(apply: &mut Apply<'_>, steps: &[Step]) -> Answer {
    let (mut applied, mut stale) = (0, 0);
    for step in steps {
        if apply_step(apply, step) { applied += 1 } else { stale += 1 }
    }
    Answer::Counted { applied, stale }
}

fn apply_step(apply: &mut Apply<'_>, step: &Step) -> bool {
    match step {
        Step::CreateTask(new) => create_task(apply, new),
        Step::Assign { task, seen_version, node } => assign(apply, *task, *seen_version, *node),
        Step::SetPendingReason { task, seen_version, error } => set_pending_reason(apply, *task, *seen_version, error),
        Step::SetDesired { task, seen_version, desired, cause } => {
            set_desired(apply, *task, *seen_version, *desired, *cause)
        }
        Step::SetLease { task, policy } => super::task_leases::set_policy(apply, *task, *policy),
        Step::StopIncumbent { task, seen_version, successor } => {
            handovers::stop_incumbent(apply, *task, *seen_version, *successor)
        }
        Step::DeleteTask { task, seen_version } => {
            let ended = unchanged_task(apply, *task, *seen_version).is_some_and(|task| task.state.is_terminal());
            if ended {
                apply.delete_task(*task);
            }
            ended
        }
        Step::DeleteService { service, seen_version } => {
            let Some(row) = apply.state.service(*service) else {
                return false;
            };
            let gone = row.removed && row.version == *seen_version && apply.state.slots(*service).next().is_none();
            if gone {
                services::delete_service(apply, *service);
            }
            gone
        }
        Step::CompleteUpdate { service, revision } => updates::complete_update(apply, *service, *revision),
        Step::PauseUpdate { service, revision } => updates::pause_after_canary(apply, *service, *revision),
        Step::FailUpdate { service, revision, error } => updates::fail_update(apply, *service, *revision, error),
        Step::StartRun { service, due_at_ms } => runs::start_scheduled_run(apply, *service, *due_at_ms, None),
        Step::FollowSchedule { service, due_at_ms, timing } => {
            runs::start_scheduled_run(apply, *service, *due_at_ms, Some(*timing))
        }
        Step::RewindSchedule { service, from_ms, to_ms } => runs::rewind_schedule(apply, *service, *from_ms, *to_ms),
        Step::FinishRun { service, run, error } => runs::finish_run(apply, *service, *run, error.as_deref()),
    }
}

fn set_pending_reason(apply: &mut Apply<'_>, id: TaskId, seen_version: Version, error: &str) -> bool {
    let Some(task) = unchanged_task(apply, id, seen_version) else { return false };
    if task.state != TaskState::Pending || task.error.as_deref() == Some(error) {
        return false;
    }
    apply.update_task(Task { error: Some(error.to_owned()), ..task.clone() });
    true
}

fn set_desired(apply: &mut Apply<'_>, id: TaskId, seen_version: Version, desired: Desired, cause: Cause) -> bool {
    if unchanged_task(apply, id, seen_version).is_some() || is_of_removed_service(apply, id, desired) {
        return apply.set_desired(id, desired, cause);
    }
    // The task's change may have made another slot the one that is too many, and nothing else would bring that to the planner.
    if let Some(task) = apply.state.task(id).filter(|_| cause == Cause::Scale) {
        apply.changes.add_service(task.service);
    }
    false
}

/// Whether a step removes a task of a removed service. No report of the task changes that decision, and a later step of the plan may
/// give its data to another service, as after a rename.
fn is_of_removed_service(apply: &Apply<'_>, task: TaskId, desired: Desired) -> bool {
    let service = apply.state.task(task).and_then(|task| apply.state.service(task.service));
    desired == Desired::Removed
        && service.is_some_and(|service| service.removed)
        && apply.state.format() >= LIVES_FORMAT
}

fn unchanged_task<'a>(apply: &'a Apply<'_>, task: TaskId, seen_version: Version) -> Option<&'a Task> {
    apply.state.task(task).filter(|task| task.version == seen_version)
}

/// Creates a task if all earlier tasks of its slot have ended, or a successor of the only one that has not.
fn create_task(apply: &mut Apply<'_>, new: &NewTask) -> bool {
    let Some(service) = apply.state.service(new.service) else {
        return false;
    };
    let is_wanted =
        !service.removed && service.version == new.seen_version && apply.state.can_have_tasks(service, new.slot);
    let is_wanted = is_wanted && apply.state.may_create_tasks(service, 1);
    let earlier = apply.state.slot(new.service, new.slot);
    let is_possible = match new.handover {
        Some(handover) => handovers::can_create_successor(apply.state, service, new.slot, handover),
        None => {
            earlier.iter().filter_map(|id| apply.state.task(*id)).all(|task| task.state.is_terminal())
                && (!apply.state.has_handovers() || apply.state.has_free_replicas(service, 1))
        }
    };
    let is_free = earlier.last().copied() == new.previous && is_possible;
    let previous = new.previous.and_then(|id| apply.state.task(id));
    let is_next = previous.map_or(0, |previous| previous.attempt).checked_add(1) == Some(new.attempt);
    if !is_wanted || !is_free || !is_next || apply.state.task(new.id).is_some() {
        return false;
    }
    let Some(mut task) = new.row(apply.state, apply.now_ms) else { return false };
    if let Some(node) = new.node.filter(|node| can_place_tasks(apply) && can_start_on(apply, *node, &task)) {
        assign_to(apply, &mut task, node);
    }
    apply.put_task(task, new.cause);
    true
}

fn assign(apply: &mut Apply<'_>, id: TaskId, seen_version: Version, node: NodeId) -> bool {
    let Some(task) = unchanged_task(apply, id, seen_version) else {
        return false;
    };
    let is_pending = task.state == TaskState::Pending && task.desired == Desired::Running;
    if !is_pending || !can_place_tasks(apply) || !can_start_on(apply, node, task) {
        return false;
    }
    let mut task = task.clone();
    assign_to(apply, &mut task, node);
    apply.update_task(task);
    true
}

/// Whether tasks can be placed. While a restore is pending, workers may run tasks that the state does not contain.
fn can_place_tasks(apply: &Apply<'_>) -> bool {
    apply.state.pending_restore().is_none()
}

pub(super) fn assign_to(apply: &mut Apply<'_>, task: &mut Task, node: NodeId) {
    addresses::assign_addresses(apply, task, node);
    task.node = Some(node);
    task.lease = super::task_leases::first_lease(apply.state, task);
    task.units = free_units(apply.state, node, task).unwrap_or_default().into();
    if let Some(lender) = apply.state.lender(task, node) {
        handovers::borrow_from(task, lender);
    }
    task.state = TaskState::Assigned;
    task.error = None;
    task.fencing_token = apply.version;
}

/// Whether the node can start the task now. The service's placement may have changed since the plan was made.
fn can_start_on(apply: &Apply<'_>, id: NodeId, task: &Task) -> bool {
    if apply.state.resumes_on(task) == Some(id) {
        // If the deadline has passed since the plan, the next plan stops the task. No change would report a skipped step.
        let has_deadline = apply.state.resumes_until_ms(task, id).is_some();
        let is_open =
            |node: &Node| node.state == NodeState::Ready && (node.availability != Availability::Drain || has_deadline);
        let can_resume = |node: &Node| apply.state.spec_of(task).is_some_and(|spec| node.inventory.can_resume(spec));
        return apply.state.node(id).is_some_and(|node| is_open(node) && can_resume(node))
            && has_room(apply, id, task)
            && satisfies_placement(apply, id, task);
    }
    fits_on(apply, id, task)
        && (apply.state.has_first_format() || (is_healthy(apply, id, task) && satisfies_placement(apply, id, task)))
}

fn is_healthy(apply: &Apply<'_>, id: NodeId, task: &Task) -> bool {
    let (Some(node), Some(spec)) = (apply.state.node(id), apply.state.spec_of(task)) else { return false };
    node.inventory.can_start(spec, apply.state.format())
        || (node.inventory.can_resume(spec) && apply.state.restarts_on(task) == Some(id))
}

fn satisfies_placement(apply: &Apply<'_>, id: NodeId, task: &Task) -> bool {
    let is_wanted = apply.state.service(task.service).is_some_and(|service| !service.removed);
    let (Some(node), Some(spec)) = (apply.state.node(id), apply.state.spec_of(task)) else { return false };
    let node_use = apply.state.node_use_for(task, id);
    let resumes = apply.state.resumes_on(task) == Some(id) && apply.state.has_mounts_of_last_start(task);
    is_wanted
        && apply.state.awaited_before(task).is_none()
        && apply.state.transfer_holding(task).is_none()
        && (allows_node(spec, node) || (resumes && node.inventory.drivers.contains(&spec.driver)))
        && !apply.state.waits_for_successor(task)
        && apply.state.is_below_limit_per_node(task, id, spec.placement.max_per_node)
        && node_use.tasks < node.inventory.task_limit()
        && apply.state.is_slot_of_node(spec, task.slot, id)
        && node_use.free_units(node, spec).is_some()
        && super::AddressClaims::default().allow(apply.state, node, spec)
        && apply.state.volumes().homes(apply.state, task, spec).iter().all(|home| home.nodes.contains(&id))
}

pub(super) fn free_units(state: &State, node: NodeId, task: &Task) -> Option<Vec<ResourceUnit>> {
    state.node_use_for(task, node).free_units(state.node(node)?, state.spec_of(task)?)
}

/// Whether the node is available and has room. This is checked under every format, so that nothing is allocated
/// twice.
pub(super) fn fits_on(apply: &Apply<'_>, id: NodeId, task: &Task) -> bool {
    let Some(node) = apply.state.node(id) else { return false };
    node.state == NodeState::Ready && node.availability == Availability::Active && has_room(apply, id, task)
}

pub(super) fn has_room(apply: &Apply<'_>, id: NodeId, task: &Task) -> bool {
    let Some(node) = apply.state.node(id) else { return false };
    has_room_beside(apply.state, node, &apply.state.node_use_for(task, id), task)
}

pub(super) fn has_room_beside(state: &State, node: &Node, node_use: &super::NodeUse, task: &Task) -> bool {
    let free = node.inventory.total.minus(node_use.reserved);
    task.reservations.fits_into(free)
        && addresses::can_keep_addresses(state, task)
        && task.units.iter().all(|unit| !node_use.units.contains(unit))
        && task.ports.iter().all(|port| !node_use.ports.contains_key(&(port.host_port, port.protocol)))
}
