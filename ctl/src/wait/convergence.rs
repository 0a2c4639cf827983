//! Turns the managers' status of a service into the result of a command. Only the times for which a status must last are
//! decided here. Does no I/O; time is an argument.

use std::time::Duration;

use goat_core::model::{TaskState, UpdateState};
use goat_proto::v1::{self, Convergence, SlotStatus};
use tokio::time::Instant;

use super::earlier_change::earlier_update_result;
use super::job::{is_run_in_progress, run_result};
use super::progress::{ServiceProgress, Slot};
use super::update::{is_updating, update_result};
use super::{Change, ChangeKind, PollResult};
use crate::exit::{Exit, Failure};

/// A blocked service is reported after this time without a change. A node may be about to join or to return.
const STABLE_AFTER: Duration = Duration::from_secs(3);
/// Maximum delay of a report that a task has ended, which is added to the monitor time.
const REPORT_DELAY: Duration = Duration::from_secs(1);
/// After a longer gap between two polls, the stable time starts again: the managers were unavailable.
const MAX_UPDATE_GAP: Duration = Duration::from_secs(2);
/// A crash loop is reported this long after the first failure. A dependency may still be starting.
const FAILING_FOR: Duration = Duration::from_secs(5);

/// Measures how long a value has been the same.
#[derive(Debug, Default)]
struct Unchanged(Option<(u64, Instant)>);

impl Unchanged {
    fn update(&mut self, value: u64, now: Instant) -> Duration {
        self.0.take_if(|(last, _)| *last != value);
        now - self.0.get_or_insert((value, now)).1
    }
}

/// Follows the status of one service from poll to poll.
#[derive(Debug)]
pub struct ConvergenceTracker {
    pub change: Change,
    last_update: Option<Instant>,
    last_change: Unchanged,
    last_start: Unchanged,
    has_failed: Unchanged,
    /// The newest task that has failed since the change. Its output may explain the failure.
    pub failed: Option<v1::Task>,
}

impl ConvergenceTracker {
    pub fn new(change: Change) -> Self {
        let (last_change, last_start, has_failed) = Default::default();
        Self { change, last_update: None, last_change, last_start, has_failed, failed: None }
    }

    pub fn update(
        &mut self,
        now: Instant,
        service: &v1::Service,
        status: &v1::ServiceStatus,
    ) -> (ServiceProgress, PollResult) {
        if self.last_update.replace(now).is_some_and(|last| now - last > MAX_UPDATE_GAP) {
            self.last_change = Unchanged::default();
        }
        self.failed = status.last_failed.clone().or(self.failed.take());
        let mut progress = ServiceProgress::of(status);
        let is_unfinished = service.revision.as_ref().is_some_and(|it| it.state() != Some(UpdateState::Completed));
        // A task that is stopping still counts as a running replica.
        let is_stopping = |count: &v1::SlotCount| {
            count.status() == SlotStatus::InProgress && count.task_state() == Some(TaskState::Running)
        };
        let has_returned = self.change.kind == ChangeKind::Transfer
            && is_unfinished
            && !status.counts.iter().any(is_stopping)
            && service.replicas_running >= service.replicas_desired;
        let is_converged = has_returned || status.convergence() == Convergence::Converged;
        let of_tasks = match self.evaluate(&mut progress, now, status, is_converged) {
            // The tasks of a job also have to complete.
            PollResult::Reached if is_run_in_progress(service) => PollResult::Pending(STABLE_AFTER),
            result => result,
        };
        // The managers would wait for room, or for another load, until the progress deadline.
        let is_held = held_step(&progress).is_some();
        if matches!(&of_tasks, PollResult::Failed(failure) if is_held || failure.exit == Exit::CannotBePlaced)
            && is_updating(service)
        {
            return (progress, of_tasks);
        }
        progress.is_monitored &= !is_run_in_progress(service);
        let decided = run_result(service, self.change)
            .or_else(|| update_result(service, self.change))
            .or_else(|| earlier_update_result(service, status, self.change));
        (progress, decided.unwrap_or(of_tasks))
    }

