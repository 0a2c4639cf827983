//! The result of a job's run as an update status. Docker's client waits until all tasks of the last run have completed, unless
//! the update status ends the wait.

use bollard_stubs::models::{self as docker, ServiceUpdateStatusStateEnum as UpdateStatus};
use goat_core::model::RunState;
use goat_core::state::{Service, State};

use super::response::time;

/// Returns `paused` if the last run cannot complete any more, and `completed` if the last change has started no run.
pub(super) fn of_job(state: &State, row: &Service) -> Option<docker::ServiceUpdateStatus> {
    let has_schedule = row.spec.job.as_ref()?.schedule.is_some();
    let run = state.runs(row.id).last().filter(|_| !has_schedule);
    let is_started_by_change = run.is_some_and(|run| run.started_at_ms >= row.updated_at_ms);
    let (status, message) = match run.map(|run| (run, run.state)) {
        Some((_, RunState::Running)) => return None,
        Some((_, RunState::Complete)) if is_started_by_change => return None,
        Some((run, RunState::Failed)) => {
            (UpdateStatus::PAUSED, format!("run {} failed: {}", run.number, run.error.as_deref().unwrap_or_default()))
        }
        Some((run, RunState::Stopped)) if run.finished_at_ms > Some(row.updated_at_ms) => {
            (UpdateStatus::PAUSED, format!("run {} was stopped", run.number))
        }
        _ => (UpdateStatus::COMPLETED, "the change applies from the next run on".to_owned()),
    };
    Some(docker::ServiceUpdateStatus {
        state: Some(status),
        started_at: Some(time(row.updated_at_ms)),
        completed_at: (status == UpdateStatus::COMPLETED).then(|| time(row.updated_at_ms)),
        message: Some(message),
    })
}
