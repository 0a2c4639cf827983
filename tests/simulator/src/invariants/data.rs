//! No silent empty start, and one writer: checked when a process starts, against the disks of the machines.
//!
//! The checker does not read the managers' table of volumes. Data exists for it from the moment at which a user could see a task
//! running on it, until a user removes it by name.

use std::collections::BTreeMap;

use goat_core::codec::SAFETY_FORMAT;
use goat_core::model::transfer::{Transfer, TransferChange, TransferPhase};
use goat_core::model::{Mode, Mount, NodeId, ServiceId, Task, TaskId, TaskState, TransferId, Version, volume};
use goat_core::state::change::ChangeSet;
use goat_core::state::command::{Action, Outcome};
use goat_core::state::{State, volumes_of};

use crate::wire::TaskData;
use crate::world::World;

#[derive(Debug, Default)]
pub(crate) struct DataHistory {
    /// Since when each volume or path record has had data on each node.
    written: BTreeMap<String, BTreeMap<NodeId, Version>>,
    /// The replicated clock at the upgrade. Older services may leave their paths behind.
    upgraded_at_ms: Option<u64>,
    /// The version at which each service was removed, unless a restore has brought it back.
    removed_at: BTreeMap<ServiceId, Version>,
    /// For each volume, its last move that has copied it, and the machine whose copy must not be written since.
    copied: BTreeMap<String, (TransferId, usize)>,
}

pub(crate) fn record_copy(world: &mut World, row: &Transfer, source: usize) {
    world.checker.data.copied.extend(row.volumes.iter().map(|name| (name.clone(), (row.id, source))));
}

/// A restore may put a volume where its copy had moved from.
pub(crate) fn record_restore(world: &mut World, name: &str) {
    world.coverage.count("volumes restored");
    world.checker.data.copied.remove(name);
}

/// Records the data that a committed command shows or gives up.
pub(super) fn observe(world: &mut World, action: &Action, outcome: &Outcome, changes: &ChangeSet) {
    let state = &world.checker.committed_state;
    let history = &mut world.checker.data;
    if state.format() < SAFETY_FORMAT || matches!(outcome, Outcome::Refused(_)) {
        return;
    }
    history.upgraded_at_ms.get_or_insert(state.clock_ms());
    for id in &changes.services {
        if state.service(*id).is_none_or(|service| service.removed) {
            history.removed_at.entry(*id).or_insert(state.newest_version());
        } else {
            history.removed_at.remove(id);
        }
    }
    let mut add = |name: String, node: NodeId| {
        history.written.entry(name).or_default().entry(node).or_insert(state.newest_version());
    };
    let started = changes.tasks.iter().filter(|change| change.to == Some(TaskState::Running));
    for task in started.filter_map(|change| state.task(change.task)) {
        volumes_of(state, task).into_iter().zip(task.node.into_iter().cycle()).for_each(|(name, node)| add(name, node));
    }
    match action {
        Action::ReportVolumes { node, found } => {
            let is_of_service = |name: &str| {
                let service = volume::split_path_record(name).and_then(|(_, service)| state.service_by_name(service));
                service.is_some_and(|service| volume::path_mounts(&service.spec).next().is_some())
            };
            found.iter().filter(|found| is_of_service(&found.name)).for_each(|found| add(found.name.clone(), *node));
        }
        Action::RemoveVolume { name, .. } => {
            history.written.remove(name);
            history.copied.remove(name);
        }
        Action::ChangeTransfers(TransferChange::Complete { id, phase: TransferPhase::Copying, .. })
            if state.transfer(*id).is_some_and(|row| row.source().is_some()) =>
        {
            world.coverage.count("volumes moved");
        }
        _ => {}
    }
    history.copied.retain(|_, (id, _)| state.transfer(*id).is_none_or(|row| row.phase != TransferPhase::Failed));
}

/// Checks a task that is about to start with these mounts.
pub(crate) fn check_start(world: &mut World, worker: usize, id: TaskId, data: &TaskData) {
    world.coverage.count("tasks started with data");
    world.coverage.add("tasks started after a rename", u64::from(data.service.ends_with("-renamed")));
    let state = &world.checker.committed_state;
    let machine = &world.machines[worker];
    // A task that was given up in the meantime is about to be stopped.
    let Some(task) = state.task(id).filter(|task| !task.state.is_terminal()) else { return };
    let mut absent = data.stored.iter().filter(|name| !machine.disk.contents.contains_key(*name));
    if let Some(name) = absent.find(|name| world.checker.data.is_expected(state, task, name)) {
        return world.fail(format!("{} starts on w{worker} as {id} without the data of {name}", data.service));
    }
    let is_left = |name: &&String| world.checker.data.copied.get(*name).is_some_and(|(_, source)| *source == worker);
    // A service with a volume on each node uses that of its node, also if a user has moved it before the service existed.
    let follows_volumes = state.spec_of(task).is_some_and(|spec| volume::binding_mounts(spec).next().is_some());
    if let Some(name) = data.stored.iter().find(is_left).filter(|_| follows_volumes) {
        return world
            .fail(format!("{} starts on w{worker} as {id} with the copy of {name} that has moved", data.service));
    }
    let is_rival = |(other_id, other): &(TaskId, &TaskData)| {
        let is_contended = data.is_contended || other.is_contended;
        // A user may let two services write one volume. One that was removed before this task was assigned must have ended.
        let its_service = machine.local_tasks[other_id].service;
        let was_removed = world.checker.data.removed_at.get(&its_service).is_some_and(|at| *at < task.fencing_token);
        (its_service == task.service || was_removed)
            && !is_contended
            && other.exclusive.iter().any(|name| data.exclusive.contains(name))
    };
    // A task that was assigned before its service was scaled down may still start.
    let is_current = state.service(task.service).is_some_and(|service| task.fencing_token > service.version);
    let rival = machine.mounted_data().find(is_rival).filter(|_| is_current).map(|(other, _)| other);
    if let Some(other) = rival {
        let history = super::task_history(world, other);
        world.fail(format!(
            "{} has two writers of {:?} on w{worker}: {id} and {other} ({history})",
            data.service, data.exclusive
        ));
    }
}

impl DataHistory {
    /// Whether the user expects the task to find data under this name.
    fn is_expected(&self, state: &State, task: &Task, name: &str) -> bool {
        let (Some(service), Some(nodes)) = (state.service(task.service), self.written.get(name)) else { return false };
        let spec = &service.spec;
        let mut earlier = nodes.iter().filter(|(_, since)| **since < task.fencing_token).map(|(node, _)| *node);
        // A task of an earlier spec may have a cache that the current spec does not mount, and so says nothing about.
        let is_mounted = |own: &Mount| spec.mounts.iter().any(|mount| mount.source == own.source);
        let is_earlier_cache = state
            .spec_of(task)
            .is_some_and(|own| own.placement.allow_empty_volumes && !own.mounts.iter().any(is_mounted));
        if spec.placement.allow_empty_volumes || is_earlier_cache {
            false
        } else if volume::split_path_record(name).is_some() {
            let is_single = spec.mode == (Mode::Replicated { replicas: 1 })
                && state.spec_of(task).is_some_and(|own| own.mode == spec.mode)
                && task.fencing_token > service.version;
            is_single
                && self.upgraded_at_ms.is_some_and(|at_ms| service.created_at_ms > at_ms)
                && earlier.next().is_some()
        } else {
            let has_one_copy = volume::binding_mounts(spec).next().is_some();
            earlier.any(|node| has_one_copy || Some(node) == task.node)
        }
    }
}
