//! Disaster recovery: reconciling the rows of a saved snapshot with what the workers run. Later decisions of the lost
//! managers are not in the snapshot, but workers may still carry them out.
//!
//! ```text
//! bootstrapped ─► every worker reports its tasks ─► all have reported, or have had their full time ─► finished
//!                  ├ in the state, but not on the worker: lost
//!                  └ on the worker, but not in the state: adopted or stopped
//! ```
//! Until the restore has finished, no task is assigned to a node, because it could run twice.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::apply::{Apply, ApplyResult, check_version};
use super::command::{Answer, KnownTask, NewTask, Refusal, TaskOrigin};
use super::managers::{self, check_address};
use super::{State, nodes, plan_steps};
use crate::codec::LIVES_FORMAT;
use crate::model::validate::validate_name;
use crate::model::{Cause, Desired, NodeId, NodeState, Resources, Task, TaskId, TaskState, Version, reason, volume};

/// Maximum attempt number accepted from a worker. It leaves room for one restart per second for 68 years.
const MAX_ATTEMPT: u32 = u32::MAX / 2;

/// A restore from a snapshot that has not finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRestore {
    /// The version at which the restore began. Everything that lost managers assigned has a lower version.
    pub version: Version,
    /// By the replicated clock (Unix ms), for display.
    pub at_ms: u64,
}

/// Starts the restore. This is the first command after the rows of the snapshot. Removes all managers except the
/// new one.
pub(super) fn bootstrap_from_snapshot(
    apply: &mut Apply<'_>,
    id: u64,
    name: &str,
    address: &str,
    skip_versions: u64,
) -> ApplyResult {
    validate_name(name)?;
    check_address(address)?;
    let first_free = apply.state.next_free_manager_id();
    if id < first_free {
        let what = format!("manager id {id} may have been used before the restore; the first free id is {first_free}");
        return Err(Refusal::Impossible { what });
    }
    managers::advance_versions(apply, skip_versions, id.saturating_add(1));
    let (version, at_ms) = (apply.version, apply.now_ms);
    set_pending_restore(apply, Some(PendingRestore { version, at_ms }));
    managers::remove_other_managers(apply, id)?;
    managers::put_voter(apply, id, name, address)
}

pub(super) fn finish_restore(apply: &mut Apply<'_>, seen: Version) -> ApplyResult {
    let Some(restored) = apply.state.meta.pending_restore else {
        return Err(Refusal::Impossible { what: "no restore from a snapshot is in progress".into() });
    };
    check_version(seen, restored.version)?;
    set_pending_restore(apply, None);
    super::volumes::last_use::follow_all(apply);
    super::volumes::transfers::follow_lost_moves(apply, restored.version, restored.at_ms);
    apply.changes.restore_finished = true;
    Ok(Answer::Nothing)
}

fn set_pending_restore(apply: &mut Apply<'_>, restored: Option<PendingRestore>) {
    apply.state.meta.pending_restore = restored;
    apply.rows.push(State::meta_row(&apply.state.meta));
}

/// Reconciles the state with all tasks that a node knows, ended ones included. Does nothing if no restore is
/// pending.
pub(super) fn reconcile_worker(apply: &mut Apply<'_>, node: NodeId, known: &[KnownTask]) -> ApplyResult {
    let row = apply.state.node(node).ok_or(Refusal::NoSuchNode { id: node })?;
    let Some(restored) = apply.state.meta.pending_restore.filter(|_| row.state == NodeState::Ready) else {
        return Ok(Answer::Nothing);
    };
    lose_missing_tasks(apply, node, known);
    let live = known.iter().filter(|task| !task.state.is_terminal());
    let mut oldest_first: Vec<(&KnownTask, TaskOrigin)> = live.filter_map(|task| Some((task, task.origin?))).collect();
    oldest_first.sort_by_key(|(_, origin)| origin.fencing_token);
    for (task, origin) in oldest_first {
        let is_from_lost_managers = (Version(1)..restored.version).contains(&origin.fencing_token);
        if is_from_lost_managers && apply.state.task(task.task).is_none() && !awaits_volumes(apply, task, origin) {
            adopt_reported_task(apply, node, task, origin);
        }
    }
    nodes::mark_reconciled(apply, node);
    Ok(Answer::Nothing)
}

/// Whether a task may be the successor of a move that has not ended. It has written nothing, and must not start on its node.
fn awaits_volumes(apply: &Apply<'_>, known: &KnownTask, origin: TaskOrigin) -> bool {
    let service = apply.state.service(origin.service);
    apply.state.format() >= LIVES_FORMAT
        && known.state < TaskState::Running
        && known.container_id.is_none()
        && service.is_some_and(|service| volume::binding_mounts(&service.spec).next().is_some())
}

