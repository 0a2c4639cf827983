//! Passes the images of the assigned tasks to the inventory, which has room for only some of a node's images.
//!
//! An image stays in that set until another one enters it, so that an ordinary change examines no other task.

use goat_core::model::TaskId;
use goat_core::model::image::{listed_reference, may_be_id};

use super::Reconciler;
use crate::task::Assignment;

fn image_of(assignment: &Assignment) -> Option<String> {
    Some(listed_reference(&assignment.spec.as_ref().ok()?.image_reference()))
}

pub(super) fn has_new(reconciler: &Reconciler, assignments: &[Assignment]) -> bool {
    let health = reconciler.deps.outputs.health.borrow();
    assignments.iter().filter_map(image_of).any(|image| !health.used_images.contains(&image))
}

pub(super) fn report(reconciler: &Reconciler) {
    let used = reconciler.assigned.iter().flatten().filter_map(|(_, assignment)| image_of(assignment)).collect();
    reconciler.deps.outputs.health.send_modify(|health| health.used_images = used);
}

/// The inventory learns the volumes of an image that is named by its id only from a running container.
pub(super) fn list_again_after_start(reconciler: &Reconciler, task: TaskId) {
    let spec = reconciler.assignment(task).and_then(|assignment| assignment.spec.as_ref().ok());
    if spec.is_some_and(|spec| may_be_id(&spec.image)) {
        reconciler.deps.outputs.health.send_modify(|health| health.images_version += 1);
    }
}
