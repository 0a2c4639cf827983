//! Moving tasks off a node that is draining, or that the placement of their service excludes since they were placed.
//!
//! A drain without a deadline moves all tasks at once, and stops those for which no node has room. Otherwise tasks are evicted
//! gracefully: one per service at a time, while all other slots of the service are healthy, and only if another node has
//! room. When the drain's deadline has passed, the remaining tasks are stopped. A misplaced task has no deadline and keeps
//! running until there is room.

use std::collections::{HashMap, HashSet};

use super::restart::was_stopped_by_user;
use super::selection::Selection;
use crate::model::{Availability, Cause, Desired, Mode, Node, NodeId, ServiceId, Task, TaskId, TaskState};
use crate::scheduler::{RecentFailures, Scheduler, describe};
use crate::state::{Service, State};

/// The way in which a node is drained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DrainMode {
    Immediate,
    /// Until this deadline (Unix ms, by the replicated clock).
    Graceful(u64),
}

/// The reason for an eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EvictionReason {
    Drained {
        until_ms: u64,
    },
    /// The drain has no deadline, or the deadline has passed.
    DrainedAtOnce,
    Misplaced,
}

impl EvictionReason {
    /// Returns the time at which the task is stopped regardless (Unix ms).
    pub(super) const fn until_ms(self) -> Option<u64> {
        match self {
            Self::Drained { until_ms } => Some(until_ms),
            Self::DrainedAtOnce | Self::Misplaced => None,
        }
    }

    pub(super) const fn cause(self) -> Cause {
        match self {
            Self::Drained { .. } | Self::DrainedAtOnce => Cause::Drain,
            // The placement of the service has changed, or the node's labels have.
            Self::Misplaced => Cause::Update,
        }
    }
}

/// Whether the placement of the task's service excludes its node: a constraint does not hold, or the node has more of
/// the service's tasks than allowed. Tasks of an earlier spec do not count as misplaced, because they are replaced
/// anyway.
pub fn is_misplaced(state: &State, task: &Task) -> bool {
    let (Some(service), Some(node)) = (state.service(task.service), task.node.and_then(|node| state.node(node))) else {
        return false;
    };
    let is_wanted = task.desired == Desired::Running && !task.state.is_terminal() && !service.removed;
    // A job would lose what the task has done so far.
    if !is_wanted || task.spec_version != service.spec_version || service.spec.job.is_some() {
        return false;
    }
    let placement = &service.spec.placement;
    let here = || state.node_use(node.id).by_service.get(&service.id).copied().unwrap_or(0);
    let is_staying = |other: &&Task| other.service == service.id && other.is_wanted() && other.handover.is_none();
    let staying = || state.tasks_of_node(node.id).filter(is_staying).count() as u32;
    let most = placement.max_per_node;
    placement.constraints.iter().any(|constraint| !constraint.holds_on(node))
        || (most > 0 && task.handover.is_none() && here() > most && staying() > most)
}

/// Returns why a task has to leave its node, if it has to.
pub(super) fn eviction_reason(state: &State, service: &Service, task: &Task, now_ms: u64) -> Option<EvictionReason> {
    match drain_mode_of(state, service, task, now_ms) {
        None => is_misplaced(state, task).then_some(EvictionReason::Misplaced),
        Some(DrainMode::Immediate) => Some(EvictionReason::DrainedAtOnce),
        Some(DrainMode::Graceful(until_ms)) => Some(EvictionReason::Drained { until_ms }),
    }
}

/// Whether a task that is drained at once gets a successor first: it serves, it can move, and no deadline has passed.
pub(super) fn is_handed_over(state: &State, service: &Service, task: &Task) -> bool {
    let has_deadline = task.node.and_then(|node| state.node(node)).is_some_and(|node| node.drain_until_ms.is_some());
    let can_move = service.spec.mode != Mode::Global && service.spec.job.is_none();
    state.has_handovers() && task.state == TaskState::Running && can_move && !has_deadline
}

/// Returns how the node is drained, or `None` if it is not. `now_ms` is the leader's clock; the replicated clock is
/// used if it is ahead.
pub(super) fn drain_mode(state: &State, node: NodeId, now_ms: u64) -> Option<DrainMode> {
    let node = state.node(node).filter(|node| node.availability == Availability::Drain)?;
    let now_ms = now_ms.max(state.clock_ms());
    match node.drain_until_ms {
        Some(until_ms) if until_ms > now_ms => Some(DrainMode::Graceful(until_ms)),
        _ => Some(DrainMode::Immediate),
    }
}

