//! Deciding which tasks should exist: replicas, restarts, drains, updates and cleanup.
//!
//! The leader keeps a [`Planner`] in memory, with queues of everything that may need a decision. It contains nothing
//! that cannot be derived from the state: a new leader starts with [`Planner::new`], which evaluates all services once.
//!
//! | queue | filled by | emptied by |
//! | --- | --- | --- |
//! | `services` | new planner or format, changes of a service | evaluating all of its slots, in several plans if it is large |
//! | `slots` | changes of a task or its node | evaluating the slot |
//! | `pending` | evaluating a slot whose task has no node | placing the task |
//! | `evictions_waiting` | slots that wait for others or for a successor, or whose new task was refused | moving to `evictions_due` after any change or at a deadline |
//! | `service_wakes` | evaluating a service with monitored tasks or a schedule | moving to `services` at that time |
//! | `evictions_due` | `evictions_waiting` | evaluating the slot |
//! | `leases` | changes of a service or of possible rivals | comparing the leases of the service's tasks |

mod drain;
mod eviction;
mod handover;
mod job;
mod leases;
mod observe;
mod pending;
mod placer;
mod plan_builder;
mod queue;
mod restart;
mod run_slots;
mod selection;
mod slots;
pub mod status;
mod update;
mod update_failure;

use std::collections::{BTreeMap, HashSet};
use std::ops::Bound;

use crate::model::{ServiceId, Task, TaskId, TaskState};
use crate::plan::Plan;
use crate::scheduler::placement_group;
use crate::state::State;
use crate::state::command::Step;
use eviction::Evictions;
use pending::Pending;
use placer::{Placer, can_place, placement_step};
use plan_builder::{Limit, PlanBuilder, SLOTS_PER_EVALUATION};
use queue::SlotQueue;
use slots::ServiceCursor;

pub use drain::{drain_blocker, is_misplaced};
pub use job::LOST_TASK_WAIT_MS;
pub use plan_builder::Policy;
pub use restart::{RestartDecision, decide_restart};

/// Returns what a task that is being replaced, or that replaces another, is waiting for; `None` for other tasks.
pub fn replacement_blocker(state: &State, task: &Task) -> Option<String> {
    handover::blocker(state, task).or_else(|| drain::drain_blocker(state, task))
}

/// The leader's queues of what to evaluate next.
#[derive(Debug, Clone, Default)]
pub struct Planner {
    policy: Policy,
    /// The format of the state. A new one has other rules, so that all services are evaluated again.
    format: u8,
    services: BTreeMap<ServiceId, ServiceCursor>,
    /// The service that was evaluated last.
    last_service: Option<ServiceId>,
    /// Slots that changed.
    slots: SlotQueue,
    pending: Pending,
    leases: leases::LeaseQueue,
    /// Slots with a task that should move and cannot yet, or that wait for a task of another slot. Any change may end that.
    evictions_waiting: SlotQueue,
    /// The slots of `evictions_waiting` that are evaluated again because something has changed.
    evictions_due: SlotQueue,
    has_changed: bool,
    /// The tasks that the last plan created, with their slots. A change of another slot may have made such a step stale.
    last_created: Vec<(TaskId, ServiceId, u32)>,
    /// When to evaluate services again whose update continues, or whose next run is due, at that time (Unix ms, by the
    /// replicated clock).
    service_wakes: BTreeMap<ServiceId, u64>,
    /// The earliest time at which a slot of `evictions_waiting` may continue (Unix ms).
    next_deadline_ms: Option<u64>,
    /// The time of the first plan (Unix ms, by the replicated clock).
    since_ms: Option<u64>,
    /// Largest observed lead of the replicated clock over this leader's clock. Waiting tasks carry deadlines in
    /// replicated time, which may be ahead because an earlier leader's clock was, or because this one's was set back.
    /// Adding the lead keeps those deadlines from being delayed. It never decreases, so planning time advances at the
    /// rate of the leader's clock.
    clock_lead_ms: u64,
    /// See [`Planner::set_wall_clock_lag`].
    wall_clock_lag_ms: u64,
}

