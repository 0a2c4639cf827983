//! Placing tasks: nodes are filtered, then scored, and the best one is selected.
//!
//! The filters that reject a node also produce the reason why a task is pending, so it always matches the decision.

mod filter;
pub mod pending;
mod score;

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::codec::SETTINGS_FORMAT;
use crate::model::image::canonical_reference;
use crate::model::{ImageInfo, Mode, Node, NodeId, PullPolicy, ServiceId, ServiceSpec, Task, TaskId, Version, volume};
use crate::state::{NodeUse, State, VolumeHome, earlier_nodes};
use score::TaskCounts;

pub(crate) use filter::truncated;
pub use filter::{FilterCount, MAX_REASON_BYTES, NO_NODE_FITS, describe, describe_reasons};
pub use pending::pending_by_reason;

/// A node with its current allocations, including those of the plan being made.
#[derive(Debug, Clone)]
pub struct Candidate<'a> {
    pub node: &'a Node,
    pub used: Cow<'a, NodeUse>,
}

/// A task to place.
#[derive(Debug, Clone, Copy)]
pub struct PlacementRequest<'a> {
    pub task: &'a Task,
    pub spec: &'a ServiceSpec,
    /// The task's image, if any node has it.
    pub image: Option<&'a ImageInfo>,
    pub failures: &'a RecentFailures,
    pub homes: &'a [VolumeHome],
    /// The format in use, by which the plan will be applied.
    pub format: u8,
}

/// The failures of a slot's last tasks, which decide where the next one is tried.
#[derive(Debug, Clone, Default)]
pub struct RecentFailures {
    /// How strongly each node is avoided. Among all nodes that fit, those with the lowest weight are used.
    pub weights: BTreeMap<NodeId, u32>,
    /// Whether the slot has failed so often that any node is tried, not the best one: the weights cover only some nodes.
    pub tries_any: bool,
    /// Whether the last task could not get its image, so that nodes with the image are preferred.
    pub lacks_image: bool,
}

/// Identifies tasks that fit on the same nodes: service, spec version and, for a global service or one with volumes,
/// the slot.
pub(crate) type PlacementGroup = (ServiceId, Version, u32);

pub(crate) fn placement_group(state: &State, task: &Task) -> PlacementGroup {
    let is_tied = state
        .spec_of(task)
        .is_some_and(|spec| spec.mode == Mode::Global || volume::local_mounts(spec).next().is_some());
    (task.service, task.spec_version, if is_tied { task.slot } else { 0 })
}

/// The nodes during the construction of one plan.
#[derive(Debug)]
pub struct Scheduler<'a> {
    state: &'a State,
    /// Ordered by id.
    candidates: Vec<Candidate<'a>>,
    seed: u64,
    format: u8,
    /// The volumes that the tasks of this plan create.
    new_volumes: BTreeMap<String, VolumeHome>,
}

impl<'a> Scheduler<'a> {
    /// Loads all nodes. `seed` breaks ties.
    pub fn new(state: &'a State, seed: u64) -> Self {
        let candidates =
            state.nodes().map(|node| Candidate { node, used: Cow::Borrowed(state.node_use(node.id)) }).collect();
        Self { state, candidates, seed, format: state.format(), new_volumes: BTreeMap::new() }
    }

    /// Selects a node and allocates the task's resources on it. If none fits, returns how many nodes each filter
    /// rejected.
    pub fn place(
        &mut self,
        task: &Task,
        spec: &ServiceSpec,
        failures: &RecentFailures,
    ) -> Result<NodeId, Vec<FilterCount>> {
        let homes = &self.homes(task, spec);
        // Also a task that may start with empty volumes prefers its data.
        let with_data = volume::local_mounts(spec).next().and_then(|_| earlier_nodes(self.state, task).next());
        let request =
            PlacementRequest { task, spec, image: self.find_image(spec), failures, homes, format: self.format };
        let nodes = self.candidates.len();
        let seed = self.seed ^ task.id.bits();
        let candidates = match spec.mode {
            Mode::Replicated { .. } => &mut self.candidates[..],
            Mode::Global => self.node_of_slot(task.slot),
        };
        let counts = TaskCounts::new(candidates, &request);
        let fitting = candidates.iter_mut().filter(|candidate| filter::first_refusal(candidate, &request).is_none());
        let best = fitting.min_by_key(|candidate| {
            let (node, must_pull) = (candidate.node, filter::missing_image_bytes(candidate, &request) > 0);
            let cannot_pull = must_pull && (spec.pull == PullPolicy::Never || failures.lacks_image);
            let avoided =
                (failures.weights.get(&node.id).copied().unwrap_or(0), cannot_pull, with_data != Some(node.id));
            let cost =
                if failures.tries_any { None } else { Some((score::cost(candidate, &request, nodes), must_pull)) };
            (avoided, counts.of(node), cost, mix(seed ^ node.id.bits()))
        });
        let Some(best) = best else {
            return Err(filter::count(candidates, &request));
        };
        let (node, units) = (best.node, best.used.free_units(best.node, spec));
        best.used.to_mut().add(task);
        best.used.to_mut().units.extend(units.into_iter().flatten());
        self.claim_volumes(task, spec, node);
        Ok(node.id)
    }

