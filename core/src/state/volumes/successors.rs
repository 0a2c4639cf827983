//! Stopping the tasks of a transfer through held [successors](crate::model::handover), so that each can start again.
//!
//! ```text
//! incumbent  running ──────────────────────────► stopping ─► ended
//! successor  image, secrets, container ─► held ────────────────────────────────────► running
//! transfer   stopping ─────────────────────────────────────────────► copying ─► done
//! ```
//! A successor takes over its slot when its incumbent has ended, as in an update. It stays held as long as the transfer's row
//! names it. On another node it has no container, since Docker would create the volume with it.

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::codec::LIVES_FORMAT;
use crate::model::id::mix;
use crate::model::transfer::{Transfer, TransferPhase};
use crate::model::{
    Availability, Cause, Desired, FailureReason, Handover, Mode, NodeId, Task, TaskId, TaskLease, TaskState,
    UpdateOrder, volume,
};
use crate::state::apply::Apply;
use crate::state::command::NewTask;
use crate::state::keys::Key;
use crate::state::{AddressClaims, NodeUse, State, allows_node, handovers, plan_steps};

impl State {
    /// Returns the transfer that keeps this successor from starting.
    pub fn transfer_succeeded_by(&self, task: &Task) -> Option<&Transfer> {
        if task.cause != Cause::Transfer {
            return None;
        }
        self.active_transfers().find(|row| row.successors.contains(&task.id))
    }

    /// Whether the task's worker may prepare it, but must not start it: because of its incumbent, or of a transfer.
    pub fn is_held(&self, task: &Task) -> bool {
        task.is_held() || self.transfer_succeeded_by(task).is_some()
    }

    /// Returns the volumes that a transfer has yet to bring to the node of its successor.
    pub fn arriving_volumes(&self, task: &Task) -> Vec<String> {
        self.transfer_succeeded_by(task)
            .filter(|row| !self.is_in_place(row))
            .map_or(Vec::new(), |row| row.volumes.clone())
    }

    /// Returns the container whose image the successor of a transfer keeps; `None` if that ran on another node.
    pub fn resumed_container(&self, task: &Task) -> Option<&str> {
        self.transfer_succeeded_by(task)?;
        let is_same = |other: &&Task| other.node == task.node && other.spec_version == task.spec_version;
        // A successor that ran and was cancelled keeps its handover.
        let mut earlier = self.tasks_of_slot(task.service, task.slot).rev();
        let incumbent = earlier.find(|other| other.id != task.id && other.handover.is_none());
        incumbent.filter(is_same)?.container_id.as_deref()
    }

    /// Whether tasks use a transfer's volumes on its node.
    pub(crate) fn is_in_place(&self, row: &Transfer) -> bool {
        self.are_volumes_on(&row.volumes, row.node)
    }

    pub(crate) fn are_volumes_on(&self, volumes: &[String], node: NodeId) -> bool {
        volumes.iter().all(|name| self.volumes.nodes_with(name).any(|own| own == node))
    }

    /// Returns the node on which a transfer has stopped the task's slot, if nothing has run in it since. A pause, a full disk
    /// or a constraint would not have ended that task, so they do not keep this one away. Nor does a pause keep away a client
    /// that has ended for lack of its server.
    pub fn resumes_on(&self, task: &Task) -> Option<NodeId> {
        if self.format() < LIVES_FORMAT {
            return None;
        }
        let last = self.last_start(task)?;
        last.node.filter(|_| last.stop_cause == Some(Cause::Transfer) || self.is_client_on_paused_node(last))
    }

    fn is_client_on_paused_node(&self, ended: &Task) -> bool {
        matches!(ended.state, TaskState::Failed | TaskState::Complete)
            && ended.node.and_then(|id| self.node(id)).is_some_and(|node| node.availability == Availability::Pause)
            && self.service(ended.service).is_some_and(|service| self.may_lack_server(service, ended))
    }

