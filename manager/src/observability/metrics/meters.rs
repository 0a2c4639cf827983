//! Counters and histograms that a manager updates while it works. They are read when a client requests the metrics.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use goat_core::state::command::{Outcome, Step};
use goat_observe::metric::{Labels, counters, duration_histogram};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

use super::names;
use crate::raft::proposer::{Applied, Error};

/// The label values of [`step_kind`].
const STEP_KINDS: [&str; 11] = [
    "create",
    "assign",
    "explain",
    "desire",
    "forget",
    "forget-service",
    "complete-update",
    "fail-update",
    "pause-update",
    "start-run",
    "finish-run",
];

const fn step_kind(step: &Step) -> &'static str {
    match step {
        Step::CreateTask(_) => STEP_KINDS[0],
        Step::Assign { .. } => STEP_KINDS[1],
        Step::SetPendingReason { .. } => STEP_KINDS[2],
        Step::SetDesired { .. } => STEP_KINDS[3],
        Step::DeleteTask { .. } => STEP_KINDS[4],
        Step::DeleteService { .. } => STEP_KINDS[5],
        Step::CompleteUpdate { .. } => STEP_KINDS[6],
        Step::FailUpdate { .. } => STEP_KINDS[7],
        Step::PauseUpdate { .. } => STEP_KINDS[8],
        Step::StartRun { .. } => STEP_KINDS[9],
        Step::FinishRun { .. } => STEP_KINDS[10],
    }
}

/// Metrics of proposals and of the planner.
#[derive(Debug)]
pub struct Meters {
    /// The Raft term when this manager started.
    pub first_term: u64,
    pub leader_changes: Counter,
    pub proposals: Family<Labels<1>, Counter>,
    pub commit: Histogram,
    pub plans: Counter,
    pub steps: Family<Labels<1>, Counter>,
    pub plan: Histogram,
    pub planner_restarts: Counter,
    /// Recent panics of this manager's planner.
    pub planner_panics: AtomicU64,
}

impl Meters {
    pub fn new(first_term: u64) -> Self {
        Self {
            first_term,
            leader_changes: Counter::default(),
            proposals: counters(
                &names::RAFT_PROPOSALS,
                &["done", "refused", "not-leader", "no-quorum", "stopped", "format", "too-large", "other"],
            ),
            commit: duration_histogram(),
            plans: Counter::default(),
            steps: counters(&names::PLAN_STEPS, &STEP_KINDS),
            plan: duration_histogram(),
            planner_restarts: Counter::default(),
            planner_panics: AtomicU64::default(),
        }
    }

    /// Records the result of a proposal.
    pub fn record_proposal(&self, result: &Result<Applied, Error>, took: Duration) {
        let word = match result {
            Ok(applied) => {
                self.commit.observe(took.as_secs_f64());
                match applied.outcome {
                    Outcome::Done(_) => "done",
                    Outcome::Refused(_) => "refused",
                }
            }
            Err(Error::NotLeader | Error::NoLeader) => "not-leader",
            Err(Error::NoQuorum | Error::Behind { .. }) => "no-quorum",
            Err(Error::Stopped(_)) => "stopped",
            Err(Error::Format { .. }) => "format",
            Err(Error::TooLarge { .. }) => "too-large",
            Err(Error::Membership(_)) => "other",
        };
        self.proposals.get_or_create(&names::RAFT_PROPOSALS.label([word])).inc();
    }

    /// Records a plan.
    pub fn record_plan(&self, steps: &[Step], took: Duration) {
        self.plans.inc();
        self.plan.observe(took.as_secs_f64());
        for step in steps {
            self.steps.get_or_create(&names::PLAN_STEPS.label([step_kind(step)])).inc();
        }
    }
}

/// Metrics of workers' sessions.
#[derive(Debug)]
pub struct DispatcherMeters {
    pub sessions_begun: Counter,
    pub grants: Counter,
    pub heartbeats_dropped: Counter,
    pub reports: Counter,
    pub silences: Family<Labels<1>, Counter>,
}

impl Default for DispatcherMeters {
    fn default() -> Self {
        Self {
            sessions_begun: Counter::default(),
            grants: Counter::default(),
            heartbeats_dropped: Counter::default(),
            reports: Counter::default(),
            silences: counters(&names::SILENCES, &["disconnected", "down"]),
        }
    }
}
