//! Checking single rows of tasks and revisions against the rows that they refer to.

use super::{Rows, has_ended};
use crate::model::{Desired, MAX_REVISIONS, Mode, NodeState, Revision, Task, TaskState, UpdateState, Version};
use crate::state::{Service, State};

/// Returns an inconsistency within the task's row.
pub(super) fn row_problem(task: &Task) -> Option<&'static str> {
    let ended = has_ended(task);
    match task.state {
        _ if ended && task.finished_at_ms.is_none() => Some("has ended but has no finish time"),
        _ if !ended && task.finished_at_ms.is_some() => Some("has a finish time but has not ended"),
        _ if !ended && task.exit_code.is_some() => Some("has an exit code but has not ended"),
        _ if !ended && task.fenced => Some("is fenced but may run"),
        _ if (task.desired == Desired::Running) != task.stop_cause.is_none() => {
            Some("must have a stop cause exactly if it should not run")
        }
        TaskState::Pending if task.node.is_some() => Some("is pending but has a node"),
        TaskState::Lost if task.node.is_none() => Some("is lost but has no node"),
        TaskState::Running if task.started_at_ms.is_none() => Some("is running but has no start time"),
        TaskState::Assigned | TaskState::Preparing | TaskState::Starting | TaskState::Running
            if task.node.is_none() =>
        {
            Some("is assigned but has no node")
        }
        _ if task.node.is_some() != (task.fencing_token > Version(0)) => {
            Some("must have a fencing token exactly if it has a node")
        }
        _ if task.slot == 0 || task.attempt == 0 => Some("has slot or attempt 0; both start at 1"),
        _ => None,
    }
}

/// Returns an inconsistency between the task and its service or node.
pub(super) fn relation_problem(state: &State, rows: &Rows<'_>, task: &Task) -> Option<&'static str> {
    let Some(service) = rows.services.get(&task.service) else {
        return Some("has no service row");
    };
    // After the first format, the planner stops these tasks in bounded plans.
    if service.removed && task.desired == Desired::Running && state.has_first_format() {
        return Some("should run although its service was removed");
    }
    if state.spec_of(task).is_none() {
        return Some("has a spec that does not exist");
    }
    // A rollback restores an earlier spec with its version.
    if task.spec_version > service.spec_version && state.has_first_format() {
        return Some("runs a spec newer than its service's");
    }
    let id = task.node.filter(|_| !has_ended(task))?;
    let is_global = service.spec.mode == Mode::Global && task.desired == Desired::Running;
    match rows.nodes.get(&id) {
        None => Some("may run on a node that does not exist"),
        Some(node) if is_global && node.number != task.slot => Some("of a global service runs in another node's slot"),
        Some(node) if node.state == NodeState::Down => Some("may run on a node that is down"),
        Some(_) => None,
    }
}

pub(super) fn version_problem(state: &State, task: &Task) -> Option<&'static str> {
    let applied = state.newest_version();
    let newest = task.version.max(task.spec_version).max(task.fencing_token).max(task.readopted_version);
    (task.version == Version(0) || newest > applied || task.fencing_token.max(task.readopted_version) > task.version)
        .then_some("has a version newer than the last applied command")
}

pub(super) fn revision_problem(state: &State, service: &Service, revisions: &[Revision]) -> Option<&'static str> {
    let (current, earlier) = revisions.split_last()?;
    let is_open = |revision: &Revision| matches!(revision.state, UpdateState::Updating | UpdateState::Paused);
    match () {
        () if revisions.len() > MAX_REVISIONS => Some("has too many revisions"),
        () if !revisions.is_sorted_by(|a, b| a.number < b.number) => Some("has revisions in the wrong order"),
        () if current.spec_version != service.spec_version => Some("does not run its current revision"),
        () if earlier.iter().any(is_open) => Some("has two updates at the same time"),
        () if revisions.iter().any(|revision| is_open(revision) == revision.finished_at_ms.is_some()) => {
            Some("has a finish time exactly for the wrong revisions")
        }
        () if revisions.iter().any(|revision| state.spec(service.id, revision.spec_version).is_none()) => {
            Some("has a revision without a spec")
        }
        () => None,
    }
}
