//! Placing tasks: nodes are filtered, then scored, and the best one is selected.
//!
//! The filters that reject a node also produce the reason why a task is pending, so it always matches the decision.

mod companions;
mod filter;
mod kept_room;
pub mod pending;
mod score;
mod shortlist;

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};

use crate::model::image::listed_reference;
use crate::model::node::DISK_PRESSURE;
use crate::model::{
    Availability, Cause, ImageInfo, Mode, Mount, Node, NodeId, PullPolicy, ResourceUnit, ServiceId, ServiceSpec, Task,
    TaskId, Version, volume,
};
use crate::state::command::NewTask;
use crate::state::{AddressClaims, NodeUse, State, VolumeHome, borrow_from, earlier_nodes};
use companions::{Follower, PathSharers};
use kept_room::KeptRoom;
use score::TaskCounts;
use shortlist::Shortlist;

pub use crate::model::id::mix;
pub use companions::{awaited as awaited_step, has_new_volume};
pub use filter::{FilterCount, MAX_REASON_BYTES, NO_NODE_FITS, describe, describe_reasons};
pub use pending::pending_by_reason;

/// Up to this number of nodes, each task is compared on all of them. Larger clusters use a [`Shortlist`].
const MAX_COMPARED_NODES: usize = 100;

/// A node with its current allocations, including those of the plan being made.
#[derive(Debug, Clone)]
pub struct Candidate<'a> {
    pub node: &'a Node,
    pub used: &'a NodeUse,
}

impl Candidate<'_> {
    fn tasks_of(&self, service: ServiceId) -> u32 {
        self.used.by_service.get(&service).copied().unwrap_or(0)
    }
}

/// The nodes of the state with the allocations of the plan being made.
#[derive(Debug)]
struct Candidates<'a> {
    state: &'a State,
    /// The nodes whose allocations the plan has changed.
    changed: HashMap<NodeId, NodeUse>,
    /// How often a node was examined.
    examined: Cell<usize>,
}

impl<'a> Candidates<'a> {
    fn get(&self, node: &'a Node) -> Candidate<'_> {
        self.examined.set(self.examined.get() + 1);
        Candidate { node, used: self.changed.get(&node.id).unwrap_or_else(|| self.state.node_use(node.id)) }
    }

    /// Returns all nodes or, for a global service, the one that the slot belongs to.
    fn for_request(&self, request: &PlacementRequest<'_>) -> impl Iterator<Item = Candidate<'_>> {
        let is_global = request.spec.mode == Mode::Global;
        let of_slot = self.state.node_by_number(request.task.slot).filter(|_| is_global);
        self.state.nodes().take_while(move |_| !is_global).chain(of_slot).map(|node| self.get(node))
    }

    fn use_mut(&mut self, node: NodeId) -> &mut NodeUse {
        self.changed.entry(node).or_insert_with(|| self.state.node_use(node).clone())
    }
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
    /// The state to which the plan will be applied.
    pub state: &'a State,
    pub addresses: &'a AddressClaims,
    /// A service that must complete before the task is placed.
    pub awaited: Option<&'a str>,
    pub followers: &'a [Follower<'a>],
    /// See [`State::resumes_on`].
    pub resumes_on: Option<NodeId>,
    /// Whether no other node fits, so that the task may start again on a nearly full disk.
    pub tolerates_disk_pressure: bool,
    /// The tasks that transfers have stopped, and whose room is kept.
    pub returning: &'a [&'a Task],
    /// The room that the task must leave to others. `None` if it has data on a node itself.
    pub kept_room: Option<&'a KeptRoom<'a>>,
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

/// Identifies tasks that fit on the same nodes: service, spec version and, for a global service, one with volumes or a
/// successor, the slot.
pub type PlacementGroup = (ServiceId, Version, u32);

pub fn placement_group(state: &State, task: &Task) -> PlacementGroup {
    let is_tied = state
        .spec_of(task)
        .is_some_and(|spec| spec.mode == Mode::Global || volume::local_mounts(spec).next().is_some());
    let is_alone =
        is_tied || task.handover.is_some() || task.cause == Cause::Transfer || state.resumes_on(task).is_some();
    (task.service, task.spec_version, if is_alone { task.slot } else { 0 })
}

/// Whether only the limit per node keeps tasks of `spec` from writing the data of an incumbent. Then no other slot may get its node
/// before it has ended: a successor waits only for its own incumbent.
fn is_sole_writer(state: &State, incumbent: &Task, spec: &ServiceSpec) -> bool {
    let has_common_data =
        |spec: &ServiceSpec| volume::exclusive_mounts(spec).any(|mount| !volume::is_of_one_slot(mount));
    spec.placement.max_per_node == 1
        && has_common_data(spec)
        && state.spec_of(incumbent).is_some_and(|earlier| has_common_data(earlier))
}

/// A node with the units that a task gets there, or the number of nodes that each filter rejected.
type Found<'a> = Result<(&'a Node, Vec<ResourceUnit>), Vec<FilterCount>>;

