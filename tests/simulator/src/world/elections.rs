//! Elections. A term has one leader; the previous leader continues until it learns of the new term.

use super::{Event, World, log};
use crate::faults::Host;
use crate::wire::ManagerMessage;

/// Reacts to a change of managers or of the links between them.
pub(crate) fn update_raft(world: &mut World) {
    if log::is_led(world) {
        world.schedule_in(1, Event::Commit);
    } else if !world.raft.is_election_due {
        world.raft.is_election_due = true;
        let wait_ms = 150 + world.raft.random.below(900);
        world.schedule_in(wait_ms, Event::Election);
    }
    notify_managers(world);
}

pub(super) fn hold_election(world: &mut World) {
    world.raft.is_election_due = false;
    if log::is_led(world) {
        return;
    }
    let electable: Vec<usize> = world.raft.voters.iter().copied().filter(|voter| world.has_quorum(*voter)).collect();
    // If no manager has a quorum, the next change of a manager or link schedules another election.
    if !electable.is_empty() {
        let winner = world.raft.random.pick(&electable);
        elect(world, winner);
    }
}

pub(crate) fn elect(world: &mut World, winner: usize) {
    let pending = std::mem::take(&mut world.raft.pending);
    if world.raft.term > 0 {
        world.coverage.count("elections");
        let survivors = world.raft.random.below(pending.len() as u64 + 1) as usize;
        world.coverage.add("proposals committed by the next leader", survivors as u64);
        for survivor in pending.into_iter().take(survivors) {
            log::append(world, survivor);
        }
    }
    let before = world.raft.leader;
    let raft = &mut world.raft;
    // A new leader's first entry is blank.
    (raft.term, raft.leader, raft.is_leaderless, raft.last_index) = (raft.term + 1, winner, false, raft.last_index + 1);
    let (term, wait_ms) = (raft.term, 1 + raft.random.below(40));
    world.schedule_in(wait_ms, Event::BecomeLeader { manager: winner, term });
    notify_managers(world);
    if before != winner && world.managers[before].leadership.is_some() {
        world.coverage.count("deposed leaders that continued");
    }
}

fn notify_managers(world: &mut World) {
    for manager in 0..world.managers.len() {
        log::schedule_apply(world, manager);
        schedule_leader_notice(world, manager);
    }
}

/// A manager that the new leader can reach learns of it soon.
fn schedule_leader_notice(world: &mut World, manager: usize) {
    let (leader, term) = (world.raft.leader, world.raft.term);
    let replica = &world.managers[manager];
    let is_new_term = replica.known_leader.is_none_or(|(_, known_term)| known_term < term);
    let is_reached =
        world.managers[leader].is_responsive() && world.network.is_open(Host::Manager(leader), Host::Manager(manager));
    if replica.is_up && is_new_term && is_reached && world.raft.is_member(manager) {
        let wait_ms = 5 + world.raft.random.below(300);
        world.schedule_in(wait_ms, Event::LearnLeader { manager, term });
    }
}

/// A manager learns of a new term.
pub(super) fn learn_leader(world: &mut World, manager: usize, term: u64) {
    let leader = world.raft.leader;
    let is_reached = world.network.is_open(Host::Manager(leader), Host::Manager(manager));
    let replica = &mut world.managers[manager];
    if !replica.is_responsive() || !is_reached || term != world.raft.term {
        // Scheduled again with the next change of a manager or link.
        return;
    }
    replica.known_leader = Some((leader, term));
    if replica.leadership.as_ref().is_some_and(|leadership| leadership.term < term) {
        step_down(world, manager);
    }
}

pub(crate) fn step_down(world: &mut World, manager: usize) {
    let Some(leadership) = world.managers[manager].leadership.take() else { return };
    for connection in leadership.connections() {
        world.send_to_worker(connection, leadership.term, ManagerMessage::Redirect(leader_known_to(world, manager)));
        world.connections.close_manager_end(connection);
    }
    world.waiters.retain(|_, waiter| (waiter.manager, waiter.term) != (manager, leadership.term));
}

/// The leader that a manager knows, unless it is the manager itself.
pub(crate) fn leader_known_to(world: &World, manager: usize) -> Option<usize> {
    world.managers[manager].known_leader.map(|(leader, _)| leader).filter(|leader| *leader != manager)
}