impl Planner {
    /// Creates a planner that evaluates all services.
    pub fn new(state: &State, policy: Policy) -> Self {
        let services = state.services().map(|service| (service.id, ServiceCursor::default())).collect();
        Self { policy, format: state.format(), services, leases: leases::LeaseQueue::new(state), ..Self::default() }
    }

    /// Whether a plan made now could contain steps.
    pub fn has_work(&self, now_ms: u64) -> bool {
        !self.services.is_empty()
            || !self.slots.is_empty()
            || self.leases.has_work()
            || self.pending.has_work(self.replicated_time_ms(now_ms))
            || self.service_wakes.values().any(|at_ms| *at_ms <= self.replicated_time_ms(now_ms))
            || !self.evictions_due.is_empty()
            || (self.has_changed && !self.last_created.is_empty())
            || (!self.evictions_waiting.is_empty() && self.should_retry_evictions(self.replicated_time_ms(now_ms)))
    }

    /// Sets how far the leader's wall clock is behind the times that are passed to the planner. Schedules follow the wall clock.
    pub fn set_wall_clock_lag(&mut self, lag_ms: u64) {
        /// The times at which schedules are evaluated are computed again after a change of this size.
        const PRECISION_MS: u64 = 1_000;
        if lag_ms.abs_diff(self.wall_clock_lag_ms) >= PRECISION_MS {
            self.wall_clock_lag_ms = lag_ms;
            self.service_wakes.values_mut().for_each(|at_ms| *at_ms = 0);
        }
    }

    /// Whether waiting evictions should be evaluated again.
    fn should_retry_evictions(&self, now_ms: u64) -> bool {
        self.has_changed || self.next_deadline_ms.is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Converts the leader's time to replicated time, in which waits and deadlines are recorded.
    fn replicated_time_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_add(self.clock_lead_ms)
    }

    /// Makes the next plan. It must be applied before another plan is made; if that fails, continue with a new planner.
    /// `now_ms` is the leader's clock, which may be behind the replicated clock and may be set at any time.
    pub fn plan(&mut self, state: &State, now_ms: u64, seed: u64) -> Plan {
        let lead_ms = state.clock_ms().saturating_sub(now_ms);
        if lead_ms > self.clock_lead_ms {
            self.clock_lead_ms = lead_ms;
            // Schedules follow the leader's clock, so their times have moved.
            self.service_wakes.values_mut().for_each(|at_ms| *at_ms = 0);
        }
        let at_ms = self.replicated_time_ms(now_ms);
        let mut plan = Plan { at_ms, ..self.plan_at_replicated_time(state, at_ms, seed) };
        self.plan_leases(state, &mut plan);
        plan.wake_at_ms = plan.wake_at_ms.map(|at_ms| at_ms.saturating_sub(self.clock_lead_ms));
        plan
    }

    fn plan_leases(&mut self, state: &State, plan: &mut Plan) {
        let waiting = self.leases.plan(state, self.policy, &mut plan.steps);
        if self.leases.has_work() || !waiting.is_empty() {
            plan.wake_at(plan.at_ms);
        }
        for service in waiting {
            self.enqueue_service(service);
            self.pending.on_service_changed(service);
        }
    }

