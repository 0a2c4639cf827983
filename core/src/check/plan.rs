//! Checking a plan against the state that it was made on. Works from rows.

use std::collections::{BTreeMap, BTreeSet};

use super::runs::active_runs;
use super::{AMOUNTS, CheckResult, Rows, Violation, ensure, handovers, has_ended, sum};
use crate::model::{
    Availability, Desired, Mode, Node, NodeId, NodeState, Port, Protocol, Resources, ServiceId, ServiceSpec, Task,
    TaskId, TaskState, UpdateOrder, UpdateState, Version,
};
use crate::plan::Plan;
use crate::state::command::{NewTask, Step};
use crate::state::{Service, State};

/// Checks a plan against the state that it was made on: no step may be stale or repeat another, and no resource may be
/// allocated twice. O((rows + steps) log rows).
pub fn check_plan(state: &State, plan: &Plan) -> Vec<Violation> {
    if plan.steps.is_empty() {
        return Vec::new();
    }
    let tasks = state.tasks().map(|task| (task.id, task)).collect();
    let rows = Rows::new(state);
    let mut checker = PlanChecker {
        state,
        leaving: handovers::leaving_incumbents(&rows),
        created: BTreeMap::new(),
        rows,
        tasks,
        touched: BTreeSet::new(),
        slots: BTreeSet::new(),
        failed_updates: BTreeSet::new(),
        allocated: BTreeMap::new(),
    };
    let violations = plan.steps.iter().enumerate().filter_map(|(at, step)| {
        checker.step(step).err().map(|problem| Violation::Step { step: at, problem: format!("{problem}: {step:?}") })
    });
    violations.collect()
}

struct PlanChecker<'a> {
    state: &'a State,
    rows: Rows<'a>,
    tasks: BTreeMap<TaskId, &'a Task>,
    touched: BTreeSet<TaskId>,
    slots: BTreeSet<(ServiceId, u32)>,
    /// Services that may get another spec by an earlier step.
    failed_updates: BTreeSet<ServiceId>,
    /// The number of tasks that the plan creates, by service and by whether they are successors.
    created: BTreeMap<(ServiceId, bool), usize>,
    /// Incumbents whose successors have a node.
    leaving: BTreeSet<TaskId>,
    /// The allocations on each node, including those of this plan so far.
    allocated: BTreeMap<NodeId, Allocated>,
}

#[derive(Default)]
struct Allocated {
    reserved: Resources,
    ports: BTreeSet<(u16, Protocol)>,
    of_service: BTreeMap<ServiceId, u32>,
}

impl Allocated {
    fn add(&mut self, service: ServiceId, reservations: Resources, ports: &[Port]) {
        self.reserved = self.reserved.plus(reservations);
        self.ports.extend(ports.iter().map(|port| (port.host_port, port.protocol)));
        *self.of_service.entry(service).or_default() += 1;
    }
}

