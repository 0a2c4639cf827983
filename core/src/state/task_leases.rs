//! Applying changes of the [leases of single tasks](crate::model::task_lease).

use super::State;
use super::apply::{Apply, ApplyResult};
use super::command::{Answer, LeaseConfirmation};
use super::nodes;
use crate::codec::SAFETY_FORMAT;
use crate::model::{Mode, NodeId, OnDisconnect, Task, TaskId, TaskLease};

impl State {
    /// Whether a live task must be fenced before its slot may be given to another node.
    pub fn is_leased(&self, task: &Task) -> bool {
        task.lease.policy.is_leased() || self.spec_of(task).is_some_and(|spec| spec.on_disconnect().is_leased())
    }

    /// Returns the node's live tasks that may be replaced elsewhere while its lease lasts. Both tasks of a handover are
    /// left to the node's `down`, which loses them together.
    pub fn movable_without_fence(&self, node: NodeId) -> impl Iterator<Item = &Task> {
        self.tasks_of_node(node).filter(|task| {
            !task.state.is_terminal()
                && !self.is_leased(task)
                && !self.promised_policy(task).is_leased()
                && task.handover.is_none()
                && self.successor_of(task).is_none()
                && self.spec_of(task).is_some_and(|spec| spec.mode != Mode::Global)
        })
    }
}

/// Returns the lease of a task that has just got its node. The worker starts the task under it.
pub(super) fn first_lease(state: &State, task: &Task) -> TaskLease {
    let node = task.node.and_then(|node| state.node(node)).filter(|_| state.format() >= SAFETY_FORMAT);
    let (Some(node), Some(spec)) = (node, state.spec_of(task)) else { return TaskLease::default() };
    let policy = state.wanted_policy(task, node);
    let confirmed = if node.has_task_leases() { policy } else { policy.weaker(spec.on_disconnect()) };
    TaskLease { policy, confirmed, is_awaited: false }
}

/// Records the leases of existing tasks when the cluster begins to use [`SAFETY_FORMAT`]. They follow their specs.
pub(super) fn record_existing(apply: &mut Apply<'_>) {
    let state = &*apply.state;
    let leased = state.tasks().filter(|task| task.holds_resources()).filter_map(|task| {
        let policy = state.spec_of(task)?.on_disconnect();
        // The worker of a task whose service has changed may still follow an earlier policy. The new row reaches it.
        let may_be_outdated = state.service(task.service)?.version > task.fencing_token;
        (policy.is_leased() || may_be_outdated).then(|| Task { lease: TaskLease::confirmed(policy), ..task.clone() })
    });
    for task in leased.collect::<Vec<_>>() {
        apply.update_task(task);
    }
}

pub(super) fn set_policy(apply: &mut Apply<'_>, id: TaskId, policy: OnDisconnect) -> bool {
    let task = apply.state.task(id).filter(|task| task.holds_resources() && task.lease.policy != policy);
    let Some(task) = task.filter(|_| apply.state.format() >= SAFETY_FORMAT) else { return false };
    let lease = TaskLease { policy, confirmed: task.lease.confirmed.weaker(policy), is_awaited: false };
    apply.update_task(Task { lease, ..task.clone() });
    true
}

pub(super) fn confirm(apply: &mut Apply<'_>, node: NodeId, confirmations: &[LeaseConfirmation]) -> ApplyResult {
    let row = apply.node(node)?.clone();
    let mut applied = 0;
    for confirmation in confirmations {
        if let Some(task) = confirmed_task(apply.state, node, *confirmation) {
            apply.update_task(Task { lease: TaskLease::confirmed(task.lease.policy), ..task.clone() });
            applied += 1;
        }
    }
    if applied > 0 {
        // A `Down` that the leader decided before has not waited for these leases. The new version makes it stale.
        nodes::put_node(apply, row);
    }
    Ok(Answer::Counted { applied, stale: confirmations.len() as u32 - applied })
}

/// Returns the task if the confirmation is about its current assignment, and is still needed.
pub fn confirmed_task(state: &State, node: NodeId, confirmation: LeaseConfirmation) -> Option<&Task> {
    state.task(confirmation.task).filter(|task| {
        task.node == Some(node)
            && task.version == confirmation.seen_version
            && task.holds_resources()
            && task.lease.is_unconfirmed()
    })
}
