//! Placement by labels and availability. Tasks that their service's placement now excludes from their node are moved one
//! at a time.

use goat_core::codec::SECOND_RELEASE_FORMAT;
use goat_core::model::{Availability, Cause, Constraint, Desired, NodeId, Task, TaskState};
use goat_core::orchestrator::{drain_blocker, is_misplaced};
use goat_core::state::command::Action;

use crate::support::{Leader, Registration, WEB, on_node, roomy, spec};

fn only_on(label: &str, value: &str) -> Constraint {
    Constraint::equality(label, true, value)
}

fn leaving(leader: &Leader) -> Vec<&Task> {
    leader.state.tasks().filter(|task| task.desired != Desired::Running && !task.state.is_terminal()).collect()
}

/// Returns a cluster with three replicas, one on each of three nodes.
fn spread() -> Leader {
    let leader = Leader::running(3, spec("web", 3));
    assert_eq!(leader.nodes_of(WEB).len(), 3);
    leader
}

#[test]
fn a_changed_constraint_moves_tasks_one_at_a_time() {
    let mut leader = spread();
    leader.update(WEB, |spec| spec.placement.constraints = vec![on_node("w2")]);
    for left in [2, 1, 0] {
        leader.prepare_successors();
        leader.assert_settled();
        let misplaced = leader.state.tasks().filter(|task| is_misplaced(&leader.state, task)).count();
        let stopping = leaving(&leader);
        assert_eq!((misplaced, stopping.len()), if left == 0 { (0, 0) } else { (left - 1, 1) });
        let Some(id) = stopping.first().map(|task| (task.id, task.stop_cause)) else { break };
        assert_eq!(id.1, Some(Cause::Update));
        leader.report(id.0, TaskState::Stopped);
        leader.settle();
        assert_eq!(leaving(&leader).len(), 0, "its replacement does not run yet");
        let next = leader.state.tasks().find(|task| task.state == TaskState::Starting).expect("one is made").id;
        leader.report(next, TaskState::Running);
    }
    assert_eq!(leader.nodes_of(WEB), [NodeId::from_bits(2)].into());
    assert_eq!(leader.state.running(WEB), 3);
}

#[test]
fn a_misplaced_task_without_a_suitable_node_keeps_running() {
    let mut leader = spread();
    leader.update(WEB, |spec| spec.placement.constraints = vec![on_node("w9")]);
    leader.run_workers();
    leader.assert_settled();
    assert_eq!(leader.state.running(WEB), 3);
    let task = leader.newest(WEB, 1);
    assert!(is_misplaced(&leader.state, task));
    let waits = drain_blocker(&leader.state, task).expect("it waits");
    assert!(waits.starts_with("room (no node fits: 3 excluded by the constraint node.name==w9"), "{waits}");

    leader.node(9, roomy());
    leader.run_workers();
    leader.assert_settled();
    assert_eq!(leader.nodes_of(WEB), [NodeId::from_bits(9)].into());
}

#[test]
fn a_lower_max_per_node_moves_running_tasks() {
    let mut leader = Leader::running(1, spec("web", 3));
    leader.nodes(3);
    leader.update(WEB, |spec| spec.placement.max_per_node = 1);
    leader.run_workers();
    leader.assert_settled();
    assert_eq!((leader.nodes_of(WEB).len(), leader.state.running(WEB)), (3, 3));
    assert!(leader.state.tasks().all(|task| !is_misplaced(&leader.state, task)));
}

fn register(leader: &mut Leader, number: u64, zone: &str) -> NodeId {
    let running = leader.state.tasks_of_node(NodeId::from_bits(number)).filter(|task| !task.state.is_terminal());
    let running = running.map(|task| task.id).collect();
    leader.register(Registration { running, ..Registration::numbered(number) }.labelled("zone", zone))
}

#[test]
fn tasks_are_spread_over_the_values_of_a_label() {
    let mut leader = Leader::new();
    for (number, zone) in [(1, "a"), (2, "a"), (3, "a"), (4, "b")] {
        register(&mut leader, number, zone);
    }
    let mut web = spec("web", 4);
    web.placement.spread_over = vec!["zone".into()];
    leader.start(1, web);
    let in_b = leader.state.tasks_of_node(NodeId::from_bits(4)).count();
    assert_eq!((in_b, leader.nodes_of(WEB).len()), (2, 3), "two in each zone, and each on its own node if possible");
}

#[test]
fn a_paused_node_keeps_its_tasks_and_gets_no_new_ones() {
    let mut leader = spread();
    let (first, second) = (NodeId::from_bits(1), NodeId::from_bits(2));
    for node in [first, second] {
        leader.done(Action::SetAvailability { node, availability: Availability::Pause });
    }
    leader.done(Action::ScaleService { id: WEB, replicas: 6 });
    leader.run_workers();
    leader.assert_settled();
    let count = |leader: &Leader, node| leader.state.tasks_of_node(node).count();
    assert_eq!((count(&leader, first), count(&leader, second)), (1, 1));
    leader.done(Action::SetAvailability { node: NodeId::from_bits(3), availability: Availability::Pause });
    leader.done(Action::ScaleService { id: WEB, replicas: 7 });
    leader.run_workers();
    assert_eq!(leader.newest(WEB, 7).error.as_deref(), Some("no node fits: paused"));
    leader.done(Action::SetAvailability { node: first, availability: Availability::Active });
    leader.run_workers();
    assert_eq!((count(&leader, first), leader.state.running(WEB)), (2, 7));
}

#[test]
fn a_constraint_on_the_id_of_a_node_needs_a_newer_format() {
    let mut leader = spread();
    let node = NodeId::from_bits(2);
    leader.update(WEB, |spec| spec.placement.constraints = vec![only_on("node.id", &node.to_string())]);
    leader.run_workers();
    assert_eq!(leader.nodes_of(WEB), [node].into());
    let spec = &leader.service_row(WEB).spec;
    assert_eq!(goat_core::codec::encode(&**spec)[0], SECOND_RELEASE_FORMAT);
}

#[test]
fn a_change_of_labels_moves_only_the_tasks_that_they_exclude() {
    let mut leader = Leader::new();
    let first = register(&mut leader, 1, "a");
    let mut web = spec("web", 1);
    web.placement.constraints = vec![only_on("zone", "a")];
    leader.service(1, web);
    let other = leader.service(2, spec("other", 1));
    leader.run_workers();
    let second = register(&mut leader, 2, "a");
    register(&mut leader, 1, "b");
    leader.run_workers();
    leader.assert_settled();
    assert_eq!(leader.nodes_of(WEB), [second].into());
    assert_eq!((leader.nodes_of(other), leader.newest(other, 1).attempt), ([first].into(), 1));
}

#[test]
fn an_affinity_is_followed_until_its_nodes_are_full() {
    let mut leader = Leader::new();
    for (number, zone) in [(1, "a"), (2, "a"), (3, "b")] {
        register(&mut leader, number, zone);
    }
    let mut web = spec("web", 4);
    (web.placement.affinities, web.placement.max_per_node) = (vec![only_on("zone", "b")], 3);
    leader.start(1, web);
    assert_eq!((leader.state.tasks_of_node(NodeId::from_bits(3)).count(), leader.nodes_of(WEB).len()), (3, 2));
}
