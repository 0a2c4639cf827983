//! Planning the runs of jobs: following the schedule, and judging the end of a run.
//!
//! A run is complete only if it has slots and a task has completed in each of them.

use std::time::Duration;

use super::plan_builder::{self, PlanBuilder, SLOTS_PER_EVALUATION};
use super::restart::failure_text;
use super::run_slots::{SlotResult, is_superseded, slot_result};
use crate::codec::SAFETY_FORMAT;
use crate::model::job::RunTiming;
use crate::model::text::truncated;
use crate::model::transfer::{Transfer, TransferKind};
use crate::model::{Availability, Job, Mode, NodeState, Run, Schedule, Task, TaskState, Version};
use crate::schedule::Timetable;
use crate::scheduler::{self, MAX_REASON_BYTES};
use crate::state::command::Step;
use crate::state::{Service, State};

/// Time for which a run waits for a lost task before it fails. An agent that is restarted returns with the task's result.
pub const LOST_TASK_WAIT_MS: u64 = 20_000;
/// Clocks of managers may differ by this much without a schedule being set back.
const CLOCK_TOLERANCE_MS: u64 = 60_000;
/// Time after which a run is judged again whose stuck task fits now. Another task may take the room without any change of the job.
const STUCK_RECHECK_MS: u64 = 500;
/// Maximum number of nodes that the error of a run names.
const MAX_NAMED_NODES: usize = 5;

/// Returns the spec version that new tasks of a job get, if that is not the current one: all tasks of a run have the same spec.
pub(super) fn spec_version_of_run(state: &State, service: &Service, slot: u32) -> Option<Version> {
    let version = state.run_of_slot(service.id, slot)?.spec_version;
    (version != service.spec_version && state.spec(service.id, version).is_some()).then_some(version)
}

pub(super) fn plan_job(builder: &mut PlanBuilder<'_>, service: &Service) {
    let Some(job) = &service.spec.job else { return };
    // Workers may still report tasks of a run that the snapshot does not contain.
    let is_restoring = builder.state.pending_restore().is_some();
    for run in builder.state.active_runs(service.id).filter(|run| !(run.is_restored && is_restoring)) {
        plan_end_of_run(builder, service, job, run);
    }
    if let Some(schedule) = &job.schedule {
        plan_schedule(builder, service, schedule);
    }
}

/// Starts the run that is due, or sets the time at which the next one will be. If several times have passed, only the last
/// one gets a run.
fn plan_schedule(builder: &mut PlanBuilder<'_>, service: &Service, schedule: &Schedule) {
    let state = builder.state;
    // Schedules are checked when they are submitted. One that only another version accepts has no runs here.
    let Ok(timetable) = Timetable::new(schedule) else { return };
    let follows_wall_clock = state.format() >= SAFETY_FORMAT;
    let now_ms = if follows_wall_clock { builder.wall_ms } else { builder.now_ms };
    let after_ms = state.scheduled_until_ms(service.id);
    if follows_wall_clock && after_ms > now_ms.saturating_add(CLOCK_TOLERANCE_MS) {
        builder.plan.steps.push(Step::RewindSchedule { service: service.id, from_ms: after_ms, to_ms: now_ms });
        return;
    }
    let is_open = |due_at_ms: &u64| state.handled_until_ms(service.id, *due_at_ms).is_none();
    if let Some(due_at_ms) = timetable.last_between(after_ms, now_ms).filter(is_open) {
        let previous_ms = timetable.last_between(0, due_at_ms.saturating_sub(1_000)).unwrap_or(0);
        let timing = RunTiming { wall_ms: now_ms, previous_ms };
        builder.plan.steps.push(match follows_wall_clock {
            true => Step::FollowSchedule { service: service.id, due_at_ms, timing },
            false => Step::StartRun { service: service.id, due_at_ms },
        });
    } else if let Some(next_ms) = timetable.next_after(after_ms.max(now_ms)) {
        plan_builder::wake_for_service(builder, builder.now_ms.saturating_add(next_ms.saturating_sub(now_ms)));
    }
}

/// Ends a run in progress if it can do no more work, or if its time limit has passed.
fn plan_end_of_run(builder: &mut PlanBuilder<'_>, service: &Service, job: &Job, run: &Run) {
    let state = builder.state;
    let tally = Tally::of(state, service, run);
    builder.evaluations += tally.slots / SLOTS_PER_EVALUATION;
    let deadline_ms = run.deadline_ms(job);
    let waits_until_ms = tally.last_loss_ms.map(|at_ms| at_ms.saturating_add(LOST_TASK_WAIT_MS));
    let waits_until_ms = waits_until_ms.filter(|at_ms| *at_ms > builder.now_ms);
    let error = if tally.has_ended(state) && waits_until_ms.is_none() {
        tally.error(state, service, run)
    } else if let Some(load) = failed_load(state, service, run) {
        // A run that went on waiting would hold up the later ones.
        let remedy = format!("run with the present data: `goatctl job run {}`", service.spec.name);
        Some(format!("{} has failed; repeat it, or {remedy}", load.title()))
    } else if deadline_ms.is_some_and(|at_ms| at_ms <= builder.now_ms) {
        let limit = Duration::from_millis(job.time_limit_ms);
        Some(format!("it did not end within its time limit of {limit:?}"))
    } else {
        let may_fit = tally.stuck.is_some() && !tally.is_assigned;
        let recheck_ms = may_fit.then(|| builder.now_ms.saturating_add(STUCK_RECHECK_MS));
        [deadline_ms, waits_until_ms, recheck_ms]
            .into_iter()
            .flatten()
            .for_each(|at_ms| plan_builder::wake_for_service(builder, at_ms));
        return;
    };
    let error = error.map(|text| truncated(text, MAX_REASON_BYTES));
    builder.plan.steps.push(Step::FinishRun { service: service.id, run: run.number, error });
}

