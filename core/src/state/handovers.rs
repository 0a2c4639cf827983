//! The rows of [handovers](crate::model::handover): who succeeds whom, what a successor may use, and when it takes over.
//!
//! A held successor on its incumbent's node *borrows* the incumbent's reservations, ports and units. Its row contains only
//! what it needs in addition, so that nothing is counted twice, and no other task can take the rest in between.

use std::borrow::Cow;

use super::apply::Apply;
use super::command::NewTask;
use super::{NodeUse, Service, State};
use crate::codec::{LIVES_FORMAT, SAFETY_FORMAT};
use crate::model::id::mix;
use crate::model::{
    Cause, Desired, Handover, Mode, NodeId, NodeState, OnDisconnect, Port, ServiceId, ServiceSpec, Task, TaskId,
    TaskState, UpdateOrder, UpdatePolicy, Version, volume,
};

/// A slot is in a crash loop after this many consecutive failures. Fewer may be caused by a dependency that is still starting.
pub const CRASH_LOOP_FAILURES: u32 = 3;

impl State {
    /// Whether tasks are replaced by handovers, which requires [`SAFETY_FORMAT`].
    pub fn has_handovers(&self) -> bool {
        self.format() >= SAFETY_FORMAT
    }

    /// Returns the task that stands for a slot: the newest one that is not a successor, or else the newest.
    pub fn incumbent(&self, service: ServiceId, slot: u32) -> Option<&Task> {
        let newest_first = || self.tasks_of_slot(service, slot).rev();
        newest_first().find(|task| task.handover.is_none()).or_else(|| newest_first().next())
    }

    /// Returns the newest successor of an incumbent, which may have ended.
    pub fn successor_of(&self, incumbent: &Task) -> Option<&Task> {
        let newest = self.task(*self.slot(incumbent.service, incumbent.slot).last()?)?;
        (incumbent.handover.is_none() && newest.handover.is_some()).then_some(newest)
    }

    /// Returns the live task that a successor replaces.
    pub fn predecessor_of(&self, successor: &Task) -> Option<&Task> {
        successor.handover?;
        let incumbent = self.incumbent(successor.service, successor.slot)?;
        (incumbent.handover.is_none() && !incumbent.state.is_terminal()).then_some(incumbent)
    }

    /// Returns the successors of a service that have not ended, ordered by id.
    pub fn successors(&self, service: ServiceId) -> impl Iterator<Item = &Task> {
        self.index.successors.get(&service).into_iter().flatten().filter_map(|id| self.task(*id))
    }

    pub(crate) fn successor_count(&self, service: ServiceId) -> u32 {
        self.index.successors.get(&service).map_or(0, |ids| ids.len() as u32)
    }

    /// Returns the number of a service's tasks that have not ended, without successors.
    pub(crate) fn live_incumbents(&self, service: &Service) -> u32 {
        self.live_tasks(service).saturating_sub(self.successor_count(service.id))
    }

    /// Whether a service stays within its replica count with `count` further tasks. A task counts until it has ended.
    pub(crate) fn has_free_replicas(&self, service: &Service, count: u32) -> bool {
        let most = service.spec.replicas().saturating_add(self.additional_tasks(service));
        service.spec.mode == Mode::Global
            || service.spec.job.is_some()
            || self.live_incumbents(service).saturating_add(count) <= most
    }

    /// Whether `count` further successors may run next to their incumbents.
    pub(crate) fn has_free_surge(&self, service: &Service, count: u32) -> bool {
        let successors = self.successor_count(service.id).saturating_add(count);
        self.has_free_replicas(service, 0) && successors <= self.replacement_policy(service).max_parallel()
    }

    /// Whether a slot may get a task: the service requires the slot, or it stands in for a required one.
    pub(super) fn can_have_tasks(&self, service: &Service, slot: u32) -> bool {
        let can_stand_in = self.has_handovers() && service.spec.mode != Mode::Global && service.spec.job.is_none();
        self.requires_slot(service, slot)
            || (can_stand_in && self.incumbent(service.id, slot).is_some_and(|task| task.desired != Desired::Removed))
    }

    /// Returns the policy of the update or rollback in progress, or else that of the next update.
    pub fn replacement_policy(&self, service: &Service) -> UpdatePolicy {
        self.current_update(service.id).map_or(service.spec.update, |revision| revision.policy(&service.spec))
    }

