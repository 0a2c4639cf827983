//! Taking over what the previous agent left.
//!
//! Replaces tasks after the worker was started with another address. The published ports of running tasks stay bound to
//! the former address, where nobody reaches them any more.

use std::net::IpAddr;

use goat_core::model::Driver;
use tracing::{info, warn};

use super::super::adopt::Adoption;
use super::super::desired_action::DesiredAction;
use super::super::plan::StopReason;
use super::{Reconciler, containers};
use crate::task::{Exit, StartRequest, TaskRecord};

impl Reconciler {
    pub(super) fn adopt_task(&mut self, adoption: Adoption) {
        match adoption {
            Adoption::KeepEnded(record) => self.track_ended(record),
            Adoption::Supervise(record) => {
                info!(
                    task_id = %record.meta.task,
                    service = record.meta.service,
                    container_id = record.container_id,
                    "adopted a running task",
                );
                self.spawn_actor(record, None);
            }
            Adoption::RecordExit(record, exit) => self.record_exit(record, exit.unwrap_or_else(Exit::unknown)),
            Adoption::RecordLost(record) => self.record_exit(record, containers::container_lost()),
            Adoption::RemoveUnstarted(observed) => self.remove_stray(observed),
            Adoption::StopRestarted(record, observed) => {
                self.track_ended(record);
                self.stop_restarted(observed.meta, observed.container_id);
            }
            Adoption::StopCopy(observed) => self.stop_copy(observed.meta, observed.container_id),
        }
    }

    /// Follows up on a task that ended while no agent ran.
    fn record_exit(&mut self, record: TaskRecord, exit: Exit) {
        let task = record.meta.task;
        self.spawn_actor(record, None);
        if let Some(tracked) = self.tracked.get(&task) {
            tracked.send_exit(exit);
        }
    }

    /// Stops the tasks whose published ports are bound to a former address; the managers replace them, on this worker or
    /// another. Must only be called when managers have sent all assignments, since otherwise nothing replaces a task.
    pub(super) fn replace_unreachable(&mut self) {
        let address = self.deps.address;
        let is_unreachable = |at: IpAddr| at != address;
        for tracked in self.tracked.values().filter(|tracked| tracked.record.published_at.is_some_and(is_unreachable)) {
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
}

/// Returns the worker's address if the task depends on it. A process listens at that address even without published
/// ports, and its health check connects there.
pub(super) fn published_at(request: &StartRequest) -> Option<IpAddr> {
    let is_probed_there = request.meta.driver == Driver::Process && request.meta.health.is_some();
    (!request.spec.ports.is_empty() || is_probed_there).then_some(request.address)
}
