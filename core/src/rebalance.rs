//! Finding tasks that should move to nodes with fewer tasks of their service, for instance after a node has returned.

use std::collections::BTreeMap;

use crate::model::{Desired, Mode, NodeId, RestartCondition, Strategy, Task, TaskId, TaskState, volume};
use crate::scheduler::Scheduler;
use crate::state::{Service, State};

/// Maximum number of moves in one plan. Further ones are found after these have been made.
const MAX_MOVES: usize = 1_000;
/// How long a node must have been available, and all tasks of a service must have run, before a task is moved there
/// automatically.
pub const STABLE_MS: u64 = 60_000;

/// A running task and the node to which the scheduler would move it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskMove {
    pub task: TaskId,
    pub from: NodeId,
    pub to: NodeId,
}

/// Returns the moves after which the tasks of each service are spread evenly over the nodes that fit them. Services that are
/// being updated, and those that do not spread their tasks or that have data on their nodes or generic resources, stay as they are.
pub fn plan(state: &State) -> Vec<TaskMove> {
    let mut scheduler = Scheduler::new(state, 0);
    let mut moves = Vec::new();
    for service in state.services().filter(|service| is_spread(state, service)) {
        plan_service(state, service, &mut scheduler, (MAX_MOVES, &mut moves));
    }
    moves
}

/// Returns the next move of a service that rebalances itself: one task, while all replicas have run for a while.
pub fn automatic_move(state: &State, service: &Service, now_ms: u64) -> Option<TaskMove> {
    let is_stable =
        |since_ms: Option<u64>| since_ms.is_some_and(|since_ms| now_ms >= since_ms.saturating_add(STABLE_MS));
    let runs = |task: &Task| {
        task.state.is_terminal() || (task.desired == Desired::Running && is_stable(task.running_since_ms))
    };
    let has_settled =
        || state.running(service.id) == service.spec.replicas() && state.tasks_of_service(service.id).all(runs);
    let is_automatic = service.spec.placement.auto_rebalance.unwrap_or(state.settings().auto_rebalance);
    let mut moves = Vec::new();
    if is_automatic && is_spread(state, service) && has_settled() {
        plan_service(state, service, &mut Scheduler::new(state, 0), (1, &mut moves));
    }
    moves.pop().filter(|moved| state.node(moved.to).is_some_and(|node| is_stable(Some(node.state_since_ms))))
}

fn is_spread(state: &State, service: &Service) -> bool {
    let spec = &service.spec;
    let has_replicas = matches!(spec.mode, Mode::Replicated { .. })
        && spec.job.is_none()
        && !volume::has_node_data(spec)
        && spec.generic_resources.is_empty();
    // Under the first format, a task that is moved counts as stopped by a user.
    let is_replaced = !state.has_first_format() || spec.restart.condition != RestartCondition::UnlessStopped;
    has_replicas
        && is_replaced
        && !service.removed
        && spec.placement.strategy == Strategy::Spread
        && !state.is_update_active(service.id)
        && !has_image_data(state, service)
}

/// Whether a move would discard a volume that only the image declares. All tasks have that image, so one node can tell.
fn has_image_data(state: &State, service: &Service) -> bool {
    let running = state.tasks_of_service(service.id).find(|task| task.state == TaskState::Running);
    let Some(node) = running.and_then(|task| state.node(task.node?)) else { return false };
    volume::lost_image_volumes(&service.spec, &node.inventory.images).any(|path| !volume::is_scratch_path(path))
}

/// Adds moves until there are `limit`.
fn plan_service(
    state: &State,
    service: &Service,
    scheduler: &mut Scheduler<'_>,
    (limit, moves): (usize, &mut Vec<TaskMove>),
) {
    let is_running = |task: &&Task| task.state == TaskState::Running && task.desired == Desired::Running;
    let mut by_node: BTreeMap<NodeId, Vec<&Task>> = BTreeMap::new();
    for task in state.tasks_of_service(service.id).filter(is_running) {
        by_node.entry(task.node.unwrap_or(NodeId::from_bits(0))).or_default().push(task);
    }
    let zone = |id: &NodeId| {
        let values = service.spec.placement.spread_over.iter().map(|label| state.node(*id)?.attribute(label));
        values.collect::<Vec<_>>()
    };
    while moves.len() < limit {
        let Some((&from, tasks)) = by_node.iter_mut().max_by_key(|(_, tasks)| tasks.len()) else { return };
        let Some(task) = tasks.pop() else { return };
        match scheduler.relocate(task, &service.spec) {
            Some(to) => moves.push(TaskMove { task: task.id, from, to }),
            // If the fullest node of a zone keeps its tasks, so do the others.
            None => by_node.retain(|other, _| zone(other) != zone(&from)),
        }
    }
}
