//! The directory contains the same facts as the state, and can be read while the state is locked.

use goat_core::codec;
use goat_core::model::{ManagerRole, NodeId, Secret};
use goat_core::state::command::{Action, Command};
use goat_manager::raft::machine::{Machine, View};
use goat_raft_store::{EntryId, RowChanges, StateMachine};

const NODE: NodeId = NodeId::from_bits(1);
const CLIENT: &str = "eve";

fn manager(name: &str, address: &str) -> Action {
    Action::AddManager { name: name.into(), address: address.into() }
}

fn commands() -> Vec<Action> {
    let node = |name: &str| Action::RegisterNode {
        node: NODE,
        name: name.into(),
        address: "127.0.0.1".into(),
        labels: Default::default(),
        inventory: Default::default(),
        running: Vec::new(),
        unverified: Vec::new(),
    };
    vec![
        manager("m1", "127.0.0.1:1"),
        manager("m2", "127.0.0.1:2"),
        Action::SetManagerAddress { id: 2, address: "127.0.0.1:3".into() },
        node("w1"),
        // Refused, since the node is not down.
        Action::RemoveNode { node: NODE },
        Action::SetManager { id: 2, role: ManagerRole::Removed },
        manager("m3", "127.0.0.1:4"),
        Action::RevokeClient { name: CLIENT.into() },
    ]
}

fn apply(machine: &mut Machine, index: usize, action: Action) {
    let command = Command { now_ms: 1_000, request: None, action };
    let at = EntryId { term: 1, index: index as u64 };
    machine.apply(at, &codec::encode(&command), &mut RowChanges::default());
    machine.publish(at);
}

/// Holds the state's guard during the comparison: a directory that took the lock would cause a panic.
fn assert_same(view: &View, after: usize) {
    let state = view.read();
    let directory = view.directory();
    assert_eq!(directory.format(), state.format(), "after {after} commands");
    for id in 0..6 {
        assert_eq!(
            directory.is_removed_manager(id),
            state.is_removed_manager(id),
            "manager {id} after {after} commands"
        );
        let known = state.manager(id).map(|manager| (manager.name.as_str(), manager.address.as_str()));
        assert_eq!(directory.name(id).zip(directory.address(id)), known, "manager {id} after {after} commands");
    }
    assert_eq!(directory.is_revoked(NODE), state.is_revoked(NODE), "after {after} commands");
    let is_client_revoked = directory.is_client_revoked(CLIENT);
    assert_eq!(is_client_revoked, state.is_client_revoked(CLIENT), "after {after} commands");
}

#[test]
fn the_directory_equals_the_state_after_each_command() {
    let view = View::new();
    let mut machine = Machine::new(view.clone());
    assert_same(&view, 0);
    for (index, action) in (1..).zip(commands()) {
        apply(&mut machine, index, action);
        assert_same(&view, index);
    }
    assert!(view.directory().is_removed_manager(2) && !view.directory().is_removed_manager(3));
    assert!(view.directory().is_client_revoked(CLIENT));
}

#[test]
fn the_directory_lists_a_removed_node_as_revoked() {
    let view = View::new();
    let mut machine = Machine::new(view.clone());
    let authority = goat_core::model::Authority { certificate: "c".into(), key: Secret::new("k".into()) };
    let secrets = goat_core::model::JoinSecrets { manager: Secret::new("a".into()), worker: Secret::new("b".into()) };
    let mut actions = commands();
    actions.truncate(4);
    actions.insert(0, Action::InitSecurity { authority, secrets });
    (1..).zip(actions).for_each(|(index, action)| apply(&mut machine, index, action));
    assert!(!view.directory().is_revoked(NODE));
    let seen_version = view.read().node(NODE).expect("the node has registered").version;
    apply(&mut machine, 6, Action::SetNodeState { node: NODE, seen_version, state: goat_core::model::NodeState::Down });
    apply(&mut machine, 7, Action::RemoveNode { node: NODE });
    assert!(view.directory().is_revoked(NODE));
    assert_same(&view, 7);
}
