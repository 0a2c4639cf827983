//! Passes the images of the assigned tasks to the inventory, which has room for only some of a node's images.
//!
//! An image stays in that set until another one enters it, so that an ordinary change examines no other task.

use goat_core::model::image::listed_reference;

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
