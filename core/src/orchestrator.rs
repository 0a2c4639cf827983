//! Deciding which tasks should exist: replicas, restarts, drains, updates and cleanup.
//!
//! The leader keeps a [`Planner`] in memory, with queues of everything that may need a decision. It contains nothing
//! that cannot be derived from the state: a new leader starts with [`Planner::new`], which evaluates all services once.
//!
//! | queue | filled by | emptied by |
//! | --- | --- | --- |
//! | `services` | new planner, changes of a service | evaluating all of its slots, in several plans if it is large |
//! | `slots` | changes of a task or its node | evaluating the slot |
//! | `pending` | evaluating a slot whose task has no node | placing the task |
//! | `evictions_waiting` | tasks that cannot move yet | moving to `evictions_due` after any change or at a deadline |
//! | `service_wakes` | evaluating a service with monitored tasks or a schedule | moving to `services` at that time |
//! | `evictions_due` | `evictions_waiting` | evaluating the slot |

mod drain;
mod job;
mod observe;
mod pending;
mod placer;
mod plan_builder;
mod queue;
mod restart;
mod selection;
mod slots;
pub mod status;
mod update;

use std::collections::{BTreeMap, HashSet};
use std::ops::Bound;

use crate::model::{Desired, ServiceId, TaskId, TaskState};
use crate::plan::Plan;
use crate::scheduler::placement_group;
use crate::state::State;
use crate::state::command::Step;
use drain::{EvictionReason, UnhealthySlots};
use pending::Pending;
use placer::{Placer, can_place, placement_step};
use plan_builder::{Limit, PlanBuilder, SLOTS_PER_EVALUATION};
use queue::SlotQueue;
use slots::ServiceCursor;

pub use drain::{drain_blocker, is_misplaced};
pub use plan_builder::Policy;
pub use restart::{RestartDecision, decide_restart};

/// The leader's queues of what to evaluate next.
#[derive(Debug, Default)]
pub struct Planner {
    policy: Policy,
    services: BTreeMap<ServiceId, ServiceCursor>,
    /// The service that was evaluated last.
    last_service: Option<ServiceId>,
    /// Slots that changed.
    slots: SlotQueue,
    pending: Pending,
    /// Slots with a task that should move to another node and cannot yet. Any change may make it possible.
    evictions_waiting: SlotQueue,
    /// The slots of `evictions_waiting` that are evaluated again because something has changed.
    evictions_due: SlotQueue,
    has_changed: bool,
    /// When to evaluate services again whose update continues, or whose next run is due, at that time (Unix ms, by the
    /// replicated clock).
    service_wakes: BTreeMap<ServiceId, u64>,
    /// The earliest deadline of a draining node (Unix ms).
    next_deadline_ms: Option<u64>,
    /// Largest observed lead of the replicated clock over this leader's clock. Waiting tasks carry deadlines in
    /// replicated time, which may be ahead because an earlier leader's clock was, or because this one's was set back.
    /// Adding the lead keeps those deadlines from being delayed. It never decreases, so planning time advances at the
    /// rate of the leader's clock.
    clock_lead_ms: u64,
}

impl Planner {
    /// Creates a planner that evaluates all services.
    pub fn new(state: &State, policy: Policy) -> Self {
        let services = state.services().map(|service| (service.id, ServiceCursor::default())).collect();
        Self { policy, services, ..Self::default() }
    }

    /// Whether a plan made now could contain steps.
    pub fn has_work(&self, now_ms: u64) -> bool {
        !self.services.is_empty()
            || !self.slots.is_empty()
            || self.pending.has_work(self.replicated_time_ms(now_ms))
            || self.service_wakes.values().any(|at_ms| *at_ms <= self.replicated_time_ms(now_ms))
            || !self.evictions_due.is_empty()
            || (!self.evictions_waiting.is_empty() && self.should_retry_evictions(self.replicated_time_ms(now_ms)))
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
        self.clock_lead_ms = self.clock_lead_ms.max(state.clock_ms().saturating_sub(now_ms));
        let at_ms = self.replicated_time_ms(now_ms);
        let mut plan = Plan { at_ms, ..self.plan_at_replicated_time(state, at_ms, seed) };
        plan.wake_at_ms = plan.wake_at_ms.map(|at_ms| at_ms.saturating_sub(self.clock_lead_ms));
        plan
    }