/// Returns the failed load that keeps a task of a run pending, once no node has another task of that run.
fn failed_load<'a>(state: &'a State, service: &Service, run: &Run) -> Option<&'a Transfer> {
    // A large job is judged often, so its tasks are examined only after a failure.
    if !state.transfers().any(|row| row.work.kind() == TransferKind::Load && row.error.is_some()) {
        return None;
    }
    let live = || state.tasks_of_service(service.id).filter(|task| task.run == run.number && !task.state.is_terminal());
    if live().any(|task| task.state != TaskState::Pending) {
        return None;
    }
    // A transfer in progress may bring the data.
    live().filter(|task| state.transfer_holding(task).is_none()).find_map(|task| state.failed_load_before(task))
}

/// The results of a run's slots, up to the first one that shows that the run continues.
#[derive(Debug, Default)]
struct Tally<'a> {
    slots: usize,
    is_assigned: bool,
    is_waiting: bool,
    stuck: Option<&'a Task>,
    /// The task that failed last.
    failed: Option<&'a Task>,
    without_node: Vec<u32>,
    unknown: usize,
    /// When the last task was lost that has no replacement.
    last_loss_ms: Option<u64>,
}

impl<'a> Tally<'a> {
    fn of(state: &'a State, service: &Service, run: &Run) -> Self {
        let mut tally = Self::default();
        for slot in state.slots_of_run(service, run) {
            tally.add(slot, slot_result(state, service, run, slot));
            if tally.is_assigned || (tally.is_waiting && !is_superseded(service, run)) {
                break;
            }
        }
        tally
    }

    fn add(&mut self, slot: u32, result: SlotResult<'a>) {
        self.slots += 1;
        match result {
            SlotResult::Assigned => self.is_assigned = true,
            SlotResult::Waiting => self.is_waiting = true,
            SlotResult::Stuck(task) => self.stuck = self.stuck.or(Some(task)),
            SlotResult::Done => {}
            SlotResult::Failed(task) => {
                self.failed = self.failed.filter(|other| other.version > task.version).or(Some(task));
            }
            SlotResult::WithoutNode(_) => self.without_node.push(slot),
            SlotResult::Unknown => self.unknown += 1,
        }
        if let SlotResult::Failed(task) | SlotResult::WithoutNode(Some(task)) = result
            && task.state == TaskState::Lost
        {
            self.last_loss_ms = self.last_loss_ms.max(task.finished_at_ms);
        }
    }

    fn has_ended(&self, state: &State) -> bool {
        match self.stuck {
            _ if self.is_assigned => false,
            // The recorded reason may be outdated: the end of another task may have made room.
            Some(task) => task.error.is_none() || !scheduler::explain(state, task.id).is_empty(),
            None => !self.is_waiting,
        }
    }

    /// Returns why a run that has ended is not complete.
    fn error(&self, state: &State, service: &Service, run: &Run) -> Option<String> {
        let mut problems = Vec::new();
        if self.slots == 0 {
            problems.push(match service.spec.mode {
                Mode::Global => "it ran nowhere: no active node satisfies the job's constraints".to_owned(),
                Mode::Replicated { .. } => "it ran nowhere: the job has 0 replicas".to_owned(),
            });
        }
        problems.extend(self.failed.map(|task| describe_failure(state, service, task)));
        if let Some(task) = self.stuck {
            let why = task.error.clone().unwrap_or_else(|| format!("it has failed {} times", task.failures));
            problems.push(format!("{}.{} was waiting: {why}", service.spec.name, task.slot));
        }
        if !self.without_node.is_empty() {
            problems.push(self.describe_missing_nodes(state));
        }
        if self.unknown > 0 {
            problems.push(format!(
                "the result of {} of {} tasks is unknown after the restore from a snapshot, and they are not repeated",
                self.unknown, self.slots
            ));
        }
        if !problems.is_empty() && is_superseded(service, run) {
            problems.push("the next run has the changed spec".to_owned());
        }
        (!problems.is_empty()).then(|| problems.join("; "))
    }

    fn describe_missing_nodes(&self, state: &State) -> String {
        let describe = |number: &u32| match state.node_by_number(*number) {
            None => format!("node number {number} was removed"),
            Some(node) if node.state == NodeState::Down => format!("{} is down", node.name),
            Some(node) if node.availability == Availability::Drain => format!("{} is drained", node.name),
            Some(node) if node.availability == Availability::Pause => format!("{} is paused", node.name),
            Some(node) => format!("{} no longer satisfies the constraints", node.name),
        };
        let missing = self.without_node.len();
        let mut named: Vec<String> = self.without_node.iter().take(MAX_NAMED_NODES).map(describe).collect();
        if missing > MAX_NAMED_NODES {
            named.push(format!("and {} more", missing - MAX_NAMED_NODES));
        }
        format!("it did not complete on {missing} of {} nodes: {}", self.slots, named.join(", "))
    }
}

fn describe_failure(state: &State, service: &Service, task: &Task) -> String {
    let text = failure_text(state, service, task);
    match task.state {
        TaskState::Lost | TaskState::Stopped => format!("{text}; the restart policy `no` forbids a second execution"),
        _ => text,
    }
}
