//! Keeps a release that a user has taken back away from restored files.
//!
//! After a bad migration, the earlier release often cannot start until the data is restored, so its update waits or is paused. A slot
//! keeps its spec until an update reaches it, and the later release would then migrate the restored files again. An update that goes
//! forward is different: it may be the one that has failed, and the release from before it must return.

use super::is_bound_to;
use crate::codec::LIVES_FORMAT;
use crate::model::transfer::{Transfer, TransferPhase, TransferWork};
use crate::model::{Cause, Desired, ServiceSpec, Task, UpdateState, Version};
use crate::state::apply::Apply;
use crate::state::revisions::can_keep_tasks;
use crate::state::{Service, State, updates};

impl State {
    /// Whether an update [goes back](Self::goes_back_from) from the spec of a task.
    pub(crate) fn is_withdrawn(&self, task: &Task) -> bool {
        self.service(task.service).is_some_and(|service| self.goes_back_from(service, task.spec_version))
    }

    /// Whether an unfinished update leads from this spec back to one that has worked before it.
    pub(crate) fn goes_back_from(&self, service: &Service, spec_version: Version) -> bool {
        let Some(spec) = self.spec(service.id, spec_version) else { return false };
        let revisions = self.revisions(service.id);
        let is_unfinished =
            revisions.last().is_some_and(|last| matches!(last.state, UpdateState::Updating | UpdateState::Paused));
        if self.format() < LIVES_FORMAT || !is_unfinished || service.spec.job.is_some() {
            return false;
        }
        // An `apply` of the earlier file gives the same spec another version.
        let has_spec = |version, wanted: &ServiceSpec| {
            self.spec(service.id, version).is_some_and(|other| can_keep_tasks(other, wanted))
        };
        let mut before = revisions.iter().take_while(|it| !has_spec(it.spec_version, spec));
        before.any(|it| it.state == UpdateState::Completed && has_spec(it.spec_version, &service.spec))
    }

    /// Whether a task is [withdrawn](Self::is_withdrawn), and its volume has got other files since it was created.
    pub(crate) fn is_withdrawn_from_its_files(&self, task: &Task) -> bool {
        let has_replaced_files = |row: &Transfer| {
            matches!(row.work, TransferWork::Restore { .. } | TransferWork::Import { .. })
                && row.phase == TransferPhase::Done
                && row.phase_since_ms >= task.created_at_ms
                && is_bound_to(self, task, &row.volumes[0])
        };
        self.transfers.ended.values().any(has_replaced_files) && self.is_withdrawn(task)
    }
}

/// Cancels the withdrawn tasks that wait for the files of a transfer, and lets their updates go on.
pub(super) fn cancel_tasks(apply: &mut Apply<'_>, row: &Transfer) {
    let state = &*apply.state;
    let name = &row.volumes[0];
    let slots = state.services_mounting(name).flat_map(|it| state.slots(it.id).map(|(slot, _)| (it.id, slot)));
    let incumbents = slots.filter_map(|(service, slot)| state.incumbent(service, slot));
    let withdrawn: Vec<Task> =
        incumbents.filter(|task| is_bound_to(state, task, name) && state.is_withdrawn(task)).cloned().collect();
    for task in withdrawn {
        if task.is_wanted() {
            apply.set_desired(task.id, Desired::Stopped, Cause::Update);
        }
        // An update that is not paused is refused, and needs nothing.
        let _ = updates::set_update_paused(apply, task.service, false);
    }
}
