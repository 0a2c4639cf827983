//! The life of services, tasks and nodes in typical scenarios.

use goat_core::model::{
    Availability, Cause, Desired, NodeState, RestartCondition, RestartPolicy, ServiceId, TaskState,
};
use goat_core::state::command::{Action, Answer, Command};

use crate::support::{Leader, Registration, STALE, W1, W2, WEB, on_node, report_of, roomy, spec, tcp, using_cpu};

#[test]
fn a_service_is_spread_over_the_nodes_in_one_plan() {
    let mut leader = Leader::with_service(3, spec("web", 6));
    let plan = leader.plan();
    assert_eq!(plan.steps.len(), 6, "created and assigned in one step each: {plan}");
    assert_eq!(leader.carry_out(plan), Answer::Counted { applied: 6, stale: 0 });
    assert!(leader.nodes_of(WEB).iter().all(|node| leader.state.node_use(*node).tasks == 2));
    leader.run_workers();
    assert_eq!(leader.state.running(WEB), 6);
    leader.assert_settled();
}

#[test]
fn tasks_of_a_lost_node_move_and_its_later_reports_are_stale() {
    let mut leader = Leader::running(2, spec("web", 2));
    let victim = leader.newest(WEB, 1).clone();
    let lost_on = victim.node.expect("it runs");
    leader.set_state(lost_on, NodeState::Disconnected);
    leader.settle();
    assert_eq!(leader.newest(WEB, 1).id, victim.id, "nothing moves before the lease has run out");

    leader.set_state(lost_on, NodeState::Down);
    let lost = leader.state.task(victim.id).expect("it stays as history");
    assert_eq!((lost.state, lost.reason.as_deref()), (TaskState::Lost, Some("node-lost")));
    leader.run_workers();
    let next = leader.newest(WEB, 1);
    assert_eq!((next.previous, next.attempt, next.failures, next.cause), (Some(victim.id), 2, 0, Cause::NodeLost));
    assert!(next.fencing_token > victim.fencing_token);
    assert_ne!(next.node, Some(lost_on));

    let late = Action::ReportTasks { node: lost_on, reports: vec![report_of(victim.id, TaskState::Running, 1)] };
    assert_eq!(leader.done(late), STALE);
    leader.node(lost_on.bits(), roomy());
    leader.run_workers();
    assert_eq!(leader.state.running(WEB), 2);
    leader.assert_settled();
}

#[test]
fn a_draining_node_stops_each_task_before_its_replacement_starts() {
    let mut leader = Leader::running(2, spec("web", 4));
    leader.done(Action::SetAvailability { node: W1, availability: Availability::Drain });
    leader.prepare_successors();
    let leaving: Vec<_> = leader.state.tasks_of_node(W1).map(|task| (task.desired, task.state)).collect();
    assert_eq!(leaving, [(Desired::Stopped, TaskState::Running); 2]);
    assert_eq!(
        leader.state.tasks().filter(|task| !task.is_held()).count(),
        4,
        "no replacement starts while the old one may run"
    );
    leader.run_workers();
    assert_eq!(leader.nodes_of(WEB), [W2].into());
    assert_eq!(leader.state.running(WEB), 4);
    assert!(
        (1..=4)
            .map(|slot| leader.newest(WEB, slot))
            .filter(|task| task.attempt == 2)
            .all(|task| task.cause == Cause::Drain)
    );
    leader.assert_settled();
}

