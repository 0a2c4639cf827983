//! The convergence of a service: how far its tasks are from its spec, by the rules with which the planner changes them.
//!
//! A status contains no durations, so managers with different clocks compute the same one. A client that wants tasks to
//! run for some time waits until [`ServiceStatus::last_start`] has not changed for that long.

use std::collections::BTreeMap;

use super::drain::is_misplaced;
use super::handover;
use super::restart::{RestartDecision, decide_restart, is_finished, is_first_conflict_on_node, was_stopped_by_user};
use super::run_slots::{SlotResult, is_of_active_run, slot_result};
use super::selection::{Selection, SlotDemand, demand};
use crate::model::{Desired, Mode, Run, Task, TaskId, TaskState, Version};
use crate::scheduler;
use crate::state::{CRASH_LOOP_FAILURES, Service, State};

/// Maximum number of slots that a status describes individually.
pub const MAX_LISTED_SLOTS: usize = 20;
/// A longer delay before the next attempt means that the cause needs a person, as a missing image does.
const MAX_RETRY_WAIT_MS: u64 = 15_000;

/// The state of a slot relative to the service's spec. Those that need most attention come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SlotStatus {
    /// A task has failed since the change, and the next attempt is far away.
    BackOff,
    /// Several tasks have failed since the change.
    CrashLoop,
    /// The task has failed, and the restart policy does not restart it. Or it is pending, since a load has failed.
    Failed,
    /// No node fits the task.
    Unplaceable,
    /// The task runs on a node that the service's placement excludes.
    Misplaced,
    /// Without a task yet, or with one that is not running yet or is stopping.
    InProgress,
    /// The task runs an earlier spec, or its successor is on its way.
    Outdated,
    Running,
    /// The task has completed, and the restart policy does not restart it.
    Completed,
    /// A user has stopped the task, and the restart policy does not restart it.
    Stopped,
}

/// The result for the whole service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Convergence {
    /// All slots are as the spec requires, and no other task is left.
    Converged,
    InProgress,
    /// The service will not converge by itself, because of the slots with this status.
    Blocked(SlotStatus),
}

/// One slot of a [`ServiceStatus`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotReport {
    pub status: SlotStatus,
    pub slot: u32,
    /// The incumbent, or its successor if that cannot start.
    pub task: TaskId,
    /// Number of tasks in the history that have failed since the change, and the newest of them.
    pub failures: u32,
    pub last_failed: Option<TaskId>,
}

/// The status of a service since a change. It is collected in pieces, between which the state may change.
#[derive(Debug, Clone, Default)]
pub struct ServiceStatus {
    /// The version of the change. Tasks with a higher fencing token were started after it.
    since: Version,
    next_slot: u32,
    /// Whether a successor is being prepared or monitored.
    has_handover: bool,
    /// Number of slots that the service should have.
    pub desired: u32,
    /// Number of slots by their status and the state of their newest task.
    pub counts: BTreeMap<(SlotStatus, TaskState), u32>,
    /// Number of tasks that have not ended and are no longer needed.
    pub surplus: u32,
    /// The slots that need most attention, in that order.
    pub slots: Vec<SlotReport>,
    /// The fencing token and id of the newest task that has failed since the change.
    pub last_failed: Option<(Version, TaskId)>,
    /// The highest version of the running tasks that were started since the change; 0 if there is none.
    pub last_start: Version,
    /// The highest version of all tasks.
    pub last_change: Version,
    /// When the last task of the current spec began to run (Unix ms, by the replicated clock); 0 if none runs.
    pub last_progress_ms: u64,
    /// Number of a job's slots that have no task because of its limit of concurrent tasks.
    queued: u32,
    /// Whether a job has running tasks, whose end makes room for others.
    is_making_room: bool,
}

impl ServiceStatus {
    /// Starts the status for the change at this log index.
    pub fn since(state: &State, index: u64) -> Self {
        Self { since: state.version_at(index), ..Self::default() }
    }

