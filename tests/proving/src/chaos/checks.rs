//! Checks of task runs during and after the faults, based on Docker's own reports and on the recorded causes. Pure
//! functions.
//!
//! Under overlapping faults not everything can be decided exactly. Each exception is a rule that is documented here and
//! in docs/testing.md, never a number that was tuned until no violation remained.

pub mod data;
pub mod instances;
pub mod restart_attempts;
pub mod runs;
pub mod specs;
pub mod task_runs;

use goat_testcluster::observe::stall_detector::Stall;
use goat_testcluster::observe::witness::TaskRun;

use super::causes::Cause;
use super::expectations::Expectations;

/// The excuse that counts only once for a seed.
pub const STALLED: &str = "the machine was stalled";

/// Everything that is known about the task runs of a round.
#[derive(Debug, Clone, Default)]
pub struct Observations {
    pub task_runs: Vec<TaskRun>,
    pub causes: Vec<Cause>,
    /// Periods in which this process, which forwards all links, did not run.
    pub stalls: Vec<Stall>,
    pub expectations: Expectations,
    /// Time at which the faults began, and time of the last observation.
    pub began_ms: u64,
    pub now_ms: u64,
}

/// Result of the checks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdict {
    pub violations: Vec<String>,
    /// Observations that would be violations without the exception that is given with them.
    pub excused: Vec<String>,
}