#[test]
fn scaling_keeps_running_tasks_and_removes_the_highest_slots_first() {
    let mut leader = Leader::running(2, spec("web", 2));
    let first_two = [leader.newest(WEB, 1).id, leader.newest(WEB, 2).id];
    leader.done(Action::ScaleService { id: WEB, replicas: 5 });
    leader.run_workers();
    leader.done(Action::ScaleService { id: WEB, replicas: 3 });
    leader.run_workers();
    assert_eq!(leader.state.slots(WEB).map(|(slot, _)| slot).collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!([leader.newest(WEB, 1).id, leader.newest(WEB, 2).id], first_two);
    leader.done(Action::ScaleService { id: WEB, replicas: 0 });
    leader.run_workers();
    assert_eq!(leader.state.tasks().count(), 0);
    leader.assert_settled();
}

#[test]
fn a_removed_service_is_deleted_with_its_last_task() {
    let mut leader = Leader::running(2, spec("web", 3));
    leader.done(Action::RemoveService { id: WEB });
    leader.settle();
    assert_eq!(leader.state.tasks().count(), 3, "workers still have to stop them");
    leader.run_workers();
    assert_eq!((leader.state.tasks().count(), leader.state.services().count()), (0, 0));
    leader.start(2, spec("web", 1));
    assert_eq!(leader.state.running(ServiceId::from_bits(2)), 1);
}

#[test]
fn a_service_removed_while_its_node_is_silent_is_deleted_when_the_node_is_down() {
    let mut leader = Leader::running(1, spec("web", 2));
    leader.set_state(W1, NodeState::Disconnected);
    leader.done(Action::RemoveService { id: WEB });
    leader.settle();
    assert_eq!(leader.state.tasks().count(), 2);
    leader.set_state(W1, NodeState::Down);
    leader.settle();
    assert_eq!((leader.state.tasks().count(), leader.state.services().count()), (0, 0));
    leader.done(Action::RemoveNode { node: W1 });
    assert_eq!(leader.state.nodes().count(), 0);
}

#[test]
fn restart_delays_grow_and_survive_a_change_of_leader() {
    let mut leader = Leader::with_service(1, spec("web", 1));
    let mut waits = Vec::new();
    for _ in 0..4 {
        leader.run_workers();
        leader.end_newest(WEB, 1, TaskState::Failed);
        leader.elect();
        leader.settle();
        let next = leader.newest(WEB, 1).clone();
        waits.push(next.not_before_ms.saturating_sub(leader.now_ms));
        let drain_blocker = if next.not_before_ms == 0 { TaskState::Assigned } else { TaskState::Pending };
        assert_eq!(next.state, drain_blocker);
        assert_eq!(leader.plan().wake_at_ms, (next.not_before_ms > 0).then_some(next.not_before_ms));
        leader.now_ms = leader.now_ms.max(next.not_before_ms);
    }
    assert_eq!(waits[0], 0);
    for (wait_ms, middle_ms) in waits[1..].iter().zip([1_000, 2_000, 4_000]) {
        assert!(wait_ms.abs_diff(middle_ms) <= middle_ms / 10, "{waits:?}");
    }
}

#[test]
fn a_stable_run_makes_the_next_restart_immediate_again() {
    let mut leader = Leader::with_service(1, spec("web", 1));
    for (run_ms, failures) in [(10, 1), (10, 2), (60_000, 1), (59_999, 2)] {
        leader.run_workers();
        leader.advance_clock(run_ms);
        leader.end_newest(WEB, 1, TaskState::Failed);
        assert_eq!(leader.newest(WEB, 1).failures, failures, "after {run_ms} ms");
        leader.advance_clock(70_000);
    }
}

#[test]
fn a_completed_job_is_not_restarted_and_a_failing_one_is_given_up() {
    let restart =
        RestartPolicy { condition: RestartCondition::OnFailure, max_attempts: Some(2), ..RestartPolicy::default() };
    let mut leader = Leader::running(2, goat_core::model::ServiceSpec { restart, ..spec("job", 2) });
    leader.report(leader.newest(WEB, 1).id, TaskState::Complete);
    for _ in 0..3 {
        leader.run_workers();
        leader.end_newest(WEB, 2, TaskState::Failed);
        leader.advance_clock(10_000);
    }
    leader.settle();
    assert_eq!(leader.newest(WEB, 1).state, TaskState::Complete);
    assert_eq!((leader.newest(WEB, 2).state, leader.newest(WEB, 2).attempt), (TaskState::Failed, 3));
    leader.assert_settled();
}

#[test]
fn after_two_failures_on_one_node_another_is_tried() {
    // The second service makes node 2 the worse choice, so that only the failures favour it.
    let mut leader = Leader::running(2, using_cpu("web", 1, 100));
    let bad = leader.newest(WEB, 1).node;
    let other = leader.state.nodes().map(|node| node.id).find(|id| Some(*id) != bad).expect("there are two");
    let name = leader.state.node(other).expect("it is there").name.clone();
    let mut ballast = using_cpu("ballast", 1, 2_000);
    ballast.placement.constraints = vec![on_node(&name)];
    leader.service(2, ballast);
    for attempt in 1..=2 {
        leader.run_workers();
        assert_eq!((leader.newest(WEB, 1).attempt, leader.newest(WEB, 1).node), (attempt, bad));
        leader.end_newest(WEB, 1, TaskState::Failed);
        leader.advance_clock(5_000);
    }
    leader.run_workers();
    assert_eq!(leader.newest(WEB, 1).node, Some(other));
}

#[test]
fn the_history_is_limited_to_five_tasks_per_slot() {
    let mut leader = Leader::with_service(1, spec("web", 1));
    for _ in 0..9 {
        leader.run_workers();
        leader.end_newest(WEB, 1, TaskState::Failed);
        leader.advance_clock(120_000);
    }
    leader.run_workers();
    let attempts: Vec<u32> = leader.state.tasks_of_service(WEB).map(|task| task.attempt).collect();
    assert_eq!(attempts, [5, 6, 7, 8, 9, 10]);
}

#[test]
fn a_pending_task_is_placed_when_a_node_has_room() {
    let mut leader = Leader::running(1, goat_core::model::ServiceSpec { ports: vec![tcp(7777)], ..spec("web", 2) });
    assert_eq!(leader.picture(WEB), ["1 running w1", "2 pending -"]);
    leader.assert_settled();
    leader.node(2, roomy());
    leader.run_workers();
    assert_eq!(leader.picture(WEB), ["1 running w1", "2 running w2"]);

    leader.set_state(W1, NodeState::Down);
    leader.run_workers();
    assert_eq!(leader.picture(WEB), ["1 pending -", "2 running w2"]);
    leader.node(1, roomy());
    leader.run_workers();
    assert_eq!(leader.picture(WEB), ["1 running w1", "2 running w2"]);
}

#[test]
fn a_retry_gets_the_first_response_and_changes_nothing() {
    let mut leader = Leader::new();
    let request = Some(goat_core::model::RequestId::from_bits(9));
    let create =
        |id| Command { now_ms: 1, request, action: Action::create_service(ServiceId::from_bits(id), spec("web", 1)) };
    let (first, changes) = leader.command(&create(1));
    assert_eq!(changes.services, [WEB]);
    let (second, changes) = leader.command(&create(2));
    assert!(first == second && changes.is_empty());
    assert_eq!(leader.state.services().count(), 1);

    let mut reloaded = leader.reload();
    let at = goat_core::state::LogPosition { index: leader.state.applied_index() + 1, term: 2 };
    assert_eq!(reloaded.apply(at, &create(3), &mut Vec::new()).0, first, "after a restart too");
}

#[test]
fn a_new_worker_can_only_take_the_name_of_one_that_is_down() {
    let mut leader = Leader::new();
    let old = leader.nodes(1)[0];
    let new = goat_core::model::NodeId::from_bits(50);
    let register = |node, name: &str| Registration::named(node, name).action();
    assert_eq!(
        leader.refused(register(new, "w1")).to_string(),
        "a node named \"w1\" exists already with another id and is not down; give this worker another name"
    );
    leader.set_state(old, NodeState::Down);
    leader.done(register(new, "w1"));
    assert_eq!(leader.state.node_by_name("w1").map(|node| node.id), Some(new));
    assert_eq!(leader.state.node(old).map(|node| node.name.clone()), Some(old.to_string()));
    // The node that is down was renamed to its id. That name can be taken as well.
    leader.done(register(goat_core::model::NodeId::from_bits(51), &old.to_string()));
    assert_eq!(leader.state.nodes().count(), 3);
}
