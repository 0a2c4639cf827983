//! Readopting tasks. A task of a `keep` service becomes `lost` when its node goes down, but it may still be running.
//!
//! From [`SAFETY_FORMAT`] on, a lost task that nothing has replaced is also *resumed* when its node returns, if its slot waits
//! for it or for its result, or if the worker cannot see whether it runs. It is then live as if the node had never been down, until the worker reports its end.

use std::collections::BTreeMap;

use super::apply::{Apply, ApplyResult};
use super::{State, nodes, plan_steps};
use crate::codec::{LIVES_FORMAT, SAFETY_FORMAT};
use crate::model::{
    Cause, Desired, Inventory, Node, NodeId, OnDisconnect, Resources, RestartCondition, Task, TaskId, TaskState,
    Version,
};

/// Registers a node and, if it was down or given up, readopts the tasks that it still runs.
pub(super) fn register_with_tasks(
    apply: &mut Apply<'_>,
    node: NodeId,
    (name, address, labels, inventory): (&str, &str, &BTreeMap<String, String>, &Inventory),
    running: &[TaskId],
    unverified: &[TaskId],
) -> ApplyResult {
    let down_since_ms = apply.state.node(node).and_then(Node::lost_since_ms);
    let is_unknown = apply.state.node(node).is_none();
    let answer = nodes::register_node(apply, node, name, address, labels, inventory)?;
    if let Some(down_since_ms) = down_since_ms {
        readopt_tasks(apply, node, running, unverified, down_since_ms);
    } else if is_unknown && apply.state.format() >= LIVES_FORMAT {
        // Without certificates, a removed node can return with its id. Its lost tasks would be awaited again, and for ever.
        stop_awaited(apply, node);
    }
    Ok(answer)
}

/// Readopts tasks of a node that was down and has registered again. If two of them belong to one slot, the older
/// one is kept.
fn readopt_tasks(apply: &mut Apply<'_>, node: NodeId, running: &[TaskId], unverified: &[TaskId], down_since_ms: u64) {
    let mut oldest_first: Vec<TaskId> = running.to_vec();
    oldest_first.sort_by_key(|id| apply.state.task(*id).map_or(Version(0), |task| task.fencing_token));
    for id in oldest_first {
        if let Some(task) = can_readopt(apply, node, id).cloned() {
            readopt(apply, task, TaskState::Running);
        }
    }
    if apply.state.format() >= SAFETY_FORMAT {
        resume_tasks(apply, node, running, unverified, down_since_ms);
        stop_lost_successors(apply, node, down_since_ms);
        stop_awaited(apply, node);
    }
    fence_lost(apply, node);
}

fn resume_tasks(apply: &mut Apply<'_>, node: NodeId, running: &[TaskId], unverified: &[TaskId], down_since_ms: u64) {
    let lost = apply.state.tasks_of_node(node).filter(|task| task.state == TaskState::Lost && task.handover.is_none());
    for mut task in lost.cloned().collect::<Vec<_>>() {
        let has_room = plan_steps::has_room(apply, node, &task);
        let is_needed = task.lease.is_awaited
            || (has_room && is_result_needed(apply, &task, down_since_ms))
            || (unverified.contains(&task.id) && can_readopt(apply, node, task.id).is_some());
        if !is_needed || apply.state.placed_after(&task).next().is_some() || apply.state.has_lost_its_data(&task) {
            continue;
        }
        if !has_room {
            keep_until_stopped(&mut task);
        }
        // The worker's reports follow, and advance the state.
        let state = if running.contains(&task.id) { TaskState::Running } else { TaskState::Assigned };
        readopt(apply, task, state);
    }
}

/// Lets the slots of returned tasks wait for the end of successors that were lost with them, and may have started.
fn stop_lost_successors(apply: &mut Apply<'_>, node: NodeId, down_since_ms: u64) {
    let state = &*apply.state;
    let has_returned = |incumbent: &Task| incumbent.readopted_version == apply.version;
    let lost = state.tasks_of_node(node).filter(|task| {
        task.state == TaskState::Lost
            && task.finished_at_ms >= Some(down_since_ms)
            && !task.is_held()
            && state.predecessor_of(task).is_some_and(has_returned)
    });
    for mut task in lost.cloned().collect::<Vec<_>>() {
        keep_until_stopped(&mut task);
        revive(apply, task, TaskState::Assigned);
    }
}

/// Lets slots wait for the end of awaited tasks that were not resumed, since they had stood in for a readopted one.
fn stop_awaited(apply: &mut Apply<'_>, node: NodeId) {
    let awaited = apply.state.tasks_of_node(node).filter(|task| apply.state.is_awaited(task));
    for mut task in awaited.cloned().collect::<Vec<_>>() {
        keep_until_stopped(&mut task);
        let incumbent = apply.state.incumbent(task.service, task.slot);
        let Some(readopted) = incumbent.filter(|incumbent| incumbent.readopted_version > Version(0)) else {
            // The readopted task has ended, and its replacement has been waiting for this one.
            readopt(apply, task, TaskState::Assigned);
            continue;
        };
        if let Some(successor) = apply.state.successor_of(readopted).filter(|next| next.state == TaskState::Pending) {
            apply.set_desired(successor.id, Desired::Stopped, Cause::NodeBack);
        }
        revive(apply, task, TaskState::Assigned);
    }
}

