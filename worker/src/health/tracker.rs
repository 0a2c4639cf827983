//! Decides when a task is probed and what the results mean. Pure: times are arguments, in ms since the task's start.
//!
//! ```text
//!            passed
//! starting ---------> ready
//!    | `retries` failures | `retries` failures
//!    | in a row           | in a row
//!    v                    v
//! never ready          unhealthy
//! ```
//! Until the task is ready, probes come at short but growing intervals. Failures count from the end of the start
//! period, and at the earliest after one interval, since a program needs some time to start. A probe without a result
//! (the runtime does not answer) neither counts as a failure nor resets the count.

use goat_core::model::{FailureReason, HealthCheck};

/// Time from the start to the first probe; it doubles for the next ones.
const FIRST_EAGER_MS: u64 = 50;
/// Maximum interval of probes before the task is ready.
const MAX_EAGER_MS: u64 = 5_000;

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeOutcome {
    Passed,
    Failed(String),
    /// The probe could not be run, for a reason outside the task.
    Unknown(String),
}

/// A change of the task's health that requires an action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HealthTransition {
    Ready,
    /// The task has to be stopped.
    Failed {
        reason: FailureReason,
        problem: String,
    },
}

/// Tracks the health of one task. Must not be used after a failure, unless that is [forgiven](Self::forgive).
#[derive(Debug)]
pub struct HealthTracker {
    interval_ms: u64,
    /// Failures of probes that started earlier do not count for a task that is not ready yet.
    grace_ms: u64,
    retries: u32,
    is_ready: bool,
    failures: u32,
    eager_ms: u64,
    start_interval_ms: Option<u64>,
}

impl HealthTracker {
    /// `is_ready`: an earlier agent found the task ready.
    pub fn new(check: &HealthCheck, is_ready: bool) -> Self {
        Self {
            interval_ms: check.interval_ms,
            grace_ms: check.start_period_ms.max(check.interval_ms),
            retries: check.retries,
            is_ready,
            failures: 0,
            start_interval_ms: check.start_interval_ms,
            eager_ms: FIRST_EAGER_MS.min(check.interval_ms),
        }
    }

    /// Time from the start of the last probe (or of the task) at `since_ms` to the start of the next one.
    pub fn wait_ms(&mut self, since_ms: u64) -> u64 {
        if self.is_ready || since_ms >= self.grace_ms {
            return self.interval_ms;
        }
        let wait_ms = self.start_interval_ms.unwrap_or(self.eager_ms);
        self.eager_ms = (self.eager_ms * 2).min(MAX_EAGER_MS).min(self.interval_ms);
        // The first probe whose failure counts starts on time.
        wait_ms.min(self.grace_ms - since_ms)
    }

    /// Starts the count of failures again.
    pub const fn forgive(&mut self) {
        self.failures = 0;
    }

    /// Records the result of the probe that started at `began_ms`.
    pub fn record(&mut self, began_ms: u64, outcome: ProbeOutcome) -> Option<HealthTransition> {
        let problem = match outcome {
            ProbeOutcome::Unknown(_) => return None,
            ProbeOutcome::Passed => {
                self.failures = 0;
                return (!std::mem::replace(&mut self.is_ready, true)).then_some(HealthTransition::Ready);
            }
            ProbeOutcome::Failed(problem) => problem,
        };
        if !self.is_ready && began_ms < self.grace_ms {
            return None;
        }
        self.failures += 1;
        if self.failures < self.retries {
            return None;
        }
        let reason = if self.is_ready { FailureReason::Unhealthy } else { FailureReason::NeverReady };
        let problem = match self.failures {
            1 => format!("its health check failed: {problem}"),
            failures => format!("its health check failed {failures} times in a row, last error: {problem}"),
        };
        Some(HealthTransition::Failed { reason, problem })
    }
}

#[cfg(test)]
mod tests {
    use goat_core::model::HealthProbe;

    use super::*;
    use crate::task::samples::health_check;

    fn check(interval_ms: u64, start_period_ms: u64, retries: u32) -> HealthCheck {
        let probe = HealthProbe::Tcp { port: 80 };
        HealthCheck { interval_ms, timeout_ms: interval_ms, start_period_ms, retries, ..health_check(probe) }
    }

