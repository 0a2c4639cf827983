//! Placement in large clusters, at a cost per task that does not grow with the number of nodes.
//!
//! ```text
//! nodes by load (an index of the state) ─► filters ─► heap by cost ─► the task's node
//! ```
//! The tasks of one group share a shortlist during a plan. Each task reads the index until one more *preferred* node is in the
//! heap: a node that fits and, if the service is spread, has no more than the service's average number of tasks. If there
//! are too few such nodes, or if the service is spread over labels, all nodes are read, once per plan. So a task is never
//! refused while a node fits.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fmt;

use super::score::{self, Cost, TaskCounts};
use super::{Candidate, Candidates, PlacementRequest, filter, mix};
use crate::model::{Mode, NodeId, PullPolicy, Strategy, volume};

/// Preferred nodes that each task chooses from.
const CHOICES: usize = 16;

/// The cost, whether the node must pull the image, and a number that breaks ties.
type Rank = (Cost, bool, u64);

/// The nodes that were read from the index for one group of tasks.
pub(super) struct Shortlist<'a> {
    unread: Box<dyn Iterator<Item = NodeId> + 'a>,
    /// Nodes whose position in the index is outdated, because the plan has given them tasks. They are read last.
    deferred: Vec<NodeId>,
    /// The nodes that fit, by their values of the labels that the service is spread over. Ranks may be outdated.
    heaps: BTreeMap<Vec<String>, BinaryHeap<Reverse<(Rank, NodeId)>>>,
    counts: TaskCounts,
    /// A node with more tasks of the service is not preferred.
    max_tasks: u32,
    seed: u64,
}

impl fmt::Debug for Shortlist<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shortlist").field("heaps", &self.heaps).finish_non_exhaustive()
    }
}

impl<'a> Shortlist<'a> {
    /// Whether the task is neither tied to particular nodes nor kept away from them.
    pub fn supports(PlacementRequest { spec, failures, followers, resumes_on, .. }: &PlacementRequest<'_>) -> bool {
        let avoids_nodes = !failures.weights.is_empty() || failures.tries_any || failures.lacks_image;
        !avoids_nodes
            && followers.is_empty()
            && resumes_on.is_none()
            && spec.mode != Mode::Global
            && spec.placement.affinities.is_empty()
            && spec.pull != PullPolicy::Never
            && volume::local_mounts(spec).next().is_none()
            && !volume::path_mounts(spec).any(|mount| volume::has_one_writer(mount, spec))
    }

    pub fn new(candidates: &Candidates<'a>, request: &PlacementRequest<'_>, seed: u64) -> Self {
        let (state, placement) = (candidates.state, &request.spec.placement);
        // Pending tasks of any service are subtracted: an average that is too low only makes the search longer.
        let live = state.service(request.task.service).map_or(0, |service| state.live_tasks(service));
        let placed = live.saturating_sub(state.pending().len() as u32).max(state.running(request.task.service));
        let mut shortlist = Self {
            unread: match placement.strategy {
                Strategy::Binpack => Box::new(state.nodes_by_load().rev()),
                Strategy::Spread | Strategy::Epvm => Box::new(state.nodes_by_load()),
            },
            deferred: Vec::new(),
            heaps: BTreeMap::new(),
            counts: TaskCounts::new(candidates.for_request(request), request),
            max_tasks: if placement.strategy == Strategy::Spread {
                placed / state.nodes().len() as u32
            } else {
                u32::MAX
            },
            seed,
        };
        shortlist.read(if placement.spread_over.is_empty() { CHOICES - 1 } else { usize::MAX }, candidates, request);
        shortlist
    }

    /// Selects the node of a task; `None` if no node fits. The caller must allocate the task there.
    pub fn take_best(&mut self, candidates: &Candidates<'a>, request: &PlacementRequest<'_>) -> Option<NodeId> {
        self.read(1, candidates, request);
        loop {
            let tops = self
                .heaps
                .iter()
                .filter_map(|(values, heap)| Some((self.counts.of_values(values), heap.peek()?.0, values)));
            let (_, (rank, id), values) = tops.min()?;
            let (values, candidate) = (values.clone(), candidates.get(candidates.state.node(id)?));
            let current = self.rank(&candidate, candidates, request);
            if current == Some(rank) {
                self.counts.add(&values, 1);
                return Some(id);
            }
            let heap = self.heaps.get_mut(&values)?;
            heap.pop();
            heap.extend(current.map(|rank| Reverse((rank, id))));
        }
    }

    /// Reads nodes until `wanted` preferred ones were added, or none is left.
    fn read(&mut self, mut wanted: usize, candidates: &Candidates<'a>, request: &PlacementRequest<'_>) {
        let is_packed = request.spec.placement.strategy == Strategy::Binpack;
        while wanted > 0 {
            let id = match self.unread.next() {
                Some(id) if !is_packed && candidates.changed.contains_key(&id) => {
                    self.deferred.push(id);
                    continue;
                }
                Some(id) => Some(id),
                None => {
                    wanted = usize::MAX;
                    self.deferred.pop()
                }
            };
            let Some(node) = id.and_then(|id| candidates.state.node(id)) else { return };
            let candidate = candidates.get(node);
            if let Some(rank) = self.rank(&candidate, candidates, request) {
                self.heaps.entry(self.counts.values_of(node)).or_default().push(Reverse((rank, node.id)));
                wanted -= usize::from(candidate.tasks_of(request.task.service) <= self.max_tasks);
            }
        }
    }

    /// Returns `None` if the task does not fit.
    fn rank(
        &self,
        candidate: &Candidate<'_>,
        candidates: &Candidates<'_>,
        request: &PlacementRequest<'_>,
    ) -> Option<Rank> {
        filter::first_refusal(candidate, request).is_none().then(|| {
            let cost = score::cost(candidate, request, candidates.state.nodes().len());
            (cost, filter::missing_image_bytes(candidate, request) > 0, mix(self.seed ^ candidate.node.id.bits()))
        })
    }
}