/// The nodes during the construction of one plan.
#[derive(Debug)]
pub struct Scheduler<'a> {
    state: &'a State,
    candidates: Candidates<'a>,
    shortlists: HashMap<PlacementGroup, Shortlist<'a>>,
    seed: u64,
    /// The volumes that the tasks of this plan create.
    new_volumes: BTreeMap<String, VolumeHome>,
    /// Volumes that count as being on another node.
    moved_volumes: Vec<VolumeHome>,
    addresses: AddressClaims,
    /// The services whose leaving incumbents are no longer counted on their nodes.
    discounted: HashSet<ServiceId>,
    /// Those of [`State::returning_tasks`] whose slots this plan has not placed.
    returning: Vec<&'a Task>,
    kept_room: KeptRoom<'a>,
}

impl<'a> Scheduler<'a> {
    /// `seed` breaks ties.
    pub fn new(state: &'a State, seed: u64) -> Self {
        let candidates = Candidates { state, changed: HashMap::new(), examined: Cell::new(0) };
        Self {
            state,
            candidates,
            shortlists: HashMap::new(),
            seed,
            new_volumes: BTreeMap::new(),
            moved_volumes: Vec::new(),
            addresses: AddressClaims::default(),
            discounted: HashSet::new(),
            returning: state.returning_tasks(),
            kept_room: KeptRoom::new(state),
        }
    }

    /// Keeps the room of a task that the plan creates, if its data ties it to a node.
    pub fn keep_room_for(&mut self, new: &NewTask) {
        self.kept_room.add_new(self.state, new);
    }

    /// Places tasks as if these volumes were on a node, and only on that node.
    #[must_use]
    pub fn with_volumes_on(self, volumes: &[String], node: &Node) -> Self {
        let home =
            |name: &String| VolumeHome { volume: name.clone(), nodes: [node.id].into(), node_name: node.name.clone() };
        Self { moved_volumes: volumes.iter().map(home).collect(), ..self }
    }

    /// Selects a node and allocates the task's resources on it. If none fits, returns how many nodes each filter
    /// rejected.
    pub fn place(
        &mut self,
        task: &Task,
        spec: &ServiceSpec,
        failures: &RecentFailures,
    ) -> Result<NodeId, Vec<FilterCount>> {
        let state = self.state;
        let incumbent = state.predecessor_of(task).and_then(|incumbent| Some((incumbent, incumbent.node?)));
        let (node, units) = match incumbent {
            Some((incumbent, own)) => self.find_for_successor(task, spec, failures, incumbent, own)?,
            None => self.find(task, spec, failures)?,
        };
        let used = self.candidates.use_mut(node.id);
        match state.lender(task, node.id) {
            Some(lender) => {
                let mut row = Task { units: units.into(), ..task.clone() };
                borrow_from(&mut row, lender);
                used.add(&row);
            }
            None => {
                used.add(task);
                used.units.extend(units);
            }
        }
        self.returning.retain(|other| (other.service, other.slot) != (task.service, task.slot));
        self.kept_room.release(task, node.id);
        self.claim_volumes(task, spec, node);
        self.addresses.add(self.state, node, spec);
        Ok(node.id)
    }