    /// Returns the node of the slot's volume, or else of its last task, if the task may start there despite disk pressure. Such a restart
    /// needs hardly any space. A successor waits unless its slot keeps failing, and a task that lacked space would only fail again.
    pub(crate) fn restarts_on(&self, task: &Task) -> Option<NodeId> {
        let last = self.last_start(task);
        let has_failed = last.is_some_and(|last| last.state == TaskState::Failed);
        if self.format() < LIVES_FORMAT || (task.handover.is_some() && !has_failed) {
            return None;
        }
        let earlier = || self.tasks_of_slot(task.service, task.slot).rev().filter(|other| other.id != task.id);
        // A successor may have failed long before the end of the task that it was to replace.
        let previous = earlier().find(|other| other.handover.is_none() || task.handover.is_some());
        if previous.and_then(Task::failure_reason) == Some(FailureReason::DiskFull) {
            return None;
        }
        let spec = self.spec_of(task)?;
        let homes = self.volumes.homes(self, task, spec);
        let home = homes.first().and_then(|home| self.volumes.get(&home.volume, *home.nodes.first()?));
        let node = self.node(home.map(|copy| copy.node).or_else(|| last?.node)?)?;

        // The pull of a new image would take the last space. One that the node has pruned only takes back its own.
        let has_run_here = |other: &Task| {
            let image = self.spec_of(other).map(|spec| spec.image_reference());
            other.node == Some(node.id) && other.started_at_ms.is_some() && image == Some(spec.image_reference())
        };
        // A crash loop before a rollback has pushed such tasks out of the history, and a scale-down has deleted them.
        let is_rollback = self.revisions(task.service).last().is_some_and(|it| it.restores.is_some());
        let has_no_start = earlier().all(|other| other.started_at_ms.is_none());
        let was_scaled_down = has_no_start && home.is_some_and(|copy| copy.last_use > task.spec_version);
        let has_had_image = is_rollback || was_scaled_down || earlier().any(has_run_here);
        (has_had_image || node.inventory.lists_image_of(spec)).then_some(node.id)
    }

    /// Returns until when a task that [resumes](Self::resumes_on) may do so on a draining node (Unix ms). The drain would have
    /// left the stopped task running until its deadline.
    pub(crate) fn resumes_until_ms(&self, task: &Task, node: NodeId) -> Option<u64> {
        let spec = self.spec_of(task)?;
        let is_replica = task.handover.is_none() && spec.mode != Mode::Global && spec.job.is_none();
        self.node(node)?.drain_until_ms.filter(|_| is_replica)
    }

    /// Whether a task mounts what the last started one of its slot did. Otherwise it is bound by its constraints, even if it resumes.
    pub(crate) fn has_mounts_of_last_start(&self, task: &Task) -> bool {
        let mounts = |task: &Task| self.spec_of(task).map(|spec| &spec.mounts);
        self.last_start(task).is_some_and(|last| mounts(last) == mounts(task))
    }

    fn last_start(&self, task: &Task) -> Option<&Task> {
        self.tasks_of_slot(task.service, task.slot).rev().find(|other| other.started_at_ms.is_some())
    }

    /// Returns the tasks that transfers have stopped, and whose slots may need their room on the source again.
    pub(crate) fn returning_tasks(&self) -> Vec<&Task> {
        let failed = self.transfers.ended.values().filter(|row| row.phase == TransferPhase::Failed);
        let rows = self.active_transfers().chain(failed).filter(|row| !self.is_in_place(row));
        let sources: BTreeSet<NodeId> =
            rows.flat_map(|row| &row.volumes).flat_map(|name| self.volumes.nodes_with(name)).collect();
        sources.into_iter().flat_map(|node| self.tasks_of_node(node)).filter(|task| self.may_return(task)).collect()
    }

