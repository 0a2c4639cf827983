//! Certificate authorities, join secrets, revocations and client names in the state.

use std::collections::BTreeMap;

use goat_core::model::{
    Authority, JoinRole, JoinSecrets, MANAGER_LABEL, MAX_OPERATOR_LABELS, NodeId, NodeState, Secret, Version,
};
use goat_core::state::command::{Action, Refusal};
use goat_core::state::{MAX_CLIENT_NAME_BYTES, MAX_CLIENTS, Rotation, Security};

use crate::support::{Leader, Registration, reloaded, roomy};

fn labels<const N: usize>(pairs: [(&str, &str); N]) -> BTreeMap<String, String> {
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

fn hello(number: u64, name: &str, labels: BTreeMap<String, String>) -> Action {
    Registration { labels, ..Registration::named(NodeId::from_bits(number), name) }.action()
}

pub fn secret(text: &str) -> Secret {
    Secret::new(text.into())
}

pub fn authority(name: &str) -> Authority {
    Authority { certificate: format!("certificate {name}\n"), key: secret(&format!("key {name}")) }
}

pub fn secrets() -> JoinSecrets {
    JoinSecrets { manager: secret("for managers"), worker: secret("for workers") }
}

pub fn initialized() -> Leader {
    let mut leader = Leader::new();
    leader.done(Action::InitSecurity { authority: authority("one"), secrets: secrets() });
    leader
}

pub fn security(leader: &Leader) -> &Security {
    leader.state.security().expect("there is one")
}

pub fn advance(leader: &mut Leader) {
    let seen_version = security(leader).version;
    leader.done(Action::AdvanceRotation { seen_version });
}

#[test]
fn the_certificate_authority_is_initialized_once() {
    let mut leader = initialized();
    let refused = leader.refused(Action::InitSecurity { authority: authority("two"), secrets: secrets() });
    assert!(matches!(refused, Refusal::Impossible { .. }), "{refused:?}");
    assert_eq!(security(&leader).signer(), &authority("one"));
    assert_eq!(security(&leader).rotation(), Rotation::None);
}

#[test]
fn during_a_rotation_both_authorities_are_trusted() {
    let mut leader = initialized();
    leader.done(Action::AnnounceAuthority { authority: authority("two") });
    assert_eq!(security(&leader).rotation(), Rotation::Announced);
    assert_eq!(security(&leader).signer(), &authority("one"));
    assert_eq!(security(&leader).trusted_certificates(), "certificate one\ncertificate two\n");
    leader.refused(Action::AnnounceAuthority { authority: authority("three") });

    advance(&mut leader);
    assert_eq!(security(&leader).rotation(), Rotation::Signing);
    assert_eq!(security(&leader).signer(), &authority("two"));
    assert_eq!(security(&leader).trusted_certificates(), "certificate one\ncertificate two\n");

    advance(&mut leader);
    assert_eq!(security(&leader).rotation(), Rotation::None);
    assert_eq!(security(&leader).trusted_certificates(), "certificate two\n");
    let seen_version = security(&leader).version;
    leader.refused(Action::AdvanceRotation { seen_version });
}

#[test]
fn a_rotation_step_based_on_an_old_version_is_refused() {
    let mut leader = initialized();
    leader.done(Action::AnnounceAuthority { authority: authority("two") });
    let seen_version = security(&leader).version;
    leader.done(Action::AdvanceRotation { seen_version });
    let refused = leader.refused(Action::AdvanceRotation { seen_version });
    assert!(matches!(refused, Refusal::Stale { .. }), "{refused:?}");
    assert_eq!(security(&leader).rotation(), Rotation::Signing);
}

#[test]
fn join_secrets_are_rotated_separately() {
    let mut leader = initialized();
    leader.done(Action::RotateJoinSecret { role: JoinRole::Worker, secret: secret("new") });
    assert_eq!(security(&leader).secrets.worker, secret("new"));
    assert_eq!(security(&leader).secrets.manager, secrets().manager);
    for bad in [String::new(), "x".repeat(1_000)] {
        let refused = leader.refused(Action::RotateJoinSecret { role: JoinRole::Manager, secret: Secret::new(bad) });
        assert!(matches!(refused, Refusal::Invalid { .. }), "{refused:?}");
    }
}

#[test]
fn a_plaintext_cluster_refuses_rotations() {
    let mut leader = Leader::new();
    leader.refused(Action::RotateJoinSecret { role: JoinRole::Worker, secret: secret("new") });
    leader.refused(Action::AnnounceAuthority { authority: authority("two") });
    leader.refused(Action::AdvanceRotation { seen_version: Version(0) });
    assert!(leader.state.security().is_none());
}

#[test]
fn the_security_row_is_restored_and_secrets_are_not_printed() {
    let leader = initialized();
    let read = reloaded(&leader.state);
    assert_eq!(read.security(), leader.state.security());
    assert_eq!(read.hash(), leader.state.hash());
    let printed =
        format!("{:?} {:?}", read.security(), Action::InitSecurity { authority: authority("one"), secrets: secrets() });
    for hidden in ["key one", "for managers", "for workers"] {
        assert!(!printed.contains(hidden), "{printed}");
    }
}

fn names(leader: &Leader) -> Vec<&str> {
    leader.state.clients().map(|client| client.name.as_str()).collect()
}

fn issue(name: &str) -> Action {
    Action::IssueClient { name: name.into(), expires_at_ms: 9_000_000 }
}

fn revoke(name: &str) -> Action {
    Action::RevokeClient { name: name.into() }
}

#[test]
fn a_revoked_client_gets_no_further_certificate() {
    let mut leader = initialized();
    leader.done(issue("eve"));
    leader.done(issue("adam"));
    assert!(!leader.state.is_client_revoked("eve"));
    leader.done(revoke("eve"));
    leader.done(revoke("eve"));
    // The certificate was issued by an earlier version, which did not record names.
    leader.done(revoke("old"));
    let refused = leader.refused(issue("eve"));
    assert!(refused.to_string().contains("client eve was revoked"), "{refused}");
    for state in [&leader.state, &leader.reload()] {
        assert_eq!(["adam", "eve", "old", "new"].map(|name| state.is_client_revoked(name)), [false, true, true, false]);
        assert_eq!(state.clients().len(), 3);
    }
}

#[test]
fn a_client_revocation_lasts_as_long_as_the_signing_authority() {
    let mut leader = initialized();
    for name in ["eve", "adam", "abel"] {
        leader.done(issue(name));
    }
    leader.done(revoke("eve"));
    leader.done(Action::AnnounceAuthority { authority: authority("two") });
    advance(&mut leader);
    // Renewed, so signed by the new authority; the other was renewed before it was revoked.
    leader.done(issue("adam"));
    leader.done(issue("abel"));
    leader.done(revoke("abel"));
    assert!(leader.state.is_client_revoked("eve"));
    advance(&mut leader);
    assert_eq!(names(&leader), ["abel", "adam"]);
    assert!(leader.state.is_client_revoked("abel"));
    leader.done(issue("eve"));
    assert_eq!(leader.reload().clients().len(), 3);
}

#[test]
fn the_number_of_client_names_is_limited() {
    let mut leader = initialized();
    for name in [String::new(), "x".repeat(MAX_CLIENT_NAME_BYTES + 1)] {
        let refused = leader.refused(issue(&name));
        assert!(matches!(refused, Refusal::Invalid { .. }), "{refused:?}");
    }
    for number in 0..MAX_CLIENTS {
        leader.done(issue(&format!("user{number}")));
    }
    let refused = leader.refused(issue("one-more"));
    assert!(refused.to_string().contains("10000 names of clients"), "{refused}");
    leader.done(issue("user0"));
}

#[test]
fn a_worker_cannot_declare_operator_labels() {
    let mut leader = initialized();
    let node = NodeId::from_bits(1);
    let declared = labels([("zone", "a"), ("operator/vault", "yes")]);
    leader.done(hello(1, "w1", declared.clone()));
    assert_eq!(leader.state.node(node).expect("known").labels, labels([("zone", "a")]));
    let set = labels([("operator/pool", "web"), ("operator/old", "yes")]);
    leader.done(Action::SetNodeLabels { node, set, remove: Vec::new() });
    leader.done(Action::SetNodeLabels { node, set: BTreeMap::new(), remove: vec!["operator/old".into()] });
    // The worker registers again with another label.
    leader.done(hello(1, "w1", labels([("zone", "b"), ("operator/pool", "vault")])));
    let kept = labels([("zone", "b"), ("operator/pool", "web")]);
    for state in [&leader.state, &leader.reload()] {
        assert_eq!(state.node(node).expect("known").labels, kept);
    }
    let many = (0..=MAX_OPERATOR_LABELS).map(|number| (format!("operator/{number}"), String::new())).collect();
    for set in [labels([("zone", "c")]), labels([("operator/", "c")]), many] {
        let refused = leader.refused(Action::SetNodeLabels { node, set, remove: Vec::new() });
        assert!(matches!(refused, Refusal::Invalid { .. }), "{refused:?}");
    }
    assert_eq!(leader.state.node(node).expect("known").labels, kept);
}

#[test]
fn only_an_operator_gives_a_worker_the_role_of_a_manager() {
    let (mut leader, node) = (initialized(), NodeId::from_bits(1));
    let claims = [MANAGER_LABEL, "goat.manager", "node.role"].map(|key| (key.to_owned(), "manager".to_owned()));
    let has_role =
        |leader: &Leader, role| leader.state.node(node).expect("known").attribute("node.role").as_deref() == Some(role);
    leader.done(hello(1, "m1", claims.into()));
    assert!(has_role(&leader, "worker"));
    leader.set_label(node, MANAGER_LABEL, "m1");
    assert!(has_role(&leader, "manager"));
}

#[test]
fn a_known_node_cannot_take_the_name_of_a_node_that_is_down() {
    let mut leader = initialized();
    for (number, name) in [(1, "db"), (2, "web")] {
        leader.done(hello(number, name, BTreeMap::new()));
    }
    leader.set_state(NodeId::from_bits(1), NodeState::Down);
    let refused = leader.refused(hello(2, "db", BTreeMap::new()));
    assert!(refused.to_string().contains("goatctl node rm"), "{refused}");
    assert_eq!(leader.state.node_by_name("db").expect("known").id, NodeId::from_bits(1));
    // A reinstalled machine has joined with a token.
    leader.done(hello(3, "db", BTreeMap::new()));
}

#[test]
fn a_node_can_be_revoked_while_ready_and_removed_when_down() {
    let mut leader = initialized();
    let node = leader.node(1, roomy());
    leader.refused(Action::RemoveNode { node });
    leader.done(Action::RevokeNode { node });
    assert!(leader.state.is_revoked(node) && leader.reload().is_revoked(node));
    assert_eq!(leader.state.node(node).expect("its lease has not run out").state, NodeState::Ready);
    let refused = leader.refused(hello(1, "w1", BTreeMap::new()));
    assert!(matches!(refused, Refusal::NodeRemoved { .. }), "{refused:?}");
    leader.lose(node);
    leader.done(Action::RemoveNode { node });
    assert!(leader.state.is_revoked(node));
}
