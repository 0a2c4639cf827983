//! Finding nodes for tasks while a plan is made.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::restart::FailureClass;
use crate::codec::LIVES_FORMAT;
use crate::model::{Cause, NodeId, ServiceId, Task, TaskState};
use crate::scheduler::{PlacementGroup, RecentFailures, Scheduler, describe_reasons, has_new_volume, placement_group};
use crate::state::State;
use crate::state::command::Step;

/// Number of nodes that can be searched at the cost of evaluating one slot.
const NODES_PER_EVALUATION: usize = 40;
const SUCCESSOR_STARTS: &str = "its volume starts empty, so the task of the new revision starts instead";

/// Returns the step that assigns a pending task or records why it is unplaceable; `None` if that reason is already
/// recorded.
pub(super) fn placement_step(task: &Task, found: Result<NodeId, &str>) -> Option<Step> {
    let (id, seen_version) = (task.id, task.version);
    match found {
        Ok(node) => Some(Step::Assign { task: id, seen_version, node }),
        Err(error) if task.error.as_deref() == Some(error) => None,
        Err(error) => Some(Step::SetPendingReason { task: id, seen_version, error: error.to_owned() }),
    }
}

/// Whether a pending task may be placed: its service is not being removed, and this plan does not end its update.
pub(super) fn can_place(state: &State, failed_updates: &HashSet<ServiceId>, task: &Task) -> bool {
    !failed_updates.contains(&task.service) && state.service(task.service).is_some_and(|service| !service.removed)
}

/// The reason why tasks are pending during a restore, when workers may run tasks that the state does not contain.
const RESTORE_PENDING: &str = "waiting for all workers to report their tasks after the restore from a snapshot";

/// Finds nodes for the tasks of one plan.
pub(super) struct Placer<'a> {
    pub state: &'a State,
    scheduler: Scheduler<'a>,
    /// Why no node fits, by group. This stays valid within a plan, because free capacity only shrinks.
    refusals: HashMap<PlacementGroup, String>,
}

impl<'a> Placer<'a> {
    pub fn new(state: &'a State, seed: u64) -> Self {
        Self { state, scheduler: Scheduler::new(state, seed), refusals: HashMap::new() }
    }

    /// Returns the cost of all searches so far, in evaluations.
    pub fn evaluations(&self) -> usize {
        self.scheduler.nodes_examined() / NODES_PER_EVALUATION
    }

    /// Adds nodes to the steps that create tasks. If searches are expensive, the remaining tasks are created as pending ones, and take
    /// turns with the others.
    pub fn place_created(&mut self, created: Vec<(usize, Box<Task>)>, steps: &mut [Step], max_evaluations: usize) {
        for step in &*steps {
            if let Step::CreateTask(new) = step {
                self.scheduler.keep_room_for(new);
            }
        }
        for (index, task) in created {
            if self.evaluations() <= max_evaluations
                && self.state.awaited_before(&task).is_none()
                && let Step::CreateTask(new) = &mut steps[index]
            {
                new.node = self.node_for(&task).and_then(Result::ok);
            }
        }
    }

    /// Returns a node or the reason why none fits; `None` if the task's spec is missing.
    pub fn node_for(&mut self, task: &Task) -> Option<Result<NodeId, &str>> {
        if self.state.pending_restore().is_some() {
            return Some(Err(RESTORE_PENDING));
        }
        if leaves_empty_start_to_successor(self.state, task) {
            return Some(Err(SUCCESSOR_STARTS));
        }
        let key = placement_group(self.state, task);
        if let Some(transfer) = self.state.transfer_holding(task) {
            self.refusals.insert(key, format!("waiting for {}", transfer.title()));
        } else if let Some(load) = self.state.failed_load_before(task) {
            let name = &self.state.spec_of(task)?.name;
            let problem =
                if load.error.is_some() { "has failed; repeat it" } else { "may lack data; load a regular dump" };
            let remedy = format!("start with the present data: `goatctl service restart {name}`");
            self.refusals.insert(key, format!("{} {problem}, or {remedy}", load.title()));
        } else if !self.refusals.contains_key(&key) {
            let spec = self.state.spec_of(task)?;
            match self.scheduler.place(task, spec, &recent_failures(self.state, task)) {
                Ok(node) => return Some(Ok(node)),
                Err(counts) => drop(self.refusals.insert(key, describe_reasons(&counts))),
            }
        }
        self.refusals.get(&key).map(|text| Err(text.as_str()))
    }
}

/// Whether an update would stop the task just as it initializes a new volume. A database does not start with what is left then.
fn leaves_empty_start_to_successor(state: &State, task: &Task) -> bool {
    let is_replaced = state
        .successor_of(task)
        .is_some_and(|next| next.spec_version != task.spec_version && next.is_wanted() && !next.state.is_terminal());
    is_replaced
        && state.format() >= LIVES_FORMAT
        && state.spec_of(task).is_some_and(|spec| has_new_volume(state, task, spec))
}

/// Attempts after which a slot is tried on any node.
const ATTEMPTS_ON_BEST_NODES: u32 = 5;

/// Returns the failures of the slot's last tasks. A node is avoided after two failures there, or after one that another node
/// may prevent. Tasks that only stood in for a readopted one are ignored.
fn recent_failures(state: &State, task: &Task) -> RecentFailures {
    let earlier = state.tasks_of_slot(task.service, task.slot).rev().filter(|other| other.id != task.id);
    let tried = earlier.filter(|task| task.stop_cause != Some(Cause::NodeBack));
    let failed = tried.take_while(|task| matches!(task.state, TaskState::Failed | TaskState::Rejected));
    let lacks_image = failed
        .clone()
        .next()
        .is_some_and(|task| matches!(FailureClass::of(task), FailureClass::Image | FailureClass::Registry));
    let (mut points, mut last): (BTreeMap<NodeId, u32>, _) = (BTreeMap::new(), None);
    for (node, task) in failed.filter_map(|task| Some((task.node?, task))) {
        let is_caused_there = FailureClass::of(task).prefers_another_node();
        *points.entry(node).or_default() += if is_caused_there { 2 } else { 1 };
        last.get_or_insert(node);
    }
    points.retain(|_, points| *points >= 2);
    // Among nodes that failed equally often, the last one is avoided.
    let weight = |(node, points): (NodeId, u32)| (node, points / 2 * 2 + u32::from(last == Some(node)));
    let tries_any = last.is_some() && task.failures > ATTEMPTS_ON_BEST_NODES;
    RecentFailures { weights: points.into_iter().map(weight).collect(), tries_any, lacks_image }
}
