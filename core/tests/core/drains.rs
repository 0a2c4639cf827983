//! Draining nodes, immediately or gracefully.

use goat_core::model::{Availability, Cause, Desired, NodeId, NodeState, Placement, Task, TaskState};
use goat_core::orchestrator::drain_blocker;
use goat_core::state::command::{Action, Refusal};

use crate::support::{GIB, HOUR_MS, Leader, W1, WEB, sized, spec};

const WITHIN_MS: u64 = 60_000;

/// Returns the number of tasks on a node that should run.
fn wanted_on(leader: &Leader, node: NodeId) -> usize {
    leader.state.tasks_of_node(node).filter(|task| task.is_wanted()).count()
}

fn live_on(leader: &Leader, node: NodeId) -> usize {
    leader.state.tasks_of_node(node).filter(|task| !task.state.is_terminal()).count()
}

fn start_drain(leader: &mut Leader) {
    leader.done(Action::DrainNode { node: W1, within_ms: WITHIN_MS });
    leader.settle();
}

fn stop_one(leader: &mut Leader) {
    let leaving = |task: &&Task| task.desired != Desired::Running && !task.state.is_terminal();
    let ids: Vec<_> = leader.state.tasks().filter(leaving).map(|task| task.id).collect();
    assert_eq!(ids.len(), 1, "one at a time: {ids:?}");
    leader.report(ids[0], TaskState::Stopped);
    leader.settle();
}

fn start_all(leader: &mut Leader) {
    let starting = |task: &&Task| task.state == TaskState::Starting && task.desired == Desired::Running;
    let ids: Vec<_> = leader.state.tasks().filter(starting).map(|task| task.id).collect();
    for id in ids {
        leader.report(id, TaskState::Running);
    }
    leader.settle();
}

#[test]
fn a_graceful_drain_moves_one_task_at_a_time_and_waits_for_its_replacement() {
    let mut leader = Leader::running(1, spec("web", 3));
    assert_eq!(live_on(&leader, W1), 3);
    leader.nodes(2);
    start_drain(&mut leader);
    for left in [2, 1, 0] {
        assert_eq!(wanted_on(&leader, W1), left + 1, "its successor is not prepared yet");
        leader.prepare_successors();
        assert_eq!(wanted_on(&leader, W1), left);
        leader.assert_settled();
        stop_one(&mut leader);
        assert_eq!(wanted_on(&leader, W1), left, "its replacement does not run yet");
        start_all(&mut leader);
    }
    assert_eq!(live_on(&leader, W1), 0);
    let causes: Vec<_> = leader.state.tasks().filter_map(|task| task.stop_cause).collect();
    assert_eq!(causes, [Cause::Drain; 3]);
}

#[test]
fn a_task_without_room_elsewhere_stays_until_the_drain_deadline() {
    let mut leader = Leader::new();
    leader.node(1, sized(4_000, 4 * GIB));
    leader.start(1, spec("web", 2));
    start_drain(&mut leader);
    assert_eq!(wanted_on(&leader, W1), 2);
    leader.assert_settled();
    let task = leader.newest(WEB, 1).clone();
    assert_eq!(drain_blocker(&leader.state, &task).as_deref(), Some("room (no node fits: 1 draining)"));

    leader.advance_clock(WITHIN_MS - 1);
    assert!(!leader.planner.has_work(leader.now_ms), "it is not time yet");
    leader.advance_clock(1);
    assert!(leader.planner.has_work(leader.now_ms));
    leader.settle();
    assert_eq!((wanted_on(&leader, W1), live_on(&leader, W1)), (0, 2), "time is up, for both");
}

/// One request came from a manager whose clock is an hour ahead. The replicated clock then stands still until the
/// others catch up.
#[test]
fn a_request_with_a_clock_an_hour_ahead_does_not_delay_the_drain_deadline() {
    let mut leader = Leader::running(1, spec("web", 1));
    leader.now_ms += HOUR_MS;
    leader.done(Action::ScaleService { id: WEB, replicas: 2 });
    leader.now_ms -= HOUR_MS;
    leader.run_workers();
    start_drain(&mut leader);
    let wait_ms = leader.plan().wake_at_ms.expect("it waits for the deadline") - leader.now_ms;
    assert!(wait_ms <= WITHIN_MS, "{wait_ms} ms");
    leader.settle_after(wait_ms - 1);
    assert_eq!(wanted_on(&leader, W1), 2, "it is not time yet");
    leader.settle_after(1);
    assert_eq!(wanted_on(&leader, W1), 0);
}

