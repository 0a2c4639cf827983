//! Deciding that an update has failed: too many of its new tasks have failed, or it makes no progress.

use super::handover;
use super::plan_builder::{PlanBuilder, SLOTS_PER_EVALUATION, wake_for_service};
use super::restart::{FailureClass, failure_text, is_finished, is_first_conflict_on_node};
use crate::model::text::truncated;
use crate::model::{Desired, Revision, Task, TaskState, UpdatePolicy};
use crate::scheduler::MAX_REASON_BYTES;
use crate::state::command::Step;
use crate::state::{Service, State};

/// Consecutive failures of a slot after which a registry counts as misspelled or gone. They are tried on different nodes.
const REGISTRY_ATTEMPTS: u32 = 3;
/// The least time that a new planner gives an update. No update makes progress while the cluster has no leader.
const NEW_PLANNER_GRACE_MS: u64 = 60_000;

/// Ends the update of a service if too many slots have failed. Returns whether it has ended: the service's slots are
/// then planned after that has been applied.
pub(super) fn plan_failed_update(builder: &mut PlanBuilder<'_>, service: &Service) -> bool {
    let state = builder.state;
    let Some(revision) = state.current_update(service.id) else { return false };
    let policy = revision.policy(&service.spec);
    let replicas = state.desired_tasks(&service.spec);
    if !policy.can_fail(replicas) {
        return false;
    }
    builder.evaluations += replicas as usize / SLOTS_PER_EVALUATION;
    let failure = |ids: &[_]| {
        let mut tasks = ids.iter().rev().filter_map(|id| state.task(*id));
        tasks.find(|task| has_failed_update(state, service, revision, task))
    };
    let failures: Vec<&Task> = state.slots(service.id).filter_map(|(_, ids)| failure(ids)).collect();
    if !policy.is_exceeded(failures.len() as u32, replicas) {
        return false;
    }
    let Some(newest) = failures.into_iter().max_by_key(|task| task.version) else { return false };
    fail(builder, service, revision, failure_text(state, service, newest));
    true
}

fn fail(builder: &mut PlanBuilder<'_>, service: &Service, revision: &Revision, error: String) {
    let error = truncated(error, MAX_REASON_BYTES);
    builder.plan.steps.push(Step::FailUpdate { service: service.id, revision: revision.number, error });
    builder.failed_updates.insert(service.id);
}

/// Whether the task's slot has failed in the update: a new task ended by itself before it had run for the monitor time.
/// Failures that the node caused do not count, and those of the registry only if they repeat.
fn has_failed_update(state: &State, service: &Service, revision: &Revision, task: &Task) -> bool {
    let is_new = task.spec_version == service.spec_version && task.created_at_ms >= revision.started_at_ms;
    if !is_new || task.desired != Desired::Running {
        return false;
    }
    let has_failed = match task.state {
        TaskState::Failed => match FailureClass::of(task) {
            FailureClass::Own | FailureClass::Image => true,
            FailureClass::Conflict => !is_first_conflict_on_node(state, task),
            // Another node may have the image's architecture.
            FailureClass::Platform => task.failures > 0,
            FailureClass::Registry => task.failures >= REGISTRY_ATTEMPTS - 1,
            FailureClass::Node => false,
        },
        TaskState::Complete => !is_finished(state, service, task),
        _ => false,
    };
    has_failed && task.ran_ms().is_none_or(|ran_ms| ran_ms < revision.policy(&service.spec).monitor_ms)
}

/// Ends an update that has not updated a slot within its progress deadline, or sets the time at which it would.
pub(super) fn plan_deadline(builder: &mut PlanBuilder<'_>, service: &Service, revision: &Revision) {
    let state = builder.state;
    let policy = revision.policy(&service.spec);
    let max_stall_ms = policy.max_stall_ms(&service.spec);
    let progress_ms = last_progress_ms(state, service, policy, builder.now_ms).max(revision.started_at_ms);
    let earliest_ms = builder.planner_since_ms.saturating_add(max_stall_ms.min(NEW_PLANNER_GRACE_MS));
    let deadline_ms =
        handover::after_loads_ms(state, service, progress_ms).saturating_add(max_stall_ms).max(earliest_ms);
    if deadline_ms <= builder.now_ms {
        let error = format!(
            "no progress within the deadline of {} s: {}",
            policy.progress_deadline_ms() / 1_000,
            obstacle(state, service)
        );
        fail(builder, service, revision, error);
    } else if deadline_ms < u64::MAX {
        wake_for_service(builder, deadline_ms);
    }
}

/// Returns when the last slot had its first task of the current spec that passed the monitor time.
fn last_progress_ms(state: &State, service: &Service, policy: UpdatePolicy, now_ms: u64) -> u64 {
    let monitored_ms = |task: &Task| {
        let at_ms = task.running_since_ms?.saturating_add(policy.monitor_ms);
        let has_passed = task.ran_ms().map_or(at_ms <= now_ms, |ran_ms| ran_ms >= policy.monitor_ms);
        has_passed
            .then_some(at_ms)
            .or(task.finished_at_ms.filter(|_| task.state == TaskState::Complete && is_finished(state, service, task)))
    };
    let of_slot = |ids: &[_]| {
        let tasks = ids.iter().filter_map(|id| state.task(*id));
        tasks.filter(|task| task.spec_version == service.spec_version).find_map(monitored_ms)
    };
    state.slots(service.id).filter_map(|(_, ids)| of_slot(ids)).max().unwrap_or(0)
}

/// Describes a slot that keeps the update from continuing.
fn obstacle(state: &State, service: &Service) -> String {
    let name = &service.spec.name;
    let incumbents = || state.slots(service.id).filter_map(|(slot, _)| state.incumbent(service.id, slot));
    let not_running = incumbents().find(|task| !task.is_ready() && task.state != TaskState::Complete).map(|task| {
        let newest_first = state.tasks_of_slot(service.id, task.slot).rev();
        let problem = newest_first.take(2).find_map(|attempt| attempt.error.as_deref());
        format!(
            "{name}.{} is {}{}",
            task.slot,
            task.state.as_str(),
            problem.map_or(String::new(), |text| format!(" ({text})"))
        )
    });
    let waiting = || {
        incumbents()
            .find_map(|task| Some(format!("{name}.{} waits for {}", task.slot, handover::blocker(state, task)?)))
    };
    not_running.or_else(waiting).unwrap_or_else(|| "the node of a new task does not respond".into())
}
