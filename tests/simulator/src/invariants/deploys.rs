//! The promises about updates, checked by what users asked for and by what the machines run.
//!
//! | promise | check |
//! | --- | --- |
//! | one writer | a leased service has no more processes than replicas, plus its parallelism if it starts new tasks first |
//! | make before break | an update stops a task only if a machine has a container for its successor |
//! | | a spec that fits nowhere never takes the place of one that ran |
//! | back to what worked | an automatic rollback restores the newest revision whose update was completed |

use std::collections::{BTreeMap, BTreeSet};

use goat_core::codec::SAFETY_FORMAT;
use goat_core::model::{
    Cause, Desired, Mode, RestartCondition, Revision, ServiceId, ServiceSpec, Task, TaskId, TaskState, UpdateOrder,
    UpdateState, volume,
};
use goat_core::state::State;
use goat_core::state::change::{ChangeSet, TaskChange};
use goat_core::state::command::{Action, Step};

use crate::faults::Defect;
use crate::world::World;

#[derive(Debug, Default)]
pub(super) struct DeployHistory {
    /// The largest number of processes that its service was allowed at any time since a task was created.
    allowed_processes: BTreeMap<TaskId, u32>,
    /// The tasks of its service that were lost when a task was assigned.
    lost_at_assignment: BTreeMap<TaskId, BTreeSet<TaskId>>,
    /// Tasks for which a machine has created a container.
    containers: BTreeSet<TaskId>,
    /// The revisions that were seen as completed, and the newest revision that was seen.
    revisions: BTreeMap<ServiceId, (BTreeSet<u32>, u32)>,
}

/// Returns the number of tasks that a service may run in addition to its replicas.
fn surge(spec: &ServiceSpec) -> u32 {
    let policies = [spec.update, spec.rollback].into_iter().filter(|policy| policy.order == UpdateOrder::StartFirst);
    policies.map(|policy| policy.max_parallel()).max().unwrap_or(0)
}

/// Checks a committed command.
pub(super) fn check(world: &mut World, action: &Action, changes: &ChangeSet) -> Option<String> {
    let state = &world.checker.committed_state;
    let history = &mut world.checker.deploys;
    history.record_allowed_processes(state, changes);
    history.record_lost_tasks(state, changes);
    let steps = if let Action::Plan { steps } = action { Some(steps) } else { None };
    let is_plan = steps.is_some();
    let wrong_rollback = changes.services.iter().find_map(|service| history.check_revisions(state, *service, is_plan));
    let steps = steps.filter(|_| state.format() >= SAFETY_FORMAT)?;
    let is_stopped = |id: TaskId| {
        steps.iter().any(|step| match step {
            Step::SetDesired { task, cause: Cause::Update, .. } | Step::StopIncumbent { task, .. } => *task == id,
            _ => false,
        })
    };
    wrong_rollback.or_else(|| {
        let mut tasks = changes.tasks.iter().filter_map(|change| Some((change, state.task(change.task)?)));
        tasks.find_map(|(change, task)| match is_stopped(task.id) {
            true => history.check_stop(state, changes, task),
            false => check_spec(state, change, task),
        })
    })
}

/// Whether a slot of the service may run a task next to the one that it replaces.
pub(super) fn may_overlap(world: &World, service: ServiceId) -> bool {
    let state = world.committed_state();
    state.has_handovers() && state.service(service).is_none_or(|service| surge(&service.spec) > 0)
}

pub(crate) fn on_container_created(world: &mut World, task: TaskId) {
    world.checker.deploys.containers.insert(task);
}

/// Counts the processes of a leased service when one of them starts.
pub(super) fn check_process_count(world: &World, service: ServiceId, task: TaskId) -> Option<String> {
    let allowed = *world.checker.deploys.allowed_processes.get(&task)?;
    let processes = world.machines.iter().flat_map(|machine| {
        let own = machine.local_tasks.iter().filter(|(_, local)| local.service == service);
        let running = own.filter(|(_, local)| machine.runs(local, world.now_ms)).map(|(task, _)| *task);
        running.filter(move |other| *other == task || !world.checker.fencing.allows_both(task, *other, machine))
    });
    // A lost replica that was scaled away is no rival of one with other volumes. `check_start` counts those of one slot.
    let state = world.committed_state();
    let has_slot_volumes = state.service(service).is_some_and(|it| volume::has_slot_volumes(&it.spec));
    // A task that was lost before the scale-down keeps its desired state.
    let replicas = state.service(service).map_or(0, |it| it.spec.replicas());
    let is_scaled_away = |it: &Task| it.desired == Desired::Removed || it.slot > replicas;
    // Its node may have returned since the assignment.
    let were_lost = world.checker.deploys.lost_at_assignment.get(&task);
    let was_lost = |it: &Task| it.state == TaskState::Lost || were_lost.is_some_and(|lost| lost.contains(&it.id));
    let is_surplus = |it: &Task| has_slot_volumes && was_lost(it) && is_scaled_away(it);
    let processes: Vec<TaskId> = processes.filter(|id| !state.task(*id).is_some_and(is_surplus)).collect();
    (processes.len() > allowed as usize)
        .then(|| format!("service {service} may have {allowed} processes, and {task} starts: {processes:?}"))
}