    /// Runs scripted probes (`+` passes, `-` fails, `?` is unknown) and returns the start time and the transition of
    /// each.
    fn run_probes(check: &HealthCheck, is_ready: bool, probes: &str) -> String {
        let mut tracker = HealthTracker::new(check, is_ready);
        let (mut now_ms, mut lines) = (0, Vec::new());
        for probe in probes.chars() {
            now_ms += tracker.wait_ms(now_ms);
            let outcome = match probe {
                '+' => ProbeOutcome::Passed,
                '-' => ProbeOutcome::Failed("no".into()),
                _ => ProbeOutcome::Unknown("no".into()),
            };
            lines.push(match tracker.record(now_ms, outcome) {
                None => format!("{now_ms}{probe}"),
                Some(HealthTransition::Ready) => format!("{now_ms}{probe} ready"),
                Some(HealthTransition::Failed { reason, .. }) => format!("{now_ms}{probe} {}", reason.as_str()),
            });
        }
        lines.join(", ")
    }

    #[test]
    fn the_first_passed_probe_makes_a_task_ready_and_later_probes_use_the_interval() {
        assert_eq!(run_probes(&check(1_000, 0, 3), false, "--+++"), "50-, 150-, 350+ ready, 1350+, 2350+");
    }

    #[test]
    fn without_a_start_period_failures_count_from_one_interval_after_the_start() {
        assert_eq!(
            run_probes(&check(1_000, 0, 3), false, "--------"),
            "50-, 150-, 350-, 750-, 1000-, 2000-, 3000- never-ready, 4000- never-ready"
        );
        assert_eq!(run_probes(&check(20, 0, 1), false, "-"), "20- never-ready");
    }

    #[test]
    fn failures_in_the_start_period_do_not_count_and_the_first_success_ends_it() {
        assert_eq!(
            run_probes(&check(1_000, 3_000, 2), false, "---------"),
            "50-, 150-, 350-, 750-, 1550-, 2550-, 3000-, 4000- never-ready, 5000- never-ready"
        );
        assert_eq!(run_probes(&check(1_000, 60_000, 2), false, "-+--"), "50-, 150+ ready, 1150-, 2150- unhealthy");
    }

    #[test]
    fn only_failures_in_a_row_count() {
        assert_eq!(
            run_probes(&check(10, 0, 3), true, "--+--+---"),
            "10-, 20-, 30+, 40-, 50-, 60+, 70-, 80-, 90- unhealthy"
        );
        assert_eq!(run_probes(&check(10, 0, 2), false, "-+--"), "10-, 20+ ready, 30-, 40- unhealthy");
    }

    #[test]
    fn an_unknown_result_neither_counts_nor_resets_the_count() {
        assert_eq!(run_probes(&check(10, 0, 2), true, "-???-"), "10-, 20?, 30?, 40?, 50- unhealthy");
        assert_eq!(run_probes(&check(10, 0, 1), false, "????+"), "10?, 20?, 30?, 40?, 50+ ready");
    }

    #[test]
    fn probes_before_the_task_is_ready_are_at_most_five_seconds_apart() {
        let mut tracker = HealthTracker::new(&check(60_000, 0, 1), false);
        let waits: Vec<u64> = (0..10).map(|_| tracker.wait_ms(0)).collect();
        assert_eq!(waits, [50, 100, 200, 400, 800, 1_600, 3_200, 5_000, 5_000, 5_000]);
    }

    #[test]
    fn the_error_has_the_number_of_failures_and_the_last_one() {
        let mut tracker = HealthTracker::new(&check(10, 0, 2), true);
        let failed = |text: &str| ProbeOutcome::Failed(text.into());
        assert_eq!(tracker.record(10, failed("status 503")), None);
        let problem = "its health check failed 2 times in a row, last error: no answer within 5 ms".into();
        let verdict = HealthTransition::Failed { reason: FailureReason::Unhealthy, problem };
        assert_eq!(tracker.record(20, failed("no answer within 5 ms")), Some(verdict));
    }
}
