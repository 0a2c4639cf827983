//! Planning the runs of jobs: following the schedule, and detecting the end of a run.

use super::plan_builder::{self, PlanBuilder, SLOTS_PER_EVALUATION};
use super::restart::{RestartDecision, decide_restart, failure_text};
use crate::model::{Run, Task, TaskState, Version};
use crate::schedule::Timetable;
use crate::scheduler::{MAX_REASON_BYTES, truncated};
use crate::state::command::Step;
use crate::state::{Service, State};

/// Returns the spec version that new tasks of a job get, if that is not the current one: all tasks of a run have the same spec.
pub(super) fn spec_version_of_run(state: &State, service: &Service, slot: u32) -> Option<Version> {
    let version = state.run_of_slot(service.id, slot)?.spec_version;
    (version != service.spec_version && state.spec(service.id, version).is_some()).then_some(version)
}

/// Whether the task belongs to the run in progress.
pub(super) fn is_of_active_run(state: &State, task: &Task) -> bool {
    state.run_of_slot(task.service, task.slot).is_some_and(|run| run.number == task.run)
}

pub(super) fn plan_job(builder: &mut PlanBuilder<'_>, service: &Service) {
    if service.spec.job.is_some() {
        builder.state.active_runs(service.id).for_each(|run| plan_end_of_run(builder, service, run));
        plan_schedule(builder, service);
    }
}

/// Starts the run that is due, or sets the time at which the next one will be. If several times have passed, only the last
/// one gets a run.
fn plan_schedule(builder: &mut PlanBuilder<'_>, service: &Service) {
    let Some(schedule) = service.spec.job.as_ref().and_then(|job| job.schedule.as_ref()) else { return };
    let after_ms = builder.state.scheduled_until_ms(service.id);
    // Schedules are checked when they are submitted. One that only another version accepts has no runs here.
    let Ok(timetable) = Timetable::new(schedule) else { return };
    if let Some(due_at_ms) = timetable.last_between(after_ms, builder.now_ms) {
        builder.plan.steps.push(Step::StartRun { service: service.id, due_at_ms });
    } else if let Some(next_ms) = timetable.next_after(after_ms) {
        plan_builder::wake_for_service(builder, next_ms);
    }
}

/// Ends the run in progress if all of its tasks have ended and none is restarted.
fn plan_end_of_run(builder: &mut PlanBuilder<'_>, service: &Service, run: &Run) {
    let state = builder.state;

    let mut failed: Option<&Task> = None;
    for slot in state.required_slots(service, 1).filter(|slot| run.has_slot(*slot)) {
        let newest = state.slot(service.id, slot).last().and_then(|id| state.task(*id));
        let Some(task) = newest.filter(|task| has_ended_in(service, run, task)) else { return };
        if task.state != TaskState::Complete {
            failed = failed.filter(|other| other.version > task.version).or(Some(task));
        }
    }
    builder.evaluations += service.spec.replicas() as usize / SLOTS_PER_EVALUATION;
    let error = failed.map(|task| truncated(failure_text(state, service, task), MAX_REASON_BYTES));
    builder.plan.steps.push(Step::FinishRun { service: service.id, run: run.number, error });
}

/// Whether the slot of this task is done in the run.
fn has_ended_in(service: &Service, run: &Run, task: &Task) -> bool {
    task.run == run.number
        && task.state.is_terminal()
        && decide_restart(&service.spec.restart, task, 0) == RestartDecision::Leave
}
