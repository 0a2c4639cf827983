//! Updates: replacing the tasks of an earlier spec, a few slots at a time, and judging the new ones.
//!
//! A slot is updated when its newest task has run the current spec for the monitor time, or has completed. Slots that are
//! not, for whatever reason, count towards the parallelism of the update, so that no further task is stopped while others
//! are missing. All of this depends only on the rows, so a new leader continues where the last one stopped.
//!
//! If new tasks start first, the service has as many further slots as tasks may be replaced at the same time (see
//! `state::slots`). Then the same rule stops old tasks only after as many new ones have been monitored. The selection drops
//! the slots that are left over at the end.

use super::job::spec_version_of_run;
use super::plan_builder::{PlanBuilder, SLOTS_PER_EVALUATION, wake_for_service};
use super::restart::{FailureClass, failure_text, is_finished, was_stopped_by_user};
use crate::codec::STACKS_FORMAT;
use crate::model::{
    Cause, Desired, FailureAction, Mode, NodeState, Revision, Task, TaskState, UpdateOrder, UpdatePolicy, UpdateState,
    Version,
};
use crate::scheduler::{MAX_REASON_BYTES, truncated};
use crate::state::command::Step;
use crate::state::{Service, State};

/// Consecutive failures of a slot after which a registry counts as misspelled or gone. They are tried on different nodes.
const REGISTRY_ATTEMPTS: u32 = 3;

/// Applies to updates that began before revisions were recorded.
const WITHOUT_REVISION: UpdatePolicy = UpdatePolicy {
    parallelism: 1,
    delay_ms: 0,
    monitor_ms: 0,
    max_failure_permille: 0,
    failure_action: FailureAction::Continue,
    order: UpdateOrder::StopFirst,
    canary: 0,
};

/// Returns the spec version that a new task gets in the slot of `ended`, if that is not the current one: while an update is
/// paused, a slot that it has not reached keeps its spec.
pub(super) fn kept_spec_version(state: &State, ended: &Task) -> Option<Version> {
    let service = state.service(ended.service)?;
    if service.spec.job.is_some() {
        return spec_version_of_run(state, service, ended.slot);
    }
    let is_paused = state.revisions(ended.service).last().is_some_and(|last| last.state == UpdateState::Paused);
    let is_earlier = service.spec_version != ended.spec_version;
    let is_kept = state.format() >= STACKS_FORMAT && is_paused && is_earlier && state.spec_of(ended).is_some();
    is_kept.then_some(ended.spec_version)
}

/// Returns the spec version of a new slot while an update is paused: the one that the update would have replaced. `None` means
/// the current one.
pub(super) fn spec_version_before_pause(state: &State, service: &Service, slot: u32) -> Option<Version> {
    if service.spec.job.is_some() {
        return spec_version_of_run(state, service, slot);
    }
    let paused = state.revisions(service.id).last().filter(|last| last.state == UpdateState::Paused)?;
    let previous = state.previous_revision(service.id).filter(|_| state.format() >= STACKS_FORMAT)?;
    (previous.spec_version != paused.spec_version).then_some(previous.spec_version)
}

/// The slots of a service during an update.
#[derive(Debug, Default)]
struct Progress<'a> {
    /// Slots that have or had a task.
    slots: u32,
    /// Slots without an updated task and without a running one of an earlier spec.
    missing: u32,
    /// Running tasks of an earlier spec.
    outdated: Vec<&'a Task>,
    /// Tasks of an earlier spec that do not run yet.
    idle: Vec<&'a Task>,
    /// When the next slot will have been monitored long enough.
    next_updated_ms: Option<u64>,
    /// When the last slot was updated.
    last_updated_ms: Option<u64>,
    /// Slots with an updated task.
    updated: u32,
}

/// Ends the update of a service if too many slots have failed. Returns whether it has ended: the service's slots are
/// then planned after that has been applied.
pub(super) fn plan_failed_update(builder: &mut PlanBuilder<'_>, service: &Service) -> bool {
    let state = builder.state;
    let Some(revision) = state.current_update(service.id) else { return false };
    let (policy, replicas) = (revision.policy(&service.spec), state.desired_tasks(&service.spec));
    if !policy.can_fail(replicas) {
        return false;
    }
    builder.evaluations += replicas as usize / SLOTS_PER_EVALUATION;
    let failure = |ids: &[_]| {
        let mut tasks = ids.iter().rev().filter_map(|id| state.task(*id));
        tasks.find(|task| has_failed_update(service, revision, policy, task))
    };
    let failures: Vec<&Task> = state.slots(service.id).filter_map(|(_, ids)| failure(ids)).collect();
    if !policy.is_exceeded(failures.len() as u32, replicas) {
        return false;
    }
    let Some(newest) = failures.into_iter().max_by_key(|task| task.version) else { return false };
    let error = truncated(failure_text(state, service, newest), MAX_REASON_BYTES);
    builder.plan.steps.push(Step::FailUpdate { service: service.id, revision: revision.number, error });
    builder.failed_updates.insert(service.id);
    true
}