    /// Returns the run of a job that the change has started, or else the last one that was requested before.
    pub fn requested_run<'a>(&self, state: &'a State, service: &Service) -> Option<&'a Run> {
        state.requested_run(service.id, self.since)
    }

    /// Examines up to `max_slots` further slots. Returns whether there are more.
    pub fn add_slots(&mut self, state: &State, service: &Service, max_slots: usize) -> bool {
        let selection = Selection::of(state, service, 0);
        let mut slots = state.slots_in(service.id, self.next_slot..);
        for (slot, ids) in slots.by_ref().take(max_slots) {
            let tasks: Vec<&Task> = ids.iter().filter_map(|id| state.task(*id)).collect();
            self.add_slot(state, service, &tasks, demand(state, service, slot, || selection.contains(slot)));
        }
        self.slots.sort_unstable();
        self.slots.truncate(MAX_LISTED_SLOTS);
        if let Some((slot, _)) = slots.next() {
            self.next_slot = slot;
            return true;
        }
        self.desired = match service.spec.mode {
            _ if service.spec.job.is_some() => {
                state.active_runs(service.id).map(|run| state.slots_of_run(service, run).count() as u32).sum()
            }
            Mode::Replicated { replicas } => replicas,
            Mode::Global => state.required_slots(service, 1).count() as u32,
        };
        let empty = self.desired.saturating_sub(self.counts.values().sum());
        self.queued = if state.may_create_tasks(service, 1) { 0 } else { empty };
        self.is_making_room = service.spec.job.is_some() && state.running(service.id) > 0;
        if empty > 0 {
            *self.counts.entry((SlotStatus::InProgress, TaskState::Pending)).or_default() += empty;
        }
        false
    }

    fn add_slot(&mut self, state: &State, service: &Service, tasks: &[&Task], demand: SlotDemand) {
        let Some(newest) = tasks.first().and_then(|task| state.incumbent(task.service, task.slot)) else { return };
        let successor = state.successor_of(newest).filter(|successor| successor.is_wanted());
        let since = self.since;
        let is_recent = |task: &Task| task.fencing_token > since && task.run == newest.run;
        let failed = || tasks.iter().filter(|task| is_recent(task) && is_failure(state, service, task));
        let last_failed = failed().next_back();
        self.last_failed = self.last_failed.max(last_failed.map(|task| (task.fencing_token, task.id)));
        self.last_change = self.last_change.max(newest.version.max(successor.unwrap_or(newest).version));
        let is_needed = match service.spec.job {
            Some(_) => is_of_active_run(state, newest),
            None => demand == SlotDemand::Run,
        };
        let is_kept = |task: &Task| {
            (is_needed || demand == SlotDemand::Keep)
                && (task.id == newest.id || successor.is_some_and(|it| it.id == task.id))
        };
        self.surplus += tasks.iter().filter(|task| !task.state.is_terminal() && !is_kept(task)).count() as u32;
        if !is_needed {
            return;
        }
        if newest.state == TaskState::Running && newest.fencing_token > since {
            self.last_start = self.last_start.max(newest.version);
        }
        if newest.state == TaskState::Running && newest.spec_version == service.spec_version {
            self.last_progress_ms = self.last_progress_ms.max(newest.running_since_ms.unwrap_or(0));
        }
        let failures = failed().count() as u32;
        let (status, shown) = match successor.filter(|_| newest.is_wanted()) {
            Some(successor) => self.handover_status(state, service, newest, successor, failures),
            None if newest.is_ready() && is_retry_due(state, newest) => (SlotStatus::Outdated, newest),
            None => (slot_status(state, service, newest, failures), newest),
        };
        *self.counts.entry((status, newest.state)).or_default() += 1;
        let last_failed = last_failed.map(|task| task.id);
        self.slots.push(SlotReport { status, slot: newest.slot, task: shown.id, failures, last_failed });
    }

    /// Returns the status of a slot with a successor, and the task that explains it.
    fn handover_status<'a>(
        &mut self,
        state: &State,
        service: &Service,
        incumbent: &'a Task,
        successor: &'a Task,
        failures: u32,
    ) -> (SlotStatus, &'a Task) {
        let status = slot_status(state, service, successor, failures);
        if matches!(status, SlotStatus::BackOff | SlotStatus::CrashLoop | SlotStatus::Unplaceable) {
            return (status, successor);
        }
        // A prepared successor waits for other slots, whose status then decides.
        self.has_handover |= !(successor.is_held() && successor.state == TaskState::Starting);
        (if incumbent.state == TaskState::Running { SlotStatus::Outdated } else { SlotStatus::InProgress }, incumbent)
    }

    /// Returns the result after all slots were added.
    pub fn convergence(&self, state: &State) -> Convergence {
        let in_progress = self.counts.iter().filter(|((status, _), _)| *status == SlotStatus::InProgress);
        let is_changing = self.surplus > 0 || in_progress.map(|(_, slots)| slots).sum::<u32>() > self.queued;
        // All misplaced tasks have the same spec, so one search shows whether they can move.
        let has_room = || self.slots.first().is_some_and(|slot| scheduler::explain(state, slot.task).is_empty());
        match self.counts.keys().next().map(|(worst, _)| *worst) {
            Some(status @ (SlotStatus::BackOff | SlotStatus::CrashLoop)) => Convergence::Blocked(status),
            _ if is_changing || self.has_handover => Convergence::InProgress,
            Some(SlotStatus::Unplaceable) if self.is_making_room => Convergence::InProgress,
            Some(SlotStatus::Misplaced) if has_room() => Convergence::InProgress,
            Some(SlotStatus::InProgress | SlotStatus::Outdated) => Convergence::InProgress,
            None | Some(SlotStatus::Running | SlotStatus::Completed | SlotStatus::Stopped) => Convergence::Converged,
            Some(status) => Convergence::Blocked(status),
        }
    }
}