/// Like [`drain_mode`], for the node of a task. No other node can take a task of a global service, so it stays until the
/// others have left or the deadline has passed.
fn drain_mode_of(state: &State, service: &Service, task: &Task, now_ms: u64) -> Option<DrainMode> {
    let node = state.node(task.node?)?;
    let is_last =
        || service.spec.mode == Mode::Global && service.spec.job.is_none() && has_only_global_tasks(state, node);
    match drain_mode(state, node.id, now_ms)? {
        DrainMode::Graceful(_) if is_last() => Some(DrainMode::Immediate),
        mode => Some(mode),
    }
}

/// Slots that are not running as they should, up to two per service.
#[derive(Debug, Default)]
pub(super) struct UnhealthySlots {
    slots: HashMap<ServiceId, Vec<u32>>,
    /// Number of slots examined so far.
    pub(super) slots_examined: usize,
}

impl UnhealthySlots {
    /// Returns another slot of the task's service that is not healthy, counting tasks in `stopping` as unhealthy.
    pub(super) fn other_unhealthy_slot(
        &mut self,
        state: &State,
        task: &Task,
        stopping: &HashSet<TaskId>,
    ) -> Option<u32> {
        let slots_examined = &mut self.slots_examined;
        let slots = self.slots.entry(task.service).or_insert_with(|| {
            let Some(service) = state.service(task.service) else { return Vec::new() };
            let selection = Selection::of(state, service, 0);
            *slots_examined += selection.slots_examined + service.spec.replicas() as usize;
            unhealthy_slots(state, task.service, &selection, stopping)
        });
        slots.iter().copied().find(|slot| *slot != task.slot)
    }

    /// Records that the task is about to be stopped.
    pub(super) fn mark_stopping(&mut self, task: &Task) {
        self.slots.entry(task.service).or_default().push(task.slot);
    }
}

/// Returns up to two unhealthy slots: for any given slot, one of them is another slot.
fn unhealthy_slots(state: &State, service: ServiceId, selection: &Selection, stopping: &HashSet<TaskId>) -> Vec<u32> {
    let is_healthy = |slot: &u32| {
        state.incumbent(service, *slot).is_some_and(|task| {
            let runs = task.state == TaskState::Running && task.desired == Desired::Running;
            // These tasks do not have to run again.
            let stays_stopped = state.spec_of(task).is_some_and(|spec| was_stopped_by_user(&spec.restart, task));
            (runs && !stopping.contains(&task.id)) || task.state == TaskState::Complete || stays_stopped
        })
    };
    selection.slots().filter(|slot| !is_healthy(slot)).take(2).collect()
}

/// Returns what an eviction is waiting for, as text, or `None` if the task is not being evicted.
pub fn drain_blocker(state: &State, task: &Task) -> Option<String> {
    if task.state.is_terminal() {
        return None;
    }
    match drain_mode(state, task.node?, 0) {
        None if !is_misplaced(state, task) => return None,
        Some(DrainMode::Immediate) if task.desired == Desired::Running => return Some("its turn".into()),
        Some(_) if task.desired != Desired::Running => return Some("the task to stop".into()),
        _ => {}
    }
    let spec = state.spec_of(task)?;
    if spec.mode == Mode::Global && spec.job.is_none() {
        return Some("the other tasks of the node to leave".into());
    }
    if spec.job.is_some() && task.state == TaskState::Running {
        return Some("the task to complete".into());
    }
    let unhealthy = UnhealthySlots::default().other_unhealthy_slot(state, task, &HashSet::new());
    if let Some(successor) = state.successors(task.service).find(|successor| successor.slot != task.slot) {
        return Some(format!("{}.{} to be replaced", spec.name, successor.slot));
    }
    if let Some(slot) = unhealthy.filter(|_| task.state == TaskState::Running) {
        return Some(format!("{}.{slot} to run", spec.name));
    }
    match Scheduler::new(state, 0).place(task, spec, &RecentFailures::default()) {
        Ok(_) => Some("its turn".into()),
        Err(counts) => Some(format!("room ({})", describe(&counts))),
    }
}

/// Whether all tasks that the node holds belong to global services. They are the last to leave a node that is drained, so
/// that they can serve the others until then.
pub(super) fn has_only_global_tasks(state: &State, node: &Node) -> bool {
    let is_global = |service: &Service| service.spec.mode == Mode::Global;
    state.node_use(node.id).by_service.keys().all(|id| state.service(*id).is_none_or(is_global))
}