    fn may_return(&self, task: &Task) -> bool {
        let was_stopped = task.stop_cause == Some(Cause::Transfer) && task.state.is_terminal();
        if self.format() < LIVES_FORMAT || !was_stopped || task.started_at_ms.is_none() {
            return false;
        }
        let is_replaced = self
            .service(task.service)
            .is_some_and(|service| !service.removed && service.spec.job.is_none() && service.spec.mode != Mode::Global);
        let is_held = self.transfer_holding(task).is_some();
        let is_provisional = |next: &Task| {
            let is_elsewhere = next.cause == Cause::Transfer && next.node != task.node && next.started_at_ms.is_none();
            next.node.is_none() || (is_elsewhere && (is_held || !next.is_wanted()))
        };
        let has_data = self.spec_of(task).zip(task.node).is_some_and(|(spec, node)| {
            self.volumes.homes(self, task, spec).iter().all(|home| home.nodes.contains(&node))
        });
        let mut later = self.tasks_of_slot(task.service, task.slot).filter(|next| next.attempt > task.attempt);
        is_replaced && has_data && later.all(is_provisional)
    }
}

impl NodeUse {
    /// Adds the room on `node` that `task` must leave to the [returning tasks](State::returning_tasks) of other slots.
    pub(crate) fn with_returning(&self, returning: &[&Task], node: NodeId, task: &Task) -> Cow<'_, Self> {
        let mut used = Cow::Borrowed(self);
        for other in returning {
            if other.node == Some(node) && (other.service, other.slot) != (task.service, task.slot) {
                used.to_mut().add(other);
                // It counts for the limit per node, but has no namespace that a follower could join.
                if other.service != task.service {
                    used.to_mut().discount(other.service);
                }
            }
        }
        used
    }
}

/// Takes the next step in stopping the tasks of a transfer, and adds new successors to its row. Fails, with all tasks still
/// running, if one of them could not start again.
pub(super) fn stop_tasks(apply: &mut Apply<'_>, row: &mut Transfer) -> Result<(), String> {
    let affected: Vec<Task> = apply.state.tasks_stopped_by(row).into_iter().cloned().collect();
    // An older agent would create the volume with the successor's container.
    let can_wait = apply.state.node(row.node).is_some_and(|node| node.has_agent_of(LIVES_FORMAT));
    let has_successors = can_wait || apply.state.is_in_place(row);
    let mut are_all_prepared = true;
    let serving: Vec<&Task> = affected.iter().filter(|task| has_successors && serves(apply.state, task)).collect();
    for task in serving {
        match apply.state.successor_of(task).filter(|next| row.successors.contains(&next.id)) {
            Some(next) if next.is_wanted() => are_all_prepared &= apply.state.can_take_over(next),
            Some(next) => {
                let problem =
                    next.error.as_deref().or(next.reason.as_deref()).filter(|_| next.desired == Desired::Running);
                return Err(obstacle_text(
                    apply.state,
                    task,
                    row.node,
                    problem.unwrap_or("its next task was cancelled"),
                ));
            }
            None => {
                are_all_prepared = false;
                add_successor(apply, row, task)?;
            }
        }
    }
    if are_all_prepared {
        for task in &affected {
            apply.set_desired(task.id, Desired::Stopped, Cause::Transfer);
        }
    }
    Ok(())
}

/// Whether the task runs, and its slot is meant to have one afterwards.
fn serves(state: &State, task: &Task) -> bool {
    let Some(service) = state.service(task.service) else { return false };
    let is_incumbent = state.incumbent(task.service, task.slot).is_some_and(|it| it.id == task.id);
    task.is_ready() && is_incumbent && task.handover.is_none() && !service.removed && service.spec.job.is_none()
}

fn obstacle_text(state: &State, task: &Task, node: NodeId, problem: &str) -> String {
    let service = state.service(task.service).map_or("", |service| &service.spec.name);
    let node = state.node(node).map_or("", |node| &node.name);
    format!("{service}.{} could not start again on {node}, so nothing was stopped: {problem}", task.slot)
}

