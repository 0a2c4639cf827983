//! Updates: replacing the tasks of an earlier spec, a few slots at a time.
//!
//! An update reaches a slot by giving it a [successor](crate::model::handover). A slot is updated when its incumbent has run
//! the current spec for the monitor time, or has completed. Slots that do not serve, for whatever reason, count towards the
//! parallelism of the update, so that no further task is stopped while others are missing. All of this depends only on the
//! rows, so a new leader continues where the last one stopped.
//!
//! Before [`SAFETY_FORMAT`](crate::codec::SAFETY_FORMAT) there are no successors. Tasks are stopped directly, and an update
//! that starts new tasks first has further slots ([`State::additional_tasks`]).

use super::handover::{self, Readiness};
use super::job::spec_version_of_run;
use super::plan_builder::{PlanBuilder, SLOTS_PER_EVALUATION, wake_for_service};
use super::restart::{RestartDecision, decide_in_service, is_finished, was_stopped_by_user};
use super::update_failure;
use crate::model::{
    Availability, Cause, Desired, FailureAction, Mode, Node, NodeState, Revision, Task, TaskState, UpdateOrder,
    UpdatePolicy, UpdateState, Version,
};
use crate::state::command::Step;
use crate::state::{CRASH_LOOP_FAILURES, Service, State, allows_node};

/// Applies to tasks of an earlier spec while no revision is being rolled out.
const WITHOUT_REVISION: UpdatePolicy = UpdatePolicy {
    parallelism: 1,
    delay_ms: 0,
    monitor_ms: 0,
    max_failure_permille: 0,
    failure_action: FailureAction::Continue,
    order: UpdateOrder::StopFirst,
    canary: 0,
    progress_deadline_ms: None,
};

/// Returns the spec version that the next task in the slot of `task` gets, if that is not the current one: a slot that an
/// update has not reached keeps its spec.
pub(super) fn kept_spec_version(state: &State, task: &Task) -> Option<Version> {
    let service = state.service(task.service)?;
    if service.spec.job.is_some() {
        return spec_version_of_run(state, service, task.slot);
    }
    if service.spec_version == task.spec_version || state.spec_of(task).is_none() {
        return None;
    }
    let is_kept = match state.revisions(task.service).last()?.state {
        UpdateState::Paused => true,
        UpdateState::Updating => state.has_handovers() && is_worth_keeping(state, service, task),
        _ => false,
    };
    is_kept.then_some(task.spec_version)
}

/// Whether the spec of a task could serve again in its slot: it has run there, its revision has not failed, and the restart
/// policy allows another task.
fn is_worth_keeping(state: &State, service: &Service, task: &Task) -> bool {
    let mut of_slot = state.tasks_of_slot(task.service, task.slot);
    let has_run = of_slot.any(|other| other.spec_version == task.spec_version && other.started_at_ms.is_some());
    let revisions = || state.revisions(task.service).iter().filter(|other| other.spec_version == task.spec_version);
    // A rollback to a spec that has worked may fail because nodes are missing.
    let has_failed = revisions().next_back().is_some_and(|last| last.state == UpdateState::Failed)
        && !revisions().any(|revision| revision.state == UpdateState::Completed);
    let is_left = task.state.is_terminal() && decide_in_service(state, service, task, 0) == RestartDecision::Leave;
    has_run && !is_left && !has_failed
}

/// Returns the spec version of a new slot while an update is paused: the one that the update would have replaced. `None` means
/// the current one.
pub(super) fn spec_version_before_pause(state: &State, service: &Service, slot: u32) -> Option<Version> {
    if service.spec.job.is_some() {
        return spec_version_of_run(state, service, slot);
    }
    let paused = state.revisions(service.id).last().filter(|last| last.state == UpdateState::Paused)?;
    let previous = state.previous_revision(service.id)?;
    (previous.spec_version != paused.spec_version).then_some(previous.spec_version)
}

/// The slots of a service during an update.
#[derive(Debug, Default)]
struct Progress<'a> {
    /// Slots that have or had a task.
    slots: u32,
    /// Slots that have neither an updated task nor a live one of an earlier spec.
    missing: u32,
    /// Running tasks of an earlier spec without a successor.
    outdated: Vec<&'a Task>,
    /// Tasks of an earlier spec without a successor that do not run yet.
    idle: Vec<&'a Task>,
    /// Tasks of an earlier spec with a successor, which is `None` if this plan creates it.
    handovers: Vec<(&'a Task, Option<&'a Task>)>,
    /// When the next slot will have been monitored long enough.
    next_updated_ms: Option<u64>,
    /// When the last slot was updated.
    last_updated_ms: Option<u64>,
    /// Slots with an updated task.
    updated: u32,
}

