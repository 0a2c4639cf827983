//! Planning changes of Raft's membership until it matches the managers' rows. Each change is safe even if the next one
//! never happens.
//!
//! ```text
//! joined ─► learner ─ caught up ─► voter ─ demoted ─► learner
//!              └───────────────────── removed ──────────┴────► no member
//! ```
//! The leader makes these changes. Raft requires that one change is complete before the next begins.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::{Manager, ManagerRole};

/// Raft's membership and the state of its members, as the leader knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftMembers {
    pub leader: u64,
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    /// Whether a change is half complete (joint consensus). Both sets of voters must then agree to every entry.
    pub is_joint: bool,
    /// Members that respond, including the leader.
    pub reachable: BTreeSet<u64>,
    /// Members that have nearly the whole log, including the leader.
    pub caught_up: BTreeSet<u64>,
    /// The members' addresses in Raft's membership.
    pub addresses: BTreeMap<u64, String>,
}

/// A change of the membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipChange {
    /// Complete a change that another leader began.
    LeaveJoint,
    /// Set the member's address to the one in its row.
    UpdateAddress(u64),
    /// Add a member as a learner.
    AddLearner(u64),
    /// Make a learner a voter.
    Promote(u64),
    /// Make a voter a learner.
    Demote(u64),
    /// Remove a member.
    Remove(u64),
    /// Transfer leadership to this member. A leader that will lose its vote leaves that change to its successor.
    TransferLeadership(u64),
}

/// Returns the next change, or `None` if the membership matches the rows or a member is not ready for its change yet.
pub fn next_change<'a>(managers: impl Iterator<Item = &'a Manager>, members: &RaftMembers) -> Option<MembershipChange> {
    if members.is_joint {
        return Some(MembershipChange::LeaveJoint);
    }
    let managers: Vec<_> = managers.collect();
    let role = |id: &u64| managers.iter().find(|manager| manager.id == *id).map(|manager| manager.role);
    let is_removed = |id: &u64| role(id) == Some(ManagerRole::Removed);
    let is_unwanted = |id: &u64| matches!(role(id), Some(ManagerRole::Learner | ManagerRole::Removed));
    let leaving = |id: u64| if is_removed(&id) { MembershipChange::Remove(id) } else { MembershipChange::Demote(id) };

    let has_moved = |manager: &&&Manager| {
        manager.is_member() && members.addresses.get(&manager.id).is_some_and(|known| *known != manager.address)
    };
    if let Some(moved) = managers.iter().find(has_moved) {
        return Some(MembershipChange::UpdateAddress(moved.id));
    }
    if let Some(learner) = members.learners.iter().find(|id| is_removed(id)) {
        return Some(MembershipChange::Remove(*learner));
    }
    // Unreachable voters are removed first: without them, the majority of the others is safer.
    let mut unwanted = members.voters.iter().copied().filter(is_unwanted);
    if let Some(dead) = unwanted.clone().find(|id| !members.reachable.contains(id)) {
        return Some(leaving(dead));
    }
    let is_known = |id: &u64| members.voters.contains(id) || members.learners.contains(id);
    if let Some(new) = managers.iter().find(|manager| manager.is_member() && !is_known(&manager.id)) {
        return Some(MembershipChange::AddLearner(new.id));
    }
    let is_fit = |id: &u64| members.reachable.contains(id) && members.caught_up.contains(id);
    if let Some(ready) = members.learners.iter().find(|id| role(id) == Some(ManagerRole::Voter) && is_fit(id)) {
        return Some(MembershipChange::Promote(*ready));
    }
    if let Some(other) = unwanted.clone().find(|id| *id != members.leader) {
        return Some(leaving(other));
    }
    unwanted.find(|id| *id == members.leader)?;
    let successor = members.voters.iter().find(|id| **id != members.leader && !is_unwanted(id) && is_fit(id))?;
    Some(MembershipChange::TransferLeadership(*successor))
}

/// Returns advice for operators on the number of voters, if it should be changed.
pub fn operator_advice(voters: usize) -> Option<String> {
    match voters {
        0 | 1 => Some("the only manager: if it is lost, so is the cluster; add two more".into()),
        even if even % 2 == 0 => Some(format!(
            "{even} voting managers survive the loss of {}, just as {} would: add one, or demote one",
            (even - 1) / 2,
            even - 1
        )),
        _ => None,
    }
}

