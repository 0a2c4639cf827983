//! Selecting which slots of a service hold a task.
//!
//! A service with n replicas uses the slots 1 to n. After it was scaled down, slots above n may have running tasks
//! while some below have none. Then the n slots with the highest priority are selected and the others dropped: their
//! tasks are removed, or not created. A selected slot above n stands in for an empty one below. That ends with
//! its task, unless a successor takes over, or an update is open that has not reached the slot.
//!
//! While a restore from a snapshot is pending, workers may run tasks that the state does not contain. Until it has
//! finished, only empty slots are dropped.
//!
//! The selection depends only on the rows and is not replicated. It is stable: a dropped slot is empty from then on,
//! and empty slots are dropped first.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use super::restart::is_finished;
use crate::model::{Cause, Desired, Mode, NodeId, Task, TaskState, volume};
use crate::state::{Service, State, allows_node};

/// If a service has more slots than this, those above the replica count are dropped whatever they hold. The selection
/// examines all slots at once and must leave most of the queue's share of the plan for the resulting steps.
const MAX_SELECTED: usize = 2_000;

/// The priority of a slot. The lowest is dropped first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SlotPriority {
    /// Has no task, or one that was dropped before.
    Empty,
    /// Has a task that is pending, will be restarted, or was given up.
    Waiting,
    /// Has a task that is starting, or that is being stopped to be replaced.
    Starting,
    /// Has a task that completed and will not run again.
    Done,
    /// Has a task that an update is still monitoring, or that a rollback will replace.
    Unproven,
    /// Has a task that was restarted after failures and has not run long enough to be stable.
    Unstable,
    Stable,
}

/// The selected slots of a replicated service.
#[derive(Debug, Default)]
pub(super) struct Selection {
    replicas: u32,
    /// Slots up to the replica count that are not selected.
    dropped: BTreeSet<u32>,
    /// Slots above the replica count that are selected.
    kept: BTreeSet<u32>,
    /// Number of slots examined for the selection.
    pub(super) slots_examined: usize,
}

impl Selection {
    /// Selects the slots of a service. `now_ms` is the leader's clock; the replicated clock is used if it is ahead.
    pub(super) fn of(state: &State, service: &Service, now_ms: u64) -> Self {
        let replicas = service.spec.replicas().saturating_add(state.additional_tasks(service));
        let mut selection = Self { replicas, ..Self::default() };
        if service.spec.job.is_some() || volume::has_slot_volumes(&service.spec) {
            return selection;
        }
        let above = || state.slots_in(service.id, replicas.saturating_add(1)..);
        let is_large = |above: usize| above.saturating_add(replicas as usize) > MAX_SELECTED;
        if above().next().is_none() || is_large(above().take(MAX_SELECTED + 1).count()) {
            return selection;
        }
        let now_ms = now_ms.max(state.clock_ms());
        let mut slots: Vec<RankedSlot> =
            above().filter_map(|(slot, _)| surplus_slot(state, service, slot, now_ms)).collect();
        let surplus = slots.len();
        selection.kept = slots.iter().map(|slot| slot.slot).collect();
        slots.extend((1..=replicas).map(|slot| required_slot(state, service, slot, now_ms)));
        selection.slots_examined = slots.len();
        let has_restore_finished = state.pending_restore().is_none();
        for (slot, priority) in victims(state, &slots, surplus) {
            if has_restore_finished && selection.kept.remove(&slot) {
                continue;
            }
            if has_restore_finished || priority == SlotPriority::Empty {
                selection.dropped.insert(slot);
            }
        }
        selection
    }

    pub(super) fn contains(&self, slot: u32) -> bool {
        if slot > self.replicas { self.kept.contains(&slot) } else { !self.dropped.contains(&slot) }
    }

    /// Returns the selected slots in order.
    pub(super) fn slots(&self) -> impl Iterator<Item = u32> {
        (1..=self.replicas).filter(|slot| !self.dropped.contains(slot)).chain(self.kept.iter().copied())
    }
}

#[derive(Debug)]
struct RankedSlot {
    slot: u32,
    priority: SlotPriority,
    /// The node that runs or will run the task.
    node: Option<NodeId>,
}

/// Ranks a slot above the replica count. Returns `None` if its task cannot stand in for another slot.
fn surplus_slot(state: &State, service: &Service, slot: u32, now_ms: u64) -> Option<RankedSlot> {
    let task = state.incumbent(service.id, slot)?;
    let has_ended = task.state.is_terminal();
    let can_stay = match state.has_handovers() {
        // Only its own slot remembers the spec that the task must keep during an update.
        true if task.spec_version != service.spec_version && state.open_revision(service.id).is_some() => {
            task.desired != Desired::Removed
        }
        true => task.desired != Desired::Removed && (!has_ended || is_finished(state, service, task)),
        false => task.desired == Desired::Running && (!has_ended || is_finished(state, service, task)),
    };
    can_stay.then(|| rank_task(state, service, slot, task, now_ms))
}

/// Ranks a slot up to the replica count.
fn required_slot(state: &State, service: &Service, slot: u32, now_ms: u64) -> RankedSlot {
    let tasks = || state.tasks_of_slot(service.id, slot);
    let is_stopping = || tasks().any(|task| !task.state.is_terminal());
    match state.incumbent(service.id, slot) {
        None => RankedSlot { slot, priority: SlotPriority::Empty, node: None },
        Some(newest) if newest.desired == Desired::Removed => {
            RankedSlot { slot, priority: SlotPriority::Empty, node: None }
        }
        Some(newest) if newest.state.is_terminal() && is_stopping() => {
            RankedSlot { slot, priority: SlotPriority::Starting, node: newest.node }
        }
        Some(newest) => rank_task(state, service, slot, newest, now_ms),
    }
}