#[test]
fn a_drain_continues_when_another_node_has_room() {
    let mut leader = Leader::running(1, spec("web", 1));
    start_drain(&mut leader);
    assert_eq!(wanted_on(&leader, W1), 1);
    leader.nodes(2);
    leader.prepare_successors();
    assert_eq!(wanted_on(&leader, W1), 0);
}

#[test]
fn a_new_leader_keeps_the_drain_deadline_and_activation_ends_the_drain() {
    let mut leader = Leader::running(1, spec("web", 1));
    leader.done(Action::DrainNode { node: W1, within_ms: WITHIN_MS });
    leader.elect();
    leader.settle();
    leader.advance_clock(WITHIN_MS - 1);
    leader.done(Action::SetAvailability { node: W1, availability: Availability::Active });
    leader.settle();
    leader.settle_after(WITHIN_MS);
    assert_eq!(wanted_on(&leader, W1), 1, "it stays");
    assert_eq!(leader.state.node(W1).and_then(|node| node.drain_until_ms), None);
}

#[test]
fn a_drain_without_a_deadline_stops_all_tasks_immediately() {
    let mut leader = Leader::running(1, spec("web", 3));
    start_drain(&mut leader);
    assert_eq!(wanted_on(&leader, W1), 3);
    leader.done(Action::SetAvailability { node: W1, availability: Availability::Drain });
    leader.settle();
    assert_eq!(wanted_on(&leader, W1), 0);
}

#[test]
fn a_drain_without_a_deadline_stops_tasks_in_any_state() {
    for state in [TaskState::Assigned, TaskState::Preparing, TaskState::Starting, TaskState::Running] {
        let mut leader = Leader::assigned(1, spec("web", 1));
        let task = leader.newest(WEB, 1).id;
        if state != TaskState::Assigned {
            leader.report(task, state);
        }
        leader.settle();
        leader.done(Action::SetAvailability { node: W1, availability: Availability::Drain });
        leader.settle();
        assert_eq!(leader.newest(WEB, 1).desired, Desired::Stopped, "{state:?}");
    }
}

#[test]
fn a_drain_moves_one_task_of_each_service_and_its_deadline_is_limited() {
    let mut leader = Leader::with_nodes(1);
    for (number, name) in [(1, "web"), (2, "db")] {
        let placement = Placement { max_per_node: 5, ..Placement::default() };
        leader.service(number, goat_core::model::ServiceSpec { placement, ..spec(name, 2) });
    }
    leader.run_workers();
    leader.nodes(3);
    leader.done(Action::DrainNode { node: W1, within_ms: WITHIN_MS });
    leader.prepare_successors();
    assert_eq!((wanted_on(&leader, W1), live_on(&leader, W1)), (2, 4), "one of each");
    for within_ms in [0, u64::MAX] {
        let refused = leader.refused(Action::DrainNode { node: W1, within_ms });
        assert!(matches!(&refused, Refusal::Invalid { field, .. } if field == "deadline"), "{refused}");
    }
}

#[test]
fn a_drained_empty_node_can_be_removed() {
    let mut leader = Leader::running(2, spec("web", 2));
    leader.done(Action::SetAvailability { node: W1, availability: Availability::Drain });
    leader.settle();
    let refused = leader.refused(Action::RemoveNode { node: W1 });
    assert!(matches!(refused, Refusal::NodeNotDown { .. }), "its task has not ended: {refused}");
    let wanted = "node \"w1\" is ready; only a node that is down, or drained and empty, can be removed";
    assert_eq!(refused.to_string(), wanted);
    // A silent node may be the only one in the cluster.
    let silent = Refusal::NodeNotDown { name: "w1".into(), state: NodeState::Disconnected }.to_string();
    assert!(silent.ends_with("while another worker responds; if there is no other, start one)"), "{silent}");
    leader.run_workers();
    leader.done(Action::RemoveNode { node: W1 });
    assert!(leader.state.node(W1).is_none());
}
