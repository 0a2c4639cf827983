//! The promise "fence only for a rival": a lease stops no default task that only one node can run, and a service that
//! promises one instance has one, unless a user has allowed another.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::codec::{LIVES_FORMAT, SAFETY_FORMAT};
use goat_core::model::transfer::{TransferChange, TransferPhase, TransferWork};
use goat_core::model::{
    Availability, Cause, Mode, Node, NodeId, NodeState, OnDisconnect, ServiceId, ServiceSpec, Task, TaskId, TaskState,
    TransferId,
};
use goat_core::state::change::ChangeSet;
use goat_core::state::command::{Action, Outcome};
use goat_core::state::{State, volumes_of};

use crate::script::FaultModel;
use crate::worker::Machine;
use crate::world::World;

/// The facts about earlier states that the promise depends on.
#[derive(Debug, Default)]
pub(super) struct FencingHistory {
    /// Tasks with `stop-if-isolated` that no other node could have run at any time.
    unrivalled: BTreeSet<TaskId>,
    /// Tasks that were assigned while their service allowed two instances.
    may_be_second: BTreeSet<TaskId>,
    /// Tasks that were given up while their service allowed two instances, by the removal of their node, or by [a restore](follow_restore).
    given_up: BTreeSet<TaskId>,
    /// Awaited tasks whose service was removed. Only their own machine still knows of them when a restore brings it back.
    removed: BTreeSet<TaskId>,
    /// The nodes that did not respond when a user forced a restore.
    declared_off: BTreeMap<TransferId, Vec<NodeId>>,
    policies: BTreeMap<ServiceId, OnDisconnect>,
}

/// Follows the changes of a command.
pub(super) fn follow(world: &mut World, changes: &ChangeSet) {
    let (history, state) = (&mut world.checker.fencing, &world.checker.committed_state);
    let allows_two = |spec: &ServiceSpec| match spec.on_disconnect() {
        OnDisconnect::Keep => true,
        OnDisconnect::StopIfIsolated => world.script.parameters.fault_model == FaultModel::Unrestricted,
        OnDisconnect::Stop => false,
    };
    let has_task_leases = state.format() >= SAFETY_FORMAT;
    let is_lenient = |task: &Task| {
        state.service(task.service).is_none_or(|service| allows_two(&service.spec))
            || (!has_task_leases && state.spec_of(task).is_none_or(|spec| allows_two(spec)))
    };
    for service in changes.services.iter().filter_map(|id| state.service(*id)) {
        let policy = service.spec.on_disconnect();
        let has_changed = history.policies.insert(service.id, policy).is_some_and(|before| before != policy);
        for task in state.tasks_of_service(service.id) {
            history.removed.extend((service.removed && task.lease.is_awaited).then_some(task.id));
            // Earlier formats do not wait for workers to learn of a policy.
            if (has_changed && !has_task_leases) || (task.state == TaskState::Lost && is_lenient(task)) {
                history.given_up.insert(task.id);
            }
        }
    }
    for change in &changes.tasks {
        let Some(task) = state.task(change.task) else { continue };
        let is_new = task.state == TaskState::Assigned && matches!(change.from, None | Some(TaskState::Pending));
        history.unrivalled.extend((is_new && has_task_leases).then_some(task.id));
        history.may_be_second.extend((is_new && is_lenient(task)).then_some(task.id));
        let is_given_up =
            task.state == TaskState::Lost && (is_lenient(task) || history.was_replaced_leniently(state, task));
        history.given_up.extend(is_given_up.then_some(task.id));
        let is_removed = state.service(task.service).is_some_and(|service| service.removed);
        history.removed.extend((is_removed && task.lease.is_awaited).then_some(task.id));
    }
    history.unrivalled.retain(|id| state.task(*id).is_some_and(|task| is_unrivalled(state, task)));
    for machine in world.machines.iter().filter(|machine| state.node(machine.id).is_none()) {
        let unleased = machine.local_tasks.iter().filter(|(_, local)| local.on_disconnect != OnDisconnect::Stop);
        history.given_up.extend(unleased.map(|(task, _)| *task));
    }
}