    /// Returns the order in which a task with the spec `next` replaces the incumbent. The new task starts first only if the
    /// policy asks for that, and if both may run at the same time.
    pub fn handover_order(&self, service: &Service, incumbent: &Task, next: &ServiceSpec) -> UpdateOrder {
        let Some(old) = self.spec_of(incumbent) else { return UpdateOrder::StopFirst };
        let shares_data = volume::has_exclusive_data(next) && !old.mounts.is_empty();
        let is_exclusive = [&**old, next, &service.spec].iter().any(|spec| spec.on_disconnect() == OnDisconnect::Stop);
        let shares_port = next.mode == Mode::Global && next.host_ports().iter().any(|port| holds_port(incumbent, port));
        if incumbent.state != TaskState::Running || shares_data || is_exclusive || shares_port {
            return UpdateOrder::StopFirst;
        }
        self.replacement_policy(service).order
    }

    /// Whether the incumbent may be stopped for this successor, as far as the rows show it.
    pub(crate) fn can_take_over(&self, successor: &Task) -> bool {
        let is_responsive =
            successor.node.and_then(|id| self.node(id)).is_some_and(|node| node.state == NodeState::Ready);
        let has_reached = match successor.state {
            TaskState::Starting => successor.is_held() && is_responsive,
            TaskState::Running => is_responsive,
            TaskState::Complete => true,
            _ => false,
        };
        has_reached && successor.desired == Desired::Running
    }

    /// Returns the incumbent whose resources a task can borrow on a node.
    pub(crate) fn lender(&self, task: &Task, node: NodeId) -> Option<&Task> {
        self.predecessor_of(task).filter(|incumbent| task.is_held() && incumbent.node == Some(node))
    }

    /// Returns the allocations of a node that a task cannot use.
    pub(super) fn node_use_for(&self, task: &Task, node: NodeId) -> Cow<'_, NodeUse> {
        let mut node_use = Cow::Borrowed(self.node_use(node));
        if let Some(lender) = self.lender(task, node) {
            node_use.to_mut().remove(lender);
        }
        node_use
    }

    /// Whether a node stays within a service's limit of tasks if it gets this task. Incumbents that leave do not count.
    pub(super) fn is_below_limit_per_node(&self, task: &Task, node: NodeId, most: u32) -> bool {
        let here = self.node_use(node).by_service.get(&task.service).copied().unwrap_or(0);
        if most == 0 || here < most {
            return true;
        }
        let own = self.predecessor_of(task).map(|incumbent| incumbent.id);
        let is_leaving = |other: &&Task| {
            let successor = self.successor_of(other).filter(|successor| successor.holds_resources());
            other.service == task.service && other.holds_resources() && (own == Some(other.id) || successor.is_some())
        };
        here - (self.tasks_of_node(node).filter(is_leaving).count() as u32) < most
    }

    /// Returns the row with which a successor takes over from a task that has just ended, if one does.
    pub(super) fn promoted_successor(&self, ended: TaskId) -> Option<Task> {
        let ended = self.task(ended)?;
        let successor = self.successor_of(ended)?;
        let is_incumbent = self.incumbent(ended.service, ended.slot)?.id == ended.id;
        (is_incumbent && follows_at_once(self, ended, successor))
            .then(|| Task { handover: None, ..self.with_borrowed(successor).into_owned() })
    }

    /// Whether an incumbent without a node has to wait for its successor, which has one. It would get the higher fencing token.
    pub(crate) fn waits_for_successor(&self, task: &Task) -> bool {
        self.successor_of(task).is_some_and(|successor| successor.attempt > task.attempt && successor.holds_resources())
    }

    /// Returns a task with everything that it will hold once it has taken over.
    pub fn with_borrowed<'a>(&self, task: &'a Task) -> Cow<'a, Task> {
        let lender = || self.incumbent(task.service, task.slot).filter(|lender| lender.id != task.id);
        let lender = task.is_held().then(lender).flatten().filter(|lender| lender.node == task.node);
        let (Some(lender), Some(spec)) = (lender, self.spec_of(task)) else { return Cow::Borrowed(task) };
        let mut units = task.units.to_vec();
        for (kind, count) in &spec.generic_resources {
            let missing = (*count as usize).saturating_sub(task.units.iter().filter(|unit| unit.kind == *kind).count());
            units.extend(lender.units.iter().filter(|unit| unit.kind == *kind).take(missing).cloned());
        }
        Cow::Owned(Task {
            reservations: spec.reservations,
            ports: spec.host_ports().into(),
            units: units.into(),
            ..task.clone()
        })
    }
}

fn holds_port(task: &Task, port: &Port) -> bool {
    task.ports.iter().any(|held| (held.host_port, held.protocol) == (port.host_port, port.protocol))
}

/// Removes everything from a task's row that it borrows.
pub(crate) fn borrow_from(task: &mut Task, lender: &Task) {
    task.reservations = task.reservations.minus(lender.reservations);
    task.ports = task.ports.iter().filter(|port| !holds_port(lender, port)).copied().collect();
    task.units = task.units.iter().filter(|unit| !lender.units.contains(unit)).cloned().collect();
}

