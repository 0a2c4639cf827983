//! Jobs: services whose tasks run to completion. Each execution of a job is a run, which a user or the schedule starts.
//!
//! ```text
//! running ─┬─► complete    every task exited with 0
//!          ├─► failed      a task has failed and is not restarted any more
//!          ├─► stopped     by a user
//!          └─► replaced    by the next run
//! skipped   an earlier run was still running at the scheduled time
//! missed    the cluster could not start the run within the schedule's deadline
//! ```

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::ChangeNote;
use crate::codec::is_default;
use crate::model::Version;

/// Maximum number of runs that are kept of a job.
pub const MAX_RUNS: usize = 20;
/// Maximum number of runs of a job that are in progress at the same time. Further ones are skipped.
pub const MAX_ACTIVE_RUNS: usize = 10;

/// The settings of a service whose tasks run to completion.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Job {
    /// Maximum number of tasks that run at the same time; 0 means all.
    #[serde(skip_serializing_if = "is_default")]
    pub max_concurrent: u32,
    /// `None` if only users start runs. The first run then begins with the service.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Schedule>,
}

/// When runs are started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Schedule {
    /// Minute, hour, day of month, month and day of week, as in a crontab.
    pub cron: String,
    /// IANA name, as in `Europe/Berlin`.
    pub time_zone: String,
    pub overlap: Overlap,
    /// A run that could not start at its time is started up to this much later.
    pub start_deadline_ms: u64,
}

/// The reaction to a scheduled time while the last run is in progress.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Overlap {
    /// The new run is skipped.
    #[default]
    Forbid,
    /// The last run is stopped.
    Replace,
    /// Both run, each in slots of its own.
    Allow,
}

/// One execution of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// Counted from 1.
    pub number: u32,
    /// The scheduled time (Unix ms); `None` if a user started the run.
    pub due_at_ms: Option<u64>,
    pub started_at_ms: u64,
    /// `None` while the run is in progress.
    pub finished_at_ms: Option<u64>,
    pub state: RunState,
    /// Why the run failed or was not started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The version of the spec that the run's tasks have.
    pub spec_version: Version,
    /// The user who started the run, and the reason.
    pub note: ChangeNote,
    /// The slots of a run that overlaps or has overlapped with another one. `None`: all slots of the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slots: Option<Range<u32>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunState {
    Running,
    Complete,
    Failed,
    Stopped,
    Replaced,
    Skipped,
    Missed,
}

impl RunState {
    /// Returns the name used in output, JSON and the wire protocol.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Complete => "complete",
            Self::Failed => "failed",
            Self::Stopped => "stopped",
            Self::Replaced => "replaced",
            Self::Skipped => "skipped",
            Self::Missed => "missed",
        }
    }
}

impl Run {
    pub fn has_slot(&self, slot: u32) -> bool {
        self.slots.as_ref().is_none_or(|slots| slots.contains(&slot))
    }

    /// Whether the run had tasks.
    const fn was_started(&self) -> bool {
        !matches!(self.state, RunState::Skipped | RunState::Missed)
    }
}

/// Drops the oldest runs beyond the limit, first those that never started. Keeps the run in progress and the last one.
pub(crate) fn drop_oldest_runs(runs: &mut Vec<Run>) {
    while runs.len() > MAX_RUNS {
        let earlier = &runs[..runs.len() - 1];
        let not_started = earlier.iter().position(|run| !run.was_started());
        let ended = || earlier.iter().position(|run| run.state != RunState::Running);
        let Some(oldest) = not_started.or_else(ended) else { return };
        runs.remove(oldest);
    }
}