/// Gives a task a successor on the transfer's node, unless another task of its slot has yet to end.
fn add_successor(apply: &mut Apply<'_>, row: &mut Transfer, task: &Task) -> Result<(), String> {
    // The successor of an update or a drain makes way. The planner creates another one after the transfer.
    for other in apply.state.slot(task.service, task.slot).to_vec().into_iter().filter(|id| *id != task.id) {
        if apply.state.task(other).is_some_and(Task::is_wanted) {
            apply.set_desired(other, Desired::Stopped, Cause::Transfer);
        }
    }
    let state = &*apply.state;
    let handover = Handover { order: UpdateOrder::StopFirst, is_requested: true };
    let service = state.service(task.service);
    if !service.is_some_and(|service| handovers::can_create_successor(state, service, task.slot, handover)) {
        return Ok(());
    }
    let id = TaskId::from_bits(mix(task.id.bits() ^ mix(apply.version.0 ^ row.id.bits())));
    let new = NewTask::successor(state, task, id, task.spec_version, Cause::Transfer, handover);
    let Some(mut successor) = new.and_then(|new| new.row(state, apply.now_ms)).filter(|_| state.task(id).is_none())
    else {
        return Err(obstacle_text(state, task, row.node, "its slot can have no further task"));
    };
    if let Some(problem) = obstacle(apply, row, task, &successor) {
        return Err(obstacle_text(state, task, row.node, problem));
    }
    // The row comes first: it keeps the assignment from recording the volumes on the node.
    row.successors.push(id);
    apply.write(Key::Transfer(row.id), &*row);
    apply.state.transfers.insert(row.clone());
    plan_steps::assign_to(apply, &mut successor, row.node);
    apply.put_task(successor, Cause::Transfer);
    Ok(())
}

/// Returns why the transfer's node cannot take a successor.
fn obstacle(apply: &Apply<'_>, row: &Transfer, incumbent: &Task, successor: &Task) -> Option<&'static str> {
    let state = &*apply.state;
    let node = state.node(row.node)?;
    let spec = state.spec_of(successor)?;
    let stays = incumbent.node == Some(node.id);
    let used = state.node_use_for(successor, node.id);
    let used = used.with_returning(&state.returning_tasks(), node.id, successor);
    let homes = state.volumes().homes(state, successor, spec);
    let lacks_volume = homes.iter().any(|home| !home.nodes.contains(&node.id) && !row.volumes.contains(&home.volume));
    let is_healthy =
        if stays { node.inventory.can_resume(spec) } else { node.inventory.can_start(spec, state.format()) };
    let has_room = plan_steps::has_room_beside(state, node, &used, successor)
        && used.free_units(node, spec).is_some()
        && used.tasks < node.inventory.task_limit()
        && state.is_below_limit_per_node(successor, node.id, spec.placement.max_per_node);
    let obstacles = [
        (node.availability == Availability::Drain, "the node is draining"),
        (node.availability == Availability::Pause && !stays, "the node is paused"),
        (!is_healthy, "the node is unhealthy; see `goatctl node ls`"),
        (!allows_node(spec, node), "the service's constraints exclude the node"),
        (!state.is_slot_of_node(spec, successor.slot, node.id), "the task of a global service stays on its node"),
        (lacks_volume, "another of its volumes is not there"),
        (!stays && volume::anonymous_data(spec).next().is_some(), "it would lose its anonymous volume"),
        (!has_room, "the node has no room for it"),
        (!AddressClaims::default().allow(state, node, spec), "the node has no free address in its networks"),
    ];
    obstacles.into_iter().find(|(applies, _)| *applies).map(|(_, text)| text)
}

/// Lets the successors of a transfer start, or cancels those that must not. The transfer's row must not name them any more.
pub(super) fn release(apply: &mut Apply<'_>, successors: &[TaskId], has_volumes: bool) {
    for id in successors {
        let Some(task) = apply.state.task(*id).cloned() else { continue };
        let is_needless = apply.state.predecessor_of(&task).is_some_and(Task::is_wanted);
        if has_volumes && !is_needless && task.is_wanted() {
            // Its worker gets the assignment again.
            apply.update_task(task);
            continue;
        }
        // It has never started, so its slot need not wait for it if its node is lost.
        if task.state == TaskState::Lost {
            apply.update_task(Task { lease: TaskLease { is_awaited: false, ..task.lease }, ..task });
        }
        apply.set_desired(*id, Desired::Stopped, Cause::Transfer);
    }
}
