//! Managers' rows: ids are never reused, and the last voter stays.

use goat_core::model::ManagerRole;
use goat_core::state::command::{Action, Refusal};

use crate::support::{Leader, reloaded};

fn add(name: &str) -> Action {
    Action::AddManager { name: name.into(), address: format!("{name}.example:7700") }
}

fn set(id: u64, standing: ManagerRole) -> Action {
    Action::SetManager { id, role: standing }
}

fn three() -> Leader {
    let mut leader = Leader::new();
    for name in ["m1", "m2", "m3"] {
        leader.done(add(name));
    }
    leader
}

fn numbers(leader: &Leader) -> Vec<u64> {
    leader.state.managers().filter(|manager| manager.is_member()).map(|manager| manager.id).collect()
}

#[test]
fn a_manager_id_is_never_reused() {
    let mut leader = three();
    leader.done(set(3, ManagerRole::Removed));
    leader.done(add("m3"));
    assert_eq!(numbers(&leader), [1, 2, 4]);
    assert!(leader.state.is_removed_manager(3));
    // Ids are not reused even after the first removed managers were deleted.
    for round in 0..1_100 {
        leader.done(set(4 + round, ManagerRole::Removed));
        leader.done(add("m3"));
    }
    assert_eq!(numbers(&leader), [1, 2, 1_104]);
    assert_eq!(leader.state.managers().count(), 1_003);
    assert!(leader.state.manager(3).is_none(), "it was removed before a thousand others");
}

#[test]
fn manager_names_and_addresses_are_unique() {
    let mut leader = three();
    assert!(matches!(leader.refused(add("m1")), Refusal::ManagerNameTaken { id: 1, .. }));
    let same_address = Action::AddManager { name: "m4".into(), address: "m1.example:7700".into() };
    assert!(matches!(leader.refused(same_address), Refusal::ManagerAddressTaken { .. }));
    for address in ["", "host", ":1", "host:0", "host:70000", "http://host:1", "a b:1"] {
        let refused = leader.refused(Action::AddManager { name: "m4".into(), address: address.into() });
        assert!(matches!(refused, Refusal::Invalid { .. }), "{address}: {refused}");
    }
}

#[test]
fn a_manager_can_only_move_to_an_unused_address() {
    let mut leader = three();
    let to = |id, address: &str| Action::SetManagerAddress { id, address: address.into() };
    leader.done(to(2, "elsewhere:7700"));
    assert_eq!(leader.state.manager(2).expect("it is there").address, "elsewhere:7700");
    assert!(matches!(leader.refused(to(1, "elsewhere:7700")), Refusal::ManagerAddressTaken { .. }));
    assert!(matches!(leader.refused(to(1, "elsewhere")), Refusal::Invalid { .. }));
    assert!(matches!(leader.refused(to(9, "ninth:7700")), Refusal::NoSuchManager { id: 9 }));
    leader.done(set(3, ManagerRole::Removed));
    assert!(matches!(leader.refused(to(3, "third:7700")), Refusal::ManagerRemoved { .. }));
    leader.done(to(1, "m3.example:7700"));
}

#[test]
fn the_last_voter_cannot_be_removed_or_demoted() {
    let mut leader = three();
    leader.done(set(1, ManagerRole::Learner));
    leader.done(set(2, ManagerRole::Removed));
    for standing in [ManagerRole::Learner, ManagerRole::Removed] {
        assert!(matches!(leader.refused(set(3, standing)), Refusal::LastManager { .. }));
    }
    leader.done(set(1, ManagerRole::Voter));
    leader.done(set(3, ManagerRole::Removed));
    assert_eq!(numbers(&leader), [1]);
}

#[test]
fn a_removed_manager_cannot_return_and_removing_it_is_idempotent() {
    let mut leader = three();
    leader.done(set(3, ManagerRole::Removed));
    leader.done(set(3, ManagerRole::Removed));
    assert!(matches!(leader.refused(set(3, ManagerRole::Voter)), Refusal::ManagerRemoved { .. }));
    assert!(matches!(leader.refused(set(9, ManagerRole::Voter)), Refusal::NoSuchManager { id: 9 }));
}

fn recover(survivor: u64, skipped: u64) -> Action {
    Action::Recover { survivor, address: Some("new.example:1".into()), skip_versions: skipped }
}

#[test]
fn a_recovered_manager_skips_everything_that_lost_ones_may_have_assigned() {
    let mut leader = three();
    leader.done(set(1, ManagerRole::Learner));
    let before = leader.state.newest_version();
    leader.done(recover(1, 1_000));
    assert_eq!(numbers(&leader), [1]);
    let own = leader.state.manager(1).expect("it is left");
    assert_eq!((own.role, own.address.as_str()), (ManagerRole::Voter, "new.example:1"));
    assert_eq!(own.version.0, before.0 + 1 + 1_000);
    // Known managers, and managers that the lost ones may have added.
    for lost in [2, 3, 4, 102] {
        assert!(leader.state.is_removed_manager(lost), "{lost}");
    }
    assert!(!leader.state.is_removed_manager(103));
    leader.done(add("m2"));
    assert_eq!(numbers(&leader), [1, 103]);
    assert_eq!(leader.state.newest_version().0, before.0 + 2 + 1_000);

    assert_eq!(reloaded(&leader.state).newest_version(), leader.state.newest_version());
}

#[test]
fn a_removed_or_unknown_manager_cannot_recover_the_cluster() {
    let mut leader = three();
    leader.done(set(3, ManagerRole::Removed));
    assert!(matches!(leader.refused(recover(3, 1)), Refusal::ManagerRemoved { .. }));
    assert!(matches!(leader.refused(recover(9, 1)), Refusal::NoSuchManager { id: 9 }));
    let invalid = Action::Recover { survivor: 1, address: Some("nowhere".into()), skip_versions: 1 };
    assert!(matches!(leader.refused(invalid), Refusal::Invalid { .. }));
    assert_eq!(numbers(&leader), [1, 2]);
    // An extreme value must not cause a panic.
    leader.done(recover(1, u64::MAX));
}

#[test]
fn managers_are_restored_from_rows() {
    let mut leader = three();
    leader.done(set(2, ManagerRole::Removed));
    let read = reloaded(&leader.state);
    assert_eq!(read.hash(), leader.state.hash());
    assert_eq!(read.managers().collect::<Vec<_>>(), leader.state.managers().collect::<Vec<_>>());
}