/// Replaces tasks of an earlier spec as far as the update policy allows, and ends an update that is complete or stalled.
pub(super) fn plan_update(builder: &mut PlanBuilder<'_>, service: &Service) {
    let state = builder.state;
    if !state.is_update_active(service.id) || builder.failed_updates.contains(&service.id) {
        return;
    }
    let revision = state.current_update(service.id);
    let policy = revision.map_or(WITHOUT_REVISION, |revision| revision.policy(&service.spec));
    let mut progress = update_progress(builder, service, policy.monitor_ms);
    builder.evaluations += progress.slots as usize / SLOTS_PER_EVALUATION;
    // A readopted task has taken the place of a later one, which may be a successor, or may still be stopping.
    let is_left_out = |task: &Task| service.spec.mode == Mode::Global && !state.requires_slot(service, task.slot);
    let is_stopping = |task: &&Task| !task.state.is_terminal() && !is_left_out(task);
    let has_leftover = || {
        let mut others = state.successors(service.id).chain(state.tasks_of_service(service.id).filter(is_stopping));
        others.any(|task| task.spec_version != service.spec_version)
    };
    let is_untried = || progress.slots == 0 && waits_for_a_node(state, service);
    if let Some(revision) = revision.filter(|_| progress.is_complete() && !has_leftover() && !is_untried()) {
        builder.plan.steps.push(Step::CompleteUpdate { service: service.id, revision: revision.number });
        return;
    }
    let canary = revision.map_or(0, |revision| if revision.has_passed_canary { 0 } else { policy.canary });
    if let Some(revision) = revision.filter(|_| canary > 0 && progress.updated >= canary) {
        builder.plan.steps.push(Step::PauseUpdate { service: service.id, revision: revision.number });
        return;
    }
    let steps = builder.plan.steps.len();
    let next_ms = progress.last_updated_ms.map_or(0, |last_ms| last_ms.saturating_add(policy.delay_ms));
    let is_delayed = next_ms > builder.now_ms;
    if is_delayed && !progress.outdated.is_empty() {
        wake_for_service(builder, next_ms);
    }
    let most = if canary > 0 { policy.max_parallel().min(canary - progress.updated) } else { policy.max_parallel() };
    stop_idle_tasks(builder, &mut progress);
    if state.has_handovers() {
        finish_handovers(builder, service, &progress, most);
        begin_handovers(builder, service, &progress, Budget { most, is_delayed, is_canary: canary > 0 });
    } else if !is_delayed {
        let most = if policy.order == UpdateOrder::StartFirst { state.additional_tasks(service) } else { most };
        for task in progress.outdated.iter().take(most.saturating_sub(progress.missing) as usize) {
            builder.set_desired(task, Desired::Stopped, Cause::Update);
        }
    }
    if let Some(next_ms) = progress.next_updated_ms {
        wake_for_service(builder, next_ms);
    }
    if let Some(revision) = revision.filter(|_| state.has_handovers() && builder.plan.steps.len() == steps) {
        update_failure::plan_deadline(builder, service, revision);
    }
}

/// Whether a global service has a node that is down, and a spec that has never worked. An update that no node has taken part
/// in is no target for a rollback.
fn waits_for_a_node(state: &State, service: &Service) -> bool {
    let has_worked =
        |revision: &Revision| revision.spec_version == service.spec_version && revision.state == UpdateState::Completed;
    let may_return = |node: &Node| {
        node.state == NodeState::Down
            && node.availability == Availability::Active
            && !node.has_lost_its_name()
            && allows_node(&service.spec, node)
    };
    state.has_handovers()
        && service.spec.mode == Mode::Global
        && !state.revisions(service.id).iter().any(has_worked)
        && state.nodes().any(may_return)
}

/// Stops the tasks that do not run and whose slots have nothing to lose. Their slots get the current spec at once.
fn stop_idle_tasks(builder: &mut PlanBuilder<'_>, progress: &mut Progress<'_>) {
    let state = builder.state;
    let (kept, stopped): (Vec<_>, Vec<_>) =
        progress.idle.iter().copied().partition(|task| kept_spec_version(state, task).is_some());
    progress.idle = kept;
    progress.missing = progress.missing.saturating_add(stopped.len() as u32);
    for task in stopped {
        builder.set_desired(task, Desired::Stopped, Cause::Update);
    }
}

