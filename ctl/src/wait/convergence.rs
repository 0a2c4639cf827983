//! Decides whether a service has converged, from successive lists of its tasks. Does no I/O; time is an argument.
//!
//! ```text
//! update --> the managers have paused or rolled back the update                --> failed (exit code 6)
//!        --> all slots run the current spec, new tasks for the monitor time --> reached
//!        --> the tasks of a slot keep failing since the change              --> failed (exit code 6)
//!        --> the remaining tasks cannot be placed, unchanged for 3 s        --> failed (exit code 3)
//!        --> the remaining tasks have ended, unchanged for 3 s              --> failed (exit code 6)
//!        --> otherwise                                                      --> pending
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use goat_proto::v1;
use tokio::time::Instant;

use super::job::{is_run_in_progress, run_result};
use super::progress::{ServiceProgress, Slot, SlotStatus, is_failure, service_progress};
use super::update::update_result;
use super::{Change, ChangeKind, PollResult};
use crate::exit::{Exit, Failure};

/// Tasks that do not change for this long are not expected to change without intervention.
const STABLE_AFTER: Duration = Duration::from_secs(3);
/// Maximum delay of a report that a task has ended. A task has run for the monitor time if no such report has arrived
/// for this much longer.
const REPORT_DELAY: Duration = Duration::from_secs(1);
/// After a longer gap between two updates, earlier observations are discarded: the managers were unavailable.
const MAX_UPDATE_GAP: Duration = Duration::from_secs(2);
/// A slot is in a crash loop if this many of its tasks have failed since the change and the first failure is this long
/// ago. Fewer failures, or several in quick succession, may be caused by a dependency that is still starting.
const MAX_FAILURES: usize = 3;
const FAILING_FOR: Duration = Duration::from_secs(5);
/// If the next attempt is further away, waiting is pointless: the cause needs intervention, such as a missing image.
const MAX_RETRY_WAIT_MS: u64 = 15_000;

/// The time of an update, on two clocks.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    pub at: Instant,
    /// This machine's clock (Unix ms), to compare with the time of the next attempt.
    pub unix_ms: u64,
}

/// Tracks the tasks of one service from update to update.
#[derive(Debug)]
pub struct ConvergenceTracker {
    change: Change,
    /// The version of the change. Tasks with a higher fencing token were assigned after it.
    changed_at: u64,
    last_update: Option<Instant>,
    /// When `signature` last changed.
    since: Option<Instant>,
    signature: Vec<(String, String, String)>,
    /// IDs of the new tasks that are running, and when each was first seen running.
    running_since: BTreeMap<String, Instant>,
    /// When a failure since the change was first seen.
    failing_since: Option<Instant>,
    /// The first attempt of each slot seen since the change. Only used without a history.
    first_attempts: BTreeMap<u32, u32>,
    /// The newest task that has failed since the change. Its output may explain the failure.
    pub failed: Option<v1::Task>,
}

impl ConvergenceTracker {
    pub fn new(change: Change) -> Self {
        Self {
            change,
            changed_at: change.index,
            last_update: None,
            since: None,
            signature: vec![],
            running_since: BTreeMap::new(),
            failing_since: None,
            first_attempts: BTreeMap::new(),
            failed: None,
        }
    }

    /// Evaluates the service's tasks. `has_history`: whether `tasks` includes those that have ended.
    pub fn update(
        &mut self,
        now: Now,
        service: &v1::Service,
        tasks: &[v1::Task],
        has_history: bool,
    ) -> (ServiceProgress, PollResult) {
        self.changed_at = self.change.index.saturating_add(service.version_offset);
        let mut progress = service_progress(service, tasks, self.changed_at);
        if !has_history {
            self.count_attempts(&mut progress, tasks);
        }
        let unchanged = self.unchanged_for(now.at, tasks);
        let left = self.monitor_time_left(now.at, tasks);
        let failed = tasks.iter().filter(|task| self.is_new(task) && is_failure(service, task));
        self.failed = failed.max_by_key(|task| task.fencing_token).cloned();
        let has_failed = progress.slots.iter().any(|slot| slot.failures > 0);
        self.failing_since = self.failing_since.or(has_failed.then_some(now.at));
        let result = match run_result(service, self.change).or_else(|| update_result(service, self.change)) {
            Some(result) => result,
            None => match self.evaluate(&mut progress, now, tasks, (unchanged, left)) {
                // The tasks of a job also have to complete.
                PollResult::Reached if is_run_in_progress(service) => PollResult::Pending(STABLE_AFTER),
                result => result,
            },
        };
        (progress, result)
    }

