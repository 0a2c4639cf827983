//! Keeps a task from starting next to an earlier writer of its data, or an earlier task of its slot, that the managers count
//! as ended.
//!
//! A node that returns after it was given up may still run such a task. It gets the request to stop that task together with the
//! assignment of the successor. The earlier writer may also belong to another service, as after a rename in a Compose file.

use goat_core::model::{Desired, ServiceId, TaskId, template, volume};

use super::Reconciler;
use crate::task::{Assignment, TaskRecord};

/// Whether a task that runs here although it should not has this task's slot, or may have its exclusive data.
pub(super) fn must_wait(reconciler: &Reconciler, task: TaskId) -> bool {
    let Some(assignment) = reconciler.assignment(task) else { return false };
    let has_exclusive_data = assignment.spec.as_ref().is_ok_and(|spec| volume::has_exclusive_data(spec));
    let is_predecessor = |other: &TaskRecord| {
        other.meta.service == assignment.meta.service && (has_exclusive_data || other.meta.slot == assignment.meta.slot)
    };
    stopping(reconciler).any(is_predecessor) || waits_for_other_service(reconciler, task)
}

/// Whether a task of another service still writes this task's exclusive data while it stops.
pub(super) fn waits_for_other_service(reconciler: &Reconciler, task: TaskId) -> bool {
    let Some(assignment) = reconciler.assignment(task) else { return false };
    let service = assignment.meta.service_id;
    exclusive_data(reconciler, assignment).iter().any(|source| {
        let mut others = stopping(reconciler).filter(|other| other.meta.service_id != service);
        // Services that write the data together by design do not delay each other's updates.
        others
            .any(|other| writes(reconciler, other, source) && !has_written_next_to(reconciler, service, other, source))
    })
}

/// Returns the volumes and paths of this node that only the assigned task may write.
pub(super) fn exclusive_data(reconciler: &Reconciler, assignment: &Assignment) -> Vec<String> {
    let Ok(spec) = &assignment.spec else { return Vec::new() };
    let meta = &assignment.meta;
    let node = &reconciler.deps.node;
    let values = template::Values {
        service: (meta.service_id, &meta.service),
        node: (node.identity.node_id(), &node.name),
        task: meta.task,
        slot: meta.slot,
    };
    let sources = volume::exclusive_mounts(spec).map(|mount| template::expand(&mount.source, |it| values.of(it)));
    sources.map(|source| source.trim_end_matches('/').to_owned()).collect()
}

/// Returns the tasks that have not ended, although the managers do not want them.
fn stopping(reconciler: &Reconciler) -> impl Iterator<Item = &TaskRecord> {
    let is_wanted = |task| reconciler.assignment(task).is_some_and(|its| its.desired == Desired::Running);
    let records = reconciler.tracked.values().map(|tracked| &tracked.record);
    records.filter(move |record| !record.state.is_terminal() && !is_wanted(record.meta.task))
}

fn writes(reconciler: &Reconciler, record: &TaskRecord, source: &String) -> bool {
    if !record.exclusive_data.is_empty() {
        return record.exclusive_data.contains(source);
    }
    // An older agent has recorded nothing, and neither has one that lost its journal.
    reconciler.assignment(record.meta.task).is_some_and(|its| exclusive_data(reconciler, its).contains(source))
}

/// Whether a task of the service has had the data while the other task ran.
fn has_written_next_to(reconciler: &Reconciler, service: ServiceId, other: &TaskRecord, source: &String) -> bool {
    let Some(other_start_ms) = other.started_at_ms else { return false };
    reconciler.tracked.values().map(|tracked| &tracked.record).any(|own| {
        let has_overlapped = own.started_at_ms.is_some() && (!own.state.is_terminal() || own.at_ms > other_start_ms);
        own.meta.service_id == service && has_overlapped && writes(reconciler, own, source)
    })
}