/// Stops the incumbents whose successors are ready, as long as at most `most` slots do not serve.
fn finish_handovers(builder: &mut PlanBuilder<'_>, service: &Service, progress: &Progress<'_>, most: u32) {
    let state = builder.state;
    let mut unavailable = progress.missing.saturating_add(progress.idle_slots() + state.paused_slots(service.id));
    for &(incumbent, successor) in &progress.handovers {
        let Some(successor) = successor.filter(|successor| successor.spec_version == service.spec_version) else {
            // An eviction whose successor keeps failing must not block the update that may correct the spec.
            if let Some(failing) =
                successor.filter(|successor| successor.failures > 0 && !successor.state.is_terminal())
            {
                builder.set_desired(failing, Desired::Stopped, Cause::Update);
            }
            continue;
        };
        let leaves_gap = successor.is_held() && incumbent.state == TaskState::Running;
        match handover::readiness(state, service, successor, builder.now_ms) {
            Readiness::Ready if handover::waits_for_surplus(state, service, successor) => {}
            Readiness::Ready if leaves_gap && unavailable >= most => {}
            Readiness::Ready => {
                unavailable += u32::from(leaves_gap);
                builder.stop_incumbent(incumbent, successor);
            }
            Readiness::At(at_ms) => wake_for_service(builder, at_ms),
            Readiness::NotReady => {}
        }
    }
}

/// The limits for reaching further slots.
#[derive(Debug, Clone, Copy)]
struct Budget {
    /// Maximum number of slots that are being updated or do not serve.
    most: u32,
    /// Whether the delay after the last updated slot has not passed.
    is_delayed: bool,
    is_canary: bool,
}

/// Gives further slots a successor. Slots that do not serve come first: the update cannot make them worse.
fn begin_handovers(builder: &mut PlanBuilder<'_>, service: &Service, progress: &Progress<'_>, budget: Budget) {
    let idle_handovers = progress.idle_slots() - progress.idle.len() as u32;
    let is_proven = progress.updated > 0 && !budget.is_canary;
    let mut free = budget.most.saturating_sub(progress.missing.saturating_add(idle_handovers));
    let mut chosen = Vec::new();
    for task in &progress.idle {
        if free > 0 || is_proven || task.failures >= CRASH_LOOP_FAILURES {
            free = free.saturating_sub(1);
            chosen.push(*task);
        }
    }
    let busy = progress.missing.saturating_add((progress.idle.len() + progress.handovers.len()) as u32);
    let free = if budget.is_delayed { 0 } else { budget.most.saturating_sub(busy) };
    chosen.extend(progress.outdated.iter().take(free as usize));
    // Each new task evaluates the service again, so the rest follows.
    for task in chosen.into_iter().take(builder.max_steps) {
        if let Some(new) = handover::new_successor(builder, service, task, service.spec_version, Cause::Update) {
            builder.create(new);
        }
    }
}

fn update_progress<'a>(builder: &PlanBuilder<'a>, service: &Service, monitor_ms: u64) -> Progress<'a> {
    let state = builder.state;
    let mut progress = Progress::default();
    let is_global = service.spec.mode == Mode::Global;
    for task in state.slots(service.id).filter_map(|(slot, _)| state.incumbent(service.id, slot)) {
        // Nodes that are down or draining do not take part.
        if is_global && !state.requires_slot(service, task.slot) {
            continue;
        }
        progress.slots += 1;
        let should_run = task.is_wanted() && !builder.stopping.contains(&task.id);
        let is_outdated = task.spec_version != service.spec_version;
        let successor = handover::current_successor(state, task);
        let has_outdated_successor = successor.is_some_and(|next| next.spec_version != service.spec_version);
        // A failed attempt to move or restart the task is no reason to leave the slot out.
        let successor = successor.filter(|next| !(has_outdated_successor && next.state.is_terminal()));
        match task.state {
            _ if should_run && is_outdated && builder.has_new_successor(task) => progress.handovers.push((task, None)),
            _ if should_run && is_outdated && successor.is_some() => progress.handovers.push((task, successor)),
            TaskState::Running if should_run && is_outdated => progress.outdated.push(task),
            _ if should_run && is_outdated => progress.idle.push(task),
            _ if has_outdated_successor && successor.is_some() => progress.missing += 1,
            TaskState::Running if should_run => progress.add_running(state, task, monitor_ms, builder.now_ms),
            TaskState::Complete if !is_outdated && is_finished(state, service, task) => {
                progress.updated += 1;
                progress.last_updated_ms = progress.last_updated_ms.max(task.finished_at_ms);
            }
            _ if !is_outdated && was_stopped_by_user(&service.spec.restart, task) => progress.updated += 1,
            _ => progress.missing += 1,
        }
    }
    let required = state.desired_tasks(&service.spec).saturating_add(state.additional_tasks(service));
    progress.missing = progress.missing.saturating_add(required.saturating_sub(progress.slots));
    progress
}

impl Progress<'_> {
    fn is_complete(&self) -> bool {
        self.missing == 0 && self.outdated.is_empty() && self.idle.is_empty() && self.handovers.is_empty()
    }

    /// Returns the number of slots whose task has an earlier spec and does not run yet.
    fn idle_slots(&self) -> u32 {
        let with_successor = self.handovers.iter().filter(|(incumbent, _)| incumbent.state != TaskState::Running);
        (self.idle.len() + with_successor.count()) as u32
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
