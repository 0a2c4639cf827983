//! Changes Raft's membership to match the managers' rows, one step at a time, and advances the rotation of the
//! authority and the moves of volumes.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::membership::{MembershipChange, RaftMembers, next_change};
use goat_core::state::Rotation;
use goat_core::state::command::Action;

use crate::faults::MAX_MANAGERS;
use crate::world::{LeaderEvent, Purpose, World, elections, log, manager};

const INTERVAL_MS: u64 = 400;

/// The index of the manager with this name.
fn manager_with_name(name: &str) -> Option<usize> {
    name.strip_prefix('m')?.parse().ok().filter(|index| *index < MAX_MANAGERS)
}

/// The index of the manager with this row. A joining manager gets a new row id, but may reuse a name.
fn manager_with_id(world: &World, manager: usize, id: u64) -> Option<usize> {
    manager_with_name(&world.managers[manager].state.manager(id)?.name)
}

pub(crate) fn update_membership(world: &mut World, manager: usize) {
    let Some(term) = world.managers[manager].led_term() else { return };
    world.schedule_for_leader(manager, INTERVAL_MS, LeaderEvent::Membership);
    if (world.raft.leader, world.raft.term) != (manager, term) || !world.has_quorum(manager) {
        return;
    }
    super::transfers::follow_orders(world, manager, term);
    let Some(members) = raft_members(world, manager) else { return };
    if let Some(change) = next_change(world.managers[manager].state.managers(), &members) {
        apply_membership_change(world, manager, change);
    }
    advance_rotation(world, manager, term);
}

/// Raft's members by row id. `None` if a row is missing, because the state is outdated.
fn raft_members(world: &World, manager: usize) -> Option<RaftMembers> {
    let state = &world.managers[manager].state;
    // The newest row with each name; older ones belong to removed managers.
    let mut newest = [None::<u64>; MAX_MANAGERS];
    for row in state.managers() {
        if let Some(index) = manager_with_name(&row.name) {
            newest[index] = newest[index].max(Some(row.id));
        }
    }
    let row_id = |index: usize| newest[index];
    let row_ids =
        |members: &BTreeSet<usize>| members.iter().map(|index| row_id(*index)).collect::<Option<BTreeSet<u64>>>();
    let members = world.raft.voters.iter().chain(&world.raft.learners).copied();
    let reached = members.filter(|index| world.reaches(manager, *index));
    let is_caught_up = |index: &usize| world.raft.log.len() - world.managers[*index].applied < 20;
    Some(RaftMembers {
        leader: row_id(manager)?,
        voters: row_ids(&world.raft.voters)?,
        learners: row_ids(&world.raft.learners)?,
        is_joint: false,
        reachable: reached.clone().map(row_id).collect::<Option<_>>()?,
        caught_up: reached.filter(is_caught_up).map(row_id).collect::<Option<_>>()?,
        // Addresses never change in the simulation.
        addresses: BTreeMap::new(),
    })
}

fn apply_membership_change(world: &mut World, manager: usize, change: MembershipChange) {
    let find_manager = |id| manager_with_id(world, manager, id);
    match change {
        MembershipChange::LeaveJoint | MembershipChange::UpdateAddress(_) => {}
        MembershipChange::AddLearner(id) => {
            if let Some(index) = find_manager(id) {
                world.raft.learners.insert(index);
                world.coverage.count("managers added");
                manager::start_joining_manager(world, index, manager);
            }
        }
        MembershipChange::Promote(id) => {
            if let Some(index) = find_manager(id) {
                world.raft.learners.remove(&index);
                world.raft.voters.insert(index);
            }
        }
        MembershipChange::Demote(id) => {
            if let Some(index) = find_manager(id) {
                world.raft.voters.remove(&index);
                world.raft.learners.insert(index);
            }
        }
        MembershipChange::Remove(id) => {
            if let Some(index) = find_manager(id) {
                world.raft.voters.remove(&index);
                world.raft.learners.remove(&index);
                world.coverage.count("managers removed");
                manager::remove_manager(world, index);
            }
        }
        MembershipChange::TransferLeadership(id) => {
            if let Some(index) = find_manager(id).filter(|index| world.has_quorum(*index)) {
                elections::elect(world, index);
            }
        }
    }
    elections::update_raft(world);
}

fn advance_rotation(world: &mut World, manager: usize, term: u64) {
    let Some(security) = world.managers[manager].state.security() else { return };
    let (rotation, seen_version) = (security.rotation(), security.version);
    if rotation == Rotation::None || !world.random.once_in(8) {
        return;
    }
    if rotation == Rotation::Signing {
        world.coverage.count("authority rotations finished");
    }
    log::propose_action(world, manager, term, Action::AdvanceRotation { seen_version }, Purpose::Unwatched);
}