    fn homes(&self, task: &Task, spec: &ServiceSpec) -> Vec<VolumeHome> {
        let mut homes = self.state.volumes().homes(self.state, task, spec);
        for name in volume::binding_mounts(spec).map(|mount| volume::name_of(mount, spec, task, None)) {
            if homes.iter().all(|home| home.volume != name) {
                homes.extend(self.new_volumes.get(&name).cloned());
            }
        }
        homes
    }

    fn claim_volumes(&mut self, task: &Task, spec: &ServiceSpec, node: &Node) {
        for mount in volume::local_mounts(spec).filter(|_| self.format >= SETTINGS_FORMAT) {
            let volume = volume::name_of(mount, spec, task, Some(node));
            self.new_volumes
                .insert(volume.clone(), VolumeHome { volume, nodes: [node.id].into(), node_name: node.name.clone() });
        }
    }

    /// Finds the node that a running task would get if it were replaced. Moves its allocation there if that spreads the service
    /// more evenly.
    pub fn relocate(&mut self, task: &Task, spec: &ServiceSpec) -> Option<NodeId> {
        let from = self.position(task.node?)?;
        self.candidates[from].used.to_mut().remove(task);
        let failures = &RecentFailures::default();
        let request = PlacementRequest { task, spec, image: None, failures, homes: &[], format: self.format };
        let counts = TaskCounts::new(&self.candidates, &request);
        let to = self.place(task, spec, failures).ok().and_then(|node| self.position(node));
        if let Some(to) = to {
            self.candidates[to].used.to_mut().remove(task);
        }
        let load = |at: usize| {
            (counts.of(self.candidates[at].node), self.candidates[at].used.by_service.get(&task.service).copied())
        };
        let better = to.filter(|to| load(*to) < load(from));
        self.candidates[better.unwrap_or(from)].used.to_mut().add(task);
        better.map(|to| self.candidates[to].node.id)
    }

    fn position(&self, node: NodeId) -> Option<usize> {
        self.candidates.binary_search_by_key(&node, |other| other.node.id).ok()
    }

    /// Returns the node to which a slot of global services belongs, if it exists.
    fn node_of_slot(&mut self, slot: u32) -> &mut [Candidate<'a>] {
        let node = self.state.node_by_number(slot);
        let at = node.and_then(|node| self.position(node.id));
        at.map_or(&mut [], |at| &mut self.candidates[at..=at])
    }

    /// Returns the image of a spec as one of the nodes lists it.
    fn find_image(&self, spec: &ServiceSpec) -> Option<&'a ImageInfo> {
        let reference = canonical_reference(&spec.image_reference());
        let mut images = self.candidates.iter().flat_map(|candidate| &candidate.node.inventory.images);
        images.find(|image| image.reference == reference)
    }
}

/// Returns how many nodes each filter rejects for a pending task. Empty if a node fits or the task does not exist.
pub fn explain(state: &State, task: TaskId) -> Vec<FilterCount> {
    let Some(task) = state.task(task) else {
        return Vec::new();
    };
    let Some(spec) = state.spec_of(task) else {
        return Vec::new();
    };
    Scheduler::new(state, 0).place(task, spec, &RecentFailures::default()).err().unwrap_or_default()
}

/// One round of splitmix64 (Steele et al., "Fast Splittable Pseudorandom Number Generators", 2014).
pub const fn mix(value: u64) -> u64 {
    let z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
