//! The state that the cluster must reach after the last fault: every acknowledged service runs as requested, no process
//! is left over, and all managers have the same state.

use std::collections::BTreeSet;

use goat_core::check::check_state;
use goat_core::model::transfer::TransferKind;
use goat_core::model::volume::has_slot_volumes;
use goat_core::model::{Cause, Desired, Mode, RestartCondition, Task, TaskId, TaskState, UpdateState};
use goat_core::orchestrator::Planner;
use goat_core::state::{Service, State};
use goat_core::volumes::transfers::blocker;

use crate::leader::planner;
use crate::world::World;

/// Minimum time without a command before the cluster counts as recovered.
const QUIET_MS: u64 = 1_200;
/// Longer than the restart delays of simulated services, and shorter than the delay after a missing image.
const LONG_WAIT_MS: u64 = 20_000;

/// The first reason why the cluster has not recovered yet; `None` if it has.
pub(crate) fn recovery_blocker(world: &World) -> Option<String> {
    let state = world.committed_state();
    let leader = world.raft.leader;
    if world.managers[leader].leadership.is_none() {
        return Some("no manager leads".into());
    }
    // Checked first, because managers cannot catch up while commands are committed.
    if world.checker.last_commit_ms + QUIET_MS > world.now_ms || planner::is_planning(world) {
        let last = world.raft.log.last().map(|entry| format!("{:?}", entry.command.action));
        return Some(format!("commands are still committed, the last one is {}", last.unwrap_or_default()));
    }
    if let Some(behind) =
        world.managers.iter().position(|replica| replica.is_up && replica.applied < world.raft.log.len())
    {
        return Some(format!("m{behind} has not applied all entries"));
    }
    let members: Vec<String> = state.managers().filter(|row| row.is_member()).map(|row| row.name.clone()).collect();
    if members.len() != world.raft.voters.len() + world.raft.learners.len() {
        return Some(format!(
            "the managers are {members:?}, but the members {:?} {:?}",
            world.raft.voters, world.raft.learners
        ));
    }
    state
        .services()
        .find_map(|service| service_blocker(world, state, service))
        .or_else(|| state.active_transfers().find(|row| blocker(state, row).is_none()).map(|row| format!("{row:?}")))
        .or_else(|| leftover_process(world))
        .or_else(|| super::fencing::unconfirmed_task(world))
}

/// Whether a backup may wait for a replica that has a volume of its own, and no node.
pub(crate) fn has_backup_next_to_unplaced_replica(state: &State) -> bool {
    let backups = state.active_transfers().filter(|row| row.work.kind() == TransferKind::Backup);
    let mut services =
        backups.flat_map(|row| state.tasks_stopped_by(row)).filter_map(|task| state.service(task.service));
    services.any(|service| {
        has_slot_volumes(&service.spec)
            && state.tasks_of_service(service.id).any(|task| task.state == TaskState::Pending)
    })
}

fn service_blocker(world: &World, state: &State, service: &Service) -> Option<String> {
    let name = &service.spec.name;
    let required: BTreeSet<u32> = state.required_slots(service, 1).collect();
    // An update continues only when all tasks run, so missing capacity blocks it.
    let lacks_capacity = state.tasks_of_service(service.id).any(|task| task.state == TaskState::Pending);
    if service.removed {
        return Some(format!("{name} was removed but still exists"));
    }
    if service.spec.job.is_some() {
        return job_blocker(world, state, service);
    }
    let mut slots: Vec<u32> = state.slots(service.id).map(|(slot, _)| slot).collect();
    if service.spec.mode == Mode::Global {
        // The slots of nodes that are down or draining keep their ended tasks.
        let is_live = |slot: &u32| {
            state.slot(service.id, *slot).iter().any(|id| state.task(*id).is_some_and(|task| !task.state.is_terminal()))
        };
        slots.retain(|slot| required.contains(slot) || is_live(slot));
    }
    // After a scale-down, a task in a higher slot may replace an empty lower one.
    if slots.len() != required.len() {
        return Some(format!("{name} has the slots {slots:?} instead of {required:?}"));
    }
    let blocked_slot = slots.iter().find_map(|slot| slot_blocker(world, state, service, *slot));
    let has_given_up = |slot: &u32| {
        let newest = state.slot(service.id, *slot).last().and_then(|id| state.task(*id));
        let is_last = |task: &Task| task.handover.is_none() || has_no_restart(state, task);
        // The newest task may be a cancelled successor.
        let mut tasks = newest.into_iter().chain(state.incumbent(service.id, *slot));
        tasks.any(|task| task.state == TaskState::Failed && is_last(task))
    };
    let is_paused = state.revisions(service.id).last().is_some_and(|current| current.state == UpdateState::Paused);
    let is_blocked = lacks_capacity || is_paused || slots.iter().any(has_given_up);
    let is_stuck = state.is_updating(service.id) && !is_blocked;
    blocked_slot.or_else(|| is_stuck.then(|| format!("{name} is being updated: {}", describe_update(state, service))))
}

