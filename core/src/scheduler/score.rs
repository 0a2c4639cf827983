//! Scoring: the cost of placing a task on a node that fits. The node with the lowest cost is selected.
//!
//! Spreading the tasks of a service over the values of labels, such as zones.

use std::collections::HashMap;

use super::{Candidate, PlacementRequest};
use crate::model::{Node, Resources, Strategy};

const WHOLE: u64 = Resources::WHOLE;

/// Tuples are compared from left to right.
pub(super) type Cost = (u64, u64, u64);

pub(super) fn cost(candidate: &Candidate<'_>, request: &PlacementRequest<'_>, nodes: usize) -> Cost {
    let total = candidate.node.inventory.total;
    let before = candidate.used.reserved;
    let after = before.plus(request.task.reservations);
    match request.spec.placement.strategy {
        Strategy::Spread => {
            let of_service = candidate.tasks_of(request.task.service);
            (of_service.into(), after.mean_share_of(total), candidate.used.tasks.into())
        }
        Strategy::Binpack => {
            (WHOLE.saturating_sub(after.mean_share_of(total)), u64::from(u32::MAX - candidate.used.tasks), 0)
        }
        Strategy::Epvm => (opportunity(before, after, total, nodes), candidate.used.tasks.into(), 0),
    }
}

/// Returns the increase of the sum over resources of n^utilization, where n is the number of nodes: scarce resources
/// are exponentially more expensive. See section 3 of the paper. With a single node the base does not matter, and 2 is
/// used.
fn opportunity(before: Resources, after: Resources, total: Resources, nodes: usize) -> u64 {
    let base = nodes.max(2) as f64;
    let cost = |used: Resources| -> f64 {
        used.shares_of(total).iter().map(|share| base.powf(*share as f64 / WHOLE as f64)).sum()
    };
    ((cost(after) - cost(before)).max(0.0) * WHOLE as f64) as u64
}

/// The tasks of a service on the nodes with the same values of its [`spread_over`](crate::model::Placement::spread_over)
/// labels.
#[derive(Debug)]
pub(super) struct TaskCounts {
    labels: Vec<String>,
    /// By the values of the first label, of the first two, and so on.
    counts: HashMap<Vec<String>, u32>,
}

impl TaskCounts {
    pub(super) fn new<'a>(candidates: impl Iterator<Item = Candidate<'a>>, request: &PlacementRequest<'_>) -> Self {
        let mut counts = Self { labels: request.spec.placement.spread_over.clone(), counts: HashMap::new() };
        if !counts.labels.is_empty() {
            candidates.for_each(|candidate| {
                counts.add(&counts.values_of(candidate.node), candidate.tasks_of(request.task.service))
            });
        }
        counts
    }

    /// Counts tasks on a node with these values.
    pub(super) fn add(&mut self, values: &[String], tasks: u32) {
        (1..=values.len()).for_each(|end| *self.counts.entry(values[..end].to_vec()).or_default() += tasks);
    }

    /// Returns the number of tasks on the nodes that have the same first value, then on those that have the same first two,
    /// and so on. A new task belongs where the numbers are lowest.
    pub(super) fn of_values(&self, values: &[String]) -> Vec<u32> {
        (1..=values.len()).map(|end| self.counts.get(&values[..end]).copied().unwrap_or(0)).collect()
    }

    pub(super) fn of(&self, node: &Node) -> Vec<u32> {
        self.of_values(&self.values_of(node))
    }

    /// Nodes without a label belong together, as if it were empty.
    pub(super) fn values_of(&self, node: &Node) -> Vec<String> {
        self.labels.iter().map(|label| node.attribute(label).unwrap_or_default().into_owned()).collect()
    }
}
