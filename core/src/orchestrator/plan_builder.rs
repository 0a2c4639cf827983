//! A plan under construction.

use std::collections::{HashMap, HashSet};

use super::drain::EvictionReason;
use super::selection::Selection;
use crate::model::{Cause, Desired, ServiceId, Task, TaskId};
use crate::plan::Plan;
use crate::scheduler::mix;
use crate::state::command::{NewTask, Step};
use crate::state::{Service, State};

/// Number of slots whose newest task can be examined at the cost of evaluating one slot.
pub(super) const SLOTS_PER_EVALUATION: usize = 8;

/// The limits of planning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Number of ended tasks kept in each slot as history.
    pub history_per_slot: usize,
    /// While the ended tasks of all slots take more memory, a slot that is evaluated keeps only one of them.
    pub max_history_bytes: usize,
    /// Maximum number of steps in one plan. Further steps follow in the next plan.
    pub max_steps: usize,
    /// Maximum number of slots and pending tasks that one plan evaluates. The rest follows in the next plan. The bound
    /// matters because no command is applied while a plan is made.
    pub max_evaluations: usize,
}

impl Default for Policy {
    fn default() -> Self {
        Self { history_per_slot: 5, max_history_bytes: 256 << 20, max_steps: 500, max_evaluations: 4_000 }
    }
}

/// The size limit of a plan, or of one queue's share of it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limit {
    steps: usize,
    evaluations: usize,
}

impl Limit {
    pub(super) const fn of(policy: Policy) -> Self {
        Self { steps: policy.max_steps, evaluations: policy.max_evaluations }
    }

    pub(super) const fn is_reached(self, steps: usize, evaluations: usize) -> bool {
        steps >= self.steps || evaluations >= self.evaluations
    }

    /// One step and one evaluation.
    pub(super) const ONE: Self = Self { steps: 1, evaluations: 1 };

    pub(super) fn min(self, other: Self) -> Self {
        Self { steps: self.steps.min(other.steps), evaluations: self.evaluations.min(other.evaluations) }
    }

    pub(super) fn max(self, other: Self) -> Self {
        Self { steps: self.steps.max(other.steps), evaluations: self.evaluations.max(other.evaluations) }
    }

    /// Returns the given number of eighths of this limit.
    pub(super) const fn eighths(self, parts: usize) -> Self {
        Self { steps: self.steps.saturating_mul(parts) / 8, evaluations: self.evaluations.saturating_mul(parts) / 8 }
    }

    /// Returns this limit on top of what is already used. It leaves room for at least one step and one evaluation.
    pub(super) fn after(self, steps: usize, evaluations: usize) -> Self {
        let after = |limit: usize, used: usize| used.saturating_add(limit.max(1));
        Self { steps: after(self.steps, steps), evaluations: after(self.evaluations, evaluations) }
    }
}

/// A plan under construction, with the decisions that are still open.
pub(super) struct PlanBuilder<'a> {
    pub(super) state: &'a State,
    pub(super) now_ms: u64,
    /// The leader's wall clock, which the replicated time `now_ms` may be ahead of.
    pub(super) wall_ms: u64,
    pub(super) seed: u64,
    /// The limit of the share that is being filled.
    pub(super) limit: Limit,
    pub(super) plan: Plan,
    /// Slots evaluated so far.
    pub(super) evaluations: usize,

    /// Pending tasks that may need a node.
    pub(super) pending: Vec<TaskId>,
    /// New tasks to place immediately: the index of the step that creates the task, and its row as far as placing needs
    /// it.
    pub(super) created: Vec<(usize, Box<Task>)>,
    /// Tasks to evict gracefully.
    pub(super) evictions: Vec<(TaskId, EvictionReason)>,
    /// The selected slots of each service that this plan evaluates.
    pub(super) selections: HashMap<ServiceId, Selection>,
    /// Tasks whose desired state this plan changes. A second step for such a task would be stale.
    pub(super) stopping: HashSet<TaskId>,
    pub(super) history_per_slot: usize,
    /// Slots evaluated in this plan. A slot can be in several queues, but a second step for it would be stale.
    planned_slots: HashSet<(ServiceId, u32)>,
    /// The number of tasks that this plan creates for each service, without successors.
    new_tasks: HashMap<ServiceId, u32>,
    /// The slots in which this plan creates a successor, by service.
    new_successors: HashMap<ServiceId, HashSet<u32>>,
    /// Slots to evaluate again after any change, or at a time (Unix ms).
    pub(super) waits: Vec<(ServiceId, u32, Option<u64>)>,
    /// The time of the planner's first plan (Unix ms).
    pub(super) planner_since_ms: u64,
    pub(super) max_steps: usize,
    /// Services that this plan deletes.
    pub(super) deleted_services: HashSet<ServiceId>,
    /// Services whose update has failed by this plan.
    pub(super) failed_updates: HashSet<ServiceId>,
    /// When to evaluate the last service again, even if nothing changes.
    pub(super) service_wake_ms: Option<u64>,
}

