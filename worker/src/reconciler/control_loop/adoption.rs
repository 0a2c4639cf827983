//! Taking over what the previous agent left.
//!
//! Replaces tasks after the worker was started with another address. The published ports of running tasks stay bound to
//! the former address, where nobody reaches them any more.

use std::net::IpAddr;
use std::time::Instant;

use goat_core::agent::plan::StopReason;
use goat_core::model::Driver;
use tracing::{info, warn};

use super::super::adopt::Adoption;
use super::super::desired_action::DesiredAction;
use super::containers::{self, detect_missed_exits, remove_stray, stop_copy, stop_restarted};
use super::{Reconciler, outage};
use crate::reconciler::adopt;
use crate::runtime::{ObservedState, ObservedTask};
use crate::task::{Exit, StartRequest, TaskRecord};

pub(super) fn adopt_task(reconciler: &mut Reconciler, adoption: Adoption) {
    match adoption {
        Adoption::KeepEnded(record) => reconciler.track_ended(record),
        Adoption::Supervise(record) => {
            info!(
                task_id = %record.meta.task,
                service = record.meta.service,
                container_id = record.container_id,
                "adopted a running task",
            );
            reconciler.spawn_actor(record, None);
        }
        Adoption::RecordExit(record, exit) => record_exit(reconciler, record, exit.unwrap_or_else(Exit::unknown)),
        Adoption::RecordLost(record) => record_exit(reconciler, record, containers::container_lost()),
        Adoption::RemoveUnstarted(observed) => containers::remove_stray(reconciler, observed),
        Adoption::StopRestarted(record, observed) => {
            reconciler.track_ended(record);
            containers::stop_restarted(reconciler, observed.meta, observed.container_id);
        }
        Adoption::StopCopy(observed) => containers::stop_copy(reconciler, observed.meta, observed.container_id),
    }
}

/// Follows up on a task that ended while no agent ran.
fn record_exit(reconciler: &mut Reconciler, record: TaskRecord, exit: Exit) {
    let task = record.meta.task;
    reconciler.spawn_actor(record, None);
    if let Some(tracked) = reconciler.tracked.get(&task) {
        tracked.send_exit(exit);
    }
}

/// Stops the tasks whose published ports are bound to a former address; the managers replace them, on this worker or
/// another. Must only be called when managers have sent all assignments, since otherwise nothing replaces a task.
pub(super) fn replace_unreachable(reconciler: &mut Reconciler) {
    let address = reconciler.deps.node.address;
    let is_unreachable = |at: IpAddr| at != address;
    for tracked in reconciler.tracked.values().filter(|tracked| tracked.record.published_at.is_some_and(is_unreachable))
    {
        let Some(actor) = &tracked.actor else { continue };
        let meta = &tracked.record.meta;
        if *actor.desired_action.borrow() == DesiredAction::Run {
            warn!(
                task_id = %meta.task,
                service = meta.service,
                published_at = ?tracked.record.published_at,
                %address,
                "the worker's address has changed: replacing a task with published ports"
            );
            let stop = DesiredAction::Stop { reason: StopReason::AddressChanged, grace_ms: meta.stop_grace_ms };
            actor.desired_action.send_replace(stop);
        }
    }
}

/// Returns the worker's address if the task depends on it. A process listens at that address even without published
/// ports, and its health check connects there.
pub(super) fn published_at(request: &StartRequest) -> Option<IpAddr> {
    let is_probed_there = request.meta.driver == Driver::Process && request.meta.health.is_some();
    (!request.spec.host_ports().is_empty() || is_probed_there).then_some(request.address)
}

/// Compares a listing with the tracked tasks, since events may have been missed.
pub(super) fn resync(reconciler: &mut Reconciler, driver: Driver, requested_at: Instant, observed: Vec<ObservedTask>) {
    let ids = reconciler.tracked.iter().map(|(task, tracked)| (*task, tracked.record.container_id.clone())).collect();
    let (observed, copies) = adopt::separate_copies(observed, &ids);
    for copy in copies {
        stop_copy(reconciler, copy.meta, copy.container_id);
    }
    detect_missed_exits(reconciler, driver, requested_at, &observed);
    reconciler.tombstones.expire(requested_at);
    for (task, stray) in observed {
        if let Some(tracked) = reconciler.tracked.get(&task)
            && tracked.ended_at.is_some_and(|ended_at| ended_at < requested_at)
            && stray.is_running()
            && !outage::is_late_start(reconciler, &stray, requested_at)
        {
            stop_restarted(reconciler, stray.meta, stray.container_id);
            continue;
        }
        let was_removed_since = reconciler.tombstones.was_added_since(task, requested_at);
        let (is_known, is_late_start) =
            (reconciler.tracked.contains_key(&task), outage::is_late_start(reconciler, &stray, requested_at));
        if !is_late_start && (is_known || reconciler.assignment(task).is_some() || was_removed_since) {
            continue;
        }
        match stray.state {
            _ if is_late_start => remove_stray(reconciler, stray),
            ObservedState::Created => remove_stray(reconciler, stray),
            // The labels say that the task is this node's, but it is not tracked: treat it as an agent does at
            // startup.
            _ => {
                for adoption in adopt::adopt(Vec::new(), Some(vec![stray])) {
                    adopt_task(reconciler, adoption);
                }
            }
        }
    }
}