    /// Counts each further attempt of a slot as a failure if there is no history. Other causes, such as a drain, also
    /// create attempts, but three of them in one slot during a wait are unlikely.
    fn count_attempts(&mut self, progress: &mut ServiceProgress, tasks: &[v1::Task]) {
        let new = tasks.iter().filter(|task| task.fencing_token == 0 || self.is_new(task));
        let attempts: BTreeMap<u32, u32> = new.map(|task| (task.slot, task.attempt)).collect();
        for slot in &mut progress.slots {
            let Some(attempt) = attempts.get(&slot.number) else { continue };
            let first = self.first_attempts.entry(slot.number).or_insert(*attempt);
            slot.failures = attempt.saturating_sub(*first) as usize;
        }
    }

    fn is_new(&self, task: &v1::Task) -> bool {
        task.fencing_token > self.changed_at
    }

    fn unchanged_for(&mut self, now: Instant, tasks: &[v1::Task]) -> Duration {
        let signature: Vec<_> =
            tasks.iter().map(|task| (task.id.clone(), task.state.clone(), task.error.clone())).collect();
        let is_gap = self.last_update.is_none_or(|last| now.duration_since(last) > MAX_UPDATE_GAP);
        if is_gap || signature != self.signature {
            self.since = Some(now);
            self.signature = signature;
        }
        self.last_update = Some(now);
        self.since.map_or(Duration::ZERO, |since| now.duration_since(since))
    }

