//! Keeps a release that a user has taken back away from restored files.
//!
//! After a bad migration, the earlier release often cannot start until the data is restored, so its update waits or is paused. A slot
//! keeps its spec until an update reaches it, and the later release would then migrate the restored files again. An update that goes
//! forward is different: it may be the one that has failed, and the release from before it must return.

use crate::codec::LIVES_FORMAT;
use crate::model::transfer::{Transfer, TransferPhase, TransferWork};
use crate::model::{Cause, Desired, Mode, NodeId, ServiceSpec, Task, TaskState, UpdateState, Version, volume};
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

    /// Whether an unfinished update goes back from the last spec that has worked.
    pub(crate) fn goes_back(&self, service: &Service) -> bool {
        self.previous_revision(service.id).is_some_and(|previous| self.goes_back_from(service, previous.spec_version))
    }

    /// Whether a task is [withdrawn](Self::is_withdrawn), and its volume has got other files since it was created.
    pub(crate) fn is_withdrawn_from_its_files(&self, task: &Task) -> bool {
        let has_replaced_files = |row: &Transfer| {
            matches!(row.work, TransferWork::Restore { .. } | TransferWork::Import { .. })
                && row.phase == TransferPhase::Done
                && row.phase_since_ms >= task.created_at_ms
                && self.gets_files(task, &row.volumes[0], row.node)
        };
        self.transfers.ended.values().any(has_replaced_files) && self.is_withdrawn(task)
    }

    /// Whether a task could write the files that a volume gets on a node. That of a global service does so only on that node.
    fn gets_files(&self, task: &Task, name: &str, node: NodeId) -> bool {
        let Some(spec) = self.spec_of(task) else { return false };
        let is_there = task.node.is_none_or(|own| own == node) && self.is_slot_of_node(spec, task.slot, node);
        volume::local_mounts(spec).filter(|mount| !mount.read_only).any(|mount| {
            match volume::binding_mounts(spec).any(|binding| binding == mount) {
                true => volume::name_of(mount, spec, task, None) == name,
                false => is_there && volume::may_be_named(mount, spec, name),
            }
        })
    }

    /// Returns the newest task of each slot of a service that [gets the files](Self::gets_files).
    fn tasks_with_files(&self, service: &Service, name: &str, node: NodeId) -> Vec<&Task> {
        let incumbents = self.slots(service.id).filter_map(|(slot, _)| self.incumbent(service.id, slot));
        incumbents.filter(|task| self.gets_files(task, name, node)).collect()
    }

    /// Refuses to stop a withdrawn release that serves, while the earlier one cannot be placed or prepared.
    pub(crate) fn check_earlier_release(&self, name: &str, node: NodeId) -> Result<(), String> {
        for service in self.services_mounting(name) {
            let tasks = self.tasks_with_files(service, name, node);
            let is_serving = tasks.iter().any(|task| task.is_ready() && self.is_withdrawn(task));
            if let Some(problem) = self.obstacle_to_update(service).filter(|_| is_serving) {
                return Err(format!(
                    "{0} is going back to an earlier release, which cannot start: {problem}; to keep the later release away from the new \
                     files, run `goatctl service scale {0} 0` first; to stay with it, run `goatctl service rollback {0}` first",
                    service.spec.name
                ));
            }
        }
        Ok(())
    }

    /// Returns why the last task of an update has not got as far as its program.
    fn obstacle_to_update(&self, service: &Service) -> Option<&str> {
        let since_ms = self.revisions(service.id).last()?.created_at_ms;
        let is_of_update = |task: &&Task| task.spec_version == service.spec_version && task.created_at_ms >= since_ms;
        let attempts = self.tasks_of_service(service.id).filter(is_of_update);
        let last = attempts.filter(|task| task.error.is_some() || task.started_at_ms.is_some());
        let last = last.max_by_key(|task| (task.created_at_ms, task.attempt))?;
        let has_no_container =
            last.state == TaskState::Failed && last.started_at_ms.is_none() && last.exit_code.is_none();
        last.error.as_deref().filter(|_| last.node.is_none() || has_no_container)
    }

    /// Returns a service whose release from before an unfinished update starts on the files of a transfer, now or with a scale-up.
    pub(crate) fn service_behind_its_update<'a>(&'a self, row: &'a Transfer) -> Option<&'a Service> {
        let name = &row.volumes[0];
        self.services_mounting(name).find(|service| {
            let mut tasks = self.tasks_with_files(service, name, row.node);
            tasks.retain(|task| task.is_wanted());
            let is_paused = self.revisions(service.id).last().is_some_and(|last| last.state == UpdateState::Paused);
            let is_stopped = service.spec.replicas() == 0 && service.spec.mode != Mode::Global;
            let is_outdated = |task: &&Task| task.spec_version != service.spec_version && !self.is_withdrawn(task);
            tasks.iter().any(is_outdated) || (is_stopped && is_paused && !self.goes_back(service))
        })
    }
}

/// Cancels the withdrawn tasks that wait for the files of a transfer, and lets the updates that go back continue.
pub(super) fn cancel_tasks(apply: &mut Apply<'_>, row: &Transfer) {
    let name = &row.volumes[0];
    for service in apply.state.services_mounting(name).cloned().collect::<Vec<_>>() {
        let state = &*apply.state;
        let tasks = state.tasks_with_files(&service, name, row.node);
        let withdrawn =
            Vec::from_iter(tasks.iter().filter(|it| it.is_wanted() && state.is_withdrawn(it)).map(|it| it.id));
        // The earlier release may have failed with the earlier files. A step that has failed waits for a user.
        let continues = !tasks.is_empty() && state.goes_back(&service) && !service.spec.runs_once();
        for id in withdrawn {
            apply.set_desired(id, Desired::Stopped, Cause::Update);
        }
        if continues {
            // An update that is not paused is refused, and needs nothing.
            let _ = updates::set_update_paused(apply, service.id, false);
        }
    }
}
