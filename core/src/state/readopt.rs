//! Readopting tasks. A task of a `keep` service becomes `lost` when its node goes down, but it may still be running.

use std::collections::BTreeMap;

use super::apply::{Apply, ApplyResult};
use super::{nodes, plan_steps};
use crate::model::{Cause, Desired, Inventory, NodeId, OnDisconnect, Task, TaskId, TaskState, Version};

/// Registers a node and, if it was down, readopts the tasks that it still runs.
pub(super) fn register_with_tasks(
    apply: &mut Apply<'_>,
    node: NodeId,
    (name, address, labels, inventory): (&str, &str, &BTreeMap<String, String>, &Inventory),
    running: &[TaskId],
) -> ApplyResult {
    let was_down = nodes::is_down(apply, node);
    let answer = nodes::register_node(apply, node, name, address, labels, inventory)?;
    if was_down {
        readopt_tasks(apply, node, running);
    }
    Ok(answer)
}

/// Readopts tasks of a node that was down and has registered again. If two of them belong to one slot, the older
/// one is kept.
fn readopt_tasks(apply: &mut Apply<'_>, node: NodeId, running: &[TaskId]) {
    let mut oldest_first: Vec<TaskId> = running.to_vec();
    oldest_first.sort_by_key(|id| apply.state.task(*id).map_or(Version(0), |task| task.fencing_token));
    for id in oldest_first {
        if let Some(task) = can_readopt(apply, node, id).cloned() {
            readopt(apply, task);
        }
    }
    fence_lost(apply, node);
}

/// Fences the node's remaining lost tasks, so that they cannot be readopted later. The worker stops them because
/// they are not assigned to it, but may still report them as running at its next registration.
fn fence_lost(apply: &mut Apply<'_>, node: NodeId) {
    let of_node = apply.state.tasks_of_node(node);
    let left = of_node.filter(|task| task.state == TaskState::Lost && !task.fenced).cloned();
    for mut task in left.collect::<Vec<_>>() {
        task.fenced = true;
        let cause = task.cause;
        apply.put_task(task, cause);
    }
}

/// Returns the task if it can be readopted: it was lost without being fenced, its slot still needs it with the same
/// spec, and its node has room. The worker stops a task that is not readopted, because it is not assigned to it.
fn can_readopt<'a>(apply: &'a Apply<'_>, node: NodeId, id: TaskId) -> Option<&'a Task> {
    let task = apply.state.task(id)?;
    let is_its_own = task.node == Some(node) && task.state == TaskState::Lost && !task.fenced;
    let service = apply.state.service(task.service)?;
    let is_wanted = task.desired == Desired::Running
        && !service.removed
        && apply.state.requires_slot(service, task.slot)
        && task.spec_version == service.spec_version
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

/// Changes a task from `lost` back to `running`, the only such transition. The task becomes the newest of its slot,
/// so that later tasks follow the one that ran last.
fn readopt(apply: &mut Apply<'_>, mut task: Task) {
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
    task.state = TaskState::Running;
    task.started_at_ms.get_or_insert(apply.now_ms);
    (task.finished_at_ms, task.reason) = (None, None);
    task.readopted_version = apply.version;
    apply.put_task(task, Cause::NodeBack);
}
