//! Reports of workers about their tasks.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

use crate::model::{ServiceId, TaskId, TaskState, Version};

/// Maximum length of a report's error text. The dispatcher truncates longer ones; `apply` rejects them.
pub const MAX_REPORT_ERROR_BYTES: usize = 4_096;
/// Maximum length of a report's reason and of its container id.
pub const MAX_REPORT_ID_BYTES: usize = 256;
/// Maximum time by which a report may be ahead of the replicated clock. A worker's clock may be wrong by hours; a time
/// more than a year ahead is invalid.
pub const MAX_REPORT_AHEAD_MS: u64 = 365 * 24 * 3_600_000;

/// A worker's report about one of its tasks. Texts and times are accepted within limits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TaskReport {
    pub task: TaskId,
    pub state: TaskState,
    pub exit_code: Option<i32>,
    /// A constant such as `exit`, `oom-killed`, `image-not-found`, `disk-full`, `runtime-down` or `unhealthy`.
    pub reason: Option<String>,
    pub error: Option<String>,
    pub container_id: Option<String>,
    /// By the worker's clock (Unix ms). Replaced by the replicated clock if it is later.
    pub at_ms: u64,
}

/// A worker's statement that its agent and its watchdog follow the policy of an assignment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseConfirmation {
    pub task: TaskId,
    /// The version of the task's row from which the assignment was made.
    pub seen_version: Version,
}

/// Counts of a worker's reports by result. Only applied reports changed anything.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportCounts {
    pub applied: u32,
    /// Repeated, or about a task that has ended. A worker repeats reports after it lost its connection.
    pub stale: u32,
    /// About a task that does not exist. A worker that was disconnected for long may not know that it was deleted.
    pub unknown: u32,
    /// About a task of another node.
    #[serde(rename = "foreign")]
    pub wrong_node: u32,
    /// With a state earlier than the current one, or a state that only managers set.
    pub backwards: u32,
    /// With a text or a time beyond the limits.
    #[serde(rename = "absurd")]
    pub malformed: u32,
}

impl ReportCounts {
    /// Returns the number of reports that show a faulty or malicious worker.
    pub const fn rejected_count(&self) -> u32 {
        self.wrong_node.saturating_add(self.backwards).saturating_add(self.malformed)
    }
}

impl AddAssign for ReportCounts {
    fn add_assign(&mut self, other: Self) {
        let Self { applied, stale, unknown, wrong_node, backwards, malformed } = other;
        self.applied += applied;
        self.stale += stale;
        self.unknown += unknown;
        self.wrong_node += wrong_node;
        self.backwards += backwards;
        self.malformed += malformed;
    }
}

/// A task known to a worker. Reported to managers that were restored from a snapshot and may not know the task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownTask {
    pub task: TaskId,
    /// `None` if the worker's version is too old to report it.
    pub origin: Option<TaskOrigin>,
    pub state: TaskState,
    pub container_id: Option<String>,
    /// When the task entered `state`, by the worker's clock (Unix ms).
    pub at_ms: u64,
}

/// The assignment that created a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskOrigin {
    pub service: ServiceId,
    pub slot: u32,
    pub attempt: u32,
    pub spec_version: Version,
    pub fencing_token: Version,
}