fn describe_update(state: &State, service: &Service) -> String {
    let revisions = state.revisions(service.id).iter().map(|revision| (revision.spec_version.0, revision.state));
    let describe = |task: &Task| {
        let Task { slot, attempt, spec_version, desired, handover, reason, .. } = task;
        format!("{slot}#{attempt} of {spec_version} {:?} {desired:?} {handover:?} {reason:?}", task.state)
    };
    let tasks = state.tasks_of_service(service.id).map(describe);
    format!("revisions {:?}, tasks {:?}", Vec::from_iter(revisions), Vec::from_iter(tasks))
}

/// A job has tasks exactly while a run is in progress, and they run.
fn job_blocker(world: &World, state: &State, service: &Service) -> Option<String> {
    let is_live = |ids: &[TaskId]| ids.iter().any(|id| state.task(*id).is_some_and(|task| !task.state.is_terminal()));
    let live: Vec<u32> = state.slots(service.id).filter(|(_, ids)| is_live(ids)).map(|(slot, _)| slot).collect();
    let run = state.active_run(service.id).map(|run| run.number);
    if run.is_none() != live.is_empty() {
        return Some(format!("{} has run {run:?} in progress, and tasks in the slots {live:?}", service.spec.name));
    }
    live.iter().find_map(|slot| slot_blocker(world, state, service, *slot))
}

fn slot_blocker(world: &World, state: &State, service: &Service, slot: u32) -> Option<String> {
    let task = state.incumbent(service.id, slot);
    let blocker = || {
        let summary = task.map(|task| (task.id, task.state, task.desired, task.reason.clone(), task.error.clone()));
        Some(format!("{}.{slot} is {summary:?}", service.spec.name))
    };
    let Some(task) = task else { return blocker() };
    let restart = &state.spec_of(task)?.restart;
    let is_left_stopped = restart.condition == RestartCondition::UnlessStopped && task.stop_cause == Some(Cause::User);
    let is_settled = match task.state {
        ended if ended.is_terminal() && is_left_stopped => true,
        TaskState::Running => {
            let machines: Vec<_> =
                world.machines.iter().filter(|machine| machine.local_tasks.contains_key(&task.id)).collect();
            let is_running = machines.len() == 1 && machines[0].runs(&machines[0].local_tasks[&task.id], world.now_ms);
            task.desired == Desired::Running && is_running
        }
        TaskState::Complete => {
            matches!(restart.condition, RestartCondition::OnFailure | RestartCondition::No)
        }
        TaskState::Failed => has_no_restart(state, task),
        // No node fits, and the task has the reason; or its image was missing, and the next attempt is far away.
        TaskState::Pending => {
            task.error.is_some()
                || task.not_before_ms > task.created_at_ms + LONG_WAIT_MS
                || state.successor_of(task).is_some_and(Task::holds_resources)
        }
        _ => false,
    };
    if is_settled { None } else { blocker() }
}

/// Whether the restart policy has given up after this task.
fn has_no_restart(state: &State, task: &Task) -> bool {
    state.service(task.service).map(|service| &service.spec.restart).is_some_and(|restart| {
        restart.condition == RestartCondition::No || restart.max_attempts.is_some_and(|max| task.failures >= max)
    })
}

/// A live process whose task has ended, is not wanted, or is unknown to the managers.
fn leftover_process(world: &World) -> Option<String> {
    let state = world.committed_state();
    for machine in &world.machines {
        for (task, local) in machine.local_tasks.iter().filter(|(_, local)| local.is_alive) {
            let row = state.task(*task).filter(|row| !row.state.is_terminal() && row.desired == Desired::Running);
            if row.is_none() {
                return Some(format!("w{} runs {task} of {}.{}", machine.index, local.service, local.slot));
            }
        }
    }
    None
}

/// Checks the state of the recovered cluster: no invariant is violated, all managers agree, also when loaded from
/// their rows, and a new leader has nothing to do.
pub(crate) fn check_final_state(world: &mut World) {
    let problems = check_state(world.committed_state());
    if let Some(problem) = problems.first() {
        return world.fail(format!("after the recovery: {problem}"));
    }
    let hash = world.committed_state().hash();
    for manager in 0..world.managers.len() {
        let replica = &world.managers[manager];
        if !replica.is_up {
            continue;
        }
        let reloaded = replica.load_rows().map(|state| (state.hash(), check_state(&state)));
        let state_hash = replica.state.hash();
        match reloaded {
            _ if state_hash != hash => {
                return world.fail(format!("m{manager} has a state that differs from the log"));
            }
            Ok((reloaded_hash, problems)) if reloaded_hash == hash && problems.is_empty() => {}
            Ok((_, problems)) => return world.fail(format!("m{manager} has rows with another state: {problems:?}")),
            Err(error) => return world.fail(format!("m{manager}'s rows cannot be loaded: {error}")),
        }
    }
    let wall_ms = world.managers[world.raft.leader].wall_ms(world.now_ms);
    let state = world.committed_state();
    let policy =
        goat_core::orchestrator::Policy { history_per_slot: world.script.parameters.history, ..Default::default() };
    let plan = Planner::new(state, policy).plan(state, wall_ms, 7);
    if !plan.is_empty() {
        let text = format!("a new leader would still have work: {plan}");
        world.fail(text);
    }
    let lost = world.checker.acknowledged.iter().find(|id| !world.checker.requests.contains_key(id)).copied();
    if let Some(id) = lost {
        world.fail(format!("request {id} was acknowledged but is not in the log"));
    }
}
