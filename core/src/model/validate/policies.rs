//! Validation of the policies for restarts, runs and updates.

use super::{Invalid, MAX_CRON_CHARS, MAX_REPLICAS, MAX_TIME_ZONE_CHARS, ensure, ensure_within, ensure_within_a_day};
use crate::model::{FailureAction, Mode, OnDisconnect, UpdateOrder, UpdatePolicy};
use crate::model::{RestartCondition, ServiceSpec};

pub(super) fn validate_restart(spec: &ServiceSpec) -> Result<(), Invalid> {
    let restart = &spec.restart;
    ensure(
        restart.max_attempts.is_none() || restart.condition == RestartCondition::OnFailure,
        "restart.max_attempts",
        || "is only valid with the condition on-failure".into(),
    )?;
    ensure_within_a_day("restart.max_delay_ms", restart.max_delay_ms)?;
    ensure(restart.delay_ms <= restart.max_delay_ms, "restart.delay_ms", || {
        format!("{} ms is above restart.max_delay_ms ({} ms)", restart.delay_ms, restart.max_delay_ms)
    })?;
    ensure_within_a_day("restart.stable_after_ms", restart.stable_after_ms)
}

pub(super) fn validate_job(spec: &ServiceSpec) -> Result<(), Invalid> {
    let Some(job) = &spec.job else { return Ok(()) };
    let ends = matches!(spec.restart.condition, RestartCondition::No | RestartCondition::OnFailure);
    ensure(ends, "restart.condition", || "the tasks of a job end; use on-failure or no".into())?;
    ensure(job.time_limit_ms <= crate::model::job::MAX_TIME_LIMIT_MS, "time_limit", || {
        format!("{} ms is over the limit of 365 days; use 0 for no limit", job.time_limit_ms)
    })?;
    let Some(schedule) = &job.schedule else { return Ok(()) };
    ensure(spec.mode != Mode::Global || !spec.allows_overlap(), "overlap", || {
        "a global job has one task on each node, so its runs cannot overlap; use forbid or replace".into()
    })?;
    ensure_within("schedule", schedule.cron.chars().count(), "characters", MAX_CRON_CHARS, "")?;
    ensure_within("time_zone", schedule.time_zone.chars().count(), "characters", MAX_TIME_ZONE_CHARS, "")?;
    ensure_within_a_day("start_deadline", schedule.start_deadline_ms)
}

pub(super) fn validate_update(spec: &ServiceSpec) -> Result<(), Invalid> {
    validate_policy(
        spec.update,
        [
            "update.parallelism",
            "update.delay_ms",
            "update.monitor_ms",
            "update.max_failure_ratio",
            "update.progress_deadline_ms",
        ],
    )?;
    validate_policy(
        spec.rollback,
        [
            "rollback.parallelism",
            "rollback.delay_ms",
            "rollback.monitor_ms",
            "rollback.max_failure_ratio",
            "rollback.progress_deadline_ms",
        ],
    )?;
    ensure(spec.rollback.failure_action != FailureAction::Rollback, "rollback.failure_action", || {
        "a rollback that fails cannot be rolled back; use pause or continue".into()
    })?;
    ensure(spec.rollback.canary == 0, "rollback.canary", || "a rollback does not wait; remove it".into())?;
    validate_order(spec, "update.order", spec.update)?;
    validate_order(spec, "rollback.order", spec.rollback)
}

fn validate_order(spec: &ServiceSpec, field: &'static str, policy: UpdatePolicy) -> Result<(), Invalid> {
    let problem = match spec.on_disconnect {
        _ if policy.order == UpdateOrder::StopFirst => return Ok(()),
        _ if spec.mode == Mode::Global && spec.job.is_some() => "a global job runs once on each node",
        Some(OnDisconnect::Stop) => "on_disconnect=stop promises that no slot runs twice",
        _ if policy.canary > 0 => "the first tasks of an update with canaries replace others",
        _ => return Ok(()),
    };
    Err(Invalid { field, problem: format!("start-first is not possible: {problem}; use stop-first") })
}

fn validate_policy(policy: UpdatePolicy, fields: [&'static str; 5]) -> Result<(), Invalid> {
    let [parallelism, delay, monitor, share, deadline] = fields;
    ensure(policy.parallelism <= MAX_REPLICAS, parallelism, || {
        format!("{} is over the limit of {MAX_REPLICAS}; 0 means all tasks", policy.parallelism)
    })?;
    ensure_within_a_day(delay, policy.delay_ms)?;
    ensure_within_a_day(monitor, policy.monitor_ms)?;
    ensure_within_a_day(deadline, policy.progress_deadline_ms())?;
    ensure(policy.max_failure_permille <= 1_000, share, || {
        format!("{} is over the limit of 1", f64::from(policy.max_failure_permille) / 1_000.0)
    })
}