/// Whether the slot can get this successor: its incumbent should run, and is its only live task.
pub(super) fn can_create_successor(state: &State, service: &Service, slot: u32, handover: Handover) -> bool {
    let mut live = state.tasks_of_slot(service.id, slot).filter(|task| !task.state.is_terminal());
    let is_incumbent = |task: &Task| {
        task.is_wanted()
            && task.handover.is_none()
            && state.incumbent(service.id, slot).is_some_and(|it| it.id == task.id)
    };
    state.has_handovers()
        && service.spec.job.is_none()
        && live.next().is_some_and(is_incumbent)
        && live.next().is_none()
        && (handover.order == UpdateOrder::StopFirst || state.has_free_surge(service, 1))
}

/// Creates a successor for a running task that a user restarts or moves. Returns `false` if the task cannot have one.
pub(super) fn request_successor(apply: &mut Apply<'_>, id: TaskId, cause: Cause) -> bool {
    let state = &*apply.state;
    let Some(task) = state.task(id).filter(|task| task.is_ready() && task.handover.is_none()) else { return false };
    let (Some(service), Some(spec)) = (state.service(task.service), state.spec_of(task)) else { return false };
    if state.successor_of(task).is_some_and(Task::is_wanted) {
        return true;
    }
    // A restart frees what the task holds before the next one starts.
    let starts_first = cause == Cause::Drain && state.has_free_surge(service, 1);
    let order = if starts_first { state.handover_order(service, task, spec) } else { UpdateOrder::StopFirst };
    let handover = Handover { order, is_requested: true };
    let successor = TaskId::from_bits(mix(id.bits() ^ mix(apply.version.0)));
    let is_possible = can_create_successor(state, service, task.slot, handover)
        && state.can_have_tasks(service, task.slot)
        && state.task(successor).is_none();
    let new = NewTask::successor(state, task, successor, task.spec_version, cause, handover).filter(|_| is_possible);
    let Some(row) = new.and_then(|new| new.row(state, apply.now_ms)) else { return false };
    apply.put_task(row, cause);
    true
}

/// Stops an incumbent if its successor can still take over.
pub(super) fn stop_incumbent(apply: &mut Apply<'_>, id: TaskId, seen_version: Version, successor: TaskId) -> bool {
    let state = &*apply.state;
    let Some(task) = state.task(id).filter(|task| task.version == seen_version && task.is_wanted()) else {
        return false;
    };
    let successor = state.successor_of(task).filter(|next| next.id == successor && state.can_take_over(next));
    let Some(successor) = successor.filter(|next| has_wanted_spec(state, task, next)) else { return false };
    let cause = successor.cause;
    apply.set_desired(id, Desired::Stopped, cause)
}

/// Whether a successor has its incumbent's spec, or that of an update that is not paused.
pub(crate) fn has_wanted_spec(state: &State, incumbent: &Task, successor: &Task) -> bool {
    let is_current = state.service(successor.service).is_some_and(|row| row.spec_version == successor.spec_version);
    successor.spec_version == incumbent.spec_version || (is_current && state.is_update_active(successor.service))
}

/// Whether a successor takes the place of an incumbent that has ended. If not, the planner cancels it, and the slot continues
/// like one without a successor.
fn follows_at_once(state: &State, ended: &Task, successor: &Task) -> bool {
    if successor.desired != Desired::Running || ended.stop_cause == Some(Cause::User) {
        return false;
    }
    let was_stopped = ended.desired != Desired::Running;
    let is_current = state.service(ended.service).is_some_and(|row| row.spec_version == successor.spec_version);
    let is_spec_wanted = has_wanted_spec(state, ended, successor) || (was_stopped && is_current);
    // After a scale-down, the planner stops no incumbent before the surplus tasks have ended. One may still fail before that,
    // or be stopped with the owner of its namespace.
    let has_surplus = state.service(ended.service).is_some_and(|row| !state.has_free_replicas(row, 1));
    if state.format() >= LIVES_FORMAT && successor.is_held() && has_surplus {
        return false;
    }
    match successor.state {
        // Nothing else serves now. If its spec was superseded, the update replaces it like any other task.
        TaskState::Running if !successor.is_held() => true,
        TaskState::Complete => was_stopped && is_spec_wanted,
        other if other.is_terminal() => false,
        // The worker has not confirmed the end. The rules for lost tasks decide when the slot may run again.
        _ if ended.state == TaskState::Lost => false,
        // A task that has completed decides by its restart policy whether the same spec runs again.
        _ if successor.spec_version == ended.spec_version => was_stopped,
        TaskState::Starting | TaskState::Running => is_spec_wanted,
        // An incumbent that keeps failing would never live long enough for a slow pull.
        TaskState::Assigned | TaskState::Preparing => is_spec_wanted && ended.failures >= CRASH_LOOP_FAILURES,
        _ => false,
    }
}
