//! Removed nodes are refused as long as their certificates may be valid.

use goat_core::model::{Availability, JoinRole, NodeId, Version};
use goat_core::state::command::{Action, Command, Outcome, Refusal};
use goat_core::state::{LogPosition, MAX_REVOKED_NODES, Rotation, State};

use crate::security::{advance, authority, initialized, secret, secrets, security};
use crate::support::{HOUR_MS, Leader, Registration, roomy};

const YEAR_MS: u64 = 365 * 24 * 3_600_000;

fn remove(leader: &mut Leader, number: u64) -> NodeId {
    let node = leader.node(number, roomy());
    leader.lose(node);
    leader.done(Action::RemoveNode { node });
    node
}

fn registers(node: NodeId) -> Action {
    Registration::named(node, "w1").action()
}

#[test]
fn a_removed_node_stays_revoked_regardless_of_clocks() {
    let mut leader = initialized();
    let node = remove(&mut leader, 1);
    assert!(leader.state.is_revoked(node) && leader.reload().is_revoked(node));
    let refused = leader.refused(registers(node));
    assert!(matches!(refused, Refusal::NodeRemoved { id } if id == node), "{refused}");
    // One request comes from a manager whose clock is years ahead.
    let now_ms = leader.now_ms + 3 * YEAR_MS;
    let request = Action::RotateJoinSecret { role: JoinRole::Worker, secret: secret("new") };
    leader.command(&Command { now_ms, request: None, action: request });
    let other = remove(&mut leader, 2);
    assert!(leader.state.is_revoked(node) && leader.state.is_revoked(other));
    leader.refused(registers(node));
}

#[test]
fn a_rotation_deletes_revocations_from_before_the_new_signer() {
    let mut leader = initialized();
    let before = remove(&mut leader, 1);
    leader.advance_clock(HOUR_MS);
    leader.done(Action::AnnounceAuthority { authority: authority("two") });
    let announced = remove(&mut leader, 2);
    advance(&mut leader);
    let signing = remove(&mut leader, 3);
    assert!([before, announced, signing].into_iter().all(|node| leader.state.is_revoked(node)));
    leader.advance_clock(HOUR_MS - 1);
    advance(&mut leader);
    assert_eq!(security(&leader).rotation(), Rotation::None);
    let revoked = |state: &State| [before, announced, signing].map(|node| state.is_revoked(node));
    // A manager that was stopped may still propose the registration of a node that was removed recently.
    assert_eq!(revoked(&leader.state), [false, true, true]);
    leader.advance_clock(1);
    leader.done(Action::AnnounceAuthority { authority: authority("three") });
    advance(&mut leader);
    advance(&mut leader);
    assert_eq!(revoked(&leader.state), [false, false, false]);
    assert_eq!(revoked(&leader.reload()), [false, false, false]);
}

#[test]
fn the_first_format_deletes_revocations_after_four_months() {
    let mut leader = Leader::of_the_first_format();
    leader.done(Action::InitSecurity { authority: authority("one"), secrets: secrets() });
    let node = remove(&mut leader, 1);
    leader.advance_clock(121 * 24 * 3_600_000);
    let other = remove(&mut leader, 2);
    assert!(!leader.state.is_revoked(node) && leader.state.is_revoked(other));
}

#[test]
fn the_number_of_revoked_nodes_is_limited_until_a_rotation() {
    let mut leader = initialized();
    let mut state = leader.reload();
    let now_ms = std::cell::Cell::new(leader.now_ms);
    let mut apply = |action| {
        let at = LogPosition { index: state.applied_index() + 1, term: 1 };
        let outcome = state.apply(at, &Command { now_ms: now_ms.get(), request: None, action }, &mut Vec::new()).0;
        (outcome, state.security().map_or(Version(0), |security| security.version))
    };
    let mut removed = |number: u64| {
        let node = NodeId::from_bits(number);
        apply(registers(node));
        apply(Action::SetAvailability { node, availability: Availability::Drain });
        apply(Action::RemoveNode { node }).0
    };
    let most = MAX_REVOKED_NODES as u64;
    assert!((1..=most).all(|number| matches!(removed(number), Outcome::Done(_))));
    let Outcome::Refused(refused) = removed(most + 1) else { panic!("one more is removed") };
    assert!(refused.to_string().contains("goatctl cluster ca rotate"), "{refused}");
    now_ms.set(now_ms.get() + HOUR_MS);
    let (_, seen_version) = apply(Action::AnnounceAuthority { authority: authority("two") });
    let (_, seen_version) = apply(Action::AdvanceRotation { seen_version });
    apply(Action::AdvanceRotation { seen_version });
    let again = Action::RemoveNode { node: NodeId::from_bits(most + 1) };
    assert!(matches!(apply(again).0, Outcome::Done(_)));
    leader.assert_settled();
}