/// Whether the successor of a restart or a move has just failed, and the planner has not created the next one yet.
fn is_retry_due(state: &State, incumbent: &Task) -> bool {
    let is_requested = |successor: &Task| successor.handover.is_some_and(|handover| handover.is_requested);
    let is_due =
        |successor: &Task| state.service(successor.service).is_some_and(|row| !handover::is_given_up(row, successor));
    handover::current_successor(state, incumbent).is_some_and(|next| is_requested(next) && is_due(next))
}

/// Whether the task failed, or completed although it should run permanently.
fn is_failure(state: &State, service: &Service, task: &Task) -> bool {
    match task.state {
        TaskState::Failed | TaskState::Rejected => !is_first_conflict_on_node(state, task),
        TaskState::Complete => {
            // A task of an earlier spec is followed by another because of the update, which is no failure.
            let is_restarted = decide_restart(&service.spec.restart, task, 0) != RestartDecision::Leave;
            task.desired == Desired::Running && service.spec.job.is_none() && is_restarted
        }
        _ => false,
    }
}

fn slot_status(state: &State, service: &Service, task: &Task, failures: u32) -> SlotStatus {
    let is_outdated = task.spec_version != service.spec_version && service.spec.job.is_none();
    let waits_long = task.not_before_ms > task.created_at_ms.saturating_add(MAX_RETRY_WAIT_MS);
    let run = state.run_of_slot(service.id, task.slot).filter(|_| task.state.is_terminal());
    match run.map(|run| slot_result(state, service, run, task.slot)) {
        Some(SlotResult::Done) => return SlotStatus::Completed,
        // The run waits for a lost task, which may return.
        Some(SlotResult::Failed(last)) if last.state != TaskState::Lost => return SlotStatus::Failed,
        _ => {}
    }
    match task.state {
        ended if ended.is_terminal() && run.is_none() && is_finished(state, service, task) => match ended {
            _ if was_stopped_by_user(&service.spec.restart, task) => SlotStatus::Stopped,
            TaskState::Complete => SlotStatus::Completed,
            _ => SlotStatus::Failed,
        },
        _ if task.desired != Desired::Running => SlotStatus::InProgress,
        TaskState::Running if is_outdated => SlotStatus::Outdated,
        TaskState::Running if is_misplaced(state, task) => SlotStatus::Misplaced,
        TaskState::Running => SlotStatus::Running,
        TaskState::Pending if failures > 0 && waits_long => SlotStatus::BackOff,
        _ if failures >= CRASH_LOOP_FAILURES => SlotStatus::CrashLoop,
        TaskState::Pending if task.error.is_some() && state.transfer_holding(task).is_none() => {
            if state.failed_load_before(task).is_some() { SlotStatus::Failed } else { SlotStatus::Unplaceable }
        }
        _ => SlotStatus::InProgress,
    }
}
