//! The other services that decide about a task's place: those that must complete first, those whose namespaces it joins, and
//! those that join its own.

use super::Candidate;
use crate::model::{Cause, Mode, NodeId, Resources, ServiceId, ServiceSpec, Task, TaskState, volume};
use crate::state::{Service, State, VolumeHome, allows_node};

/// Returns the first service of [`after`](crate::model::Placement::after) that holds up a task. Only the first task of a
/// revision waits: a restart, a move or a rollback must not depend on another service. A task that an update has not
/// reached waits only if its data is gone.
pub fn awaited<'a>(state: &State, task: &Task, spec: &'a ServiceSpec) -> Option<&'a str> {
    let is_open = |name: &&String| {
        state.service_by_name(name).is_some_and(|service| !service.removed && !has_completed(state, service))
    };
    let open = spec.placement.after.iter().find(is_open)?;
    let is_current = state.service(task.service)?.spec_version == task.spec_version;
    let is_rollback = state.revisions(task.service).last().is_some_and(|revision| revision.restores.is_some());
    let was_placed = |other: &Task| other.spec_version == task.spec_version && other.node.is_some();
    let is_first = if is_current {
        !state.tasks_of_service(task.service).any(was_placed)
    } else {
        has_new_volume(state, task, spec)
    };
    (is_first && !is_rollback).then_some(open.as_str())
}

/// Whether a task would get a volume that did not exist before the last revision, so that no earlier step has prepared it.
pub fn has_new_volume(state: &State, task: &Task, spec: &ServiceSpec) -> bool {
    let Some(revision) = state.revisions(task.service).last() else { return false };
    volume::binding_mounts(spec).any(|mount| {
        let mut copies = state.volumes().copies(volume::name_of(mount, spec, task, None));
        copies.all(|copy| copy.created_at_ms > revision.started_at_ms)
    })
}

fn has_completed(state: &State, service: &Service) -> bool {
    let is_complete = |task: &Task| task.state == TaskState::Complete && task.spec_version == service.spec_version;
    state.required_slots(service, 1).all(|slot| state.incumbent(service.id, slot).is_some_and(is_complete))
}

/// Whether the node has a task of each service whose namespace the spec joins.
pub(super) fn has_owners(state: &State, candidate: &Candidate<'_>, spec: &ServiceSpec) -> bool {
    let has_task = |name| state.service_by_name(name).is_some_and(|owner| candidate.tasks_of(owner.id) > 0);
    spec.container.joined_services().all(|(_, name)| has_task(name))
}

/// The services with which the only replica of another one exchanges data through a path of their node.
#[derive(Debug, Default)]
pub(super) struct PathSharers {
    services: Vec<ServiceId>,
    /// The nodes on which one of them has completed, as a step does before its owner is placed.
    earlier_nodes: Vec<NodeId>,
}

impl PathSharers {
    pub(super) fn of(state: &State, spec: &ServiceSpec) -> Self {
        let has_path = spec.mounts.iter().any(|mount| mount.source.starts_with('/'));
        if !has_path || spec.stack().is_none() || spec.mode != (Mode::Replicated { replicas: 1 }) {
            return Self::default();
        }
        let sharing = state.services().filter(|it| !it.removed && volume::common_path(spec, &it.spec).is_some());
        let services: Vec<ServiceId> = sharing.map(|service| service.id).collect();
        let completed =
            services.iter().filter_map(|id| state.incumbent(*id, 1)).filter(|it| it.state == TaskState::Complete);
        Self { earlier_nodes: completed.filter_map(|task| task.node).collect(), services }
    }

    /// Ranks a node; the lowest is the best.
    pub(super) fn rank(&self, candidate: &Candidate<'_>) -> (bool, bool) {
        let has_none = self.services.iter().all(|service| candidate.tasks_of(*service) == 0);
        (has_none, !self.earlier_nodes.contains(&candidate.node.id))
    }
}

/// A task that can only run where the task that is being placed does, since it joins a namespace of its only replica.
#[derive(Debug)]
pub struct Follower<'a> {
    pub task: &'a Task,
    pub spec: &'a ServiceSpec,
    homes: Vec<VolumeHome>,
    /// The node on which it has its reservations now.
    node: Option<NodeId>,
    /// Whether it serves next to the task that is being replaced, so that a node without room for it is no choice.
    pub must_fit: bool,
}

impl Follower<'_> {
    /// Whether a node has reported data in its paths, and the spec does not say that other nodes have them, too.
    pub(super) fn has_path_on(&self, state: &State, node: NodeId) -> bool {
        volume::path_mounts(self.spec).filter(|mount| !mount.is_shared).any(|mount| {
            let path = volume::name_of(mount, self.spec, self.task, None);
            state.volumes().get(&volume::path_record(&path, &self.spec.name), node).is_some()
        })
    }
}

/// Returns the tasks that have to come along to the node of this one.
pub(super) fn followers<'a>(
    state: &'a State,
    task: &Task,
    spec: &'a ServiceSpec,
    homes_of: impl Fn(&Task, &ServiceSpec) -> Vec<VolumeHome>,
) -> Vec<Follower<'a>> {
    if spec.mode != (Mode::Replicated { replicas: 1 }) {
        return Vec::new();
    }
    // A drain goes on without the followers that find no room.
    let replaced = state.predecessor_of(task).filter(|_| task.cause != Cause::Drain);
    let services = state.followers_of(&spec.name).filter(|service| service.spec.mode != Mode::Global);
    let tasks = services.flat_map(|it| state.slots(it.id).filter_map(|(slot, _)| state.incumbent(it.id, slot)));
    let follower = |other: &'a Task| {
        let spec = &**state.spec_of(other)?;
        Some(Follower {
            task: other,
            spec,
            homes: homes_of(other, spec),
            node: other.node.filter(|_| other.holds_resources()),
            must_fit: other.is_ready() && replaced.is_some_and(|replaced| replaced.node == other.node),
        })
    };
    tasks.filter(|other| other.state != TaskState::Complete).filter_map(follower).collect()
}

/// Adds the homes of the followers' volumes to a task's own, unless no node has them all. A follower whose owner had left would
/// never run again, although its node has returned.
pub(super) fn inherit_homes(homes: &mut Vec<VolumeHome>, followers: &[Follower<'_>]) {
    let inherited: Vec<&VolumeHome> = followers.iter().flat_map(|follower| &follower.homes).collect();
    let Some(first) = inherited.first() else { return };
    let has_all = |node: &NodeId| inherited.iter().copied().chain(homes.iter()).all(|home| home.nodes.contains(node));
    if first.nodes.iter().any(has_all) {
        for home in inherited {
            if !homes.contains(home) {
                homes.push(home.clone());
            }
        }
    }
}

/// Returns the followers that could not run on a node next to a task with these reservations.
pub(super) fn stranded<'a>(
    followers: &'a [Follower<'a>],
    candidate: &Candidate<'_>,
    mut needed: Resources,
) -> impl Iterator<Item = &'a Follower<'a>> {
    let node = candidate.node;
    let free = node.inventory.total.minus(candidate.used.reserved);
    let mut stranded = Vec::new();
    for follower in followers.iter().filter(|follower| follower.node != Some(node.id)) {
        needed = needed.plus(follower.spec.reservations);
        let has_data = follower.homes.iter().all(|home| home.nodes.contains(&node.id));
        if !has_data || !allows_node(follower.spec, node) || !needed.fits_into(free) {
            stranded.push(follower);
        }
    }
    stranded.into_iter()
}