/// Records a forced restore of a volume whose node does not respond. With it, a user says that the machine is off. Managers of
/// format 13 take that for said of any node.
pub(super) fn follow_restore(world: &mut World, action: &Action, outcome: &Outcome) {
    let (Action::ChangeTransfers(change), Outcome::Done(_)) = (action, outcome) else { return };
    let state = &world.checker.committed_state;
    let history = &mut world.checker.fencing;
    match change {
        TransferChange::Start { id, work: TransferWork::Restore { .. }, .. } => {
            let off = state.nodes().filter(|node| node.state != NodeState::Ready || state.format() < LIVES_FORMAT);
            history.declared_off.entry(*id).or_insert_with(|| off.map(|node| node.id).collect());
        }
        TransferChange::Complete { id, phase: TransferPhase::Copying, .. } => {
            let (Some(row), Some(off)) = (state.transfer(*id), history.declared_off.get(id)) else { return };
            let tasks = off.iter().flat_map(|node| state.tasks_of_node(*node)).filter(|task| task.lease.is_awaited);
            let mounting = tasks.filter(|task| volumes_of(state, task).contains(&row.volumes[0]));
            history.given_up.extend(mounting.map(|task| task.id));
        }
        _ => {}
    }
}

fn is_unrivalled(state: &State, task: &Task) -> bool {
    let own = task.node.and_then(|node| state.node(node)).filter(|node| node.has_task_leases());
    let (Some(own), Some(service), Some(spec)) = (own, state.service(task.service), state.spec_of(task)) else {
        return false;
    };
    let is_usable = |node: &&Node| node.state != NodeState::Down && node.availability == Availability::Active;
    [spec, &service.spec].into_iter().all(|spec| {
        let mut others = state.nodes().filter(|node| node.id != own.id).filter(is_usable);
        let is_allowed = |node| spec.placement.constraints.iter().all(|constraint| constraint.holds_on(node));
        spec.on_disconnect() == OnDisconnect::StopIfIsolated && (spec.mode == Mode::Global || !others.any(is_allowed))
    })
}

/// Checks a task that the agent or the watchdog stops because of its lease.
pub(crate) fn check_lease_stop(world: &mut World, worker: usize, task: TaskId) {
    if world.checker.fencing.unrivalled.contains(&task) {
        world.fail(format!("the lease of w{worker} stops {task}, which no other node could ever run"));
    }
}

impl FencingHistory {
    /// Whether a task has no lease, and the next one of its slot was assigned while the service allowed two instances.
    fn was_replaced_leniently(&self, state: &State, task: &Task) -> bool {
        let mut later = state
            .tasks_of_service(task.service)
            .filter(|other| other.slot == task.slot && other.attempt > task.attempt);
        task.lease.confirmed == OnDisconnect::Keep
            && task.stop_cause == Some(Cause::Update)
            && later.any(|other| self.may_be_second.contains(&other.id))
    }

    /// Whether a user has allowed that `other` still runs on `machine` when `task` starts.
    pub(super) fn allows_both(&self, task: TaskId, other: TaskId, machine: &Machine) -> bool {
        self.may_be_second.contains(&task)
            || self.given_up.contains(&other)
            || self.given_up.contains(&task)
            || (self.removed.contains(&other) && !machine.local_tasks.contains_key(&task))
    }
}

/// Returns a running task whose worker does not follow the policy of its row, or has not confirmed it.
pub(super) fn unconfirmed_task(world: &World) -> Option<String> {
    let state = Some(world.committed_state()).filter(|state| state.format() >= SAFETY_FORMAT)?;
    let machines = world.machines.iter().filter(|machine| machine.has_task_leases);
    machines.flat_map(|machine| &machine.local_tasks).filter(|(_, local)| local.is_alive).find_map(|(id, local)| {
        let lease = state.task(*id)?.lease;
        (lease.is_unconfirmed() || lease.policy != local.on_disconnect)
            .then(|| format!("{id} follows {:?}, but has {lease:?}", local.on_disconnect))
    })
}