impl DeployHistory {
    fn record_allowed_processes(&mut self, state: &State, changes: &ChangeSet) {
        let created = changes.tasks.iter().filter(|change| change.from.is_none() && state.format() >= SAFETY_FORMAT);
        self.allowed_processes.extend(created.map(|change| (change.task, 0)));
        let services = changes.services.iter().copied().chain(changes.tasks.iter().map(|change| change.service));
        let services: BTreeSet<ServiceId> = services.collect();
        for service in services.into_iter().filter_map(|id| state.service(id)) {
            let allowed = match service.spec.mode {
                Mode::Replicated { replicas } if service.spec.job.is_none() => {
                    replicas.saturating_add(surge(&service.spec))
                }
                _ => u32::MAX,
            };
            for task in state.tasks_of_service(service.id) {
                self.allowed_processes.entry(task.id).and_modify(|most| *most = allowed.max(*most));
            }
        }
    }

    fn record_lost_tasks(&mut self, state: &State, changes: &ChangeSet) {
        for change in changes.tasks.iter().filter(|it| it.to == Some(TaskState::Assigned) && it.from != it.to) {
            let lost = state.tasks_of_service(change.service).filter(|it| it.state == TaskState::Lost);
            self.lost_at_assignment.insert(change.task, lost.map(|it| it.id).collect());
        }
    }

    fn check_revisions(&mut self, state: &State, service: ServiceId, is_plan: bool) -> Option<String> {
        let revisions = state.revisions(service);
        let Some(current) = revisions.last() else {
            // A restore creates a deleted service again with its id.
            self.revisions.remove(&service);
            return None;
        };
        let (completed, newest) = self.revisions.entry(service).or_default();
        let is_new = std::mem::replace(newest, current.number) != current.number;
        let expected = completed.last().copied();
        completed.extend(revisions.iter().filter(|done| done.state == UpdateState::Completed).map(|done| done.number));
        let restored = current.restores.filter(|_| is_new && is_plan)?;
        (Some(restored) != expected)
            .then(|| format!("service {service} was rolled back to revision {restored}, but {expected:?} worked last"))
    }

    fn check_stop(&self, state: &State, changes: &ChangeSet, task: &Task) -> Option<String> {
        let current = state.service(task.service)?.spec_version;
        let is_stopped = task.stop_cause == Some(Cause::Update) && task.desired == Desired::Stopped;
        if !is_stopped || task.state != TaskState::Running || task.spec_version == current {
            return None;
        }
        // A successor is cancelled if its incumbent fails before it is prepared, even if it has started since.
        let has_failed = |it: &Task| it.state == TaskState::Failed && it.desired == Desired::Running;
        if task.handover.is_some() && state.incumbent(task.service, task.slot).is_some_and(has_failed) {
            return None;
        }
        // The followers of a namespace stop after all steps of the plan that stops its owner.
        let follows_owner =
            |id: TaskId| changes.tasks.iter().any(|it| it.task == id && it.cause == Cause::Exit && it.from == it.to);
        let is_ready = |other: &Task| {
            let is_wanted = (other.desired == Desired::Running || follows_owner(other.id))
                && matches!(other.state, TaskState::Starting | TaskState::Running | TaskState::Complete);
            other.id != task.id && is_wanted && self.containers.contains(&other.id)
        };
        // If an update is taken back, the ready task is the old one, and the new one is stopped.
        let mut of_slot = state.slot(task.service, task.slot).iter().filter_map(|id| state.task(*id));
        (!of_slot.any(is_ready)).then(|| format!("the update stops {} before a successor is ready", task.id))
    }
}

/// Checks that a new task that fits nowhere leaves the slot's earlier spec running.
fn check_spec(state: &State, change: &TaskChange, task: &Task) -> Option<String> {
    let spec = state.spec_of(task)?;
    let is_restarted = spec.job.is_none() && spec.restart.condition == RestartCondition::Always;
    if change.from.is_some() || !is_restarted || Defect::of(spec) != Some(Defect::FitsNowhere) {
        return None;
    }
    let earlier = || state.slot(task.service, task.slot).iter().filter_map(|id| state.task(*id));
    let last_ran = earlier().rfind(|other| other.started_at_ms.is_some())?;
    // An earlier update has reached the slot.
    if earlier()
        .skip_while(|other| other.id != last_ran.id)
        .any(|other| other.id != task.id && other.handover.is_none() && other.spec_version != last_ran.spec_version)
    {
        return None;
    }
    let has_completed = |revision: &Revision| {
        revision.spec_version == last_ran.spec_version && revision.state == UpdateState::Completed
    };
    let is_left_running = earlier().any(|other| other.id != task.id && !other.state.is_terminal());
    let is_updating = state.current_update(task.service).is_some();
    (is_updating && state.revisions(task.service).iter().any(has_completed) && !is_left_running)
        .then(|| format!("{} fits nowhere, and takes the place of {}, whose spec worked", task.id, last_ran.id))
}
