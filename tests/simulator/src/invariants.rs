//! Invariants, checked after every command, and the state that the cluster must reach in the end (`recovery`).
//!
//! The checker applies the committed log to a state of its own. It also records what no state keeps: every fencing
//! token, the last state of each task, the first response to each request, and every process that was started.

pub(crate) mod backups;
pub(crate) mod companions;
pub(crate) mod data;
pub(crate) mod deploys;
mod endpoints;
pub(crate) mod fencing;
mod jobs;
pub(crate) mod leaders;
pub(crate) mod recovery;
mod secrets;
mod sent_files;

use std::collections::{BTreeMap, BTreeSet, HashMap};

use goat_core::check::check_state;
use goat_core::model::{Cause, Desired, NodeState, RequestId, ServiceId, TaskId, TaskState};
use goat_core::state::change::{ChangeSet, TaskChange};
use goat_core::state::command::{Action, Answer, Command, Outcome};
use goat_core::state::{LogPosition, State};

use crate::world::{CommittedEntry, World, trace};

/// Average number of commands between two checks of the whole state. The rows that a command changes are checked each
/// time.
const COMMANDS_PER_FULL_CHECK: u64 = 6;

#[derive(Debug, Default)]
pub(crate) struct InvariantChecker {
    pub committed_state: State,
    pub failure: Option<String>,
    pub is_finished: bool,
    pub consecutive_plans: u32,
    /// When the last command was committed.
    pub last_commit_ms: u64,
    /// When a command last advanced the replicated clock.
    pub last_tick_ms: u64,
    /// Each entry's outcome, by index.
    outcomes: HashMap<u64, Outcome>,
    /// The first response to each request.
    requests: BTreeMap<RequestId, Outcome>,
    /// Requests whose clients were notified of their success.
    pub acknowledged: BTreeSet<RequestId>,
    fencing_tokens: HashMap<(ServiceId, u32), u64>,
    last_states: HashMap<TaskId, (TaskState, Desired)>,
    /// All tasks whose process was ever started.
    started: BTreeSet<TaskId>,
    endpoints: endpoints::EndpointHistory,
    data: data::DataHistory,
    pub store: backups::Store,
    fencing: fencing::FencingHistory,
    deploys: deploys::DeployHistory,
    sent_files: sent_files::SentHistory,
    pub jobs: jobs::JobHistory,
    /// All state changes of tasks, for the text of a failure.
    transitions: Vec<(u64, TaskId, Option<TaskState>, Cause)>,
}

/// Applies a committed entry to the checker's state, and checks the result.
pub(crate) fn on_committed(world: &mut World, entry: &CommittedEntry) {
    world.checker.last_commit_ms = world.now_ms;
    let position = LogPosition { index: entry.index, term: entry.term };
    let action = entry.command.action.inner();
    let audited = world.checker.committed_state.audit().newest();
    let clock_ms = world.checker.committed_state.clock_ms();
    let (outcome, changes) = world.checker.committed_state.apply(position, &entry.command, &mut Vec::new());
    if world.checker.committed_state.clock_ms() > clock_ms {
        world.checker.last_tick_ms = world.now_ms;
    }
    if world.is_traced {
        trace::print_entry(world, entry, &outcome, &changes);
    }
    data::observe(world, action, &outcome, &changes);
    backups::observe(world, &changes);
    backups::observe_jobs(world, &changes);
    count_changes(world, action, &outcome, &changes);
    fencing::follow(world, &changes);
    fencing::follow_restore(world, action, &outcome);
    if !matches!(action, Action::Plan { .. }) {
        world.checker.consecutive_plans = 0;
    }
    let problem = check_audit(world, &entry.command, audited);
    let problem = problem.or_else(|| check_request(world, entry, &outcome, &changes));
    let problem = problem.or_else(|| changes.tasks.iter().find_map(|change| check_change(world, change)));
    let problem = problem.or_else(|| secrets::check(world, &changes));
    let problem = problem.or_else(|| sent_files::check(world, action, &changes));
    let problem = problem.or_else(|| endpoints::check(world, &changes));
    let problem = problem.or_else(|| deploys::check(world, action, &changes));
    let problem = problem.or_else(|| jobs::check(world, action, &changes));
    world.checker.outcomes.insert(entry.index, outcome);
    let problem = problem.or_else(|| {
        let is_full_check = world.random.once_in(COMMANDS_PER_FULL_CHECK);
        let found = if is_full_check { check_state(&world.checker.committed_state) } else { Vec::new() };
        found.first().map(ToString::to_string)
    });
    if let Some(problem) = problem {
        world.fail(format!("{problem}, after {:?}", entry.command));
    }
}

