//! The tasks and volumes that must be on one node with a volume: those that mount it, their other volumes, and the tasks that share
//! a namespace with them.

use std::collections::BTreeSet;

use crate::model::transfer::Transfer;
use crate::model::volume::{self, may_be_named};
use crate::model::{NodeId, ServiceSpec, Task, TaskState, Volume};
use crate::state::{Service, State};

/// Returns the newest task of each slot that mounts one of the volumes, with its spec.
pub fn slots_mounting<'a>(state: &'a State, volumes: &[String]) -> Vec<(&'a Task, &'a ServiceSpec)> {
    let mut found = slots_of_users(state, volumes);
    found.retain(|(task, spec)| binding_names(task, spec).any(|name| volumes.contains(&name)));
    found
}

/// A slot with a volume of a transfer.
pub(super) struct StoppedSlot<'a> {
    pub task: &'a Task,
    pub spec: &'a ServiceSpec,
    /// The last task of the slot whose program has ended.
    pub ended: Option<&'a Task>,
}

/// Like [`slots_mounting`], with the slots that have last written the volumes of a transfer without being tied to them.
pub(super) fn slots_stopped_by<'a>(state: &'a State, row: &Transfer) -> Vec<StoppedSlot<'a>> {
    let has_written = |&StoppedSlot { task, spec, ended }: &StoppedSlot<'_>| {
        let node = ended.and_then(|it| it.node).filter(|id| row.nodes().any(|own| own == *id));
        let Some(node) = node.and_then(|id| state.node(id)) else { return false };
        let mut written = volume::local_mounts(spec).filter(|mount| !mount.read_only);
        written.any(|mount| row.volumes.contains(&volume::name_of(mount, spec, task, Some(node))))
    };
    let is_tied = |slot: &StoppedSlot<'_>| binding_names(slot.task, slot.spec).any(|it| row.volumes.contains(&it));
    let slots = slots_of_users(state, &row.volumes).into_iter().map(|(task, spec)| {
        let ended = state.tasks_of_slot(task.service, task.slot).rev().find(|it| it.exit_code.is_some());
        StoppedSlot { task, spec, ended }
    });
    slots.filter(|slot| is_tied(slot) || has_written(slot)).collect()
}

/// Returns the newest task of all slots of the services that may mount one of the volumes, with its spec.
fn slots_of_users<'a>(state: &'a State, volumes: &[String]) -> Vec<(&'a Task, &'a ServiceSpec)> {
    let services: BTreeSet<_> = volumes
        .iter()
        .flat_map(|name| state.services_mounting(name))
        .filter(|it| !it.removed)
        .map(|it| it.id)
        .collect();
    let tasks =
        services.into_iter().flat_map(|id| state.slots(id).filter_map(move |(slot, _)| state.incumbent(id, slot)));
    tasks.filter_map(|task| Some((task, &**state.spec_of(task)?))).collect()
}

/// Like [`slots_mounting`], with the tasks that have to leave the volumes' node with them since they share a namespace.
pub fn slots_moving<'a>(state: &'a State, volumes: &[String]) -> Vec<(&'a Task, &'a ServiceSpec)> {
    let mut slots = slots_mounting(state, volumes);
    slots.extend(companion_slots(state, volumes));
    slots
}

pub(super) fn companion_slots<'a>(state: &'a State, volumes: &[String]) -> Vec<(&'a Task, &'a ServiceSpec)> {
    let services = state.namespace_companions(volumes, true);
    let mut tasks = state.tasks_next_to(volumes, &services);
    // After the loss of the volumes' node, they wait for it.
    tasks.extend(
        services.iter().flat_map(|id| state.tasks_of_service(*id)).filter(|task| task.state == TaskState::Pending),
    );
    let incumbents = tasks.into_iter().filter(|task| task.handover.is_none());
    incumbents.filter_map(|task| Some((task, &**state.spec_of(task)?))).collect()
}