    /// Remaining time that the new tasks have to run.
    fn monitor_time_left(&mut self, now: Instant, tasks: &[v1::Task]) -> Duration {
        let monitor = self.change.monitor;
        if monitor.is_zero() {
            return Duration::ZERO;
        }
        let new = tasks.iter().filter(|task| self.is_new(task) && task.state == "running");
        let running: BTreeSet<&str> = new.map(|task| task.id.as_str()).collect();
        self.running_since.retain(|id, _| running.contains(id.as_str()));
        for id in running {
            self.running_since.entry(id.to_owned()).or_insert(now);
        }
        let youngest = self.running_since.values().max();
        let until = youngest.map(|since| *since + monitor + REPORT_DELAY);
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(now))
    }

    fn evaluate(
        &self,
        progress: &mut ServiceProgress,
        now: Now,
        tasks: &[v1::Task],
        (unchanged, left): (Duration, Duration),
    ) -> PollResult {
        if let Some(slot) = progress.slots.iter().find(|slot| self.keeps_failing(slot, now, tasks)) {
            return PollResult::Failed(self.crash_loop_failure(progress, slot));
        }
        let any = |status| progress.slots.iter().any(|slot| slot.status == status);
        if progress.converged_slots() == progress.desired as usize && progress.surplus == 0 {
            progress.is_monitored = !left.is_zero();
            return if left.is_zero() { PollResult::Reached } else { PollResult::Pending(left) };
        }
        // A misplaced task waits for another task of its service, which will end, or for room, which may never be
        // available.
        let is_turn = |slot: &Slot| slot.status == SlotStatus::Misplaced && !slot.problem.starts_with("waits for room");
        let is_ended = any(SlotStatus::Unplaceable) || any(SlotStatus::Failed) || any(SlotStatus::Misplaced);
        if any(SlotStatus::InProgress) || progress.surplus > 0 || progress.slots.iter().any(is_turn) || !is_ended {
            return PollResult::Pending(STABLE_AFTER);
        }
        if unchanged < STABLE_AFTER {
            return PollResult::Pending(STABLE_AFTER - unchanged);
        }
        PollResult::Failed(match () {
            () if any(SlotStatus::Failed) => self.ended_failure(progress),
            () if any(SlotStatus::Unplaceable) => placement_failure(progress),
            () => misplaced_failure(progress),
        })
    }

    /// Whether the slot's tasks keep failing, so that waiting for another attempt is pointless.
    fn keeps_failing(&self, slot: &Slot, now: Now, tasks: &[v1::Task]) -> bool {
        let waits_long = |task: &v1::Task| {
            task.slot == slot.number
                && task.state == "pending"
                && task.not_before_ms > now.unix_ms.saturating_add(MAX_RETRY_WAIT_MS)
        };
        let has_long = self.failing_since.is_some_and(|since| now.at.duration_since(since) >= FAILING_FOR);
        slot.status != SlotStatus::Running
            && ((slot.failures >= MAX_FAILURES && has_long) || (slot.failures > 0 && tasks.iter().any(waits_long)))
    }

    fn failure_subject(&self, progress: &ServiceProgress) -> String {
        match self.change.kind {
            ChangeKind::Update | ChangeKind::Resume => format!("the update of {} failed", progress.name),
            ChangeKind::Rollback => format!("the rollback of {} failed", progress.name),
            ChangeKind::Create | ChangeKind::Scale | ChangeKind::Run => {
                format!("the tasks of {} keep failing", progress.name)
            }
        }
    }

    fn crash_loop_failure(&self, progress: &ServiceProgress, slot: &Slot) -> Failure {
        let (name, number) = (&progress.name, slot.number);
        let times = if slot.failures == 1 { "once".into() } else { format!("{} times", slot.failures) };
        let why = match slot.problem.as_str() {
            "" if self.failed.is_some() => "it exited with code 0, but should run permanently (see --restart)",
            "" => "see its history for the reason",
            problem => problem,
        };
        let message = format!(
            "{}: {}\n  {name}.{number} failed {times} since the change: {why}",
            self.failure_subject(progress),
            progress.summary()
        );
        Failure::new(Exit::TasksFail, message).with_hint(self.next_steps(name))
    }

    fn next_steps(&self, name: &str) -> String {
        match self.change.kind {
            ChangeKind::Update | ChangeKind::Resume | ChangeKind::Rollback => format!(
                "the update is not rolled back, and new attempts continue; `goatctl service ps {name}` lists all \
                 attempts, `goatctl service update {name}` changes the service again"
            ),
            ChangeKind::Create | ChangeKind::Scale | ChangeKind::Run => format!(
                "the service still exists, and new attempts continue; `goatctl service ps {name}` lists all attempts, \
                 `goatctl service rm {name}` removes the service"
            ),
        }
    }

    fn ended_failure(&self, progress: &ServiceProgress) -> Failure {
        let what = match self.change.kind {
            ChangeKind::Update | ChangeKind::Resume | ChangeKind::Rollback => self.failure_subject(progress),
            ChangeKind::Create | ChangeKind::Scale | ChangeKind::Run => format!("{} is not running", progress.name),
        };
        let message = format!("{what}: {}{}", progress.summary(), progress.problems(SlotStatus::Failed));
        Failure::new(Exit::TasksFail, message).with_hint(format!(
            "its restart policy does not restart it; `goatctl task logs {}.{}` shows its output",
            progress.name,
            progress.slots.iter().find(|slot| slot.status == SlotStatus::Failed).map_or(1, |slot| slot.number)
        ))
    }
}

fn placement_failure(progress: &ServiceProgress) -> Failure {
    let stuck = progress.slots.iter().filter(|slot| slot.status == SlotStatus::Unplaceable).count();
    let message = format!(
        "{} cannot be placed: {}{}",
        progress.name,
        progress.summary(),
        progress.problems(SlotStatus::Unplaceable)
    );
    let those = if stuck == 1 { "its task is" } else { "its tasks are" };
    Failure::new(Exit::CannotBePlaced, message).with_hint(format!(
        "the service still exists, and {those} placed as soon as a node has room; `goatctl service rm {}` removes the \
         service",
        progress.name
    ))
}

fn misplaced_failure(progress: &ServiceProgress) -> Failure {
    let misplaced = progress.slots.iter().filter(|slot| slot.status == SlotStatus::Misplaced).count();
    let message = format!(
        "{misplaced} of {} tasks of {} run on nodes that its placement excludes, and cannot be moved{}",
        progress.desired,
        progress.name,
        progress.problems(SlotStatus::Misplaced)
    );
    Failure::new(Exit::CannotBePlaced, message)
        .with_hint("they keep running, and are moved one at a time as soon as other nodes have room")
}

#[cfg(test)]
mod tests;