impl<'a> PlanChecker<'a> {
    fn step(&mut self, step: &Step) -> CheckResult {
        super::runs::step_problem(self.state, &self.rows, step).map_or(Ok(()), Err)?;
        match step {
            Step::CreateTask(new) => self.create(new),
            Step::Assign { task, seen_version, node } => {
                let task = self.task(*task, *seen_version)?;
                ensure(
                    task.state == TaskState::Pending && task.desired == Desired::Running,
                    "assigns a task that is not pending",
                )?;
                let spec = self.state.spec_of(task).ok_or("assigns a task without a spec")?;
                self.allocate(*node, task, spec)
            }
            Step::SetPendingReason { task, seen_version, error } => {
                let task = self.task(*task, *seen_version)?;
                ensure(task.state == TaskState::Pending, "sets a pending reason on a task that is not pending")?;
                ensure(task.error.as_ref() != Some(error), "repeats the recorded reason")
            }
            Step::StopIncumbent { task, seen_version, successor } => {
                let task = self.task(*task, *seen_version)?;
                handovers::check_takeover(&self.rows, task, *successor)
            }
            Step::SetDesired { task, seen_version, desired, cause } => {
                let task = self.task(*task, *seen_version)?;
                handovers::check_stop(self.state, &self.rows, task, *desired, *cause)?;
                ensure(task.desired < *desired, "does not advance the desired state")?;
                ensure(!has_ended(task), "changes the desired state of a task that has ended")
            }
            Step::DeleteTask { task, seen_version } => {
                let task = self.task(*task, *seen_version)?;
                ensure(has_ended(task), "deletes a task that may run")
            }
            Step::SetLease { task, policy } => {
                let task = self.tasks.get(task).ok_or("refers to a task that does not exist")?;
                super::leases::policy_problem(self.state, &self.rows, task, *policy).map_or(Ok(()), Err)
            }
            Step::DeleteService { service, seen_version } => self.delete_service(*service, *seen_version),
            Step::CompleteUpdate { service, revision } => self.complete_update(*service, *revision),
            Step::PauseUpdate { service, revision } => self.update(*service, *revision),
            Step::FailUpdate { service, revision, .. } => {
                self.failed_updates.insert(*service);
                self.update(*service, *revision)
            }
            Step::StartRun { service, due_at_ms } => self.start_run(*service, *due_at_ms),
            Step::FollowSchedule { service, due_at_ms, .. } => self.start_run(*service, *due_at_ms),
            Step::RewindSchedule { service, from_ms, to_ms } => {
                let is_current = self.state.scheduled_until_ms(*service) == *from_ms;
                ensure(is_current && to_ms < from_ms, "does not set the schedule back from its current time")
            }
            Step::FinishRun { service, run, error: Some(_) }
                if super::runs::may_fail_early(self.state, &self.rows, *service, *run) =>
            {
                Ok(())
            }
            Step::FinishRun { service, run, .. } => self.finish_run(*service, *run),
        }
    }

    fn delete_service(&self, service: ServiceId, seen_version: Version) -> CheckResult {
        let row = self.rows.services.get(&service).ok_or("deletes a service that does not exist")?;
        ensure(row.removed, "deletes a service that was not removed")?;
        ensure(row.version == seen_version, "is based on another version")?;
        let mut left = self.rows.tasks_of(service);
        ensure(
            left.all(|task| self.touched.contains(&task.id) && has_ended(task)),
            "deletes a service before its tasks",
        )
    }

    fn complete_update(&self, service: ServiceId, revision: u32) -> CheckResult {
        self.update(service, revision)?;
        let row = *self.rows.services.get(&service).ok_or("ends the update of a service that does not exist")?;
        let mut tasks = self.rows.tasks_of(service);
        // Nodes that are drained do not take part in the update of a global service.
        let is_left_out = |task: &Task| row.spec.mode == Mode::Global && !self.is_slot_of(row, task.slot);
        ensure(
            tasks.all(|task| has_ended(task) || task.spec_version == row.spec_version || is_left_out(task)),
            "completes an update before all tasks were replaced",
        )
    }

    fn start_run(&self, service: ServiceId, due_at_ms: u64) -> CheckResult {
        let row = self.rows.services.get(&service).ok_or("starts a run of a service that does not exist")?;
        let has_schedule = row.spec.job.as_ref().is_some_and(|job| job.schedule.is_some());
        ensure(has_schedule && !row.removed, "starts a run that no schedule requires")?;
        let was_handled = due_at_ms <= self.state.scheduled_until_ms(service);
        ensure(!was_handled, "starts a run for a time that was handled before")
    }

    fn finish_run(&self, service: ServiceId, run: u32) -> CheckResult {
        let is_active = active_runs(self.state, service).any(|active| active.number == run);
        ensure(is_active, "ends a run that is not in progress")?;
        let row = *self.rows.services.get(&service).ok_or("ends a run of a service that does not exist")?;
        let mut tasks = self.rows.tasks_of(service);
        ensure(
            tasks.all(|task| has_ended(task) || task.run != run || !self.is_slot_of(row, task.slot)),
            "ends a run before its tasks",
        )
    }

    /// Checks that the update of a revision is in progress.
    fn update(&self, service: ServiceId, revision: u32) -> CheckResult {
        let current = self.state.revisions(service).last().filter(|current| current.number == revision);
        let is_current = current.is_some_and(|current| current.state == UpdateState::Updating);
        ensure(is_current, "ends an update that is not in progress")
    }