/// Takes from a task all that it held. Its slot still has to wait for its end.
fn keep_until_stopped(task: &mut Task) {
    task.reservations = Resources::default();
    (task.ports, task.units, task.addresses) = Default::default();
    task.desired = task.desired.max(Desired::Stopped);
    task.stop_cause.get_or_insert(Cause::NodeBack);
}

/// Whether the task was lost in this outage, and its exit code decides whether its slot runs again.
fn is_result_needed(apply: &Apply<'_>, task: &Task, down_since_ms: u64) -> bool {
    let Some(service) = apply.state.service(task.service).filter(|service| !service.removed) else { return false };
    let is_current = match service.spec.job {
        Some(_) => apply.state.is_run_open_to(task),
        None => task.spec_version == service.spec_version,
    };
    matches!(service.spec.restart.condition, RestartCondition::No | RestartCondition::OnFailure)
        && task.finished_at_ms >= Some(down_since_ms)
        && task.desired == Desired::Running
        && is_current
        && apply.state.can_have_tasks(service, task.slot)
}

/// Fences the node's remaining lost tasks, so that they cannot be readopted later. The worker stops them because
/// they are not assigned to it, but may still report them as running at its next registration.
fn fence_lost(apply: &mut Apply<'_>, node: NodeId) {
    let of_node = apply.state.tasks_of_node(node);
    let left = of_node.filter(|task| task.state == TaskState::Lost && !task.fenced).cloned();
    for mut task in left.collect::<Vec<_>>() {
        task.fenced = true;
        task.lease.is_awaited = false;
        apply.update_task(task);
    }
}

/// Returns the task if it can be readopted: it was lost without being fenced, its slot still needs it with its
/// spec, and its node has room. The worker stops a task that is not readopted, because it is not assigned to it.
fn can_readopt<'a>(apply: &'a Apply<'_>, node: NodeId, id: TaskId) -> Option<&'a Task> {
    let task = apply.state.task(id)?;
    let is_its_own =
        task.node == Some(node) && task.state == TaskState::Lost && !task.fenced && task.handover.is_none();
    let service = apply.state.service(task.service)?;
    let is_wanted = task.desired == Desired::Running
        && !service.removed
        && apply.state.can_have_tasks(service, task.slot)
        && (task.spec_version == service.spec_version || is_before_update(apply.state, task))
        && apply.state.is_run_open_to(task)
        && !apply.state.has_lost_its_data(task)
        && service.spec.on_disconnect() == OnDisconnect::Keep;
    let mut others = apply.state.slot(task.service, task.slot).iter().filter_map(|id| apply.state.task(*id));
    // The slot has completed, or its replacement is even older than this task.
    let is_settled = others.any(|other| match other.state {
        TaskState::Complete => other.attempt > task.attempt,
        state if state.is_terminal() => false,
        _ => other.desired == Desired::Running && (Version(1)..task.fencing_token).contains(&other.fencing_token),
    });
    (is_its_own && is_wanted && !is_settled && plan_steps::fits_on(apply, node, task)).then_some(task)
}

/// Whether an unfinished update has not reached the task's slot, which therefore keeps the task's spec.
fn is_before_update(state: &State, task: &Task) -> bool {
    let has_its_spec = |incumbent: &Task| incumbent.spec_version == task.spec_version;
    state.has_handovers()
        && task.run == 0
        && state.open_revision(task.service).is_some()
        && state.incumbent(task.service, task.slot).is_some_and(has_its_spec)
}

/// Changes a task from `lost` back to a live state. The task becomes the newest of its slot,
/// so that later tasks follow the one that ran last.
fn readopt(apply: &mut Apply<'_>, mut task: Task, state: TaskState) {
    let slot = apply.state.slot(task.service, task.slot).to_vec();
    let newest = slot.last().and_then(|id| apply.state.task(*id)).filter(|newest| newest.id != task.id);
    if let Some(newest) = newest {
        let Some(attempt) = newest.attempt.checked_add(1) else { return };
        (task.attempt, task.previous) = (attempt, Some(newest.id));
    }
    for other in slot.into_iter().filter(|other| *other != task.id) {
        if apply.state.task(other).is_some_and(|other| !other.state.is_terminal()) {
            apply.set_desired(other, Desired::Stopped, Cause::NodeBack);
        }
    }
    task.readopted_version = apply.version;
    revive(apply, task, state);
}

fn revive(apply: &mut Apply<'_>, mut task: Task, state: TaskState) {
    task.state = state;
    if state == TaskState::Running {
        task.started_at_ms.get_or_insert(apply.now_ms);
    }
    if std::mem::take(&mut task.lease.is_awaited) {
        task.error = None;
    }
    task.fenced = false;
    (task.finished_at_ms, task.reason) = (None, None);
    apply.put_task(task, Cause::NodeBack);
}
