//! The slots of a job's run: whether a task gets another attempt, and the result of a slot.
//!
//! | the task | next attempt |
//! | --- | --- |
//! | has completed, even while it was being stopped | none |
//! | may have started, and the restart policy is `no` | none, whatever ended the task |
//! | has started and failed | by the restart policy; each failure counts, however long the task ran |
//! | has failed repeatedly, and the job has another spec by now | none; the next run has the new spec |
//! | belongs to a run that was restored from a snapshot | none |
//! | otherwise | as for other services |
//!
//! A user who restarts a task asks for another attempt.

use super::restart::{RestartDecision, decide_restart};
use crate::model::{Cause, FailureReason, Mode, RestartCondition, Run, Task, TaskState};
use crate::state::{Service, State};

/// Failures in a row after which a run with a superseded spec is given up. A single failure may be an accident.
const MAX_SUPERSEDED_FAILURES: u32 = 2;
/// The reason with which a worker rejects a task that it has run before.
const ENDED_BEFORE: &str = "ended-here-before";

/// The result of a slot in a run.
#[derive(Debug, Clone, Copy)]
pub(super) enum SlotResult<'a> {
    /// A node has the task.
    Assigned,
    /// The slot waits for a task, or the task for a node.
    Waiting,
    /// The task waits with a superseded spec, after repeated failures or because no node had room.
    Stuck(&'a Task),
    Done,
    /// The task has not completed and gets no other attempt.
    Failed(&'a Task),
    /// The node of a global job's slot cannot take a task. Contains the last task.
    WithoutNode(Option<&'a Task>),
    /// Only lost managers knew the result.
    Unknown,
}

/// Whether the task belongs to a run in progress.
pub(super) fn is_of_active_run(state: &State, task: &Task) -> bool {
    active_run_of(state, task).is_some()
}

fn active_run_of<'a>(state: &'a State, task: &Task) -> Option<&'a Run> {
    state.run_of_slot(task.service, task.slot).filter(|run| run.number == task.run)
}

/// Whether a task of the same slot and run has completed. A lost task can report that after it was replaced.
fn is_done(state: &State, task: &Task) -> bool {
    let of_slot = state.tasks_of_slot(task.service, task.slot);
    let mut since_restart = of_slot.rev().take_while(|other| !is_restart_requested(other));
    since_restart.any(|other| other.run == task.run && other.state == TaskState::Complete)
}

/// Updates do not stop the tasks of jobs, so that only a user's restart has this cause.
fn is_restart_requested(task: &Task) -> bool {
    task.stop_cause == Some(Cause::Update)
}

/// Whether the task's program may have begun its work. The node of a lost task could not report a start.
fn may_have_started(task: &Task) -> bool {
    use FailureReason::{AddressNotHere, NameTaken, PortTaken};
    let was_refused = matches!(task.failure_reason(), Some(PortTaken | AddressNotHere | NameTaken));
    task.state == TaskState::Lost
        || task.started_at_ms.is_some()
        || (task.container_id.is_some() && !was_refused)
        || task.reason.as_deref() == Some(ENDED_BEFORE)
}

/// Decides what follows the newest task of a job's slot, which has ended. `random` provides the jitter of the delay.
pub(super) fn decide_in_job(state: &State, service: &Service, ended: &Task, random: u64) -> RestartDecision {
    let Some(run) = active_run_of(state, ended) else {
        // The slot gets a new task in each run.
        return RestartDecision::Restart { wait_ms: 0, failures: 0, cause: Cause::User };
    };
    let policy = &service.spec.restart;
    let is_single_attempt = policy.condition == RestartCondition::No && may_have_started(ended);
    if run.is_restored || is_done(state, ended) || (is_single_attempt && !is_restart_requested(ended)) {
        return RestartDecision::Leave;
    }
    let decision = decide_restart(policy, ended, random);
    let RestartDecision::Restart { wait_ms, cause: cause @ (Cause::Exit | Cause::Health), .. } = decision else {
        return decision;
    };
    let failures = ended.failures.saturating_add(1);
    let is_exhausted = ended.started_at_ms.is_some() && policy.max_attempts.is_some_and(|most| failures > most);
    if is_exhausted || (is_superseded(service, run) && failures >= MAX_SUPERSEDED_FAILURES) {
        return RestartDecision::Leave;
    }
    RestartDecision::Restart { wait_ms, failures, cause }
}

/// Whether the job was changed during the run, so that the next run will have another spec.
pub(super) fn is_superseded(service: &Service, run: &Run) -> bool {
    run.spec_version != service.spec_version
}

/// Returns the result of a slot in a run that is in progress.
pub(super) fn slot_result<'a>(state: &'a State, service: &Service, run: &Run, slot: u32) -> SlotResult<'a> {
    let of_slot = || state.slot(service.id, slot).iter().filter_map(|id| state.task(*id));
    let of_run = || of_slot().filter(|task| task.run == run.number);
    if let Some(live) = of_run().find(|task| !task.state.is_terminal()) {
        let is_failing = live.failures >= MAX_SUPERSEDED_FAILURES || live.error.is_some();
        return match live.state {
            TaskState::Pending if is_failing && is_superseded(service, run) => SlotResult::Stuck(live),
            TaskState::Pending => SlotResult::Waiting,
            _ => SlotResult::Assigned,
        };
    }
    match of_run().next_back() {
        Some(last) if is_done(state, last) => SlotResult::Done,
        // The task may still be working. A global job does not wait, or one lost node would block the runs on all others.
        Some(last) if service.spec.mode != Mode::Global && state.is_awaited(last) => SlotResult::Waiting,
        _ if run.is_restored => SlotResult::Unknown,
        Some(last) if decide_in_job(state, service, last, 0) == RestartDecision::Leave => SlotResult::Failed(last),
        last if !state.requires_slot(service, slot) => SlotResult::WithoutNode(last),
        _ => SlotResult::Waiting,
    }
}
