//! Counters and histograms that a manager updates while it leads. They are read when a client requests the metrics.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use goat_core::state::command::Step;
use goat_observe::metric::{Labels, counters, duration_histogram};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

use crate::metric_names;

/// The label values of [`step_kind`].
const STEP_KINDS: [&str; 13] = [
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
    "set-lease",
    "rewind-schedule",
];

const fn step_kind(step: &Step) -> &'static str {
    match step {
        Step::CreateTask(_) => STEP_KINDS[0],
        Step::Assign { .. } => STEP_KINDS[1],
        Step::SetPendingReason { .. } => STEP_KINDS[2],
        Step::SetDesired { .. } | Step::StopIncumbent { .. } => STEP_KINDS[3],
        Step::DeleteTask { .. } => STEP_KINDS[4],
        Step::DeleteService { .. } => STEP_KINDS[5],
        Step::CompleteUpdate { .. } => STEP_KINDS[6],
        Step::FailUpdate { .. } => STEP_KINDS[7],
        Step::PauseUpdate { .. } => STEP_KINDS[8],
        Step::StartRun { .. } | Step::FollowSchedule { .. } => STEP_KINDS[9],
        Step::FinishRun { .. } => STEP_KINDS[10],
        Step::SetLease { .. } => STEP_KINDS[11],
        Step::RewindSchedule { .. } => STEP_KINDS[12],
    }
}

/// Metrics of the planner and of workers' sessions, over all terms of this manager.
#[derive(Debug)]
pub struct LeaderMeters {
    pub plans: Counter,
    pub steps: Family<Labels<1>, Counter>,
    pub plan: Histogram,
    pub planner_restarts: Counter,
    /// Recent panics of this manager's planner.
    pub planner_panics: AtomicU64,
    pub sessions_begun: Counter,
    pub grants: Counter,
    pub heartbeats_dropped: Counter,
    pub reports: Counter,
    pub silences: Family<Labels<1>, Counter>,
}

impl Default for LeaderMeters {
    fn default() -> Self {
        Self {
            plans: Counter::default(),
            steps: counters(&metric_names::PLAN_STEPS, &STEP_KINDS),
            plan: duration_histogram(),
            planner_restarts: Counter::default(),
            planner_panics: AtomicU64::default(),
            sessions_begun: Counter::default(),
            grants: Counter::default(),
            heartbeats_dropped: Counter::default(),
            reports: Counter::default(),
            silences: counters(&metric_names::SILENCES, &["disconnected", "down"]),
        }
    }
}

impl LeaderMeters {
    /// Records a plan.
    pub fn record_plan(&self, steps: &[Step], took: Duration) {
        self.plans.inc();
        self.plan.observe(took.as_secs_f64());
        for step in steps {
            self.steps.get_or_create(&metric_names::PLAN_STEPS.label([step_kind(step)])).inc();
        }
    }
}
