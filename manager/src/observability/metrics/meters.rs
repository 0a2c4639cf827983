//! Counters and histograms that a manager updates while it works. They are read when a client requests the metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use goat_core::state::command::{Outcome, Step};
use goat_observe::metric::{LabeledCounters, duration_histogram};
use prometheus_client::metrics::histogram::Histogram;

use crate::raft::proposer::{Applied, Error};

/// A counter that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, count: usize) {
        self.0.fetch_add(count as u64, Ordering::Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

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
    pub proposals: LabeledCounters<8>,
    pub commit: Histogram,
    pub plans: Counter,
    pub steps: LabeledCounters<11>,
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
            proposals: LabeledCounters::new([
                "done",
                "refused",
                "not-leader",
                "no-quorum",
                "stopped",
                "format",
                "too-large",
                "other",
            ]),
            commit: duration_histogram(),
            plans: Counter::default(),
            steps: LabeledCounters::new(STEP_KINDS),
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
        self.proposals.add(word, 1);
    }

    /// Records a plan.
    pub fn record_plan(&self, steps: &[Step], took: Duration) {
        self.plans.add(1);
        self.plan.observe(took.as_secs_f64());
        for step in steps {
            self.steps.add(step_kind(step), 1);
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
    pub silences: LabeledCounters<2>,
}

impl Default for DispatcherMeters {
    fn default() -> Self {
        Self {
            sessions_begun: Counter::default(),
            grants: Counter::default(),
            heartbeats_dropped: Counter::default(),
            reports: Counter::default(),
            silences: LabeledCounters::new(["disconnected", "down"]),
        }
    }
}
