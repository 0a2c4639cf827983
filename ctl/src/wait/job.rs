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

/// Returns the result of a change of a job. `None`: the service is not a job, or the run is in progress.
pub fn run_result(service: &v1::Service, change: Change) -> Option<PollResult> {
    let job = service.spec.as_ref()?.job.as_ref()?;
    // Other changes take effect with the next scheduled run.
    let waits_for_run = job.schedule.is_none() || change.kind == ChangeKind::Run;
    // A change that starts a run does so at the same time.
    let run = service.run.as_ref().filter(|run| waits_for_run && run.started_at_ms >= service.updated_at_ms);
    let Some(run) = run else { return Some(PollResult::Reached) };
    let name = name_of(service);
    let failure = |what: String| {
        let hint = format!("`goatctl job logs {name}` shows the output, `goatctl job run {name}` starts another run");
        Some(PollResult::Failed(Failure::new(Exit::TasksFail, what).with_hint(hint)))
    };
    match run.state() {
        Some(RunState::Running) => None,
        Some(RunState::Failed) => failure(format!("run {} of {name} failed: {}", run.number, run.error)),
        Some(RunState::Stopped) | Some(RunState::Replaced) => {
            failure(format!("run {} of {name} was {}", run.number, run.state))
        }
        _ => Some(PollResult::Reached),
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
    fn only_a_run_that_the_change_has_started_is_waited_for() {
        let update = (false, ChangeKind::Update);
        assert_eq!(result("running", 10, update), "pending");
        assert_eq!(result("failed", 10, update), "run 2 of import failed: exit");
        assert_eq!(result("stopped", 11, update), "run 2 of import was stopped");
        assert_eq!(result("complete", 10, update), "Reached");
        assert_eq!(result("failed", 9, update), "Reached", "it failed before the change");
        assert_eq!(result("running", 10, (true, ChangeKind::Update)), "Reached", "the change applies to the next run");
        assert_eq!(result("running", 10, (true, ChangeKind::Run)), "pending");
    }
}