    /// Finds a node as if the incumbent on the node `own` had ended, as far as the successor's order allows. From then on the
    /// incumbent does not count as a task of its service, so that the successors are spread like their incumbents.
    fn find_for_successor(
        &mut self,
        task: &Task,
        spec: &ServiceSpec,
        failures: &RecentFailures,
        incumbent: &Task,
        own: NodeId,
    ) -> Found<'a> {
        let state = self.state;
        if self.discounted.insert(task.service) {
            let placed = state.successors(task.service).filter(|other| other.node.is_some() && other.id != task.id);
            let leaving = placed.filter_map(|other| state.predecessor_of(other));
            for node in leaving.filter(|other| !is_sole_writer(state, other, spec)).filter_map(|other| other.node) {
                self.candidates.use_mut(node).discount(task.service);
            }
        }
        let used = self.candidates.use_mut(own);
        let before = used.clone();
        if task.is_held() {
            used.remove(incumbent)
        } else {
            used.discount(task.service)
        }
        let found = self.find(task, spec, failures);
        let used = self.candidates.use_mut(own);
        *used = before;
        if found.is_ok() && !is_sole_writer(state, incumbent, spec) {
            used.discount(task.service);
        }
        found
    }

    fn find(&mut self, task: &Task, spec: &ServiceSpec, failures: &RecentFailures) -> Found<'a> {
        let followers = &companions::followers(self.state, task, spec, |task, spec| self.homes(task, spec));
        let mut homes = self.homes(task, spec);
        companions::inherit_homes(&mut homes, followers);
        let reference = listed_reference(&spec.image_reference());
        let image = self.state.image_bytes(&reference).map(|size_bytes| ImageInfo {
            reference,
            size_bytes,
            volumes: Vec::new(),
        });
        let request = PlacementRequest {
            task,
            spec,
            image: image.as_ref(),
            failures,
            homes: &homes,
            state: self.state,
            addresses: &self.addresses,
            // A task that waits for its step loses nothing by a transfer, and the step may need those volumes first.
            awaited: companions::awaited(self.state, task, spec)
                .filter(|_| self.moved_volumes.is_empty() || task.holds_resources()),
            followers,
            // For a task that has a node, an eviction asks whether it could go elsewhere.
            resumes_on: self.state.resumes_on(task).filter(|_| task.node.is_none()),
            tolerates_disk_pressure: false,
            returning: &self.returning,
            kept_room: homes.is_empty().then_some(&self.kept_room),
        };
        let is_large = self.state.nodes().len() > MAX_COMPARED_NODES && Shortlist::supports(&request);
        let best = if is_large && task.handover.is_some() {
            self.node_of_outdated_incumbent(&request).or_else(|| self.compare_all(&request))
        } else if is_large {
            let shortlist = self.shortlists.entry(placement_group(self.state, task));
            shortlist
                .or_insert_with(|| Shortlist::new(&self.candidates, &request, self.seed))
                .take_best(&self.candidates, &request)
        } else {
            self.compare_all(&request)
        };
        let best = best.or_else(|| self.last_node_under_pressure(&request));
        let Some(node) = best.and_then(|best| self.state.node(best)) else {
            return Err(filter::count(self.candidates.for_request(&request), &request));
        };
        Ok((node, self.candidates.get(node).used.free_units(node, spec).unwrap_or_default()))
    }

    /// Returns the node of the task that an update replaces, if the successor fits there. That saves a search.
    fn node_of_outdated_incumbent(&self, request: &PlacementRequest<'_>) -> Option<NodeId> {
        let incumbent = self.state.predecessor_of(request.task)?;
        let node = self.state.node(incumbent.node.filter(|_| incumbent.spec_version != request.task.spec_version)?)?;
        filter::first_refusal(&self.candidates.get(node), request).is_none().then_some(node.id)
    }

    /// Returns the node of the slot's last task, if only disk pressure keeps the next one from it. The service would stay down otherwise.
    fn last_node_under_pressure(&self, request: &PlacementRequest<'_>) -> Option<NodeId> {
        // Evictions and moves ask whether a task could go elsewhere.
        if request.task.node.is_some() || !self.moved_volumes.is_empty() {
            return None;
        }
        let node = self.state.node(self.state.restarts_on(request.task)?)?;
        let tolerant = PlacementRequest { tolerates_disk_pressure: true, ..*request };
        let is_pressed = node.inventory.conditions.contains(DISK_PRESSURE);
        (is_pressed && filter::first_refusal(&self.candidates.get(node), &tolerant).is_none()).then_some(node.id)
    }

    /// Returns how often a node was examined so far: the measure of the scheduler's work.
    pub fn nodes_examined(&self) -> usize {
        self.candidates.examined.get()
    }

    /// Returns the nodes that a task prefers for its data, the best first.
    fn nodes_with_data(&self, task: &Task, spec: &ServiceSpec) -> Vec<NodeId> {
        let mut with_data = self.state.volumes().nodes_with_paths(self.state, task, spec);
        // Also a task that may start with empty volumes prefers its data.
        let mut kept = volume::local_mounts(spec).chain(volume::path_mounts(spec).filter(|mount| !mount.is_shared));
        with_data.extend(kept.next().and_then(|_| earlier_nodes(self.state, task).next()));
        // A slot that was scaled down has no earlier task to show its node. The volume that was created last is the best guess.
        let is_own = |mount: &&Mount| volume::is_of_one_node(mount) && !mount.read_only && !mount.is_shared;
        for mount in volume::lasting_mounts(spec).filter(is_own) {
            let copy_on = |node| self.state.volumes().get(&volume::name_of(mount, spec, task, Some(node)), node.id);
            let mut copies = Vec::from_iter(self.state.nodes().filter_map(copy_on));
            copies.sort_by_key(|copy| Reverse(copy.created_at_ms));
            with_data.extend(copies.iter().map(|copy| copy.node));
        }
        with_data
    }

    fn compare_all(&self, request: &PlacementRequest<'_>) -> Option<NodeId> {
        let PlacementRequest { task, spec, failures, .. } = *request;
        let mut with_data = self.nodes_with_data(task, spec);
        with_data.extend(request.followers.iter().flat_map(|it| self.nodes_with_data(it.task, it.spec)));
        // A follower that fails without its path does not bring its owner back, so the owner stays also after failures.
        let has_follower_path = |node: &NodeId| request.followers.iter().any(|it| it.has_path_on(self.state, *node));
        let follower_home = with_data.first().copied().filter(has_follower_path);
        for name in &spec.placement.near_volumes {
            with_data.extend(self.state.volumes().nodes_with(name));
            with_data.extend(self.new_volumes.get(name).into_iter().flat_map(|home| &home.nodes));
        }
        let sharers = PathSharers::of(self.state, spec);
        let (nodes, seed) = (self.state.nodes().len(), self.seed ^ task.id.bits());
        let counts = TaskCounts::new(self.candidates.for_request(request), request);
        let fitting = self
            .candidates
            .for_request(request)
            .filter(|candidate| filter::first_refusal(candidate, request).is_none());
        let best = fitting.min_by_key(|candidate| {
            let (node, must_pull) = (candidate.node, filter::missing_image_bytes(candidate, request) > 0);
            let cannot_pull = must_pull && (spec.pull == PullPolicy::Never || failures.lacks_image);
            let avoided = (
                // A task that resumes there would be evicted at once if another node fits.
                node.availability == Availability::Drain,
                companions::stranded(request.followers, candidate, task.reservations).count(),
                follower_home.is_some_and(|home| home != node.id),
                failures.weights.get(&node.id).copied().unwrap_or(0),
                cannot_pull,
                with_data.iter().position(|id| *id == node.id).unwrap_or(usize::MAX),
            );
            let cost =
                if failures.tries_any { None } else { Some((score::cost(candidate, request, nodes), must_pull)) };
            let unmet = spec.placement.affinities.iter().filter(|affinity| !affinity.holds_on(node)).count();
            (avoided, unmet, sharers.rank(candidate), counts.of(node), cost, mix(seed ^ node.id.bits()))
        });
        best.map(|best| best.node.id)
    }

    fn homes(&self, task: &Task, spec: &ServiceSpec) -> Vec<VolumeHome> {
        let mut homes = self.state.volumes().homes(self.state, task, spec);
        for name in volume::binding_mounts(spec).map(|mount| volume::name_of(mount, spec, task, None)) {
            if let Some(moved) = self.moved_volumes.iter().find(|home| home.volume == name) {
                homes.retain(|home| home.volume != name);
                homes.push(moved.clone());
            } else if homes.iter().all(|home| home.volume != name) {
                homes.extend(self.new_volumes.get(&name).cloned());
            }
        }
        // A task without the volumes shares a namespace with one that has them.
        if !homes.iter().any(|home| self.moved_volumes.contains(home)) {
            homes.extend(self.moved_volumes.first().cloned());
        }
        homes
    }

    fn claim_volumes(&mut self, task: &Task, spec: &ServiceSpec, node: &Node) {
        for mount in volume::local_mounts(spec).filter(|_| !self.state.has_first_format()) {
            let volume = volume::name_of(mount, spec, task, Some(node));
            self.new_volumes
                .insert(volume.clone(), VolumeHome { volume, nodes: [node.id].into(), node_name: node.name.clone() });
        }
    }

    /// Finds the node that a running task would get if it were replaced. Moves its allocation there if that spreads the service
    /// more evenly.
    pub fn relocate(&mut self, task: &Task, spec: &ServiceSpec) -> Option<NodeId> {
        let from = self.state.node(task.node?)?;
        self.candidates.use_mut(from.id).remove(task);
        // A shortlist assumes that allocations only grow.
        self.shortlists.clear();
        let failures = &RecentFailures::default();
        let request = PlacementRequest {
            task,
            spec,
            image: None,
            failures,
            homes: &[],
            state: self.state,
            addresses: &self.addresses,
            awaited: None,
            followers: &[],
            resumes_on: None,
            tolerates_disk_pressure: false,
            returning: &[],
            kept_room: None,
        };
        let counts = TaskCounts::new(self.candidates.for_request(&request), &request);
        let to = self.place(task, spec, failures).ok().and_then(|node| self.state.node(node));
        if let Some(to) = to {
            self.candidates.use_mut(to.id).remove(task);
        }
        let load = |node| (counts.of(node), self.candidates.get(node).tasks_of(task.service));
        let better = to.filter(|to| load(*to) < load(from));
        self.candidates.use_mut(better.unwrap_or(from).id).add(task);
        better.map(|to| to.id)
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