    fn plan_at_replicated_time(&mut self, state: &State, now_ms: u64, seed: u64) -> Plan {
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
        self.orchestrate(&mut builder);
        let woken = self.pending.take_expired_waits(now_ms);
        for id in builder.pending.drain(..).chain(woken) {
            if let Some(task) = state.task(id).filter(|task| task.state == TaskState::Pending) {
                self.pending.add(placement_group(state, task), task, now_ms);
            }
        }
        self.pending.retry_one_per_group();
        let mut plan = self.place(builder);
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

    fn place(&mut self, builder: PlanBuilder<'_>) -> Plan {
        let PlanBuilder {
            state,
            seed,
            mut plan,
            created,
            now_ms,
            mut stopping,
            mut evaluations,
            evictions,
            failed_updates,
            ..
        } = builder;
        if created.is_empty() && evictions.is_empty() && !self.pending.has_due() {
            return plan;
        }
        let mut placer = Placer::new(state, seed);
        placer.place_created(created, &mut plan.steps, self.policy.max_evaluations / 2);
        let full = Limit::of(self.policy);
        let limit = full.eighths(8 - usize::from(!evictions.is_empty()));
        // At least one pending task is placed, however full the plan is.
        let limit = limit.max(Limit::ONE.after(plan.steps.len(), evaluations + placer.evaluations()));
        while !limit.is_reached(plan.steps.len(), evaluations + placer.evaluations()) {
            let Some((key, id)) = self.pending.next() else { break };
            evaluations += 1;
            let task = state.task(id).filter(|task| task.state == TaskState::Pending && !stopping.contains(&id));
            let Some(task) = task.filter(|task| can_place(state, &failed_updates, task)) else { continue };
            if task.not_before_ms > now_ms {
                self.pending.wait_until(task.not_before_ms, id);
                continue;
            }

            if let Some(found) = placer.node_for(task) {
                match found {
                    Ok(_) => self.pending.mark_in_flight(key, id),
                    Err(reason) => self.pending.mark_unplaceable(key, id, reason),
                }
                plan.steps.extend(placement_step(task, found));
            }
        }
        let limit = full.max(Limit::ONE.after(plan.steps.len(), evaluations + placer.evaluations()));
        self.plan_evictions(&mut placer, evictions, (limit, evaluations), &mut stopping, &mut plan);
        plan
    }

    /// Evicts tasks for which another node has room, one per service at a time. Those beyond the plan's limit follow in
    /// the next plan.
    fn plan_evictions(
        &mut self,
        placer: &mut Placer<'_>,
        evictions: Vec<(TaskId, EvictionReason)>,
        (limit, mut evaluations): (Limit, usize),
        stopping: &mut HashSet<TaskId>,
        plan: &mut Plan,
    ) {
        let (state, mut unhealthy) = (placer.state, UnhealthySlots::default());
        for (id, reason) in evictions {
            let Some(task) = state.task(id).filter(|task| !stopping.contains(&task.id)) else { continue };
            let examined = placer.evaluations() + unhealthy.slots_examined / SLOTS_PER_EVALUATION;
            if limit.is_reached(plan.steps.len(), evaluations + examined) {
                self.evictions_due.insert(task.service, task.slot);
                continue;
            }
            evaluations += 1;
            // A job would lose what the task has done so far.
            let is_job = state.spec_of(task).is_some_and(|spec| spec.job.is_some());
            let must_wait = task.state == TaskState::Running
                && (is_job || unhealthy.other_unhealthy_slot(state, task, stopping).is_some());

            if must_wait || !matches!(placer.node_for(task), Some(Ok(_))) {
                self.evictions_waiting.insert(task.service, task.slot);
                self.next_deadline_ms = self.next_deadline_ms.into_iter().chain(reason.until_ms()).min();
                continue;
            }
            stopping.insert(id);
            unhealthy.mark_stopping(task);
            let (desired, cause) = (Desired::Stopped, reason.cause());
            plan.steps.push(Step::SetDesired { task: id, seen_version: task.version, desired, cause });
        }
    }
}