    fn plan_at_replicated_time(&mut self, state: &State, now_ms: u64, seed: u64) -> Plan {
        for (_, service, slot) in self.last_created.drain(..).filter(|(task, ..)| state.task(*task).is_none()) {
            self.evictions_waiting.insert(service, slot);
        }
        if self.should_retry_evictions(now_ms) {
            self.evictions_due.append(&mut self.evictions_waiting);
            (self.has_changed, self.next_deadline_ms) = (false, None);
        }
        let services = &mut self.services;
        self.service_wakes.retain(|service, at_ms| {
            let is_due = *at_ms <= now_ms;
            if is_due {
                services.entry(*service).or_default();
            }
            !is_due
        });
        let mut builder = PlanBuilder::new(state, self.policy, now_ms, seed);
        builder.planner_since_ms = *self.since_ms.get_or_insert(now_ms);
        builder.wall_ms = now_ms.saturating_sub(self.clock_lead_ms).saturating_sub(self.wall_clock_lag_ms);
        self.orchestrate(&mut builder);
        let woken = self.pending.take_expired_waits(now_ms);
        for id in builder.pending.drain(..).chain(woken) {
            if let Some(task) = state.task(id).filter(|task| task.state == TaskState::Pending) {
                self.pending.add(placement_group(state, task), task, now_ms);
            }
        }
        self.pending.retry_one_per_group();
        self.place(&mut builder);
        for (service, slot, until_ms) in builder.waits {
            self.evictions_waiting.insert(service, slot);
            self.next_deadline_ms =
                self.next_deadline_ms.into_iter().chain(until_ms.filter(|at_ms| *at_ms < u64::MAX)).min();
        }
        let mut plan = builder.plan;
        for step in &plan.steps {
            if let Step::CreateTask(new) = step {
                self.last_created.push((new.id, new.service, new.slot));
            }
        }
        let deadlines = self.pending.next_wake_ms().into_iter().chain(self.next_deadline_ms);
        deadlines.chain(self.service_wakes.values().copied()).for_each(|at_ms| plan.wake_at(at_ms));
        let is_left = !self.services.is_empty()
            || !self.slots.is_empty()
            || !self.evictions_due.is_empty()
            || self.pending.has_due();
        if is_left || (self.has_changed && !self.evictions_waiting.is_empty()) {
            plan.wake_at(now_ms);
        }
        plan
    }

    /// Fills the plan from the queues. Each queue first gets a share of the plan, so that none has to wait until
    /// another is empty. What remains is then used by changed slots and services.
    ///
    /// | queue | eighths of a plan |
    /// | --- | --- |
    /// | changed slots | 2 |
    /// | whole services | 2 |
    /// | evictions | 1 to evaluate, 1 to find other nodes |
    /// | pending tasks | 2 |
    fn orchestrate(&mut self, builder: &mut PlanBuilder<'_>) {
        let full = Limit::of(self.policy);
        builder.begin_share(full.eighths(2));
        self.plan_slots(builder);
        builder.begin_share(full.eighths(2));
        self.plan_services(builder, full.eighths(1));
        builder.begin_share(full.eighths(1));
        while !builder.is_full()
            && let Some((service, slot)) = self.evictions_due.pop()
        {
            slots::plan_slot_by_id(builder, service, slot);
        }
        let has_pending = !builder.pending.is_empty() || self.pending.has_work(builder.now_ms);
        let reserved = if has_pending { 2 } else { 0 } + usize::from(!builder.evictions.is_empty());
        builder.limit = full.eighths(8 - reserved);
        self.plan_slots(builder);
        self.plan_services(builder, full.eighths(1));
    }

    fn plan_slots(&mut self, builder: &mut PlanBuilder<'_>) {
        while !builder.is_full()
            && let Some((service, slot)) = self.slots.pop()
        {
            slots::plan_slot_by_id(builder, service, slot);
        }
    }

    /// Continues evaluating whole services in turn, each up to the limit `turn`.
    fn plan_services(&mut self, builder: &mut PlanBuilder<'_>, turn: Limit) {
        let (limit, mut changed) = (builder.limit, Vec::new());
        while !limit.is_reached(builder.plan.steps.len(), builder.evaluations)
            && let Some((service, cursor)) = self.next_cursor()
        {
            builder.begin_share(turn);
            builder.limit = builder.limit.min(limit);
            if let Some(phase) = slots::plan_service(builder, service, cursor.phase, &mut self.slots) {
                self.services.insert(service, ServiceCursor { phase, ..cursor });
            } else if cursor.has_changed {
                changed.push(service);
            }
            match builder.service_wake_ms.take() {
                Some(at_ms) => drop(self.service_wakes.insert(service, at_ms)),
                None => drop(self.service_wakes.remove(&service)),
            }
            self.last_service = Some(service);
        }
        builder.limit = limit;
        self.services.extend(changed.into_iter().map(|service| (service, ServiceCursor::default())));
    }

