//! Jobs: the wire's modes `replicated-job` and `global-job`, and the settings and runs of jobs.

use goat_core::model::{Job, Overlap, Run, Schedule};
use goat_core::state::{Service, State};

use super::fields::convert_fields;
use super::wire_enum::WireEnum;
use super::{Error, non_empty, parse_enum_or};
use crate::v1;

/// Default time after a scheduled time in which the run can still be started.
pub const DEFAULT_START_DEADLINE_MS: u64 = 3_600_000;
pub const DEFAULT_TIME_ZONE: &str = "UTC";

/// Reads the settings of a job. `is_job`: whether the mode is one of a job.
pub(super) fn read(is_job: bool, wire: Option<v1::Job>) -> Result<Option<Job>, Error> {
    match wire {
        Some(_) if !is_job => {
            Err(Error::new("job", "only jobs have these settings; use the mode replicated-job or global-job"))
        }
        _ if !is_job => Ok(None),
        wire => {
            let wire = wire.unwrap_or_default();
            let schedule = wire.schedule.map(Schedule::try_from).transpose()?;
            Ok(Some(Job { max_concurrent: wire.max_concurrent, schedule, time_limit_ms: wire.time_limit_ms }))
        }
    }
}

convert_fields! {
    Schedule = v1::Schedule { same: cron; }
    try_read(wire) {
        time_zone: non_empty(wire.time_zone).unwrap_or_else(|| DEFAULT_TIME_ZONE.into()),
        overlap: parse_enum_or("overlap", &wire.overlap, Overlap::default())?,
        start_deadline_ms: wire.start_deadline_ms.unwrap_or(DEFAULT_START_DEADLINE_MS),
    }
    write(core) {
        time_zone: core.time_zone,
        overlap: core.overlap.wire_name().into(),
        start_deadline_ms: Some(core.start_deadline_ms),
    }
}

impl From<&Job> for v1::Job {
    fn from(core: &Job) -> Self {
        let schedule = core.schedule.as_ref().map(Into::into);
        Self { max_concurrent: core.max_concurrent, schedule, time_limit_ms: core.time_limit_ms }
    }
}

/// Converts a run of a job.
pub fn run(row: &Run) -> v1::Run {
    v1::Run {
        number: row.number,
        due_at_ms: row.due_at_ms,
        started_at_ms: row.started_at_ms,
        finished_at_ms: row.finished_at_ms,
        state: row.state.as_str().into(),
        error: row.error.clone().unwrap_or_default(),
        author: row.note.author.clone(),
        message: row.note.message.clone(),
        version: row.version.0,
    }
}

/// Returns the run of a job that is in progress, or else the last one.
pub(super) fn current_run(state: &State, service: &Service) -> Option<v1::Run> {
    state.active_run(service.id).or_else(|| state.runs(service.id).last()).map(run)
}

#[cfg(test)]
mod tests {
    use goat_core::model::{Mode, RestartCondition, ServiceSpec};

    use super::*;

    #[test]
    fn a_job_is_unchanged_after_a_round_trip_and_has_defaults() {
        let schedule = v1::Schedule { cron: "0 3 * * *".into(), ..v1::Schedule::default() };
        let wire = v1::ServiceSpec {
            mode: "replicated-job".into(),
            replicas: 2,
            job: Some(v1::Job { max_concurrent: 1, schedule: Some(schedule), time_limit_ms: 60_000 }),
            ..v1::ServiceSpec::default()
        };
        let spec = ServiceSpec::try_from(wire).expect("the input is valid");
        let schedule = spec.job.clone().and_then(|job| job.schedule).expect("it has a schedule");
        assert_eq!((schedule.time_zone.as_str(), schedule.start_deadline_ms), ("UTC", DEFAULT_START_DEADLINE_MS));
        assert_eq!(
            (spec.mode, spec.restart.condition),
            (Mode::Replicated { replicas: 2 }, RestartCondition::OnFailure)
        );
        assert_eq!(ServiceSpec::try_from(v1::ServiceSpec::from(&spec)), Ok(spec));
        let global = v1::ServiceSpec { mode: "global-job".into(), ..v1::ServiceSpec::default() };
        let global = ServiceSpec::try_from(global).expect("the input is valid");
        assert_eq!((global.mode, global.job), (Mode::Global, Some(Job::default())));
    }

    #[test]
    fn other_services_have_no_settings_of_jobs() {
        let wire = v1::ServiceSpec { job: Some(v1::Job::default()), ..v1::ServiceSpec::default() };
        let error = ServiceSpec::try_from(wire).expect_err("refused").to_string();
        assert_eq!(error, "job: only jobs have these settings; use the mode replicated-job or global-job");
    }
}