    /// Looks up the task of a step. A plan may contain only one step per task: the first one changes the version.
    fn task(&mut self, id: TaskId, seen_version: Version) -> Result<&'a Task, &'static str> {
        let task = *self.tasks.get(&id).ok_or("refers to a task that does not exist")?;
        ensure(task.version == seen_version, "is based on another version")?;
        ensure(self.touched.insert(id), "changes a task twice")?;
        Ok(task)
    }

    fn create(&mut self, new: &NewTask) -> CheckResult {
        let row = *self.rows.services.get(&new.service).ok_or("creates a task for a service that does not exist")?;
        ensure(!row.removed, "creates a task for a removed service")?;
        ensure(!self.failed_updates.contains(&new.service), "creates a task after the service may have changed")?;
        ensure(row.version == new.seen_version, "is based on another version")?;
        let is_stand_in = handovers::is_stand_in(self.state, &self.rows, row, new.slot);
        ensure(
            self.is_slot_of(row, new.slot) || is_stand_in,
            "creates a task in a slot that the service does not have",
        )?;
        ensure(self.slots.insert((new.service, new.slot)), "creates two tasks in a slot")?;
        self.check_job(row)?;
        let is_taken = self.tasks.contains_key(&new.id) || !self.touched.insert(new.id);
        ensure(!is_taken, "creates a task with an id that is in use")?;
        let created = self.created.entry((new.service, new.handover.is_some())).or_default();
        *created += 1;
        handovers::check_creation(self.state, &self.rows, row, new, *created)?;
        let newest = self.rows.of_slot(new.service, new.slot).max_by_key(|task| task.attempt);
        ensure(newest.map(|task| task.id) == new.previous, "does not follow the newest task of its slot")?;
        ensure(
            newest.map_or(0, |task| task.attempt).checked_add(1) == Some(new.attempt),
            "has a wrong attempt number",
        )?;
        let revisions = self.state.revisions(new.service);
        let run = active_runs(self.state, new.service).find(|run| run.has_slot(new.slot));
        let incumbent = handovers::incumbent(&self.rows, new.service, new.slot);
        let is_known = |version: Version| match incumbent.or(newest) {
            _ if row.spec.job.is_some() => run.is_some_and(|run| run.spec_version == version),
            Some(newest) => newest.spec_version == version,
            None => revisions.iter().any(|revision| revision.spec_version == version),
        };
        ensure(new.spec_version.is_none_or(is_known), "creates a task with a spec that its slot has not run")?;
        let spec = self.state.spec(new.service, new.spec_version.unwrap_or(row.spec_version));
        let spec = spec.ok_or("creates a task with a spec that does not exist")?;
        match new.node {
            None => Ok(()),
            Some(node) => self.allocate(node, &new.row(self.state, 0).ok_or("creates a task without a row")?, spec),
        }
    }

    /// Checks that a job may have one more task, in addition to those that the plan creates.
    fn check_job(&self, service: &Service) -> CheckResult {
        let Some(job) = &service.spec.job else { return Ok(()) };
        ensure(active_runs(self.state, service.id).next().is_some(), "creates a task of a job without a run")?;
        let live = self.rows.tasks_of(service.id).filter(|task| !has_ended(task)).count();
        let created = self.slots.iter().filter(|(other, _)| *other == service.id).count();
        ensure(
            job.max_concurrent == 0 || live + created <= job.max_concurrent as usize,
            "creates too many tasks of a job",
        )
    }

    /// Whether the service may have a new task in the slot.
    fn is_slot_of(&self, service: &Service, slot: u32) -> bool {
        if active_runs(self.state, service.id).any(|run| run.slots.is_some()) {
            return active_runs(self.state, service.id).filter(|run| run.has_slot(slot)).count() == 1;
        }
        let Mode::Replicated { replicas } = service.spec.mode else {
            let spec = &service.spec;
            let mut nodes = self.rows.nodes.values();
            let is_usable = |node: &Node| node.state != NodeState::Down && node.availability == Availability::Active;
            let is_allowed = |node: &Node| {
                node.inventory.drivers.contains(&spec.driver)
                    && spec.placement.constraints.iter().all(|constraint| constraint.holds_on(node))
            };
            return slot > 0 && nodes.any(|node| node.number == slot && is_usable(node) && is_allowed(node));
        };
        let current = self.state.revisions(service.id).last();
        let policy = current.filter(|current| current.state == UpdateState::Updating);
        let policy = policy.map(|current| current.policy(&service.spec));
        let is_outdated = |task: &&Task| !has_ended(task) && task.spec_version != service.spec_version;
        let additional = match policy {
            Some(policy) if policy.order == UpdateOrder::StartFirst && !self.state.has_handovers() => {
                let outdated = self.rows.tasks_of(service.id).filter(is_outdated).count();
                if policy.parallelism == 0 { outdated } else { outdated.min(policy.parallelism as usize) }
            }
            _ => 0,
        };
        slot > 0 && slot as usize <= replicas as usize + additional
    }