/// Marks tasks as lost that should run on the node but are unknown to it. They have ended and were deleted there;
/// if they stayed assigned, the node would run them a second time.
fn lose_missing_tasks(apply: &mut Apply<'_>, node: NodeId, known: &[KnownTask]) {
    let known: BTreeSet<TaskId> = known.iter().map(|task| task.task).collect();
    let gone = apply.state.tasks_of_node(node);
    let gone = gone.filter(|task| !task.state.is_terminal() && !known.contains(&task.id));
    for mut task in gone.cloned().collect::<Vec<_>>() {
        (task.state, task.fenced) = (TaskState::Lost, true);
        task.reason = Some(reason::NOT_ON_NODE.into());
        task.finished_at_ms = Some(apply.now_ms);
        apply.put_task(task, Cause::NodeBack);
    }
}

/// Adds a task that lost managers had created. It keeps running if its slot needs it. Otherwise it will be stopped,
/// and its slot waits for that.
fn adopt_reported_task(apply: &mut Apply<'_>, node: NodeId, known: &KnownTask, origin: TaskOrigin) {
    let Some(service) = apply.state.service(origin.service) else { return };
    let is_removed = service.removed;
    let is_as_wanted = !is_removed
        && apply.state.can_have_tasks(service, origin.slot)
        && apply.state.is_slot_of_node(&service.spec, origin.slot, node)
        && origin.spec_version == service.spec_version;
    let Some(mut task) = task_from_report(apply, node, known, origin) else { return };
    let keeper = confirmed_in_slot_of(apply, &task);
    let keeps = is_as_wanted && keeper.is_none() && can_keep(apply, node, &task);
    if let Some(newest) = apply.state.tasks_of_slot(task.service, task.slot).next_back() {
        let Some(attempt) = newest.attempt.checked_add(1) else { return };
        (task.attempt, task.previous) = (attempt.max(task.attempt), Some(newest.id));
    }
    if !keeps {
        // The reservations of a stopping task are not counted: they may exceed what the node has.
        (task.reservations, task.ports) = (Resources::default(), Box::default());
        let (desired, cause) = match (is_removed, is_as_wanted) {
            (true, _) => (Desired::Removed, Cause::User),
            (false, true) => (Desired::Stopped, Cause::NodeBack),
            (false, false) => (Desired::Stopped, Cause::Update),
        };
        (task.desired, task.stop_cause) = (desired, Some(cause));
    }
    let (id, attempt) = (task.id, task.attempt);
    for other in apply.state.slot(task.service, task.slot).to_vec() {
        if Some(other) != keeper && apply.state.task(other).is_some_and(|other| !other.state.is_terminal()) {
            apply.set_desired(other, Desired::Stopped, Cause::NodeBack);
        }
    }
    apply.put_task(task, Cause::NodeBack);
    // The kept task becomes the newest, so that later tasks follow the one that ran last.
    if let Some(mut keeper) = keeper.and_then(|id| apply.state.task(id)).cloned() {
        (keeper.attempt, keeper.previous) = (attempt.saturating_add(1), Some(id));
        keeper.readopted_version = apply.version;
        apply.put_task(keeper, Cause::NodeBack);
    }
}

/// The units and addresses that an unknown task holds are unknown, too. Such a task cannot be kept.
fn can_keep(apply: &Apply<'_>, node: NodeId, task: &Task) -> bool {
    let spec = apply.state.spec_of(task);
    let holds_unknown = spec.is_some_and(|spec| !spec.generic_resources.is_empty() || spec.uses_cluster_networks());
    !holds_unknown && plan_steps::has_room(apply, node, task)
}

fn task_from_report(apply: &Apply<'_>, node: NodeId, known: &KnownTask, origin: TaskOrigin) -> Option<Task> {
    let service = apply.state.service(origin.service)?;
    let running = (known.state == TaskState::Running).then_some(known.at_ms.min(apply.now_ms));
    // If the task runs another spec than the current one, it will be stopped, and its exact spec does not matter.
    let row = NewTask::first(service, origin.slot, known.task, Cause::NodeBack).row(apply.state, apply.now_ms)?;
    (origin.slot > 0 && known.state != TaskState::Pending).then(|| Task {
        node: Some(node),
        state: known.state,
        attempt: plausible_attempt(apply, origin.attempt),
        started_at_ms: running,
        running_since_ms: running.filter(|_| !apply.state.has_first_format()).map(|_| apply.now_ms),
        container_id: known.container_id.as_deref().map(Into::into),
        fencing_token: origin.fencing_token,
        readopted_version: apply.version,
        ..row
    })
}

/// Limits a reported attempt to a number that can still be incremented.
fn plausible_attempt(apply: &Apply<'_>, attempt: u32) -> u32 {
    let most = if apply.state.has_first_format() { u32::MAX } else { MAX_ATTEMPT };
    attempt.clamp(1, most)
}

/// Returns another task of the same slot that should run and that its node has reported as alive.
fn confirmed_in_slot_of(apply: &Apply<'_>, task: &Task) -> Option<TaskId> {
    let others = apply.state.tasks_of_slot(task.service, task.slot);
    let since = apply.state.meta.pending_restore.map_or(Version(0), |restored| restored.version);
    let is_responsive = |node: NodeId| apply.state.node(node).is_some_and(|node| node.reconciled_version > since);
    let mut alive = others.filter(|other| other.is_wanted() && other.handover.is_none());
    alive.find(|other| other.node.is_some_and(is_responsive)).map(|other| other.id)
}
