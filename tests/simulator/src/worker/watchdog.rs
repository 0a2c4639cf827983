//! A machine's timer, the ends of its processes, and the watchdog, which kills leased tasks after their lease has
//! expired.

use goat_core::lease::WATCHDOG_AFTER_MS;
use goat_core::model::{OnDisconnect, TaskState};

use super::{Machine, session};
use crate::random::Random;
use crate::script::Bug;
use crate::world::{Event, World};

/// Maximum time that the watchdog takes to kill a task. With the watchdog's own delay, it is well within the leader's
/// allowance (`kill_ms`).
const KILL_MS: u64 = 500;

/// Runs the machine at `at_ms`, unless an earlier time is set.
pub(crate) fn wake_machine(world: &mut World, worker: usize, at_ms: u64) {
    if world.machines[worker].next_wake_ms > at_ms {
        world.machines[worker].next_wake_ms = at_ms.max(world.now_ms);
        world.schedule_at(at_ms, Event::Machine(worker));
    }
}

pub(crate) fn run_machine(world: &mut World, worker: usize) {
    if world.machines[worker].next_wake_ms != world.now_ms {
        // An earlier time was set later, and has been handled.
        return;
    }
    world.machines[worker].next_wake_ms = u64::MAX;
    let seed = world.random.draw() ^ worker as u64;
    let machine = &mut world.machines[worker];
    machine.random = Random::new(seed, 200);
    if !machine.is_up || machine.is_suspended {
        return;
    }
    finish_processes(world, worker);
    run_watchdog(world, worker);
    if world.machines[worker].is_responsive() {
        session::run_agent(world, worker);
    }
    let next_ms = world.machines[worker].next_ms(world.now_ms);
    if next_ms < u64::MAX {
        wake_machine(world, worker, next_ms.max(world.now_ms + 1));
    }
}

fn finish_processes(world: &mut World, worker: usize) {
    let (machine, now_ms) = (&mut world.machines[worker], world.now_ms);
    for local in machine.local_tasks.values_mut() {
        if let Some((_, state)) = local.scheduled_exit.filter(|(at_ms, _)| local.is_alive && *at_ms <= now_ms) {
            (local.is_alive, local.exit, local.scheduled_exit) = (false, Some(state), None);
        }
    }
}

fn run_watchdog(world: &mut World, worker: usize) {
    let is_disabled = world.has_bug(Bug::NoWatchdog);
    let (machine, now_ms) = (&mut world.machines[worker], world.now_ms);
    if !machine.has_watchdog && machine.watchdog_restart_ms <= now_ms && machine.is_responsive() {
        (machine.has_watchdog, machine.watchdog_restart_ms) = (true, u64::MAX);
    }
    if !machine.has_watchdog || is_disabled {
        return;
    }
    let clock_ms = machine.clock_ms(now_ms);
    let ends_ms = |on_disconnect| machine.lease_ends_ms(on_disconnect).saturating_add(WATCHDOG_AFTER_MS);
    let (leased_ms, extended_ms) = (ends_ms(OnDisconnect::Stop), ends_ms(OnDisconnect::StopIfIsolated));
    let mut killed = Vec::new();
    for (task, local) in machine.local_tasks.iter_mut().filter(|(_, local)| local.is_alive) {
        let end_ms = match local.on_disconnect {
            OnDisconnect::Keep => continue,
            OnDisconnect::Stop => leased_ms,
            OnDisconnect::StopIfIsolated => extended_ms,
        };
        let latest_ms = now_ms + KILL_MS;
        if clock_ms >= end_ms && local.scheduled_exit.is_none_or(|(at_ms, _)| at_ms > latest_ms) {
            let duration_ms = 1 + machine.random.below(KILL_MS);
            local.scheduled_exit = Some((now_ms + duration_ms, TaskState::Stopped));
            killed.push(*task);
        }
    }
    world.coverage.add("tasks killed by the watchdog", killed.len() as u64);
    killed.into_iter().for_each(|task| crate::invariants::fencing::check_lease_stop(world, worker, task));
}

impl Machine {
    /// When the next event of the machine is due.
    fn next_ms(&self, now_ms: u64) -> u64 {
        let mut next_ms = u64::MAX;
        let mut due = |at_ms: u64| next_ms = next_ms.min(at_ms);
        let is_responsive = self.is_responsive();
        if !self.has_watchdog {
            due(self.watchdog_restart_ms);
        }
        let mut has_leased_task = false;
        for local in self.local_tasks.values() {
            if local.is_alive {
                due(local.scheduled_exit.map_or(u64::MAX, |(at_ms, _)| at_ms));
                if local.on_disconnect.is_leased() {
                    has_leased_task = true;
                    let end_ms = self.real_ms(self.lease_ends_ms(local.on_disconnect));
                    let watchdog_ms = self.real_ms(self.lease_ends_ms(local.on_disconnect) + WATCHDOG_AFTER_MS);
                    // The agent checks its clock at intervals, so it notices the end of a lease late.
                    due(if end_ms + 60 > now_ms && is_responsive { end_ms + 60 } else { u64::MAX });
                    due(if watchdog_ms > now_ms { watchdog_ms } else { u64::MAX });
                }
            }
            if let Some(tracked) =
                local.tracked.as_ref().filter(|tracked| is_responsive && !tracked.state.is_terminal())
            {
                due(tracked.next_ms);
            }
        }
        if let Some(agent) = self.agent.as_ref().filter(|_| is_responsive) {
            due(agent.next_ms(self, has_leased_task, now_ms));
        }
        next_ms
    }
}
