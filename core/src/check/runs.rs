//! The promise of true verdicts: a run is complete only if all of its work was done, and no work runs again unasked.

use super::{Rows, has_ended};
use crate::model::{Cause, RestartCondition, Run, RunState, ServiceId, Task, TaskState};
use crate::state::command::Step;
use crate::state::{Service, State};

/// Returns how a step breaks the promise.
pub(super) fn step_problem(state: &State, rows: &Rows<'_>, step: &Step) -> Option<&'static str> {
    match step {
        Step::CreateTask(new) => {
            let run = active_runs(state, new.service).find(|run| run.has_slot(new.slot))?;
            repetition_problem(rows, rows.services.get(&new.service)?, run, new.slot)
        }
        Step::FinishRun { service, run, error: None } => {
            let run = active_runs(state, *service).find(|active| active.number == *run)?;
            completion_problem(rows, rows.services.get(service)?, run)
        }
        Step::StartRun { service, due_at_ms } | Step::FollowSchedule { service, due_at_ms, .. } => {
            let had_its_run = state.runs(*service).iter().any(|run| run.due_at_ms == Some(*due_at_ms));
            had_its_run.then_some("starts a second run for a scheduled time")
        }
        _ => None,
    }
}

/// Whether a run may fail before its tasks have ended: by its time limit, or because they only wait, with a superseded spec or
/// after a failed load.
pub(super) fn may_fail_early(state: &State, rows: &Rows<'_>, service: ServiceId, number: u32) -> bool {
    let run = active_runs(state, service).find(|run| run.number == number);
    let Some((run, row)) = run.zip(rows.services.get(&service)) else { return false };
    let mut tasks = rows.tasks_of(service).filter(|task| task.run == number);
    let is_superseded = run.spec_version != row.spec_version;
    let follows_failed_load = rows
        .tasks_of(service)
        .any(|task| task.run == number && !has_ended(task) && state.failed_load_before(task).is_some());
    row.spec.job.as_ref().is_some_and(|job| job.time_limit_ms > 0)
        || ((is_superseded || follows_failed_load)
            && tasks.all(|task| has_ended(task) || task.state == TaskState::Pending))
}

pub(super) fn active_runs(state: &State, service: ServiceId) -> impl Iterator<Item = &Run> {
    state.runs(service).iter().filter(|run| run.state == RunState::Running)
}

fn tasks_of<'a>(rows: &Rows<'a>, service: &Service, run: &Run, slot: u32) -> Vec<&'a Task> {
    let mut tasks: Vec<&Task> = rows.of_slot(service.id, slot).filter(|task| task.run == run.number).collect();
    tasks.sort_by_key(|task| task.attempt);
    tasks
}

/// Returns why a run must not be declared complete.
fn completion_problem(rows: &Rows<'_>, service: &Service, run: &Run) -> Option<&'static str> {
    let is_done = |slot: u32| tasks_of(rows, service, run, slot).iter().any(|task| task.state == TaskState::Complete);
    if !rows.of_service(service.id).any(|(slot, _)| is_done(slot)) {
        return Some("completes a run that ran nowhere");
    }
    (!run.fixed_slots()?.all(is_done)).then_some("completes a run of which a part was not done")
}

/// Returns why a slot must not get another task in a run.
fn repetition_problem(rows: &Rows<'_>, service: &Service, run: &Run, slot: u32) -> Option<&'static str> {
    let earlier = tasks_of(rows, service, run, slot);
    let has_run = |task: &&Task| task.started_at_ms.is_some() || task.state == TaskState::Lost;
    match () {
        () if run.is_restored => Some("starts work that may have been done before the restore"),
        // A user has restarted the task.
        () if earlier.iter().any(|task| task.stop_cause == Some(Cause::Update)) => None,
        () if earlier.iter().any(|task| task.state == TaskState::Complete) => Some("repeats work that has completed"),
        () if service.spec.restart.condition == RestartCondition::No && earlier.last().is_some_and(has_run) => {
            Some("repeats work although the restart policy forbids it")
        }
        () => None,
    }
}
