//! The volumes and paths on a machine. They outlive tasks, agents and identities. Every task that runs writes data.

use std::collections::BTreeMap;

use goat_core::model::volume::{self, FoundVolume};
use goat_core::model::{Desired, LifeId, NodeId, TaskId, Version};
use goat_core::state::command::Action;
use goat_core::state::is_new_volume;

use super::{Machine, session};
use crate::faults::DataFault;
use crate::invariants;
use crate::wire::TaskData;
use crate::world::{Purpose, World, log};

#[derive(Debug, Default)]
pub(crate) struct Disk {
    /// The volumes and the path records with data, and the node that has created each.
    pub contents: BTreeMap<String, NodeId>,
    /// The data in each volume. An entry outlives the volume, for a user who brings it back by hand.
    pub data: BTreeMap<String, VolumeData>,
    /// The last use that the machine has recorded with each volume.
    uses: BTreeMap<String, Version>,
    /// The mounts of the tasks that were started here.
    pub mounted: BTreeMap<TaskId, TaskData>,
}

/// The data in a copy of a volume, as only the simulator knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VolumeData {
    /// The task whose empty start has begun it.
    pub origin: TaskId,
    /// The life that the machine has recorded with the volume.
    pub label: Option<LifeId>,
}

impl Machine {
    /// Returns the tasks whose processes are alive, with their mounts.
    pub(crate) fn mounted_data(&self) -> impl Iterator<Item = (TaskId, &TaskData)> {
        let alive = self.local_tasks.iter().filter(|(_, local)| local.is_alive);
        alive.filter_map(|(task, _)| Some((*task, self.disk.mounted.get(task)?)))
    }

    fn assigned_data(&self, task: TaskId) -> Option<&TaskData> {
        Some(&self.assignment(task)?.data)
    }

    fn is_wanted(&self, task: TaskId) -> bool {
        self.assignment(task).is_some_and(|assignment| assignment.desired == Desired::Running)
    }

    /// Whether the task waits for the end of an earlier writer, or task of its slot, that should not run, as in the real reconciler.
    pub(super) fn awaits_former_writer(&self, task: TaskId, knows_only_names: bool) -> bool {
        let has_former_writer =
            self.assigned_data(task).filter(|data| !data.exclusive.is_empty()).is_some_and(|data| {
                let has_its_data =
                    |its: &TaskData| !knows_only_names && its.exclusive.iter().any(|it| data.exclusive.contains(it));
                self.mounted_data()
                    .any(|(other, its)| (its.service == data.service || has_its_data(its)) && !self.is_wanted(other))
            });
        let slot = self.assignment(task).map(|assignment| (assignment.service, assignment.slot));
        let mut of_slot = self.local_tasks.iter().filter(|(_, local)| Some((local.service, local.slot)) == slot);
        has_former_writer || of_slot.any(|(other, local)| local.is_alive && !self.is_wanted(*other))
    }
}

/// Returns `false` if the machine lacks data that a task requires, and nobody restores it.
pub(super) fn find_required(world: &mut World, worker: usize, task: TaskId) -> bool {
    let machine = &world.machines[worker];
    let Some(data) = machine.assigned_data(task).cloned() else { return true };
    let missing: Vec<&String> =
        data.required.iter().filter(|name| !machine.disk.contents.contains_key(*name)).collect();
    let node = machine.id;
    if !missing.is_empty() {
        world.coverage.count("tasks refused for missing data");
        let restored = missing.into_iter().filter(|_| world.restores_data).map(|name| (name.clone(), node));
        world.machines[worker].disk.contents.extend(restored);
        if !world.restores_data {
            return false;
        }
    }
    true
}

/// Mounts the data of a task that is about to start. Returns `false` if the machine lacks data that the task requires.
pub(super) fn mount(world: &mut World, worker: usize, task: TaskId) -> bool {
    if !find_required(world, worker, task) {
        return false;
    }
    let machine = &world.machines[worker];
    let Some(data) = machine.assigned_data(task).filter(|data| !data.is_empty()).cloned() else { return true };
    let node = machine.id;
    invariants::data::check_start(world, worker, task, &data);
    let disk = &mut world.machines[worker].disk;
    for name in &data.stored {
        if !disk.contents.contains_key(name) {
            let label = data.lives.iter().find(|(other, _)| other == name).map(|(_, life)| *life);
            disk.data.insert(name.clone(), VolumeData { origin: task, label });
            disk.uses.remove(name);
        }
        if let Some(token) = data.recorded_use.filter(|_| volume::split_path_record(name).is_none()) {
            disk.uses.insert(name.clone(), token);
        }
        disk.contents.entry(name.clone()).or_insert(node);
    }
    disk.mounted.insert(task, data);
    true
}

/// Proposes what the disk of a node's machine adds to the leader's state. Called for each heartbeat.
pub(crate) fn report(world: &mut World, manager: usize, term: u64, node: NodeId) {
    let Some(machine) = world.machines.iter().find(|machine| machine.id == node) else { return };
    let found = machine.disk.contents.iter().map(|(name, creator)| FoundVolume {
        name: name.clone(),
        creator: volume::split_path_record(name).is_none().then_some(*creator),
        is_empty: false,
        life: machine.disk.data.get(name).and_then(|data| data.label),
        last_use: machine.disk.uses.get(name).copied().unwrap_or_default(),
        is_marked: machine.disk.uses.contains_key(name),
        restored_by: None,
    });
    let found: Vec<_> = found.filter(|found| is_new_volume(&world.managers[manager].state, node, found)).collect();
    if !found.is_empty() {
        world.coverage.count("volumes reported");
        log::propose_action(world, manager, term, Action::ReportVolumes { node, found }, Purpose::Unwatched);
    }
}

pub(crate) fn apply_fault(world: &mut World, worker: usize, fault: DataFault) {
    let machine = &world.machines[worker];
    let is_unused = |name: &&String| {
        volume::split_path_record(name).is_none() && !machine.mounted_data().any(|(_, data)| data.stored.contains(name))
    };
    let mut unused: Vec<String> = machine.disk.contents.keys().filter(is_unused).cloned().collect();
    match fault {
        DataFault::Reinstall if machine.is_up => {}
        DataFault::Reinstall => session::leave_cluster(world, worker),
        DataFault::Prune => {
            world.coverage.add("volumes deleted by hand", unused.len() as u64);
            world.machines[worker].disk.contents.retain(|name, _| !unused.contains(name));
        }
        DataFault::Remove => {
            let Some(name) = unused.pop() else { return };
            let node = machine.id;
            world.machines[worker].disk.contents.remove(&name);
            log::propose_at_leader(world, Action::RemoveVolume { name, node }, Purpose::Unwatched);
        }
    }
}
