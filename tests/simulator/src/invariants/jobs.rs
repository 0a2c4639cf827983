//! True verdicts, compared with what the workers have executed.
//!
//! - A run is complete only if a process has exited with 0 for each replica, or on each node, that the run began with.
//! - Work that has completed is not executed again, unless its node was lost before it could report that.
//! - With the restart policy `no`, work is executed at most once, unless a user restarts its task.
//! - Each scheduled time has at most one run.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::codec::SAFETY_FORMAT;
use goat_core::model::{Availability, Mode, Node, RestartCondition, Run, RunState, ServiceId, TaskId, TaskState};
use goat_core::state::change::ChangeSet;
use goat_core::state::command::Action;
use goat_core::state::{Service, State};

use crate::world::World;

/// One replica's or node's part of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Work {
    service: ServiceId,
    run: u32,
    slot: u32,
}

/// The amount of work that a run began with.
#[derive(Debug)]
enum Expected {
    Replicas(usize),
    /// The numbers of the nodes.
    Nodes(BTreeSet<u32>),
    /// Formats before 13 do not fix the work.
    Any,
}

#[derive(Debug, Default)]
pub(crate) struct JobHistory {
    work_of_tasks: BTreeMap<TaskId, Work>,
    expected: BTreeMap<(ServiceId, u32), Expected>,
    /// The runs whose completion was checked.
    judged: BTreeSet<(ServiceId, u32)>,
    scheduled: BTreeMap<(ServiceId, u64), u32>,
    started: BTreeMap<Work, TaskId>,
    completed: BTreeMap<Work, TaskId>,
    lost: BTreeSet<TaskId>,
    /// The work that a user has asked to repeat by restarting a task, or has dropped by scaling or removal before format 13.
    restarted: BTreeSet<Work>,
}

impl JobHistory {
    /// Whether the task belongs to a job.
    pub fn contains(&self, task: TaskId) -> bool {
        self.work_of_tasks.contains_key(&task)
    }

    /// Records that the process of a task has exited with 0.
    pub fn record_completion(&mut self, task: TaskId) {
        self.completed.extend(self.work_of_tasks.get(&task).map(|work| (*work, task)));
    }

    /// Forgets a deleted job. A forced restore creates it again with its id, and its runs begin with number 1.
    fn forget(&mut self, service: ServiceId) {
        self.work_of_tasks.retain(|_, work| work.service != service);
        self.expected.retain(|(other, _), _| *other != service);
        self.judged.retain(|(other, _)| *other != service);
        self.scheduled.retain(|(other, _), _| *other != service);
        self.started.retain(|work, _| work.service != service);
        self.completed.retain(|work, _| work.service != service);
    }

    fn check_run(&mut self, state: &State, service: &Service, run: &Run) -> Option<String> {
        let name = &service.spec.name;
        let first = run.due_at_ms.map(|due_at_ms| *self.scheduled.entry((service.id, due_at_ms)).or_insert(run.number));
        if first.is_some_and(|first| first != run.number) {
            return Some(format!("run {} of {name} repeats the scheduled time of run {first:?}", run.number));
        }
        let expected = self.expected.entry((service.id, run.number)).or_insert_with(|| expected_work(state, service));
        if run.state != RunState::Complete || !self.judged.insert((service.id, run.number)) {
            return None;
        }
        let of_run = self.completed.keys().filter(|work| work.service == service.id && work.run == run.number);
        let done: BTreeSet<u32> = of_run.map(|work| work.slot).collect();
        let is_all = match expected {
            Expected::Replicas(count) => done.len() == *count,
            Expected::Nodes(numbers) => done == *numbers,
            Expected::Any => true,
        };
        (done.is_empty() || !is_all)
            .then(|| format!("run {} of {name} is complete, but did {done:?} of {expected:?}", run.number))
    }
}

fn expected_work(state: &State, service: &Service) -> Expected {
    let takes_part = |node: &&Node| {
        node.availability == Availability::Active
            && service.spec.placement.constraints.iter().all(|constraint| constraint.holds_on(node))
    };
    match service.spec.mode {
        _ if state.format() < SAFETY_FORMAT => Expected::Any,
        Mode::Replicated { replicas } => Expected::Replicas(replicas as usize),
        Mode::Global => Expected::Nodes(state.nodes().filter(takes_part).map(|node| node.number).collect()),
    }
}

/// Records the tasks and runs that a command has changed, and checks the runs that it has completed.
pub(super) fn check(world: &mut World, action: &Action, changes: &ChangeSet) -> Option<String> {
    let state = &world.checker.committed_state;
    let history = &mut world.checker.jobs;
    for task in changes.tasks.iter().filter_map(|change| state.task(change.task)).filter(|task| task.run > 0) {
        let work = Work { service: task.service, run: task.run, slot: task.slot };
        history.work_of_tasks.insert(task.id, work);
        history.restarted.extend(matches!(action, Action::RestartTask { id } if *id == task.id).then_some(work));
        history.lost.extend((task.state == TaskState::Lost).then_some(task.id));
    }
    for service in
        changes.services.iter().filter_map(|id| state.service(*id)).filter(|_| state.format() < SAFETY_FORMAT)
    {
        let is_surplus = |slot| matches!(service.spec.mode, Mode::Replicated { replicas } if slot > replicas);
        let is_dropped = |work: &&Work| work.service == service.id && (service.removed || is_surplus(work.slot));
        history.restarted.extend(history.work_of_tasks.values().filter(is_dropped));
    }
    changes.services.iter().filter(|id| state.service(**id).is_none()).for_each(|id| history.forget(*id));
    let judged = history.judged.len();
    let mut services = changes.services.iter().filter_map(|id| state.service(*id));
    let problem = services
        .find_map(|service| state.runs(service.id).iter().find_map(|run| history.check_run(state, service, run)));
    world.coverage.add("complete runs compared with processes", (history.judged.len() - judged) as u64);
    problem
}

/// Checks a process that starts.
pub(super) fn check_start(world: &mut World, task: TaskId) -> Option<String> {
    let history = &mut world.checker.jobs;
    let work = *history.work_of_tasks.get(&task)?;
    let earlier = history.started.insert(work, task).filter(|_| !history.restarted.contains(&work))?;
    let service = world.checker.committed_state.service(work.service)?;
    if service.spec.restart.condition == RestartCondition::No {
        return Some(format!("{task} repeats {work:?} after {earlier}, although the restart policy is `no`"));
    }
    // A lost task may start late, without knowing of its replacement.
    let is_known = |done: &&TaskId| !history.lost.contains(done) && !history.lost.contains(&task);
    let done = history.completed.get(&work).filter(is_known)?;
    Some(format!("{task} repeats {work:?}, which {done} has completed"))
}
