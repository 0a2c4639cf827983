//! Readopting tasks of a node that was down: which of a slot's two tasks is kept.

use goat_core::model::{
    Availability, Cause, Desired, NodeState, OnDisconnect, RestartCondition, ServiceSpec, TaskId, TaskState,
};
use goat_core::state::command::Action;

use crate::support::{GIB, Leader, Registration, STALE, W1, W2, W3, WEB, needing, report_of, roomy, sized, spec, tcp};

/// Returns a cluster of two nodes with a task each, after the first went down and before its task was replaced; and
/// that task.
fn after_node_loss(wanted: ServiceSpec) -> (Leader, TaskId) {
    let mut leader = Leader::running(2, wanted);
    let task = leader.state.tasks_of_node(W1).next().expect("one is there").id;
    leader.set_state(W1, NodeState::Down);
    (leader, task)
}

/// Returns a service with a published port, so that each node can run only one of its tasks.
fn one_per_node(replicas: u32) -> ServiceSpec {
    ServiceSpec { ports: vec![tcp(7777)], ..spec("web", replicas) }
}

#[test]
fn a_running_task_is_readopted_and_its_pending_replacement_removed() {
    let (mut leader, task) = after_node_loss(one_per_node(2));
    leader.run_workers();
    let slot = leader.task(task).slot;
    let waiting = leader.newest(WEB, slot).clone();
    assert_eq!((waiting.state, waiting.attempt), (TaskState::Pending, 2));

    leader.node_with(1, roomy(), vec![task]);
    leader.run_workers();
    let back = leader.task(task);
    assert_eq!((back.state, back.desired, back.node), (TaskState::Running, Desired::Running, Some(W1)));
    assert_eq!((back.attempt, back.previous, &back.reason), (3, Some(waiting.id), &None));
    let waiting = leader.task(waiting.id);
    assert_eq!((waiting.state, waiting.stop_cause), (TaskState::Stopped, Some(Cause::NodeBack)));
    assert_eq!(leader.state.running(WEB), 2);
    leader.assert_settled();

    leader.report(task, TaskState::Failed);
    leader.run_workers();
    let next = leader.newest(WEB, slot);
    assert_eq!((next.attempt, next.previous, next.failures, next.cause), (4, Some(task), 1, Cause::Exit));
}

#[test]
fn a_running_replacement_is_stopped_and_not_replaced() {
    let (mut leader, task) = after_node_loss(spec("web", 2));
    leader.run_workers();
    let slot = leader.task(task).slot;
    let other = leader.newest(WEB, slot).clone();
    assert_eq!((other.state, other.node), (TaskState::Running, Some(W2)));

    leader.node_with(1, roomy(), vec![task]);
    leader.settle();
    assert_eq!(leader.task(other.id).desired, Desired::Stopped);
    assert_eq!(leader.newest(WEB, slot).id, task);
    // The readopted task fails while its replacement is still stopping. It is replaced only after that has ended.
    leader.report(task, TaskState::Failed);
    leader.settle();
    assert_eq!(leader.newest(WEB, slot).id, task, "the other may still run");
    leader.report(other.id, TaskState::Stopped);
    leader.run_workers();
    assert_eq!((leader.newest(WEB, slot).attempt, leader.newest(WEB, slot).state), (4, TaskState::Running));
    assert_eq!(leader.state.running(WEB), 2);
    leader.assert_settled();
}

#[test]
fn a_node_that_returns_before_tasks_are_replaced_keeps_them() {
    let (mut leader, task) = after_node_loss(spec("web", 2));
    leader.node_with(1, roomy(), vec![task]);
    leader.run_workers();
    let back = leader.task(task);
    assert_eq!((back.state, back.attempt, leader.state.tasks().count()), (TaskState::Running, 1, 2));
    leader.assert_settled();
}

#[test]
fn failed_replacements_stay_in_the_history_and_do_not_count_as_failures() {
    let (mut leader, task) = after_node_loss(spec("web", 2));
    let slot = leader.task(task).slot;
    for _ in 0..2 {
        leader.run_workers();
        leader.end_newest(WEB, slot, TaskState::Failed);
    }
    assert_eq!(leader.newest(WEB, slot).state, TaskState::Pending, "it waits for its backoff");
    leader.node_with(1, roomy(), vec![task]);
    leader.run_workers();
    let tasks = leader.state.slot(WEB, slot).iter().map(|id| leader.task(*id));
    let attempts: Vec<_> = tasks.map(|task| (task.attempt, task.state)).collect();
    let (failed, stopped, running) = (TaskState::Failed, TaskState::Stopped, TaskState::Running);
    assert_eq!(attempts, [(2, failed), (3, failed), (4, stopped), (5, running)]);
    assert_eq!(leader.task(task).failures, 0);
    leader.assert_settled();
    leader.settle_after(600_000);
    assert_eq!(leader.task(task).state, TaskState::Running, "the end of the wait brings nothing");
    assert_eq!(leader.reload().slot(WEB, slot), leader.state.slot(WEB, slot), "in the same order after a restart");
}

