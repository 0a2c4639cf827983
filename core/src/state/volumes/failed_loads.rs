//! Keeps steps and jobs away from the data that a failed load has left, until it is replaced or confirmed. What a user starts by
//! hand after the failure is not held up, since it may be the repair. Nor is what the next load needs.

use super::may_write;
use crate::model::Task;
use crate::model::transfer::{Transfer, TransferKind, TransferPhase};
use crate::state::{Service, State, volumes_of};

impl State {
    /// Returns the load whose incomplete data keeps the task of a step or a job from starting.
    pub(crate) fn failed_load_before(&self, task: &Task) -> Option<&Transfer> {
        let spec = self.spec_of(task).filter(|spec| spec.runs_once())?;
        let service = self.service(task.service)?;
        let names = volumes_of(self, task);
        self.transfers.ended.values().find(|load| {
            let name = &load.volumes[0];
            if !names.contains(name) || !self.has_left_incomplete_data(load) {
                return false;
            }
            // The load of a side dump has not failed, and fails no run.
            if spec.job.is_some() && load.error.is_none() {
                return false;
            }
            let has_waited = task.created_at_ms < load.phase_since_ms;
            has_waited
                || (may_write(spec, name)
                    && !self.is_started_by_hand(service, task, load.phase_since_ms)
                    && !self.is_needed_to_load(service, name))
        })
    }

    /// Whether a transfer is a load whose incomplete data is in use, and no user has confirmed that. Its row must stay.
    pub(super) fn has_left_incomplete_data(&self, load: &Transfer) -> bool {
        if load.work.kind() != TransferKind::Load {
            return false;
        }
        // Only a load that has broken off, or that of a side dump, begins a life.
        let (name, life) = (&load.volumes[0], Some(load.new_life()));
        if !self.volumes.copies(name.clone()).any(|copy| !copy.is_spare && copy.life == life) {
            return false;
        }
        let is_saved = self.backups_of(name).is_some_and(|row| row.life_in_any_store() == life);
        // The settings of backups may be about another store, or forgotten.
        let confirms = |row: &Transfer| {
            row.is_confirmed
                && row.work.kind() == TransferKind::Backup
                && row.phase == TransferPhase::Done
                && row.volumes == load.volumes
                && row.started_at_ms >= load.phase_since_ms
        };
        !is_saved && !self.transfers.ended.values().any(confirms)
    }

    /// Whether a task that was created since a time is due to a restart, a `job run`, or a new service outside of stacks.
    fn is_started_by_hand(&self, service: &Service, task: &Task, since_ms: u64) -> bool {
        let is_new = service.created_at_ms >= since_ms && service.spec.stack().is_none();
        let is_requested = is_new || self.is_restarted(service, since_ms);
        if let Some(run) = self.runs(service.id).iter().find(|run| run.number == task.run) {
            let follows_change = run.version == run.spec_version;
            return run.due_at_ms.is_none() && run.started_at_ms >= since_ms && (is_requested || !follows_change);
        }
        // This also lets a sidecar that runs already be replaced.
        let previous = task.previous.and_then(|id| self.task(id));
        is_requested || previous.is_some_and(|previous| previous.spec_version == task.spec_version)
    }

    /// Whether the last revision was made since a time, and changes nothing.
    fn is_restarted(&self, service: &Service, since_ms: u64) -> bool {
        let [.., earlier, last] = self.revisions(service.id) else { return false };
        last.created_at_ms >= since_ms
            && last.restores.is_none()
            && self.spec(service.id, earlier.spec_version) == Some(&service.spec)
    }

    /// Whether no server could run a load before this service has started: it may be that server itself, or a step of it.
    fn is_needed_to_load(&self, service: &Service, volume: &str) -> bool {
        let is_server = |it: &&Service| !it.removed && !it.spec.runs_once() && may_write(&it.spec, volume);
        let servers: Vec<&Service> = self.services_mounting(volume).filter(is_server).collect();
        // Ended tasks count, so that the crash of a server starts no migration.
        if servers.iter().any(|it| self.tasks_of_service(it.id).any(|task| task.node.is_some())) {
            return false;
        }
        servers.is_empty() || servers.iter().any(|it| it.spec.placement.after.contains(&service.spec.name))
    }
}
