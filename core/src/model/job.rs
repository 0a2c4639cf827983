//! Jobs: services whose tasks run to completion. Each execution of a job is a run, which a user or the schedule starts.
//!
//! ```text
//! running ─┬─► complete    every task exited with 0
//!     ▲    ├─► failed      a task has failed and is not restarted, a node was left out, or the time limit has passed
//!     └────│─────┘         a lost task has returned
//!          ├─► stopped     by a user
//!          └─► replaced    by the next run
//! skipped   an earlier run was still running at the scheduled time, or the job has no replicas
//! missed    the cluster could not start the run within the schedule's deadline, or a restore has lost its record
//! ```

use std::collections::BTreeSet;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::{ChangeNote, RestartCondition, RestartPolicy};
use crate::codec::is_default;
use crate::model::Version;
use crate::named_enum;

/// Maximum number of runs that are kept of a job.
pub const MAX_RUNS: usize = 20;
/// Maximum number of runs of a job that are in progress at the same time. Further ones are skipped.
pub const MAX_ACTIVE_RUNS: usize = 10;
/// Number of restarts of a job's task if the policy `on-failure` names none.
pub const DEFAULT_JOB_RESTARTS: u32 = 5;
/// Maximum time limit of a run: one year.
pub const MAX_TIME_LIMIT_MS: u64 = 365 * 24 * 3_600_000;
/// Maximum number of periods in [`HandledTimes`].
const MAX_HANDLED_PERIODS: usize = 8;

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
    /// A run fails if it has not ended this long after its start; 0 means no limit.
    #[serde(skip_serializing_if = "is_default")]
    pub time_limit_ms: u64,
}

/// Limits the restarts of a job's tasks. A job whose `current` policy has no limit keeps that meaning.
pub(super) fn limit_restarts(policy: &mut RestartPolicy, current: Option<&RestartPolicy>) {
    let is_unlimited =
        |policy: &RestartPolicy| policy.condition == RestartCondition::OnFailure && policy.max_attempts.is_none();
    if is_unlimited(policy) && !current.is_some_and(is_unlimited) {
        policy.max_attempts = Some(DEFAULT_JOB_RESTARTS);
    }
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

/// The times that only the leader knows about a scheduled run (Unix ms).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunTiming {
    /// The leader's wall clock.
    pub wall_ms: u64,
    /// The scheduled time before the one of the run.
    pub previous_ms: u64,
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
    /// The slots of a replicated job's run. `None`: all slots of the service, in runs of formats before 13 that have not
    /// overlapped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slots: Option<Range<u32>>,
    /// The nodes of a global job's run. `None` in formats before 13, and after the next run has begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<NodeNumbers>,
    /// The version at which the run was recorded; 0 in formats before 13.
    #[serde(default, skip_serializing_if = "is_default")]
    pub version: Version,
    /// Whether lost managers may have continued the run after the snapshot from which the cluster was restored. Such a run gets
    /// no further task, because the task might repeat completed work.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_restored: bool,
}

/// A set of node numbers, as ascending inclusive ranges. Nodes are numbered consecutively, so that few ranges are usual. 10,000
/// nodes take at most 110 kB.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeNumbers(Vec<(u32, u32)>);

impl NodeNumbers {
    pub fn contains(&self, number: u32) -> bool {
        let at = self.0.partition_point(|(_, last)| *last < number);
        self.0.get(at).is_some_and(|(first, _)| *first <= number)
    }

    pub fn iter(&self) -> impl Iterator<Item = u32> {
        self.0.iter().flat_map(|(first, last)| *first..=*last)
    }
}

impl FromIterator<u32> for NodeNumbers {
    fn from_iter<I: IntoIterator<Item = u32>>(numbers: I) -> Self {
        let mut ranges: Vec<(u32, u32)> = Vec::new();
        for number in BTreeSet::from_iter(numbers) {
            match ranges.last_mut() {
                Some((_, last)) if *last + 1 == number => *last = number,
                _ => ranges.push((number, number)),
            }
        }
        Self(ranges)
    }
}

/// The periods in which each scheduled time has been handled, as ascending inclusive ranges (Unix ms). A leader whose clock was
/// ahead leaves a gap before its period. The times in that gap still get their runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandledTimes(Vec<(u64, u64)>);

impl HandledTimes {
    /// Returns the end of the period that contains a time.
    pub fn end_of_period(&self, at_ms: u64) -> Option<u64> {
        self.0.iter().find(|(first_ms, last_ms)| (*first_ms..=*last_ms).contains(&at_ms)).map(|(_, last_ms)| *last_ms)
    }

    /// Adds a time that is in no period. `previous_ms` is the scheduled time before it.
    pub(crate) fn insert(&mut self, due_at_ms: u64, previous_ms: u64) {
        let at = self.0.partition_point(|(_, last_ms)| *last_ms < due_at_ms);
        match at.checked_sub(1).and_then(|before| self.0.get_mut(before)) {
            Some((_, last_ms)) if *last_ms >= previous_ms => *last_ms = due_at_ms,
            _ => self.0.insert(at, (due_at_ms, due_at_ms)),
        }
        if self.0.len() > MAX_HANDLED_PERIODS {
            // The oldest gap is closed, so that no handled time is forgotten.
            let (first_ms, _) = self.0.remove(0);
            self.0[0].0 = first_ms;
        }
    }

    /// Returns the times of runs from a format that did not record periods. All times before the oldest run count as handled.
    pub(crate) fn of_runs(runs: &[Run]) -> Self {
        let mut times = BTreeSet::from_iter(runs.iter().filter_map(|run| run.due_at_ms)).into_iter();
        let mut handled = Self(times.next().map(|oldest_ms| (0, oldest_ms)).into_iter().collect());
        times.for_each(|due_at_ms| handled.insert(due_at_ms, due_at_ms));
        handled
    }
}

named_enum! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum RunState {
        Running = "running",
        Complete = "complete",
        Failed = "failed",
        Stopped = "stopped",
        Replaced = "replaced",
        Skipped = "skipped",
        Missed = "missed",
    }
}

impl Run {
    pub fn has_slot(&self, slot: u32) -> bool {
        self.slots.as_ref().is_none_or(|slots| slots.contains(&slot))
            && self.nodes.as_ref().is_none_or(|nodes| nodes.contains(slot))
    }

    /// Returns the slots that were fixed at the start of the run; `None` if they follow the service.
    pub fn fixed_slots(&self) -> Option<impl Iterator<Item = u32>> {
        let on_nodes = self.nodes.iter().flat_map(NodeNumbers::iter);
        (self.slots.is_some() || self.nodes.is_some()).then(|| self.slots.clone().into_iter().flatten().chain(on_nodes))
    }

    /// Returns the time at which the run fails if it is still in progress (Unix ms, by the replicated clock).
    pub fn deadline_ms(&self, job: &Job) -> Option<u64> {
        (job.time_limit_ms > 0).then(|| self.started_at_ms.saturating_add(job.time_limit_ms))
    }

    /// Whether the run had tasks.
    pub const fn was_started(&self) -> bool {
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