#[test]
fn the_oldest_of_several_returning_tasks_is_kept() {
    for order in [[1, 2], [2, 1]] {
        let mut leader = Leader::running(1, ServiceSpec { on_disconnect: Some(OnDisconnect::Keep), ..spec("web", 1) });
        let oldest = leader.newest(WEB, 1).id;
        leader.set_state(W1, NodeState::Down);
        leader.node(2, roomy());
        leader.run_workers();
        let second = leader.newest(WEB, 1).id;
        assert_eq!(leader.task(second).node, Some(W2));
        leader.set_state(W2, NodeState::Down);
        leader.settle();
        for number in order {
            let running = if number == 1 { oldest } else { second };
            leader.node_with(number, roomy(), vec![running]);
            leader.run_workers();
        }
        assert_eq!(leader.task(oldest).state, TaskState::Running, "back in the order {order:?}");
        assert!(matches!(leader.task(second).state, TaskState::Lost | TaskState::Stopped));
        assert_eq!(leader.newest(WEB, 1).id, oldest);
        leader.assert_settled();
    }
}

type Meanwhile = fn(&mut Leader, TaskId);

/// Changes between the loss of a task and the return of its node that prevent readopting it.
const MEANWHILE: [(&str, Meanwhile); 8] = [
    ("the service is removed", |leader, _| {
        leader.done(Action::RemoveService { id: WEB });
    }),
    ("an update has reached the slot", |leader, _| {
        leader.update(WEB, |spec| spec.image = "app:2".into());
        for _ in 0..4 {
            leader.run_workers();
            leader.advance_clock(10_000);
        }
    }),
    ("the slot was scaled away", |leader, _| {
        leader.done(Action::ScaleService { id: WEB, replicas: 0 });
    }),
    ("it is leased by now", |leader, _| {
        leader.update(WEB, |spec| spec.on_disconnect = Some(OnDisconnect::StopIfIsolated));
    }),
    ("its node drains", |leader, _| {
        leader.done(Action::SetAvailability { node: W1, availability: Availability::Drain });
    }),
    ("the slot is done", |leader, task| {
        leader.run_workers();
        leader.report(leader.newest(WEB, leader.task(task).slot).id, TaskState::Complete);
    }),
    ("the slot's history has forgotten it", |leader, task| {
        let slot = leader.task(task).slot;
        for _ in 0..7 {
            leader.run_workers();
            leader.end_newest(WEB, slot, TaskState::Failed);
            leader.advance_clock(120_000);
        }
    }),
    ("another worker reports it", |leader, task| {
        leader.node(3, roomy());
        leader.set_state(W3, NodeState::Down);
        leader.node_with(3, roomy(), vec![task]);
    }),
];

#[test]
fn a_task_its_slot_no_longer_needs_stays_lost() {
    for (what, meanwhile) in MEANWHILE {
        let mut wanted = ServiceSpec { on_disconnect: Some(OnDisconnect::Keep), ..spec("web", 2) };
        wanted.restart.condition = RestartCondition::OnFailure;
        let (mut leader, task) = after_node_loss(wanted);
        meanwhile(&mut leader, task);
        leader.settle();
        leader.node_with(1, roomy(), if what.starts_with("another") { vec![] } else { vec![task] });
        leader.run_workers();
        let state = leader.state.task(task).map(|task| task.state);
        assert!(matches!(state, None | Some(TaskState::Lost)), "{what}: {state:?}");
        leader.assert_settled();
    }
}

#[test]
fn a_task_returns_with_its_node_during_an_update_that_fits_nowhere() {
    let (mut leader, task) = after_node_loss(one_per_node(2));
    leader.update(WEB, |spec| spec.reservations = needing(1, 900 * GIB));
    leader.run_workers();
    leader.node_with(1, roomy(), vec![task]);
    leader.run_workers();
    let back = leader.task(task);
    assert_eq!((back.state, back.desired), (TaskState::Running, Desired::Running));
    assert_eq!(leader.state.running(WEB), 2);
    leader.assert_settled();
}

