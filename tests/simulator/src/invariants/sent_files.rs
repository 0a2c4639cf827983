//! The managers' part in sent files. The merge into a volume is the worker's, and is not simulated.
//!
//! | promise | check |
//! | --- | --- |
//! | other files need other tasks | a version of a spec always has the same archive, also when a rollback restores it |
//! | a rollback has its files | the archive of each revision in the history is stored, and so is that of each placed task |
//! | files are merged in the update | a node is notified of an update if its task replaces other files, and never in a rollback |

use std::collections::BTreeMap;

use goat_core::model::{ServiceFile, ServiceId, ServiceSpec, Task, TaskState, Version};
use goat_core::state::change::ChangeSet;
use goat_core::state::command::Action;
use goat_core::state::{Service, State};
use goat_core::volumes::node_data::updated_archives;

use crate::coverage::Coverage;
use crate::world::World;

#[derive(Debug, Default)]
pub(super) struct SentHistory {
    /// The archive with which each version of a spec was first seen.
    archives: BTreeMap<(ServiceId, Version), Option<ServiceFile>>,
    /// The current version of each service's spec, and whether a rollback has led to it.
    current: BTreeMap<ServiceId, (Version, bool)>,
}

/// A simulated service has at most one archive.
fn archive_of(spec: &ServiceSpec) -> Option<&ServiceFile> {
    spec.files.iter().find(|file| file.is_archive)
}

/// Checks the rows that a committed command has changed.
pub(super) fn check(world: &mut World, action: &Action, changes: &ChangeSet) -> Option<String> {
    let (history, state) = (&mut world.checker.sent_files, &world.checker.committed_state);
    for service in changes.services.iter().filter_map(|id| state.service(*id)) {
        if let Some(problem) = history.follow(service, action).or_else(|| check_revisions(state, service)) {
            return Some(problem);
        }
    }
    if changes.objects.iter().any(|change| change.is_removed)
        && let Some(problem) = state.services().find_map(|service| check_revisions(state, service))
    {
        return Some(problem);
    }
    let mut placed = changes.tasks.iter().filter(|it| it.to == Some(TaskState::Assigned) && it.from != it.to);
    placed.find_map(|change| history.check_task(state, state.task(change.task)?, &mut world.coverage))
}

fn check_revisions(state: &State, service: &Service) -> Option<String> {
    state.revisions(service.id).iter().find_map(|revision| {
        let archive = archive_of(state.spec(service.id, revision.spec_version)?)?;
        let is_gone = state.file(archive.kind, &archive.name).is_none();
        is_gone
            .then(|| format!("revision {} of {} lacks its files {}", revision.number, service.spec.name, archive.name))
    })
}

impl SentHistory {
    fn follow(&mut self, service: &Service, action: &Action) -> Option<String> {
        if self.current.get(&service.id).is_none_or(|(version, _)| *version != service.spec_version) {
            let is_rollback = matches!(action, Action::RollBackService { .. } | Action::Plan { .. });
            self.current.insert(service.id, (service.spec_version, is_rollback));
        }
        let archive = archive_of(&service.spec);
        let first = self.archives.entry((service.id, service.spec_version)).or_insert_with(|| archive.cloned());
        (first.as_ref() != archive)
            .then(|| format!("{} has the files {archive:?}, but keeps the tasks with {first:?}", service.spec.name))
    }

    fn check_task(&self, state: &State, task: &Task, coverage: &mut Coverage) -> Option<String> {
        let archive = archive_of(state.spec_of(task)?)?;
        coverage.count("tasks placed with sent files");
        if state.file(archive.kind, &archive.name).is_none() {
            return Some(format!("task {} is placed without its files {}", task.id, archive.name));
        }
        let (version, is_rollback) = *self.current.get(&task.service)?;
        coverage.add("sent files rolled back", u64::from(is_rollback));
        let is_update = version == task.spec_version && !is_rollback && replaces_files(state, task, archive)?;
        coverage.add("sent files updated", u64::from(is_update));
        let told = updated_archives(state, task);
        (told.contains(&archive.target) != is_update).then(|| {
            format!("the node of task {} is wrongly told that an update changes the files at {told:?}", task.id)
        })
    }
}

/// Whether the slot runs with other files at the archive's target. `None` if nothing runs, or if the tasks since then disagree.
fn replaces_files(state: &State, task: &Task, archive: &ServiceFile) -> Option<bool> {
    let of_slot = state.slot(task.service, task.slot).iter().filter_map(|id| state.task(*id));
    let started = of_slot.skip_while(|it| it.state != TaskState::Running).filter(|it| it.started_at_ms.is_some());
    let mut answers = started.map(|other| {
        let earlier = state.spec_of(other).and_then(|spec| archive_of(spec));
        earlier.is_some_and(|earlier| earlier.target == archive.target && earlier.name != archive.name)
    });
    let first = answers.next()?;
    answers.all(|answer| answer == first).then_some(first)
}
