//! Update policies: how the tasks of a service are replaced after a change of its spec.

use serde::{Deserialize, Serialize};

use super::ServiceSpec;
use crate::codec::is_default;

/// The progress deadline of a policy that sets none, as in Kubernetes and Nomad.
pub const DEFAULT_PROGRESS_DEADLINE_MS: u64 = 600_000;

/// How tasks are replaced after a change of the spec, and what follows if the new ones fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpdatePolicy {
    /// Number of slots whose tasks are replaced at the same time; 0 means all.
    pub parallelism: u32,
    /// Delay after a slot has been updated before the next task is replaced.
    pub delay_ms: u64,
    /// A slot counts as updated after its new task has run for this long. If the task fails earlier, the slot has
    /// failed.
    pub monitor_ms: u64,
    /// Share of the slots that may fail, in thousandths.
    pub max_failure_permille: u32,
    /// Applied when more slots have failed.
    pub failure_action: FailureAction,
    #[serde(skip_serializing_if = "is_default")]
    pub order: UpdateOrder,
    /// Number of slots that are updated first. The update then waits until a user continues it. 0 means no wait.
    #[serde(skip_serializing_if = "is_default")]
    pub canary: u32,
    /// The update fails if it updates no slot for this long, in addition to the waits that the spec asks for. 0 means no
    /// deadline; `None` selects [`DEFAULT_PROGRESS_DEADLINE_MS`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress_deadline_ms: Option<u64>,
}

impl Default for UpdatePolicy {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay_ms: 0,
            monitor_ms: 5_000,
            max_failure_permille: 0,
            failure_action: FailureAction::Pause,
            order: UpdateOrder::StopFirst,
            canary: 0,
            progress_deadline_ms: None,
        }
    }
}

impl UpdatePolicy {
    /// Returns the maximum number of slots that are updated at the same time.
    pub const fn max_parallel(&self) -> u32 {
        if self.parallelism == 0 { u32::MAX } else { self.parallelism }
    }

    /// Returns the progress deadline; 0 if there is none.
    pub fn progress_deadline_ms(&self) -> u64 {
        self.progress_deadline_ms.unwrap_or(DEFAULT_PROGRESS_DEADLINE_MS)
    }

    /// Returns how long the replacement of one task may take: the progress deadline and the waits that the spec asks for.
    /// `u64::MAX` if there is no deadline.
    pub fn max_stall_ms(&self, spec: &ServiceSpec) -> u64 {
        if self.progress_deadline_ms() == 0 {
            return u64::MAX;
        }
        let health_ms = spec.health.as_ref().map_or(0, |health| {
            let checks_ms = health.interval_ms.saturating_add(health.timeout_ms).saturating_mul(health.retries.into());
            health.start_period_ms.saturating_add(checks_ms)
        });
        let waits_ms = [self.delay_ms, self.monitor_ms, spec.container.stop_delay_ms, spec.stop_grace_ms, health_ms];
        waits_ms.into_iter().fold(self.progress_deadline_ms(), u64::saturating_add)
    }

    /// Whether an update of `slots` slots can fail at all.
    pub fn can_fail(&self, slots: u32) -> bool {
        self.is_exceeded(slots.max(1), slots)
    }

    /// Whether an update of `slots` slots has failed if `failed` of them have.
    pub fn is_exceeded(&self, failed: u32, slots: u32) -> bool {
        self.failure_action != FailureAction::Continue
            && u64::from(failed) * 1_000 > u64::from(slots) * u64::from(self.max_failure_permille)
    }
}

/// Whether a task stops before the one that replaces it has started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpdateOrder {
    /// The service has fewer running tasks during the update.
    #[default]
    StopFirst,
    /// The service has more running tasks during the update. An old task stops after its successor has run for the monitor
    /// time.
    StartFirst,
}

/// The reaction to an update in which too many slots fail.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureAction {
    /// No further task is replaced until a user continues or changes the service.
    #[default]
    Pause,
    /// Failures are ignored.
    Continue,
    /// The previous spec is restored.
    Rollback,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_failure_share_is_compared_without_rounding() {
        let policy = |max_failure_permille| UpdatePolicy { max_failure_permille, ..UpdatePolicy::default() };
        assert!(!policy(0).is_exceeded(0, 0) && policy(0).is_exceeded(1, 100_000));
        assert!(!policy(334).is_exceeded(1, 3) && policy(333).is_exceeded(1, 3));
        assert!(!policy(1_000).is_exceeded(3, 3));
        let ignored = UpdatePolicy { failure_action: FailureAction::Continue, ..policy(0) };
        assert!(!ignored.is_exceeded(3, 3));
    }
}