/// Checks that a client's request is in the audit log, and its retries are not. `before` is the newest entry before the command.
fn check_audit(world: &World, command: &Command, before: u64) -> Option<String> {
    let Action::Requested { action, .. } = &command.action else { return None };
    let is_retry = world.checker.requests.contains_key(&command.request?);
    let is_empty = matches!(&**action, Action::RestoreServices { changes, .. } if changes.is_empty());
    let added = world.checker.committed_state.audit().newest() - before;
    ((added == 0) != is_retry && !is_empty).then(|| format!("the audit log got {added} entries"))
}

/// Checks that a repeated request changes nothing and gets its first response again.
fn check_request(world: &mut World, entry: &CommittedEntry, outcome: &Outcome, changes: &ChangeSet) -> Option<String> {
    let id = entry.command.request?;
    let Some(first) = world.checker.requests.get(&id) else {
        world.checker.requests.insert(id, outcome.clone());
        return None;
    };
    world.coverage.count("retries answered from the cache");
    if !changes.is_empty() {
        return Some(format!("request {id} took effect twice"));
    }
    (first != outcome).then(|| format!("request {id} got the response {first:?}, and after a retry {outcome:?}"))
}

fn check_change(world: &mut World, change: &TaskChange) -> Option<String> {
    world.checker.transitions.push((world.now_ms, change.task, change.to, change.cause));
    let (id, Some(to)) = (change.task, change.to) else {
        let last = world.checker.last_states.get(&change.task);
        let is_live = last.is_some_and(|(state, _)| !state.is_terminal());
        return is_live.then(|| format!("task {} was deleted while it was live", change.task));
    };
    let before = world.checker.last_states.insert(id, (to, change.desired));
    if before.map(|(state, _)| state) != change.from {
        return Some(format!("task {id} was {before:?}, but the change starts from {:?}", change.from));
    }
    if let Some((state, desired)) = before {
        let is_readopted = state == TaskState::Lost && !to.is_terminal() && change.cause == Cause::NodeBack;
        if to < state && !is_readopted || desired > change.desired {
            return Some(format!("task {id} went back from {state:?} {desired:?} to {to:?} {:?}", change.desired));
        }
        if state.is_terminal() && to != state && !is_readopted {
            return Some(format!("task {id} ended as {state:?} and then as {to:?}"));
        }
    }
    let task = world.checker.committed_state.task(id)?;
    let is_assigned = to == TaskState::Assigned && before.is_none_or(|(state, _)| state == TaskState::Pending);
    if is_assigned {
        let last = world.checker.fencing_tokens.insert((task.service, task.slot), task.fencing_token.0).unwrap_or(0);
        if task.fencing_token.0 <= last {
            return Some(format!("task {id} got fencing token {}, but an earlier one was {last}", task.fencing_token));
        }
    }
    None
}

/// Checks that a manager gets the same outcome from an entry as all others.
pub(crate) fn check_outcome(world: &mut World, manager: usize, entry: &CommittedEntry, outcome: &Outcome) {
    if world.checker.outcomes.get(&entry.index) != Some(outcome) {
        let expected = world.checker.outcomes.get(&entry.index);
        world.fail(format!(
            "m{manager} applied entry {} with the outcome {outcome:?}, others with {expected:?}",
            entry.index
        ));
    }
}

/// Checks that a response matches the log.
pub(crate) fn check_answer(world: &mut World, id: RequestId, index: u64, outcome: &Outcome) {
    if world.checker.outcomes.get(&index) != Some(outcome) {
        world.fail(format!("request {id} got the response {outcome:?}, which differs from log entry {index}"));
    }
    if world.checker.requests.get(&id).is_some_and(|first| first != outcome) {
        world.fail(format!("request {id} got a second, different response: {outcome:?}"));
    }
}