    fn allocate(&mut self, id: NodeId, task: &Task, spec: &ServiceSpec) -> CheckResult {
        let service = task.service;
        let slot = task.slot;
        let incumbent = task.handover.and_then(|_| handovers::live_incumbent(&self.rows, service, slot));
        let lender = incumbent.filter(|incumbent| task.is_held() && incumbent.node == Some(id));
        let wanted = task.reservations.minus(lender.map_or(Resources::ZERO, |lender| lender.reservations));
        let is_lent = |port: &Port| {
            let mut lent = lender.into_iter().flat_map(|lender| &lender.ports);
            lent.any(|lent| (lent.host_port, lent.protocol) == (port.host_port, port.protocol))
        };
        let ports: &Vec<Port> = &task.ports.iter().filter(|port| !is_lent(port)).copied().collect();
        self.leaving.extend(incumbent.map(|incumbent| incumbent.id));
        ensure(self.state.pending_restore().is_none(), "assigns a task while a restore is pending")?;
        let is_rival = super::leases::may_still_run(self.state, &self.rows, service, slot);
        ensure(!is_rival, "starts a rival of a lost task that no lease has stopped")?;
        let node = *self.rows.nodes.get(&id).ok_or("assigns to a node that does not exist")?;
        ensure(node.state == NodeState::Ready, "assigns to a node that is not ready")?;
        let resumes = self.state.resumes_on(task) == Some(id);
        let is_open = match node.availability {
            Availability::Active => true,
            Availability::Pause => resumes,
            Availability::Drain => {
                resumes && node.drain_until_ms.is_some_and(|until_ms| until_ms > self.state.clock_ms())
            }
        };
        ensure(is_open, "assigns to a node that is draining or paused")?;
        let returns = resumes || self.state.restarts_on(task) == Some(id);
        let is_fit =
            node.inventory.can_start(spec, self.state.format()) || (returns && node.inventory.can_resume(spec));
        ensure(is_fit, "assigns to a node with a condition that excludes the task")?;
        let row = *self.rows.services.get(&service).ok_or("assigns a task of a service that does not exist")?;
        ensure(!row.removed, "assigns a task of a removed service")?;
        ensure(node.inventory.drivers.contains(&spec.driver), "assigns to a node without the driver")?;
        let holders = self.rows.holders.get(&id).map_or(&[][..], Vec::as_slice);
        let allocated = self.allocated.entry(id).or_insert_with(|| allocated_to(holders));
        let is_own_slot = spec.mode != Mode::Global || node.number == slot;
        ensure(is_own_slot, "assigns a task of a global service to a node with another number")?;
        let total = node.inventory.total;
        let after = allocated.reserved.plus(wanted);
        let exceeds = |amount: fn(&Resources) -> u64| amount(&wanted) > 0 && amount(&after) > amount(&total);
        ensure(!AMOUNTS.into_iter().any(exceeds), "allocates more than the node has")?;
        ensure(
            !ports.iter().any(|port| allocated.ports.contains(&(port.host_port, port.protocol))),
            "allocates a port twice",
        )?;
        let most = spec.placement.max_per_node;
        let here = allocated.of_service.get(&service).copied().unwrap_or(0);
        let leaving = holders.iter().filter(|task| task.service == service && self.leaving.contains(&task.id)).count();
        ensure(most == 0 || here - (leaving as u32) < most, "assigns too many tasks of a service to a node")?;
        allocated.add(service, wanted, ports);
        Ok(())
    }
}

fn allocated_to(tasks: &[&Task]) -> Allocated {
    let mut allocated = Allocated::default();
    for task in tasks {
        allocated.add(task.service, Resources::ZERO, &task.ports);
    }
    allocated.reserved = sum(tasks);
    allocated
}
