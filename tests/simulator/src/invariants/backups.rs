//! The promises of transfers: the newest backup of some data is not deleted, and a task that a transfer has stopped runs again.
//!
//! The checker knows the data in a backup by the task whose empty start has begun it, and not by the life that managers have named.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::codec::LIVES_FORMAT;
use goat_core::model::backup::Retention;
use goat_core::model::{Availability, Cause, LifeId, NodeState, Task, TaskId, TaskState, TransferId};
use goat_core::state::change::ChangeSet;
use goat_core::volumes::catalogue::{Catalogue, StoredBackup, Wanted};

use crate::script::Bug;
use crate::world::World;

/// The size of a backup of all data.
pub(crate) const WHOLE_BYTES: u64 = 1_000_000;
/// The size of a backup of a volume that its application has wiped.
pub(crate) const WIPED_BYTES: u64 = 100;

/// The backups of each volume, oldest first, with the origin of their data.
#[derive(Debug, Default)]
pub(crate) struct Store {
    backups: BTreeMap<String, Vec<(StoredBackup, TaskId)>>,
    /// The backup that each restore has downloaded.
    downloads: BTreeMap<TransferId, (LifeId, TaskId)>,
    /// The ids of the backups after which a user has confirmed another one of their life. A wiped one may displace those.
    waived: BTreeSet<String>,
}

impl Store {
    pub fn catalogue(&self, volume: &str) -> Catalogue {
        Catalogue(self.backups.get(volume).into_iter().flatten().map(|(backup, _)| backup.clone()).collect())
    }

    /// Returns the life and the origin of the backup that a restore has chosen.
    pub fn download(&mut self, transfer: TransferId, wanted: Wanted<'_>) -> Result<(LifeId, TaskId), String> {
        if !self.downloads.contains_key(&transfer) {
            let id = self.catalogue(wanted.volume).choose(wanted)?.id.clone();
            let found = self.backups[wanted.volume].iter().find(|(backup, _)| backup.id == id);
            self.downloads.extend(found.map(|(backup, origin)| (transfer, (backup.life, *origin))));
        }
        Ok(self.downloads[&transfer])
    }
}

/// Adds a backup. A repeated phase adds none.
pub(crate) fn add(world: &mut World, volume: &str, backup: StoredBackup, origin: TaskId) {
    let backups = world.checker.store.backups.entry(volume.to_owned()).or_default();
    if backups.iter().all(|(other, _)| other.id != backup.id) {
        if backup.is_confirmed {
            let of_life = backups.iter().filter(|(other, _)| other.life == backup.life);
            world.checker.store.waived.extend(of_life.map(|(other, _)| other.id.clone()));
        }
        backups.push((backup, origin));
        world.coverage.count("volumes saved");
    }
}

/// Deletes what the retention does after a backup, and checks that a newer backup has the data of each.
pub(crate) fn apply_retention(world: &mut World, volume: &str, id: &str, retention: Retention) {
    let is_bug = world.has_bug(Bug::BackupsWithoutLives);
    let catalogue = world.checker.store.catalogue(volume);
    let Some(new) = catalogue.0.iter().find(|backup| backup.id == id) else { return };
    let expired = catalogue.expired(new, retention);
    let backups = world.checker.store.backups.entry(volume.to_owned()).or_default();
    let mut lost = None;
    for (index, (backup, origin)) in backups.iter().enumerate().filter(|(_, (backup, _))| expired.contains(&backup)) {
        // The backups of a format without lives were adopted into one life, whatever they have.
        let is_judged = is_bug || backup.life != LifeId::ADOPTED || !backup.is_confirmed;
        let is_waived = world.checker.store.waived.contains(&backup.id);
        let has_heir = backups[index..].iter().any(|(later, later_origin)| {
            let is_as_good = (later.size_bytes, !later.is_doubtful) >= (backup.size_bytes, !backup.is_doubtful);
            later_origin == origin && !expired.contains(&later) && (is_waived || is_as_good)
        });
        if is_judged && !has_heir {
            lost = Some(backup.id.clone());
        }
    }
    backups.retain(|(backup, _)| !expired.contains(&backup));
    world.coverage.add("backups deleted", expired.len() as u64);
    world.coverage.add("small backups", u64::from(catalogue.larger_before(new).is_some()));
    if let Some(lost) = lost {
        world.fail(format!("the backup {id} of {volume} has displaced {lost}, the newest one of its data"));
    }
}

/// Checks that a transfer lets each job finish.
pub(super) fn observe_jobs(world: &mut World, changes: &ChangeSet) {
    let state = &world.checker.committed_state;
    let stopped = changes.tasks.iter().filter_map(|change| state.task(change.task));
    let mut interrupted = stopped.filter(|task| {
        task.stop_cause == Some(Cause::Transfer) && state.spec_of(task).is_some_and(|spec| spec.job.is_some())
    });
    if let Some(task) = interrupted.next().map(|task| task.id).filter(|_| state.format() >= LIVES_FORMAT) {
        world.fail(format!("a transfer has stopped {task}, which belongs to a job"));
    }
}

/// Checks that a pause keeps no task from the node on which a transfer has stopped its slot.
pub(super) fn observe(world: &mut World, changes: &ChangeSet) {
    let state = &world.checker.committed_state;
    let is_kept_away = |task: &&Task| {
        let Some(last) = state
            .slot(task.service, task.slot)
            .iter()
            .rev()
            .filter_map(|id| state.task(*id))
            .find(|it| it.started_at_ms.is_some())
        else {
            return false;
        };
        let node = last.node.and_then(|id| state.node(id));
        task.state == TaskState::Pending
            && task.error.as_deref().is_some_and(|reason| reason.contains("paused"))
            && last.stop_cause == Some(Cause::Transfer)
            && node.is_some_and(|node| node.state == NodeState::Ready && node.availability == Availability::Pause)
            && state.spec_of(task).is_some_and(|spec| {
                let homes = state.volumes().homes(state, task, spec);
                !homes.is_empty() && homes.iter().all(|home| home.nodes.iter().all(|node| Some(*node) == last.node))
            })
    };
    let stuck =
        changes.tasks.iter().filter_map(|change| state.task(change.task)).find(is_kept_away).map(|task| task.id);
    let stopped =
        changes.tasks.iter().filter(|change| change.cause == Cause::Transfer && change.to == Some(TaskState::Running));
    let resumed = stopped.filter(|change| change.from != Some(TaskState::Running)).count();
    world.coverage.add("tasks started after a transfer", resumed as u64);
    if let Some(task) = stuck {
        world.fail(format!("{task} stays pending, since a transfer has stopped its slot on a paused node"));
    }
}