    fn evaluate(
        &mut self,
        progress: &mut ServiceProgress,
        now: Instant,
        status: &v1::ServiceStatus,
        is_converged: bool,
    ) -> PollResult {
        let unchanged = self.last_change.update(status.last_change, now);
        let running = self.last_start.update(status.last_start, now);
        let failing = self.has_failed.update(self.failed.is_some().into(), now);
        if is_converged {
            let left = (self.change.monitor + REPORT_DELAY).saturating_sub(running);
            progress.is_monitored = status.last_start > 0 && !self.change.monitor.is_zero() && !left.is_zero();
            return if progress.is_monitored { PollResult::Pending(left) } else { PollResult::Reached };
        }
        let blocking = progress.slots.iter().find(|slot| slot.status == status.blocked_by());
        let Some(slot) = blocking.filter(|_| status.convergence() == Convergence::Blocked) else {
            // A task that has waited for a transfer is unchanged, and looks blocked until the next plan.
            self.last_change = Unchanged::default();
            return PollResult::Pending(STABLE_AFTER);
        };
        // An earlier update may be blocked while the task that a transfer has stopped starts again.
        let is_starting = |state| (TaskState::Assigned..TaskState::Running).contains(&state);
        let is_returning = self.change.kind == ChangeKind::Transfer
            && status.counts.iter().any(|count| count.task_state().is_some_and(is_starting));
        match slot.status {
            _ if slot.task.is_successor && is_returning => PollResult::Pending(STABLE_AFTER),
            SlotStatus::CrashLoop if failing < FAILING_FOR => PollResult::Pending(FAILING_FOR - failing),
            SlotStatus::CrashLoop | SlotStatus::BackOff => PollResult::Failed(self.crash_loop_failure(progress, slot)),
            _ if unchanged < STABLE_AFTER => PollResult::Pending(STABLE_AFTER - unchanged),
            SlotStatus::Unplaceable if slot.task.is_successor => PollResult::Failed(successor_failure(progress)),
            SlotStatus::Unplaceable => PollResult::Failed(placement_failure(progress, self.change.kind)),
            SlotStatus::Misplaced => PollResult::Failed(misplaced_failure(progress)),
            // The transfer has not stopped that step.
            _ if self.change.kind == ChangeKind::Transfer && held_step(progress).is_some() => PollResult::Reached,
            _ => PollResult::Failed(self.ended_failure(progress)),
        }
    }

