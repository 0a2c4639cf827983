//! The policies for restarts, updates and rollbacks.

use bollard_stubs::models::{self as docker, TaskSpecRestartPolicyConditionEnum as Condition};
use goat_core::model::{RestartCondition, RestartPolicy, ServiceSpec, UpdatePolicy};
use goat_proto::convert::{WireEnum, parse_enum_or};
use tonic::Status;

use super::{Reader, millis, nanos, number, refuse, set};
use crate::docker_api::json::from_value;
use crate::docker_api::response::value;

pub(super) fn read_restart(
    reader: &mut Reader<'_>,
    from: &docker::TaskSpecRestartPolicy,
    spec: &mut ServiceSpec,
) -> Result<(), Status> {
    let restart = &mut spec.restart;
    restart.condition = match from.condition {
        Some(Condition::NONE) => RestartCondition::No,
        Some(Condition::ON_FAILURE) => RestartCondition::OnFailure,
        _ if spec.job.is_some() => RestartCondition::OnFailure,
        _ => RestartCondition::Always,
    };
    match (restart.condition, set(&number("RestartPolicy.MaxAttempts", from.max_attempts)?)) {
        (RestartCondition::OnFailure, attempts) => restart.max_attempts = attempts,
        (RestartCondition::Always, Some(_)) => reader.warnings.push(
            "the maximum number of restarts applies only with the condition on-failure; tasks are restarted without a limit"
                .into(),
        ),
        _ => {}
    }
    if from.delay.is_some() {
        restart.delay_ms = millis("RestartPolicy.Delay", from.delay)?.unwrap_or(0);
        restart.max_delay_ms = restart.max_delay_ms.max(restart.delay_ms);
    }
    restart.stable_after_ms = millis("RestartPolicy.Window", from.window)?.unwrap_or(restart.stable_after_ms);
    Ok(())
}

pub(super) fn write_restart(spec: &ServiceSpec, has_defaults: bool) -> Option<docker::TaskSpecRestartPolicy> {
    let restart = &spec.restart;
    (has_defaults || *restart != RestartPolicy::default()).then(|| docker::TaskSpecRestartPolicy {
        condition: Some(match restart.condition {
            RestartCondition::No => Condition::NONE,
            RestartCondition::OnFailure => Condition::ON_FAILURE,
            RestartCondition::Always | RestartCondition::UnlessStopped => Condition::ANY,
        }),
        delay: Some(nanos(restart.delay_ms)),
        max_attempts: Some(restart.max_attempts.unwrap_or(0).into()),
        window: Some(nanos(restart.stable_after_ms)),
    })
}

pub(super) fn read_updates(from: &docker::ServiceSpec, spec: &mut ServiceSpec) -> Result<(), Status> {
    if let Some(update) = &from.update_config {
        spec.update = read_update("UpdateConfig", update)?;
    }
    if let Some(rollback) = &from.rollback_config {
        // Both types have the same fields.
        spec.rollback = read_update("RollbackConfig", &from_value(value(rollback))?.0)?;
    }
    Ok(())
}

fn read_update(field: &str, from: &docker::ServiceSpecUpdateConfig) -> Result<UpdatePolicy, Status> {
    let (default, ratio) = (UpdatePolicy::default(), from.max_failure_ratio.unwrap_or(0.0));
    if !(0.0..=1.0).contains(&ratio) {
        return Err(refuse(field, format_args!("MaxFailureRatio {ratio} is not from 0 to 1")));
    }
    let action = from.failure_action.map(|action| action.to_string()).unwrap_or_default();
    let order = from.order.map(|order| order.to_string()).unwrap_or_default();
    Ok(UpdatePolicy {
        parallelism: number(&format!("{field}.Parallelism"), from.parallelism)?,
        delay_ms: millis(&format!("{field}.Delay"), from.delay)?.unwrap_or(0),
        monitor_ms: millis(&format!("{field}.Monitor"), from.monitor)?.unwrap_or(default.monitor_ms),
        max_failure_permille: (ratio * 1_000.0).round() as u32,
        failure_action: parse_enum_or(field, &action, default.failure_action)?,
        order: parse_enum_or(field, &order, default.order)?,
        canary: 0,
        progress_deadline_ms: None,
    })
}

pub(super) fn write_updates(
    spec: &ServiceSpec,
    has_defaults: bool,
) -> (Option<docker::ServiceSpecUpdateConfig>, Option<docker::ServiceSpecRollbackConfig>) {
    let write = |policy: UpdatePolicy| {
        (has_defaults || policy != UpdatePolicy::default()).then(|| docker::ServiceSpecUpdateConfig {
            parallelism: Some(policy.parallelism.into()),
            delay: set(&nanos(policy.delay_ms)),
            failure_action: policy.failure_action.wire_name().parse().ok(),
            // For Docker, 0 selects the default.
            monitor: Some(nanos(policy.monitor_ms).max(1)),
            max_failure_ratio: Some(f64::from(policy.max_failure_permille) / 1_000.0),
            order: policy.order.wire_name().parse().ok(),
        })
    };
    (write(spec.update), write(spec.rollback).and_then(|policy| Some(from_value(value(&policy)).ok()?.0)))
}