fn is_unproven(state: &State, service: &Service, task: &Task, now_ms: u64) -> bool {
    let Some(revision) = state.open_revision(service.id) else { return false };
    let is_current = task.spec_version == service.spec_version;
    if revision.restores.is_some() {
        return !is_current;
    }
    let ran_ms = task.running_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms));
    is_current && ran_ms < revision.policy(&service.spec).monitor_ms
}

fn rank_task(state: &State, service: &Service, slot: u32, task: &Task, now_ms: u64) -> RankedSlot {
    let restart = &service.spec.restart;
    let is_stable = || {
        let ran_ms = task.started_at_ms.map_or(0, |started_ms| now_ms.saturating_sub(started_ms));
        task.failures == 0 || ran_ms >= restart.stable_after_ms
    };
    let priority = match task.state {
        TaskState::Running if task.desired != Desired::Running => SlotPriority::Starting,
        TaskState::Running if is_unproven(state, service, task, now_ms) => SlotPriority::Unproven,
        TaskState::Running if is_stable() => SlotPriority::Stable,
        TaskState::Running => SlotPriority::Unstable,
        TaskState::Assigned | TaskState::Preparing | TaskState::Starting => SlotPriority::Starting,
        TaskState::Complete if is_finished(state, service, task) => SlotPriority::Done,
        _ => SlotPriority::Waiting,
    };
    let node = task.node.filter(|_| !task.state.is_terminal());
    RankedSlot { slot, priority, node }
}

/// Returns the `count` slots with the lowest priority. Among equal ones, the slot on the node with most of the
/// service's tasks comes first, then the one on the node with most tasks, then the highest slot.
fn victims(state: &State, slots: &[RankedSlot], count: usize) -> Vec<(u32, SlotPriority)> {
    let mut on_node: BTreeMap<NodeId, usize> = BTreeMap::new();
    for node in slots.iter().filter_map(|slot| slot.node) {
        *on_node.entry(node).or_default() += 1;
    }
    let mut by_priority: BTreeMap<SlotPriority, BTreeMap<Option<NodeId>, BTreeSet<u32>>> = BTreeMap::new();
    for slot in slots {
        by_priority.entry(slot.priority).or_default().entry(slot.node).or_default().insert(slot.slot);
    }
    let load = |node: Option<NodeId>| node.map_or(0, |node| state.node_use(node).tasks);
    let mut victims = Vec::with_capacity(count);
    for (priority, mut nodes) in by_priority {
        let rank = |node: Option<NodeId>, slots: &BTreeSet<u32>, on_node: &BTreeMap<NodeId, usize>| {
            let own = node.and_then(|node| on_node.get(&node)).copied().unwrap_or(0);
            slots.last().map(|highest| (own, load(node), *highest, node))
        };
        let mut fullest: BinaryHeap<_> =
            nodes.iter().filter_map(|(node, slots)| rank(*node, slots, &on_node)).collect();
        while victims.len() < count
            && let Some((.., highest, node)) = fullest.pop()
        {
            victims.push((highest, priority));
            if let Some(own) = node.and_then(|node| on_node.get_mut(&node)) {
                *own = own.saturating_sub(1);
            }
            if let Some(slots) = nodes.get_mut(&node) {
                slots.remove(&highest);
                fullest.extend(rank(node, slots, &on_node));
            }
        }
    }
    victims
}

/// The demand of a service for a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SlotDemand {
    /// A task should run.
    Run,
    /// No task is created. One that runs stays until its node is drained.
    Keep,
    /// No task should run. Those that have ended stay in the history.
    Stop,
    /// No task should be there.
    Remove(Cause),
}

/// Returns what the service needs of a slot. `is_selected` is called only if the answer depends on the [`Selection`].
pub(super) fn demand(state: &State, service: &Service, slot: u32, is_selected: impl FnOnce() -> bool) -> SlotDemand {
    match state.run_of_slot(service.id, slot) {
        None if service.spec.job.is_some() && is_left_over(state, service, slot) => {
            return SlotDemand::Remove(Cause::Scale);
        }
        None if service.spec.job.is_some() => return SlotDemand::Stop,
        Some(run) if run.is_restored => return SlotDemand::Keep,
        Some(run) if run.slots.is_some() => return SlotDemand::Run,
        // The tasks record the work that was done on the node.
        Some(run) if run.nodes.is_some() && !state.requires_slot(service, slot) => return SlotDemand::Keep,
        _ => {}
    }
    match service.spec.mode {
        Mode::Global => global_demand(state, service, slot),
        Mode::Replicated { .. } if is_selected() => SlotDemand::Run,
        Mode::Replicated { .. } => SlotDemand::Remove(Cause::Scale),
    }
}

/// Whether a job's slot has only tasks of earlier runs, and no later run will use it.
fn is_left_over(state: &State, service: &Service, slot: u32) -> bool {
    let is_unused = match service.spec.mode {
        Mode::Replicated { replicas } => slot > replicas && !service.spec.allows_overlap(),
        Mode::Global => state.node_by_number(slot).is_none_or(|node| !allows_node(&service.spec, node)),
    };
    is_unused && state.active_run(service.id).is_some()
}

/// Returns what a global service needs of a slot. A node that is down keeps its tasks in the state: they are readopted when it
/// returns.
fn global_demand(state: &State, service: &Service, slot: u32) -> SlotDemand {
    match state.node_by_number(slot) {
        None => SlotDemand::Remove(Cause::NodeLost),
        Some(_) if state.requires_slot(service, slot) => SlotDemand::Run,
        Some(node) if allows_node(&service.spec, node) => SlotDemand::Keep,
        Some(_) => SlotDemand::Remove(Cause::Update),
    }
}
