//! Makes tasks follow the policy of their assignments while no manager answers, and confirms it to the leader.

use goat_core::agent::plan::LeaseStatus;
use goat_core::agent::task_lease::may_change_policy;
use goat_core::model::TaskId;
use tracing::warn;

use super::Reconciler;

/// Applies the policy of a task's assignment. The watchdog knows the policy before the leader gets the confirmation.
pub(super) fn follow_assignment(reconciler: &mut Reconciler, task: TaskId, lease: LeaseStatus, has_watchdog: bool) {
    let Some(assignment) = reconciler.assigned.as_mut().and_then(|assigned| assigned.get_mut(&task)) else { return };
    let record = reconciler.tracked.get(&task).map(|tracked| &tracked.record);
    if record.is_some_and(|record| record.state.is_terminal()) {
        return;
    }
    let fence = &reconciler.deps.fencing.fence;
    let meta = record.map_or(&assignment.meta, |record| &record.meta);
    // Managers that send no policy assume that of the spec, and may remember that of the task's start.
    let policy = assignment.lease_policy.unwrap_or(assignment.meta.on_disconnect.stricter(meta.on_disconnect));
    if record.is_some() && !may_change_policy(fence.policy_of(meta), policy, lease, has_watchdog) {
        return;
    }
    let started = record.filter(|record| record.was_started());
    let container_id = started.map(|record| record.container_id.as_deref().unwrap_or_default());
    if let Err(error) = fence.set_policy(meta, policy, container_id) {
        return warn!(task_id = %task, %error, "a task's on-disconnect policy could not be saved for the watchdog");
    }
    if let Some(record) = record
        && let Some(version) = assignment.unconfirmed_version.take()
    {
        reconciler.deps.outputs.outbox.push_confirmation(record, version);
    }
}
