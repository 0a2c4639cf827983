//! Scoring: the cost of placing a task on a node that fits. The node with the lowest cost is selected.
//!
//! Spreading the tasks of a service over the values of labels, such as zones.

use std::collections::HashMap;

use super::{Candidate, PlacementRequest};
use crate::model::{Node, Resources, Strategy};

/// The integer that represents 100 %.
const WHOLE: u64 = 1_000_000;

/// Returns the cost. Tuples are compared from left to right.
pub(super) fn cost(candidate: &Candidate<'_>, request: &PlacementRequest<'_>, nodes: usize) -> (u64, u64, u64) {
    let total = candidate.node.inventory.total;
    let before = candidate.used.reserved;
    let after = before.plus(request.task.reservations);
    match request.spec.placement.strategy {
        Strategy::Spread => {
            let of_service = candidate.used.by_service.get(&request.task.service).copied().unwrap_or(0);
            (of_service.into(), share(after, total), candidate.used.tasks.into())
        }
        Strategy::Binpack => (WHOLE.saturating_sub(share(after, total)), u64::from(u32::MAX - candidate.used.tasks), 0),
        Strategy::Epvm => (opportunity(before, after, total, nodes), candidate.used.tasks.into(), 0),
    }
}

fn shares(used: Resources, total: Resources) -> [u64; 3] {
    let share = |used: u64, total: u64| {
        (u128::from(used) * u128::from(WHOLE)).checked_div(u128::from(total)).unwrap_or(0).min(u128::from(WHOLE)) as u64
    };
    [
        share(used.cpu_millis, total.cpu_millis),
        share(used.memory_bytes, total.memory_bytes),
        share(used.disk_bytes, total.disk_bytes),
    ]
}

/// Returns the mean utilization of all resources.
fn share(used: Resources, total: Resources) -> u64 {
    shares(used, total).iter().sum::<u64>() / 3
}

/// Returns the increase of the sum over resources of n^utilization, where n is the number of nodes: scarce resources
/// are exponentially more expensive. See section 3 of the paper. With a single node the base does not matter, and 2 is
/// used.
fn opportunity(before: Resources, after: Resources, total: Resources, nodes: usize) -> u64 {
    let base = nodes.max(2) as f64;
    let cost = |used| -> f64 { shares(used, total).iter().map(|share| base.powf(*share as f64 / WHOLE as f64)).sum() };
    ((cost(after) - cost(before)).max(0.0) * WHOLE as f64) as u64
}

/// The tasks of a service on the nodes with the same values of its [`spread_over`](crate::model::Placement::spread_over)
/// labels.
pub(super) struct TaskCounts<'a> {
    labels: &'a [String],
    /// By the values of the first label, of the first two, and so on.
    counts: HashMap<Vec<String>, u32>,
}

impl<'a> TaskCounts<'a> {
    pub(super) fn new(candidates: &[Candidate<'_>], request: &PlacementRequest<'a>) -> Self {
        let labels = &request.spec.placement.spread_over[..];
        let mut counts: HashMap<Vec<String>, u32> = HashMap::new();
        // Without labels, nothing is compared.
        for candidate in candidates.iter().filter(|_| !labels.is_empty()) {
            let tasks = candidate.used.by_service.get(&request.task.service).copied().unwrap_or(0);
            let values = values_of(candidate.node, labels);
            (1..=values.len()).for_each(|end| *counts.entry(values[..end].to_vec()).or_default() += tasks);
        }
        Self { labels, counts }
    }

    /// Returns the number of tasks on the nodes that have the same first value as this one, then on those that have the
    /// same first two, and so on. A new task belongs where the numbers are lowest.
    pub(super) fn of(&self, node: &Node) -> Vec<u32> {
        let values = values_of(node, self.labels);
        (1..=values.len()).map(|end| self.counts.get(&values[..end]).copied().unwrap_or(0)).collect()
    }
}

/// Nodes without a label belong together, as if it were empty.
fn values_of(node: &Node, labels: &[String]) -> Vec<String> {
    labels.iter().map(|label| node.attribute(label).unwrap_or_default().into_owned()).collect()
}
