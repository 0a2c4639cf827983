//! The managers' judgement of a job's run.

use goat_core::model::RunState;
use goat_proto::v1;

use super::{Change, ChangeKind, PollResult};
use crate::exit::{Exit, Failure};
use crate::rows::name_of;

/// Whether the service is a job with a run in progress.
pub fn is_run_in_progress(service: &v1::Service) -> bool {
    service.run.as_ref().is_some_and(|run| run.state() == Some(RunState::Running))
}

/// Whether the result of a change is that of a run. Changes of a scheduled job take effect with its next run.
fn depends_on_run(service: &v1::Service, change: Change) -> bool {
    let job = service.spec.as_ref().and_then(|spec| spec.job.as_ref());
    job.is_some_and(|job| job.schedule.is_none() || change.kind == ChangeKind::Run)
}

/// Returns the service of a status with the run that the change is judged by. Later runs may have begun or been skipped since.
pub fn with_requested_run(mut service: v1::Service, status: &v1::ServiceStatus, change: Change) -> v1::Service {
    if status.requested_run.is_some() && depends_on_run(&service, change) {
        service.run.clone_from(&status.requested_run);
    }
    service
}

/// Returns the result of a change of a job. `None`: the service is not a job, or the run is in progress.
pub fn run_result(service: &v1::Service, change: Change) -> Option<PollResult> {
    let has_no_replicas = service.spec.as_ref().filter(|spec| spec.job.is_some())?.replicas == 0;
    let Some(run) = service.run.as_ref().filter(|_| depends_on_run(service, change)) else {
        return Some(PollResult::Reached);
    };
    let counts = match run.version {
        // An update asks for a job that has completed, whenever it ran.
        _ if matches!(change.kind, ChangeKind::Run | ChangeKind::Update) => true,
        // Older formats record no version. A change that starts a run does so at the same time.
        0 => run.started_at_ms >= service.updated_at_ms,
        version => version >= change.version,
    };
    let name = name_of(service);
    let failure = |what: &str| {
        let reason = if run.error.is_empty() { String::new() } else { format!(": {}", run.error) };
        let message = format!("run {} of {name} {what}{reason}", run.number);
        let hint = format!("`goatctl job logs {name}` shows the output, `goatctl job run {name}` starts another run");
        Some(PollResult::Failed(Failure::new(Exit::TasksFail, message).with_hint(hint)))
    };
    match run.state() {
        _ if !counts => Some(PollResult::Reached),
        Some(RunState::Complete) => Some(PollResult::Reached),
        Some(RunState::Failed) => failure("failed"),
        Some(RunState::Running) => None,
        // A job with 0 replicas has no work, unless a run was requested explicitly.
        Some(RunState::Skipped) if change.kind != ChangeKind::Run && has_no_replicas => Some(PollResult::Reached),
        _ => failure(&format!("was {}", run.state)),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn result(state: &str, started_at_ms: u64, (schedule, kind): (bool, ChangeKind)) -> String {
        let job = v1::Job { schedule: schedule.then(v1::Schedule::default), ..v1::Job::default() };
        let run = v1::Run { number: 2, state: state.into(), started_at_ms, error: "exit".into(), ..v1::Run::default() };
        let service = v1::Service {
            spec: Some(v1::ServiceSpec { name: "import".into(), job: Some(job), ..v1::ServiceSpec::default() }),
            run: Some(run),
            updated_at_ms: 10,
            ..v1::Service::default()
        };
        let change = Change { index: 1, version: 1, kind, monitor: Duration::ZERO };
        match run_result(&service, change) {
            None => "pending".into(),
            Some(PollResult::Failed(failure)) => failure.message,
            Some(result) => format!("{result:?}"),
        }
    }

    #[test]
    fn the_last_run_decides_unless_the_change_is_for_later_runs() {
        let update = (false, ChangeKind::Update);
        assert_eq!(result("running", 10, update), "pending");
        assert_eq!(result("failed", 10, update), "run 2 of import failed: exit");
        assert_eq!(result("stopped", 11, update), "run 2 of import was stopped: exit");
        assert_eq!(result("complete", 10, update), "Reached");
        assert_eq!(result("failed", 9, (false, ChangeKind::Scale)), "Reached", "the change applies to the next run");
        assert_eq!(result("running", 10, (true, ChangeKind::Update)), "Reached", "the change applies to the next run");
        assert_eq!(result("running", 10, (true, ChangeKind::Run)), "pending");
    }

    #[test]
    fn a_run_that_did_not_do_its_work_is_no_success() {
        let run = (true, ChangeKind::Run);
        assert_eq!(result("running", 9, run), "pending", "the job was changed while the command waited");
        assert_eq!(result("skipped", 10, run), "run 2 of import was skipped: exit");
        assert_eq!(result("a-later-state", 10, run), "run 2 of import was a-later-state: exit");
        let earlier = result("failed", 9, (false, ChangeKind::Update));
        assert_eq!(earlier, "run 2 of import failed: exit");
    }
}