    /// Takes the service after the one that was evaluated last.
    fn next_cursor(&mut self) -> Option<(ServiceId, ServiceCursor)> {
        let after = self.last_service.map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.services.range((after, Bound::Unbounded)).next().map(|(id, _)| *id);
        let service = next.or_else(|| self.services.first_key_value().map(|(id, _)| *id))?;
        self.services.remove_entry(&service)
    }

    fn place(&mut self, builder: &mut PlanBuilder<'_>) {
        if builder.created.is_empty() && builder.evictions.is_empty() && !self.pending.has_due() {
            return;
        }
        let mut placer = Placer::new(builder.state, builder.seed);
        let created = std::mem::take(&mut builder.created);
        placer.place_created(created, &mut builder.plan.steps, self.policy.max_evaluations / 2);
        let full = Limit::of(self.policy);
        let at_least_one = |limit: Limit, builder: &PlanBuilder<'_>, placer: &Placer<'_>| {
            limit.max(Limit::ONE.after(builder.plan.steps.len(), builder.evaluations + placer.evaluations()))
        };
        let limit = at_least_one(full.eighths(8 - usize::from(!builder.evictions.is_empty())), builder, &placer);
        self.place_pending(builder, &mut placer, limit);
        let limit = at_least_one(full, builder, &placer);
        self.plan_evictions(Evictions { builder, placer: &mut placer, unhealthy: Default::default() }, limit);
    }

    fn place_pending(&mut self, builder: &mut PlanBuilder<'_>, placer: &mut Placer<'_>, limit: Limit) {
        let state = builder.state;
        // An incumbent and its successor get their nodes in different plans: each placement depends on the other.
        let mut placed_slots = HashSet::new();
        // A task can become due again by what happens to another of its group. A plan may change it only once.
        let (mut tried, mut due_again) = (HashSet::new(), Vec::new());
        while !limit.is_reached(builder.plan.steps.len(), builder.evaluations + placer.evaluations()) {
            let Some((key, id)) = self.pending.next() else { break };
            builder.evaluations += 1;
            let task =
                state.task(id).filter(|task| task.state == TaskState::Pending && !builder.stopping.contains(&id));
            let task = task.filter(|task| placement_group(state, task) == key && !state.waits_for_successor(task));
            let Some(task) = task.filter(|task| can_place(state, &builder.failed_updates, task)) else {
                self.pending.try_another(key);
                continue;
            };
            if !tried.insert(id) {
                due_again.push((key, task));
                continue;
            }
            if task.not_before_ms > builder.now_ms {
                self.pending.wait_until(task.not_before_ms, id);
            } else if builder.has_new_successor(task)
                || placed_slots.contains(&(task.service, task.slot))
                || state.waits_for_returned_surplus(task)
            {
                builder.wait(task, None);
            } else if let Some(reason) = state.rival_wait_reason(task) {
                // The task leaves the queue. The end of the wait evaluates its service.
                builder.plan.steps.extend(placement_step(task, Err(&reason)));
            } else if let Some(found) = placer.node_for(task) {
                match found {
                    Ok(_) => {
                        placed_slots.insert((task.service, task.slot));
                        self.pending.mark_in_flight(key, id);
                    }
                    Err(reason) => self.pending.mark_unplaceable(key, id, reason),
                }
                builder.plan.steps.extend(placement_step(task, found));
                continue;
            }
            self.pending.try_another(key);
        }
        for (key, task) in due_again {
            self.pending.add(key, task, builder.now_ms);
        }
    }

    /// Plans the evictions up to the plan's limit. The others follow in the next plan.
    fn plan_evictions(&mut self, mut evictions: Evictions<'_, '_>, limit: Limit) {
        let state = evictions.builder.state;
        for (id, reason) in std::mem::take(&mut evictions.builder.evictions) {
            let Some(task) = state.task(id).filter(|_| !evictions.builder.stopping.contains(&id)) else { continue };
            let examined = evictions.placer.evaluations() + evictions.unhealthy.slots_examined / SLOTS_PER_EVALUATION;
            if limit.is_reached(evictions.builder.plan.steps.len(), evictions.builder.evaluations + examined) {
                self.evictions_due.insert(task.service, task.slot);
                continue;
            }
            evictions.builder.evaluations += 1;
            evictions.plan(task, reason);
        }
    }
}
