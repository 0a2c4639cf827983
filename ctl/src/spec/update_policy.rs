//! The options for how tasks are replaced by an update or a rollback.

use std::time::Duration;

use clap::Args;
use goat_core::model::{FailureAction, UpdateOrder};
use goat_proto::v1;

use super::set;
use crate::values::{self, duration_ms};

#[derive(Debug, Clone, Default, PartialEq, Args)]
#[command(next_help_heading = "Update options")]
pub struct UpdateFlags {
    /// Number of tasks to replace at the same time; 0 for all [default: 1]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub update_parallelism: Option<u32>,
    /// Delay after a task has been updated before the next one is replaced [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_or_zero)]
    pub update_delay: Option<Duration>,
    /// How long a new task must run to count as updated [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_or_zero)]
    pub update_monitor: Option<Duration>,
    /// Reaction if new tasks fail: pause, continue or rollback [default: pause]
    #[arg(long, value_name = "ACTION", value_parser = values::enum_value::<FailureAction>)]
    pub update_failure_action: Option<String>,
    /// Share of the tasks that may fail, from 0 to 1 [default: 0]
    #[arg(long, value_name = "RATIO", value_parser = values::permille, allow_negative_numbers = true)]
    pub update_max_failure_ratio: Option<u32>,
    /// Stop a task before its replacement starts, or start the replacement first: stop-first or start-first
    /// [default: stop-first]
    #[arg(long, value_name = "ORDER", value_parser = values::enum_value::<UpdateOrder>)]
    pub update_order: Option<String>,
    /// Fail the update if no task is updated for this long, not counting the waits that other options ask for; 0 for no
    /// deadline [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_or_zero)]
    pub update_progress_deadline: Option<Duration>,
    /// Number of tasks to update first; the update then waits for `service promote`; 0 to not wait [default: 0]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub canary: Option<u32>,
    /// Number of tasks to replace at the same time in a rollback; 0 for all [default: 1]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub rollback_parallelism: Option<u32>,
    /// Like --update-delay, for a rollback [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_or_zero)]
    pub rollback_delay: Option<Duration>,
    /// Like --update-monitor, for a rollback [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_or_zero)]
    pub rollback_monitor: Option<Duration>,
    /// Reaction if tasks fail in a rollback: pause or continue [default: pause]
    #[arg(long, value_name = "ACTION", value_parser = values::enum_value::<FailureAction>)]
    pub rollback_failure_action: Option<String>,
    /// Like --update-max-failure-ratio, for a rollback [default: 0]
    #[arg(long, value_name = "RATIO", value_parser = values::permille, allow_negative_numbers = true)]
    pub rollback_max_failure_ratio: Option<u32>,
    /// Like --update-order, for a rollback [default: stop-first]
    #[arg(long, value_name = "ORDER", value_parser = values::enum_value::<UpdateOrder>)]
    pub rollback_order: Option<String>,
    /// Like --update-progress-deadline, for a rollback [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = values::duration_or_zero)]
    pub rollback_progress_deadline: Option<Duration>,
}

impl UpdateFlags {
    /// Applies the given options to a spec; others keep their value.
    pub fn apply(self, spec: &mut v1::ServiceSpec) {
        let update = Policy {
            parallelism: self.update_parallelism,
            delay: self.update_delay,
            monitor: self.update_monitor,
            failure_action: self.update_failure_action,
            max_failure_permille: self.update_max_failure_ratio,
            order: self.update_order,
            canary: self.canary,
            progress_deadline: self.update_progress_deadline,
        };
        update.apply(&mut spec.update);
        let rollback = Policy {
            parallelism: self.rollback_parallelism,
            delay: self.rollback_delay,
            monitor: self.rollback_monitor,
            failure_action: self.rollback_failure_action,
            max_failure_permille: self.rollback_max_failure_ratio,
            order: self.rollback_order,
            canary: None,
            progress_deadline: self.rollback_progress_deadline,
        };
        rollback.apply(&mut spec.rollback);
    }
}

/// The options of one of the two policies.
#[derive(Default, PartialEq)]
struct Policy {
    parallelism: Option<u32>,
    delay: Option<Duration>,
    monitor: Option<Duration>,
    failure_action: Option<String>,
    max_failure_permille: Option<u32>,
    order: Option<String>,
    canary: Option<u32>,
    progress_deadline: Option<Duration>,
}

impl Policy {
    fn apply(self, policy: &mut Option<v1::UpdatePolicy>) {
        if self == Self::default() {
            return;
        }
        let policy = policy.get_or_insert_default();
        policy.parallelism = self.parallelism.or(policy.parallelism);
        policy.monitor_ms = self.monitor.map(duration_ms).or(policy.monitor_ms);
        policy.delay_ms = self.delay.map_or(policy.delay_ms, duration_ms);
        policy.max_failure_permille = self.max_failure_permille.unwrap_or(policy.max_failure_permille);
        policy.canary = self.canary.unwrap_or(policy.canary);
        policy.progress_deadline_ms = self.progress_deadline.map(duration_ms).or(policy.progress_deadline_ms);
        set(&mut policy.failure_action, self.failure_action);
        set(&mut policy.order, self.order);
    }
}