/// Checks a process that starts: its task must not have been started before, and a slot of a leased service must
/// not have two live processes unless it starts new tasks first, whatever the managers' state says.
pub(crate) fn check_start(world: &mut World, worker: usize, task: TaskId) {
    let Some(local) = world.machines[worker].local_tasks.get(&task) else { return };
    let (service, slot) = (local.service, local.slot);
    if !world.checker.started.insert(task) {
        return world.fail(format!("w{worker} starts {task} a second time; {}", task_history(world, task)));
    }
    if let Some(problem) = deploys::check_process_count(world, service, task) {
        return world.fail(problem);
    }
    if let Some(problem) = jobs::check_start(world, task) {
        return world.fail(format!("{problem}; {}", task_history(world, task)));
    }
    let now_ms = world.now_ms;
    let running = |machine: &crate::worker::Machine| {
        let in_slot = machine.local_tasks.iter().filter(|(_, local)| (local.service, local.slot) == (service, slot));
        let in_slot =
            in_slot.filter(|(other, _)| **other == task || !world.checker.fencing.allows_both(task, **other, machine));
        in_slot.filter(|(_, local)| machine.runs(local, now_ms)).map(|(task, _)| (machine.index, *task)).collect()
    };
    let live: Vec<(usize, TaskId)> = world.machines.iter().flat_map(|machine| -> Vec<_> { running(machine) }).collect();
    if live.len() > 1 + usize::from(deploys::may_overlap(world, service)) {
        let describe =
            |(worker, task): &(usize, TaskId)| format!("{task} on w{worker} ({})", task_history(world, *task));
        let text: Vec<String> = live.iter().map(describe).collect();
        world.fail(format!("slot {service}.{slot} runs more than once: {}", text.join("; ")));
    }
}

fn task_history(world: &World, task: TaskId) -> String {
    let transitions = world.checker.transitions.iter().filter(|(_, id, ..)| *id == task);
    let lines = transitions.map(|(at_ms, _, to, cause)| match to {
        Some(to) => format!("{at_ms} {} ({})", to.as_str(), cause.as_str()),
        None => format!("{at_ms} deleted"),
    });
    lines.collect::<Vec<_>>().join(", ")
}

fn count_changes(world: &mut World, action: &Action, outcome: &Outcome, changes: &ChangeSet) {
    world.coverage.count("commands");
    match (action, outcome) {
        (Action::ReportTasks { .. }, Outcome::Done(Answer::Reported(counts))) => {
            world.coverage.add("reports without effect", u64::from(counts.stale + counts.unknown));
        }
        (Action::ConfirmLeases { .. }, Outcome::Done(Answer::Counted { applied, .. })) => {
            world.coverage.add("leases confirmed", u64::from(*applied));
        }
        (Action::RestoreServices { .. }, Outcome::Done(Answer::Counted { applied, .. })) => {
            world.coverage.add("services restored", u64::from(*applied));
        }
        (Action::StopFreeze, Outcome::Done(_)) => world.coverage.count("freezes stopped"),
        (Action::EndFreeze { .. }, Outcome::Done(_)) => world.coverage.count("freezes ended"),
        (_, Outcome::Refused(_)) => world.coverage.count("commands refused"),
        _ => {}
    }
    for change in &changes.tasks {
        match (change.from, change.to) {
            (Some(TaskState::Starting), Some(TaskState::Starting)) if change.cause == Cause::Drain => {
                let state = &world.checker.committed_state;
                let node = change.node.and_then(|id| state.node(id));
                let is_at_once = node.is_some_and(|node| leaders::is_drained_at_once(state, node));
                let is_stopped = change.desired == Desired::Stopped;
                world.coverage.add("starting tasks drained at once", u64::from(is_at_once && is_stopped));
            }
            (Some(TaskState::Lost), Some(TaskState::Running)) => world.coverage.count("tasks readopted"),
            (from, Some(TaskState::Lost)) if from != Some(TaskState::Lost) => {
                world.coverage.count("tasks lost");
                if let Some(task) = world.checker.committed_state.task(change.task) {
                    world.coverage.add("tasks awaited", u64::from(task.lease.is_awaited));
                    world.coverage.add("tasks fenced", u64::from(task.fenced));
                }
            }
            _ => {}
        }
    }
    let is_down = |state: Option<NodeState>| state == Some(NodeState::Down);
    let removed = changes.nodes.iter().filter(|change| is_down(change.from) && change.to.is_none()).count();
    world.coverage.add("node rows removed", removed as u64);
}
