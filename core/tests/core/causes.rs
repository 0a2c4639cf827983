//! The causes in change sets, from which events are made.

use goat_core::model::{Availability, FailureReason, NodeState, OnDisconnect, ServiceSpec, TaskId, TaskState};
use goat_core::state::change::ChangeSet;
use goat_core::state::command::{Action, Answer, TaskReport};

use crate::support::{Leader, Registration, WEB, report_of, spec};

/// Formats changes of state as `goatctl events` does.
fn described(changes: &ChangeSet) -> Vec<String> {
    let word = |state: Option<TaskState>| state.map_or("-", TaskState::as_str);
    let moved = changes.tasks.iter().filter(|change| change.from != change.to && change.to.is_some());
    moved.map(|change| format!("{} {} {}", word(change.from), word(change.to), change.cause.as_str())).collect()
}

fn report(leader: &mut Leader, task: TaskId, state: TaskState, why: Option<&str>) -> Vec<String> {
    let node = leader.state.task(task).and_then(|task| task.node).expect("it has a node");
    let report = TaskReport { reason: why.map(str::to_owned), ..report_of(task, state, leader.now_ms) };
    described(&leader.changes(Action::ReportTasks { node, reports: vec![report] }))
}

fn planned(leader: &mut Leader) -> Vec<String> {
    let steps = leader.plan().steps;
    described(&leader.changes(Action::Plan { steps }))
}

#[test]
fn a_new_task_has_the_cause_of_its_creation() {
    let mut leader = Leader::with_service(1, spec("web", 1));
    assert_eq!(planned(&mut leader), ["- assigned user"]);
    let task = leader.newest(WEB, 1).id;
    assert_eq!(report(&mut leader, task, TaskState::Running, None), ["assigned running user"]);
    leader.done(Action::ScaleService { id: WEB, replicas: 2 });
    assert_eq!(planned(&mut leader), ["- assigned scale"]);
}

/// An action of the cluster is the cause of the task's end and of its replacement.
#[test]
fn a_requested_stop_has_the_cause_of_the_request() {
    type Done = fn(&mut Leader);
    let cases: [(Done, &str, Option<&str>); 4] = [
        (
            |leader| assert_ne!(leader.done(Action::ScaleService { id: WEB, replicas: 1 }), Answer::Nothing),
            "scale",
            None,
        ),
        (|leader| assert_ne!(leader.done(Action::RemoveService { id: WEB }), Answer::Nothing), "user", None),
        (|leader| leader.update(WEB, |spec| spec.image = "app:2".into()), "update", Some("update")),
        (
            |leader| {
                let node = leader.newest(WEB, 2).node.expect("it runs");
                leader.done(Action::SetAvailability { node, availability: Availability::Drain });
            },
            "drain",
            Some("drain"),
        ),
    ];
    for (done, cause, next) in cases {
        let mut leader = Leader::running(2, spec("web", 2));
        done(&mut leader);
        leader.prepare_successors();
        let stopping = leader.state.tasks().filter(|task| task.stop_cause.is_some());
        let task = stopping.max_by_key(|task| task.slot).expect("one is to stop").id;
        assert_eq!(report(&mut leader, task, TaskState::Stopped, None), [format!("running stopped {cause}")]);
        let replacement = leader.state.tasks().find(|other| other.previous == Some(task));
        assert_eq!(replacement.map(|task| task.cause.as_str()), next, "{cause}");
        assert_eq!(planned(&mut leader), [""; 0], "{cause}");
    }
}

#[test]
fn an_unrequested_end_has_the_cause_exit_health_or_node_lost() {
    for (state, why, cause) in [
        (TaskState::Failed, Some("oom-killed"), "exit"),
        (TaskState::Complete, None, "exit"),
        (TaskState::Rejected, Some("no-runtime"), "exit"),
        (TaskState::Failed, Some(FailureReason::Unhealthy.as_str()), "health"),
        (TaskState::Stopped, Some("lease-expired"), "node-lost"),
    ] {
        let mut leader = Leader::running(2, spec("web", 2));
        let task = leader.newest(WEB, 2).id;
        let word = state.as_str();
        assert_eq!(report(&mut leader, task, state, why), [format!("running {word} {cause}")]);
        assert_eq!(planned(&mut leader), [format!("- assigned {cause}")]);
    }
}

#[test]
fn the_loss_and_return_of_a_node_are_causes() {
    let mut leader = Leader::running(2, ServiceSpec { on_disconnect: Some(OnDisconnect::Keep), ..spec("web", 1) });
    let task = leader.newest(WEB, 1).clone();
    let node = task.node.expect("it runs");
    let seen_version = leader.state.node(node).expect("it is there").version;
    let down = Action::SetNodeState { node, seen_version, state: NodeState::Down };
    assert_eq!(described(&leader.changes(down)), ["running lost node-lost"]);
    assert_eq!(planned(&mut leader), ["- assigned node-lost"]);
    let other = leader.newest(WEB, 1).id;
    assert_eq!(report(&mut leader, other, TaskState::Running, None), ["assigned running node-lost"]);
    let register =
        Registration { address: String::new(), running: vec![task.id], ..Registration::numbered(node.bits()) }.action();
    assert_eq!(described(&leader.changes(register)), ["lost running node-back"]);
    assert_eq!(report(&mut leader, other, TaskState::Stopped, None), ["running stopped node-back"]);
    assert_eq!(planned(&mut leader), [""; 0]);
}