pub(super) fn binding_names<'a>(task: &'a Task, spec: &'a ServiceSpec) -> impl Iterator<Item = String> {
    volume::binding_mounts(spec).map(move |mount| volume::name_of(mount, spec, task, None))
}

/// Returns a service that would not follow a volume to another node, since each node has its own.
pub fn untied_service<'a>(state: &'a State, name: &'a str) -> Option<&'a Service> {
    state.services_mounting(name).find(|service| {
        let spec = &service.spec;
        let is_named = |mount| may_be_named(mount, spec, name);
        volume::local_mounts(spec).any(is_named) && !volume::binding_mounts(spec).any(is_named)
    })
}

/// Whether a copy belongs to its node: a service has one on each node, and none is tied to this one.
pub fn is_per_node(state: &State, copy: &Volume) -> bool {
    let is_tied = |service: &Service| {
        !service.removed && volume::binding_mounts(&service.spec).any(|it| may_be_named(it, &service.spec, &copy.name))
    };
    untied_service(state, &copy.name).is_some()
        && (copy.is_untied || copy.is_spare || !state.services_mounting(&copy.name).any(is_tied))
}

/// Returns a volume that a service needs next to one of these, and that would stay on another node than `to`.
pub(super) fn companion(state: &State, volumes: &[String], to: Option<NodeId>) -> Option<(String, String)> {
    companion_on(state, volumes, |copy| Some(copy.node) != to)
}

/// Returns a volume, and all that must be on its node, also through services that do not mount it.
pub(super) fn linked_volumes(state: &State, name: &str) -> Vec<String> {
    let mut volumes = vec![name.to_owned()];
    while let Some((_, other)) = companion(state, &volumes, None).filter(|_| volumes.len() < volume::MAX_PER_SERVICE) {
        volumes.push(other);
    }
    volumes
}

/// Returns a service, and a volume that it needs next to one of these, with a certain copy in use.
pub(super) fn companion_on(
    state: &State,
    volumes: &[String],
    is_meant: impl Fn(&Volume) -> bool,
) -> Option<(String, String)> {
    let stays_behind = |name: &String| {
        !volumes.contains(name) && state.volumes().copies(name.clone()).any(|copy| !copy.is_spare && is_meant(copy))
    };
    let of_slots =
        slots_mounting(state, volumes).into_iter().map(|(task, spec)| (spec, binding_names(task, spec).collect()));
    // A service may have no task now, and still have the volumes of the slots that it had.
    let of_specs = volumes.iter().flat_map(|name| state.services_mounting(name)).flat_map(|service| {
        let spec = &*service.spec;
        let slots = if state.slots(service.id).next().is_none() { volume::MAX_PER_SERVICE as u32 } else { 1 };
        (1..=slots).map(move |slot| {
            let name = |mount| volume::name_in_slot(mount, spec, service.id, slot);
            (spec, Vec::from_iter(volume::binding_mounts(spec).map(name)))
        })
    });
    for (spec, names) in of_slots.chain(of_specs) {
        let is_affected = names.iter().any(|name| volumes.contains(name));
        if !is_affected {
            continue;
        }
        if let Some(name) = names.into_iter().find(stays_behind) {
            return Some((spec.name.clone(), name));
        }
    }
    // A task that only shares a namespace with them takes its own volumes along.
    for (task, spec) in companion_slots(state, volumes) {
        if let Some(name) = binding_names(task, spec).find(stays_behind) {
            return Some((spec.name.clone(), name));
        }
    }
    // So does a service with such tasks that has none now.
    let companions = state.namespace_companions(volumes, true).into_iter().filter_map(|id| state.service(id));
    for Service { id, spec, .. } in
        companions.filter(|it| !it.removed && !state.tasks_of_service(it.id).any(Task::is_wanted))
    {
        let mut names = volume::binding_mounts(spec).map(|mount| volume::name_in_slot(mount, spec, *id, 1));
        if let Some(name) = names.find(stays_behind) {
            return Some((spec.name.clone(), name));
        }
    }
    None
}
