//! Keeps a task from starting next to an earlier writer of its data, or an earlier task of its slot, that the managers count
//! as ended.
//!
//! A node that returns after it was given up may still run such a task. It gets the request to stop that task together with the
//! assignment of the successor.

use goat_core::model::{Desired, TaskId, volume};

use super::Reconciler;

/// Whether a task of a service with the same name runs here although it should not, and has the same slot or may have this task's
/// exclusive data.
pub(super) fn must_wait(reconciler: &Reconciler, task: TaskId) -> bool {
    let Some(assignment) = reconciler.assignment(task) else { return false };
    let is_wanted = |task| reconciler.assignment(task).is_some_and(|its| its.desired == Desired::Running);
    let mut live =
        reconciler.tracked.values().filter(|other| !other.record.state.is_terminal()).map(|other| &other.record.meta);
    let has_exclusive_data = assignment.spec.as_ref().is_ok_and(|spec| volume::has_exclusive_data(spec));
    live.any(|other| {
        other.service == assignment.meta.service
            && (has_exclusive_data || other.slot == assignment.meta.slot)
            && !is_wanted(other.task)
    })
}