#[test]
fn a_worker_whose_daemon_does_not_answer_keeps_a_task_unless_it_was_replaced() {
    for (wanted, expected) in [(one_per_node(2), TaskState::Assigned), (spec("web", 2), TaskState::Lost)] {
        let (mut leader, task) = after_node_loss(wanted);
        leader.run_workers();
        leader.register(Registration { unverified: vec![task], ..Registration::numbered(1) });
        assert_eq!((leader.task(task).state, leader.task(task).desired), (expected, Desired::Running));
        leader.run_workers();
        assert_eq!(leader.state.running(WEB), 2);
        leader.assert_settled();
    }
}

#[test]
fn a_task_not_reported_at_registration_stays_lost() {
    let mut leader = Leader::running(1, ServiceSpec { on_disconnect: Some(OnDisconnect::Keep), ..spec("web", 1) });
    let older = leader.newest(WEB, 1).id;
    leader.set_state(W1, NodeState::Down);
    // The node returns without its task, gets another one, goes down again, and then reports both.
    leader.node(1, roomy());
    leader.run_workers();
    let newer = leader.newest(WEB, 1).id;
    leader.set_state(W1, NodeState::Down);
    leader.settle();
    leader.node_with(1, roomy(), vec![newer, older]);
    assert_eq!([older, newer].map(|id| leader.task(id).state), [TaskState::Lost, TaskState::Running]);
    leader.run_workers();
    leader.assert_settled();
}

#[test]
fn a_leased_task_is_never_readopted_even_if_the_policy_changes() {
    for leased in [OnDisconnect::Stop, OnDisconnect::StopIfIsolated] {
        let (mut leader, task) = after_node_loss(ServiceSpec { on_disconnect: Some(leased), ..one_per_node(2) });
        assert!(leader.task(task).fenced);
        leader.update(WEB, |spec| spec.on_disconnect = Some(OnDisconnect::Keep));
        leader.run_workers();
        leader.node_with(1, roomy(), vec![task]);
        assert_eq!(leader.task(task).state, TaskState::Lost);
        leader.run_workers();
        assert_eq!(leader.state.running(WEB), 2);
        leader.assert_settled();
    }
}

#[test]
fn a_node_that_returns_with_fewer_resources_readopts_what_fits() {
    let mut leader = Leader::running(1, ServiceSpec { reservations: needing(1_500, GIB), ..spec("web", 2) });
    let both: Vec<TaskId> = leader.state.tasks().map(|task| task.id).collect();
    leader.set_state(W1, NodeState::Down);
    leader.settle();
    leader.node_with(1, sized(2_000, 4 * GIB), both.clone());
    let states: Vec<TaskState> = both.iter().map(|task| leader.task(*task).state).collect();
    assert_eq!(states, [TaskState::Running, TaskState::Lost]);
    assert_eq!(leader.state.reserved_on(W1), needing(1_500, GIB));
    leader.run_workers();
    leader.assert_settled();
}

#[test]
fn only_the_registration_of_a_node_that_was_down_readopts_tasks() {
    let (mut leader, task) = after_node_loss(spec("web", 2));
    leader.settle();
    let reports = vec![report_of(task, TaskState::Running, 1)];
    assert_eq!(leader.done(Action::ReportTasks { node: W1, reports }), STALE);
    leader.node(1, roomy());
    // By now the worker has been requested to stop it.
    leader.node_with(1, roomy(), vec![task]);
    assert_eq!(leader.task(task).state, TaskState::Lost);
    leader.run_workers();
    assert_eq!(leader.state.running(WEB), 2);
}

#[test]
fn a_node_where_a_readopted_task_keeps_failing_is_avoided() {
    let mut leader = Leader::running(1, ServiceSpec { on_disconnect: Some(OnDisconnect::Keep), ..spec("web", 1) });
    leader.report(leader.newest(WEB, 1).id, TaskState::Failed);
    leader.run_workers();
    let second = leader.newest(WEB, 1).id;
    leader.set_state(W1, NodeState::Down);
    leader.settle();
    leader.node_with(1, roomy(), vec![second]);
    leader.run_workers();
    leader.node(2, sized(500, GIB));
    leader.report(second, TaskState::Failed);
    leader.settle();
    leader.run_workers_after(120_000);
    assert_eq!(leader.newest(WEB, 1).node, Some(W2), "it failed twice in a row on the other");
}