    fn failure_subject(&self, progress: &ServiceProgress) -> String {
        match self.change.kind {
            ChangeKind::Update | ChangeKind::Resume => format!("the update of {} failed", progress.name),
            ChangeKind::Rollback => format!("the rollback of {} failed", progress.name),
            ChangeKind::Create | ChangeKind::Scale | ChangeKind::Run | ChangeKind::Transfer => {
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
            ChangeKind::Transfer => format!("new attempts continue; `goatctl service ps {name}` lists them"),
            ChangeKind::Create | ChangeKind::Scale | ChangeKind::Run => format!(
                "the service still exists, and new attempts continue; `goatctl service ps {name}` lists all attempts, \
                 `goatctl service rm {name}` removes the service"
            ),
        }
    }

    fn ended_failure(&self, progress: &ServiceProgress) -> Failure {
        let what = match self.change.kind {
            ChangeKind::Update | ChangeKind::Resume | ChangeKind::Rollback => self.failure_subject(progress),
            ChangeKind::Create | ChangeKind::Scale | ChangeKind::Run | ChangeKind::Transfer => {
                format!("{} is not running", progress.name)
            }
        };
        let message = format!("{what}: {}{}", progress.summary(), progress.problems(SlotStatus::Failed));
        if held_step(progress).is_some() {
            return Failure::new(Exit::TasksFail, message);
        }
        let remedy = match self.change.kind {
            ChangeKind::Transfer => format!(", but `goatctl service restart {}` does", progress.name),
            _ => String::new(),
        };
        Failure::new(Exit::TasksFail, message).with_hint(format!(
            "its restart policy does not restart it{remedy}; `goatctl task logs {}.{}` shows its output",
            progress.name,
            progress.slots.iter().find(|slot| slot.status == SlotStatus::Failed).map_or(1, |slot| slot.number)
        ))
    }
}

/// Returns the slot of a step that a failed load keeps pending.
pub(super) fn held_step(progress: &ServiceProgress) -> Option<&Slot> {
    progress.slots.iter().find(|slot| slot.is_held_by_load())
}

fn placement_failure(progress: &ServiceProgress, kind: ChangeKind) -> Failure {
    let stuck = progress.count(SlotStatus::Unplaceable);
    let message = format!(
        "{} cannot be placed: {}{}",
        progress.name,
        progress.summary(),
        progress.problems(SlotStatus::Unplaceable)
    );
    let step = progress.slots.iter().map(|slot| &slot.awaited_step).find(|step| !step.is_empty());
    if let Some(step) = step.filter(|_| kind == ChangeKind::Scale) {
        return Failure::new(Exit::CannotBePlaced, message).with_hint(format!(
            "the step {step} holds up the newest revision; correct it and apply again, or start the earlier revision with `goatctl service rollback {}`",
            progress.name
        ));
    }
    let those = if stuck == 1 { "its task is" } else { "its tasks are" };
    let next = if kind == ChangeKind::Create {
        format!("`goatctl service rm {}` removes the service", progress.name)
    } else {
        "`goatctl status` shows whether a node is missing".to_owned()
    };
    Failure::new(Exit::CannotBePlaced, message)
        .with_hint(format!("the service still exists, and {those} placed as soon as a node has room; {next}"))
}

fn successor_failure(progress: &ServiceProgress) -> Failure {
    let name = &progress.name;
    let problems = progress.problems(SlotStatus::Unplaceable);
    let message = format!("the new tasks of {name} cannot be placed: {}{problems}", progress.summary());
    Failure::new(Exit::CannotBePlaced, message).with_hint(format!(
        "the present tasks keep running, and are replaced if a node gets room before the progress deadline; `goatctl service \
         update {name}` corrects the spec, and `goatctl service rollback {name}` takes an update back"
    ))
}

fn misplaced_failure(progress: &ServiceProgress) -> Failure {
    let misplaced = progress.count(SlotStatus::Misplaced);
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
mod tests {
    use super::*;

    /// Polls at these seconds. Returns the second of the first final result, and its exit code if it is a failure.
    fn result(
        seconds: impl IntoIterator<Item = u64>,
        status: impl Fn(u64) -> v1::ServiceStatus,
    ) -> Option<(u64, Option<Exit>)> {
        let change = Change { index: 1, version: 1, kind: ChangeKind::Create, monitor: Duration::from_secs(5) };
        let (mut tracker, start, service) = (ConvergenceTracker::new(change), Instant::now(), v1::Service::default());
        seconds.into_iter().find_map(|at| {
            match tracker.update(start + Duration::from_secs(at), &service, &status(at)).1 {
                PollResult::Pending(_) => None,
                PollResult::Reached => Some((at, None)),
                PollResult::Failed(failure) => Some((at, Some(failure.exit))),
            }
        })
    }

    fn blocked(by: SlotStatus) -> v1::ServiceStatus {
        let task = Some(v1::Task::default());
        v1::ServiceStatus {
            convergence: Convergence::Blocked.into(),
            blocked_by: by.into(),
            slots: vec![v1::SlotReport { status: by.into(), task: task.clone(), ..Default::default() }],
            last_failed: task,
            ..Default::default()
        }
    }

    #[test]
    fn a_scale_up_that_waits_for_a_step_names_the_rollback() {
        for (step, names_rollback) in [("web-pre-start-1", true), ("", false)] {
            let mut status = blocked(SlotStatus::Unplaceable);
            status.slots[0].awaited_step = step.into();
            let text = placement_failure(&ServiceProgress::of(&status), ChangeKind::Scale).to_string();
            assert_eq!(text.contains("goatctl service rollback"), names_rollback, "{text}");
        }
    }

    #[test]
    fn the_youngest_new_task_must_run_for_the_monitor_time() {
        let converged = |last_start| v1::ServiceStatus {
            convergence: Convergence::Converged.into(),
            last_start,
            ..Default::default()
        };
        assert_eq!(result(0..20, |_| converged(0)), Some((0, None)));
        assert_eq!(result(0..20, |_| converged(7)), Some((6, None)));
        assert_eq!(result(0..20, |at| converged(if at < 5 { 7 } else { 9 })), Some((11, None)));
    }

    #[test]
    fn each_kind_of_blocked_service_fails_after_its_own_time() {
        for (by, at, exit) in [
            (SlotStatus::BackOff, 0, Exit::TasksFail),
            (SlotStatus::CrashLoop, 5, Exit::TasksFail),
            (SlotStatus::Failed, 3, Exit::TasksFail),
            (SlotStatus::Unplaceable, 3, Exit::CannotBePlaced),
            (SlotStatus::Misplaced, 3, Exit::CannotBePlaced),
        ] {
            assert_eq!(result(0..20, |_| blocked(by)), Some((at, Some(exit))), "{by:?}");
        }
    }

    #[test]
    fn a_task_that_an_update_stops_has_not_returned_from_a_transfer() {
        let change = Change { index: 1, version: 1, kind: ChangeKind::Transfer, monitor: Duration::ZERO };
        let mut service = v1::Service { replicas_running: 1, replicas_desired: 1, ..Default::default() };
        service.revision.get_or_insert_default().state = "updating".into();
        for (slot, is_reached) in [(SlotStatus::InProgress, false), (SlotStatus::Outdated, true)] {
            let counts = vec![v1::SlotCount { status: slot.into(), task_state: "running".into(), slots: 1 }];
            let status =
                v1::ServiceStatus { convergence: Convergence::InProgress.into(), counts, ..Default::default() };
            let result = ConvergenceTracker::new(change).update(Instant::now(), &service, &status).1;
            assert_eq!(matches!(result, PollResult::Reached), is_reached, "{slot:?}");
        }
    }

    #[test]
    fn a_failing_successor_does_not_fail_a_transfer_whose_task_is_starting() {
        let change = Change { index: 1, version: 1, kind: ChangeKind::Transfer, monitor: Duration::ZERO };
        for is_successor in [true, false] {
            let mut status = blocked(SlotStatus::BackOff);
            status.slots[0].task = Some(v1::Task { is_successor, ..Default::default() });
            status.counts = vec![v1::SlotCount { status: status.blocked_by, task_state: "starting".into(), slots: 1 }];
            let result = ConvergenceTracker::new(change).update(Instant::now(), &v1::Service::default(), &status).1;
            assert_eq!(matches!(result, PollResult::Pending(_)), is_successor);
        }
    }

    #[test]
    fn a_step_behind_a_failed_load_fails_an_update_but_not_a_transfer() {
        let result = |kind, state: &str| {
            let revision = Some(v1::Revision { version: 1, state: "updating".into(), ..Default::default() });
            let service = v1::Service { revision, replicas_desired: 1, ..Default::default() };
            let mut status = blocked(SlotStatus::Failed);
            status.slots[0].task = Some(v1::Task { state: state.into(), ..Default::default() });
            let mut tracker = ConvergenceTracker::new(Change { index: 1, version: 1, kind, monitor: Duration::ZERO });
            let start = Instant::now();
            tracker.update(start, &service, &status);
            tracker.update(start + MAX_UPDATE_GAP, &service, &status);
            tracker.update(start + STABLE_AFTER, &service, &status).1
        };
        assert!(matches!(result(ChangeKind::Update, "pending"), PollResult::Failed(it) if it.exit == Exit::TasksFail));
        assert!(matches!(result(ChangeKind::Update, "failed"), PollResult::Pending(_)));
        assert!(matches!(result(ChangeKind::Transfer, "pending"), PollResult::Reached));
        assert!(matches!(result(ChangeKind::Transfer, "failed"), PollResult::Failed(it) if it.exit == Exit::TasksFail));
    }

    #[test]
    fn the_wait_for_a_transfer_does_not_count_as_stable_time() {
        let waiting = || v1::ServiceStatus { convergence: Convergence::InProgress.into(), ..Default::default() };
        let status = |at| if at < 10 { waiting() } else { blocked(SlotStatus::Unplaceable) };
        assert_eq!(result(0..20, status), Some((13, Some(Exit::CannotBePlaced))));
    }

    #[test]
    fn a_gap_between_polls_or_a_changed_task_restarts_the_stable_time() {
        let unplaceable = |last_change| v1::ServiceStatus { last_change, ..blocked(SlotStatus::Unplaceable) };
        assert_eq!(result([0, 9, 10, 11, 12], |_| unplaceable(1)), Some((12, Some(Exit::CannotBePlaced))));
        assert_eq!(result(0..20, unplaceable), None);
    }
}