impl<'a> PlanBuilder<'a> {
    pub(super) fn new(state: &'a State, policy: Policy, now_ms: u64, seed: u64) -> Self {
        Self {
            state,
            now_ms,
            wall_ms: now_ms,
            seed,
            limit: Limit::of(policy),
            history_per_slot: if state.history_bytes() > policy.max_history_bytes {
                1
            } else {
                policy.history_per_slot
            },
            plan: Plan::default(),
            evaluations: 0,

            pending: Vec::new(),
            created: Vec::new(),
            evictions: Vec::new(),
            selections: HashMap::new(),
            stopping: HashSet::new(),
            planned_slots: HashSet::new(),
            new_tasks: HashMap::new(),
            new_successors: HashMap::new(),
            waits: Vec::new(),
            planner_since_ms: now_ms,
            max_steps: policy.max_steps,
            deleted_services: HashSet::new(),
            failed_updates: HashSet::new(),
            service_wake_ms: None,
        }
    }

    /// Counts the evaluation of a slot. Returns whether it is the slot's first one in this plan.
    pub(super) fn begin_slot(&mut self, service: ServiceId, slot: u32) -> bool {
        self.evaluations += 1;
        self.planned_slots.insert((service, slot))
    }

    /// Starts a queue's share: the plan is full once `share` has been added.
    pub(super) fn begin_share(&mut self, share: Limit) {
        self.limit = share.after(self.plan.steps.len(), self.evaluations);
    }

    pub(super) fn is_full(&self) -> bool {
        self.limit.is_reached(self.plan.steps.len(), self.evaluations)
    }

    /// Returns the id of a new task. It depends only on the seed and the task's position.
    pub(super) fn task_id(&self, service: ServiceId, slot: u32, attempt: u32) -> TaskId {
        // Each part is mixed separately: in a plain sum, neighbouring services and attempts would collide.
        let position = mix(mix(service.bits()) ^ (u64::from(slot) << 32 | u64::from(attempt)));
        TaskId::from_bits(mix(self.seed ^ position))
    }

    /// Whether a service may get another task in this plan.
    pub(super) fn may_create_task(&self, service: &Service) -> bool {
        self.state.may_create_tasks(service, self.new_tasks_of(service) + 1)
    }

    pub(super) fn new_tasks_of(&self, service: &Service) -> u32 {
        self.new_tasks.get(&service.id).copied().unwrap_or(0)
    }

    pub(super) fn new_successors_of(&self, service: &Service) -> u32 {
        self.new_successors.get(&service.id).map_or(0, |slots| slots.len() as u32)
    }

    /// Whether this plan creates a successor in the task's slot.
    pub(super) fn has_new_successor(&self, task: &Task) -> bool {
        self.new_successors.get(&task.service).is_some_and(|slots| slots.contains(&task.slot))
    }

    /// Evaluates the task's slot again after any change, or at `until_ms`.
    pub(super) fn wait(&mut self, task: &Task, until_ms: Option<u64>) {
        self.waits.push((task.service, task.slot, until_ms));
    }

    pub(super) fn count_new_task(&mut self, new: &NewTask) {
        match new.handover {
            Some(_) => drop(self.new_successors.entry(new.service).or_default().insert(new.slot)),
            None => *self.new_tasks.entry(new.service).or_default() += 1,
        }
    }

    pub(super) fn create(&mut self, new: NewTask) {
        self.count_new_task(&new);
        let is_due = new.not_before_ms <= self.now_ms;
        let index = self.plan.steps.len();
        if is_due && let Some(row) = new.row(self.state, self.now_ms) {
            self.created.push((index, Box::new(row)));
        }
        self.plan.steps.push(Step::CreateTask(new));
    }
}

impl PlanBuilder<'_> {
    pub(super) fn stop_incumbent(&mut self, incumbent: &Task, successor: &Task) {
        if !self.stopping.contains(&successor.id) && self.stopping.insert(incumbent.id) {
            let step =
                Step::StopIncumbent { task: incumbent.id, seen_version: incumbent.version, successor: successor.id };
            self.plan.steps.push(step);
        }
    }

    pub(super) fn set_desired(&mut self, task: &Task, desired: Desired, cause: Cause) {
        if task.desired < desired && self.stopping.insert(task.id) {
            self.plan.steps.push(Step::SetDesired { task: task.id, seen_version: task.version, desired, cause });
        }
    }
}

/// Evaluates the service again at this time, even if nothing changes.
pub(super) fn wake_for_service(builder: &mut PlanBuilder<'_>, at_ms: u64) {
    builder.service_wake_ms = Some(builder.service_wake_ms.map_or(at_ms, |earlier| earlier.min(at_ms)));
}
