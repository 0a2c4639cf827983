//! The policies for restarts and updates, with their defaults.

use goat_core::model::{Comparison, Constraint, RestartCondition, RestartPolicy, UpdatePolicy};

use super::fields::convert_fields;
use super::wire_enum::WireEnum;
use super::{Error, parse_enum_or};
use crate::v1;

impl TryFrom<v1::RestartPolicy> for RestartPolicy {
    type Error = Error;

    fn try_from(wire: v1::RestartPolicy) -> Result<Self, Error> {
        let default = Self::default();
        let delay_ms = wire.delay_ms.unwrap_or(default.delay_ms);
        Ok(Self {
            condition: parse_enum_or("restart.condition", &wire.condition, RestartCondition::default())?,
            max_attempts: wire.max_attempts,
            delay_ms,
            // If the first delay is above the default maximum and no maximum is given, use a constant delay.
            max_delay_ms: wire.max_delay_ms.unwrap_or(default.max_delay_ms.max(delay_ms)),
            stable_after_ms: wire.stable_after_ms.unwrap_or(default.stable_after_ms),
        })
    }
}

impl From<&RestartPolicy> for v1::RestartPolicy {
    fn from(core: &RestartPolicy) -> Self {
        Self {
            condition: core.condition.wire_name().into(),
            max_attempts: core.max_attempts,
            delay_ms: Some(core.delay_ms),
            max_delay_ms: Some(core.max_delay_ms),
            stable_after_ms: Some(core.stable_after_ms),
        }
    }
}

/// Reads the policy in a field of a spec.
pub(super) fn read(field: &str, wire: Option<v1::UpdatePolicy>) -> Result<UpdatePolicy, Error> {
    let (wire, default) = (wire.unwrap_or_default(), UpdatePolicy::default());
    Ok(UpdatePolicy {
        parallelism: wire.parallelism.unwrap_or(default.parallelism),
        delay_ms: wire.delay_ms,
        monitor_ms: wire.monitor_ms.unwrap_or(default.monitor_ms),
        max_failure_permille: wire.max_failure_permille,
        failure_action: parse_enum_or(
            &format!("{field}.failure_action"),
            &wire.failure_action,
            default.failure_action,
        )?,
        order: parse_enum_or(&format!("{field}.order"), &wire.order, default.order)?,
        canary: wire.canary,
        progress_deadline_ms: wire.progress_deadline_ms,
    })
}

impl From<UpdatePolicy> for v1::UpdatePolicy {
    fn from(core: UpdatePolicy) -> Self {
        Self {
            parallelism: Some(core.parallelism),
            delay_ms: core.delay_ms,
            monitor_ms: Some(core.monitor_ms),
            max_failure_permille: core.max_failure_permille,
            failure_action: core.failure_action.wire_name().into(),
            order: core.order.wire_name().into(),
            canary: core.canary,
            progress_deadline_ms: core.progress_deadline_ms,
        }
    }
}

convert_fields! {
    Constraint = v1::Constraint { same: label, equal, value; }
    try_read(wire) {
        comparison: match v1::Comparison::try_from(wire.comparison) {
            Ok(v1::Comparison::Equal) => Comparison::Equal,
            Ok(v1::Comparison::Less) => Comparison::Less,
            Ok(v1::Comparison::Greater) => Comparison::Greater,
            Ok(v1::Comparison::Matches) => Comparison::Matches,
            Err(unknown) => return Err(Error::new("constraints.comparison", format!("{unknown}; upgrade this program"))),
        },
    }
    write(core) {
        comparison: i32::from(match core.comparison {
            Comparison::Equal => v1::Comparison::Equal,
            Comparison::Less => v1::Comparison::Less,
            Comparison::Greater => v1::Comparison::Greater,
            Comparison::Matches => v1::Comparison::Matches,
        }),
    }
}

impl v1::Constraint {
    /// Returns `label == value`, or `label != value`.
    pub fn equality(label: impl Into<String>, equal: bool, value: impl Into<String>) -> Self {
        Constraint::equality(label, equal, value).into()
    }
}