/// Replaces tasks of an earlier spec as far as the update policy allows, and ends an update that is complete.
pub(super) fn plan_update(builder: &mut PlanBuilder<'_>, service: &Service) {
    let state = builder.state;
    if !state.is_update_active(service.id) {
        return;
    }
    let revision = state.current_update(service.id);
    let policy = revision.map_or(WITHOUT_REVISION, |revision| revision.policy(&service.spec));
    let mut progress = update_progress(builder, service, policy.monitor_ms);
    builder.evaluations += progress.slots as usize / SLOTS_PER_EVALUATION;
    if let Some(revision) = revision.filter(|_| progress.is_complete()) {
        builder.plan.steps.push(Step::CompleteUpdate { service: service.id, revision: revision.number });
        return;
    }
    let canary = revision.map_or(0, |revision| if revision.has_passed_canary { 0 } else { policy.canary });
    if let Some(revision) = revision.filter(|_| canary > 0 && progress.updated >= canary) {
        builder.plan.steps.push(Step::PauseUpdate { service: service.id, revision: revision.number });
        return;
    }
    // A task that does not run anyway is replaced regardless of the others.
    progress.missing = progress.missing.saturating_add(progress.idle.len() as u32);
    for task in std::mem::take(&mut progress.idle) {
        builder.set_desired(task, Desired::Stopped, Cause::Update);
    }
    let next_ms = progress.last_updated_ms.map_or(0, |last_ms| last_ms.saturating_add(policy.delay_ms));
    if next_ms > builder.now_ms && !progress.outdated.is_empty() {
        wake_for_service(builder, next_ms);
    } else {
        let most = match policy.order {
            UpdateOrder::StartFirst => state.additional_tasks(service),
            UpdateOrder::StopFirst if canary > 0 => policy.max_parallel().min(canary - progress.updated),
            UpdateOrder::StopFirst => policy.max_parallel(),
        };
        for task in progress.outdated.into_iter().take(most.saturating_sub(progress.missing) as usize) {
            builder.set_desired(task, Desired::Stopped, Cause::Update);
        }
    }
    if let Some(next_ms) = progress.next_updated_ms {
        wake_for_service(builder, next_ms);
    }
}

fn update_progress<'a>(builder: &PlanBuilder<'a>, service: &Service, monitor_ms: u64) -> Progress<'a> {
    let state = builder.state;
    let mut progress = Progress::default();
    let is_global = service.spec.mode == Mode::Global;
    for task in state.slots(service.id).filter_map(|(_, ids)| state.task(*ids.last()?)) {
        // Nodes that are down or draining do not take part.
        if is_global && !state.requires_slot(service, task.slot) {
            continue;
        }
        progress.slots += 1;
        let should_run = task.desired == Desired::Running && !builder.stopping.contains(&task.id);
        let is_outdated = task.spec_version != service.spec_version;
        match task.state {
            TaskState::Running if should_run && is_outdated => progress.outdated.push(task),
            TaskState::Running if should_run => progress.add_running(state, task, monitor_ms, builder.now_ms),
            TaskState::Complete if !is_outdated && is_finished(service, task) => {
                progress.updated += 1;
                progress.last_updated_ms = progress.last_updated_ms.max(task.finished_at_ms);
            }
            _ if !is_outdated && was_stopped_by_user(&service.spec.restart, task) => progress.updated += 1,
            ended if is_outdated && should_run && !ended.is_terminal() => progress.idle.push(task),
            _ => progress.missing += 1,
        }
    }
    let required = state.desired_tasks(&service.spec).saturating_add(state.additional_tasks(service));
    progress.missing = progress.missing.saturating_add(required.saturating_sub(progress.slots));
    progress
}

impl Progress<'_> {
    fn is_complete(&self) -> bool {
        self.missing == 0 && self.outdated.is_empty() && self.idle.is_empty()
    }

    /// Adds a running task of the current spec. While its node is silent, nobody knows whether it still runs.
    fn add_running(&mut self, state: &State, task: &Task, monitor_ms: u64, now_ms: u64) {
        let since_ms = task.running_since_ms.or(task.started_at_ms).unwrap_or(now_ms);
        let updated_ms = since_ms.saturating_add(monitor_ms);
        let is_responsive = task.node.and_then(|id| state.node(id)).is_some_and(|node| node.state == NodeState::Ready);
        if updated_ms > now_ms {
            self.next_updated_ms = Some(self.next_updated_ms.map_or(updated_ms, |earlier| earlier.min(updated_ms)));
        }
        if updated_ms > now_ms || !is_responsive {
            self.missing += 1;
        } else {
            self.updated += 1;
            self.last_updated_ms = self.last_updated_ms.max(Some(updated_ms));
        }
    }
}

/// Whether the task's slot has failed in the update: a new task ended by itself before it had run for the monitor time.
/// Failures that the node caused do not count, and those of the registry only if they repeat.
fn has_failed_update(service: &Service, revision: &Revision, policy: UpdatePolicy, task: &Task) -> bool {
    let is_new = task.spec_version == service.spec_version && task.created_at_ms >= revision.started_at_ms;
    if !is_new || task.desired != Desired::Running {
        return false;
    }
    let has_failed = match task.state {
        TaskState::Failed => match FailureClass::of(task) {
            FailureClass::Own | FailureClass::Image => true,
            // Another node may have the image's architecture.
            FailureClass::Platform => task.failures > 0,
            FailureClass::Registry => task.failures >= REGISTRY_ATTEMPTS - 1,
            FailureClass::Node => false,
        },
        TaskState::Complete => !is_finished(service, task),
        _ => false,
    };
    let ran_ms = task.started_at_ms.zip(task.finished_at_ms).map(|(from_ms, to_ms)| to_ms.saturating_sub(from_ms));
    has_failed && ran_ms.is_none_or(|ran_ms| ran_ms < policy.monitor_ms)
}