/// Whether `reachable` of `voters` form a quorum.
pub const fn is_quorum(reachable: usize, voters: usize) -> bool {
    reachable > voters / 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Version;

    fn manager(id: u64, role: ManagerRole) -> Manager {
        Manager { id, name: format!("m{id}"), address: format!("h:{id}"), role, joined_at_ms: 0, version: Version(0) }
    }

    fn members(leader: u64, voters: &[u64], learners: &[u64]) -> RaftMembers {
        let all: BTreeSet<u64> = voters.iter().chain(learners).copied().collect();
        RaftMembers {
            leader,
            voters: voters.iter().copied().collect(),
            learners: learners.iter().copied().collect(),
            is_joint: false,
            reachable: all.clone(),
            addresses: all.iter().map(|id| (*id, format!("h:{id}"))).collect(),
            caught_up: all,
        }
    }

    fn apply_change(members: &mut RaftMembers, step: MembershipChange) {
        match step {
            MembershipChange::LeaveJoint => members.is_joint = false,
            MembershipChange::UpdateAddress(id) => drop(members.addresses.insert(id, "elsewhere:1".into())),
            MembershipChange::AddLearner(id) => drop(members.learners.insert(id)),
            MembershipChange::Promote(id) => {
                members.learners.remove(&id);
                members.voters.insert(id);
            }
            MembershipChange::Demote(id) => {
                members.voters.remove(&id);
                members.learners.insert(id);
            }
            MembershipChange::Remove(id) => {
                members.voters.remove(&id);
                members.learners.remove(&id);
            }
            MembershipChange::TransferLeadership(id) => members.leader = id,
        }
        members.reachable.extend(members.learners.clone());
        members.caught_up.extend(members.learners.clone());
    }

    fn apply_all_changes(managers: &[Manager], mut members: RaftMembers) -> (RaftMembers, Vec<MembershipChange>) {
        let mut steps = Vec::new();
        while let Some(step) = next_change(managers.iter(), &members) {
            assert!(steps.len() < 20, "no end: {steps:?}");
            apply_change(&mut members, step);
            steps.push(step);
        }
        (members, steps)
    }

    #[test]
    fn a_new_manager_is_a_learner_before_it_votes() {
        let managers = [manager(1, ManagerRole::Voter), manager(2, ManagerRole::Voter)];
        let mut behind = members(1, &[1], &[2]);
        behind.caught_up.remove(&2);
        assert_eq!(next_change(managers.iter(), &behind), None);
        let (_, steps) = apply_all_changes(&managers, members(1, &[1], &[]));
        assert_eq!(steps, [MembershipChange::AddLearner(2), MembershipChange::Promote(2)]);
    }

    #[test]
    fn a_removed_leader_transfers_leadership_first() {
        let managers =
            [manager(1, ManagerRole::Removed), manager(2, ManagerRole::Voter), manager(3, ManagerRole::Voter)];
        let mut before = members(1, &[1, 2, 3], &[]);
        before.reachable.remove(&2);
        let (after, steps) = apply_all_changes(&managers, before);
        assert_eq!(steps, [MembershipChange::TransferLeadership(3), MembershipChange::Remove(1)]);
        assert_eq!(after.voters, BTreeSet::from([2, 3]));
    }

    #[test]
    fn unreachable_voters_are_removed_first_and_reachable_ones_after_new_ones_vote() {
        let roles = [ManagerRole::Voter, ManagerRole::Removed, ManagerRole::Removed, ManagerRole::Voter];
        let managers: Vec<_> = (1..).zip(roles).map(|(id, role)| manager(id, role)).collect();
        let mut before = members(1, &[1, 2, 3], &[]);
        before.reachable.remove(&3);
        let (after, steps) = apply_all_changes(&managers, before);
        assert_eq!(
            steps,
            [
                MembershipChange::Remove(3),
                MembershipChange::AddLearner(4),
                MembershipChange::Promote(4),
                MembershipChange::Remove(2)
            ]
        );
        assert_eq!(after.voters, BTreeSet::from([1, 4]));
    }

    #[test]
    fn a_leader_without_a_ready_successor_keeps_its_vote() {
        let managers = [manager(1, ManagerRole::Learner), manager(2, ManagerRole::Voter)];
        let mut alone = members(1, &[1, 2], &[]);
        alone.caught_up.remove(&2);
        assert_eq!(next_change(managers.iter(), &alone), None);
    }

    #[test]
    fn a_half_complete_change_is_completed_first() {
        let managers = [manager(1, ManagerRole::Voter), manager(2, ManagerRole::Removed)];
        let joint = RaftMembers { is_joint: true, ..members(1, &[1, 2], &[]) };
        assert_eq!(next_change(managers.iter(), &joint), Some(MembershipChange::LeaveJoint));
    }

    #[test]
    fn a_changed_address_is_updated_first() {
        let mut managers = [manager(1, ManagerRole::Voter), manager(2, ManagerRole::Voter)];
        managers[1].address = "elsewhere:1".into();
        let mut before = members(1, &[1, 2], &[]);
        before.reachable.remove(&2);
        let (_, steps) = apply_all_changes(&managers, before);
        assert_eq!(steps, [MembershipChange::UpdateAddress(2)]);
    }

    #[test]
    fn a_voter_without_a_row_is_kept() {
        assert_eq!(next_change([].iter(), &members(1, &[1, 2, 3], &[])), None);
    }
}
