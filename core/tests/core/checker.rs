//! The checker finds violated invariants. The tests modify rows to get states that `apply` never produces.

use goat_core::check::{Violation, check_plan, check_state};
use goat_core::codec;
use goat_core::model::{Desired, NodeState, ServiceSpec, Task, TaskId, TaskState, Version};
use goat_core::plan::Plan;
use goat_core::state::State;
use goat_core::state::command::Step;

use crate::support::{Leader, WEB, sized, tcp, using_cpu};

/// Returns a valid state: two nodes, and a service with a port and a running task on each.
fn valid_cluster() -> Leader {
    Leader::running(2, ServiceSpec { ports: vec![tcp(7777)], ..using_cpu("web", 2, 3_000) })
}

/// Returns the violations after `forge` has changed a task's row, or a copy of it with another id.
fn violations(leader: &Leader, id: Option<TaskId>, forge: impl FnOnce(&mut Task)) -> Vec<String> {
    let mut task = leader.newest(WEB, 1).clone();
    task.id = id.unwrap_or(task.id);
    forge(&mut task);
    violations_with(leader, &task)
}

/// Returns the violations after a task's row was replaced.
fn violations_with(leader: &Leader, task: &Task) -> Vec<String> {
    let mut rows = leader.rows.clone();
    let key = [&[4][..], &task.id.bits().to_be_bytes()].concat();
    rows.insert(key, codec::encode(task));
    let state = State::from_rows(&rows).expect("well-formed");
    check_state(&state).iter().map(ToString::to_string).collect()
}

#[test]
fn a_valid_state_has_no_violations() {
    let leader = valid_cluster();
    assert_eq!(violations(&leader, None, |_| ()), Vec::<String>::new());
}

#[test]
fn two_running_tasks_in_a_slot_are_a_violation() {
    let leader = valid_cluster();
    let first = leader.newest(WEB, 1).id;
    let other = TaskId::from_bits(u64::MAX);
    let found = violations(&leader, Some(other), |task| {
        (task.attempt, task.previous, task.node) = (2, Some(first), None);
        (task.state, task.fencing_token, task.started_at_ms) = (TaskState::Pending, Version(0), None);
    });
    let twice = format!("slot {WEB}.1 may run 2 tasks: [{first}, {other}]");
    assert_eq!(found, [twice, format!("task {first} may run although its slot has a newer one")]);
}

#[test]
fn resources_and_ports_allocated_twice_are_violations() {
    let leader = valid_cluster();
    let node = leader.newest(WEB, 2).node.expect("it runs");
    let found = violations(&leader, None, |task| task.node = Some(node));
    assert!(found.contains(&format!("port 7777 of node {node} is held by two tasks")), "{found:?}");
    assert!(found.iter().any(|text| text.starts_with(&format!("node {node} has "))), "{found:?}");
}

#[test]
fn a_node_that_returns_with_fewer_resources_is_not_a_violation() {
    let mut leader = valid_cluster();
    leader.node(1, sized(10, 0));
    assert_eq!(check_state(&leader.state), []);
}

#[test]
fn inconsistent_rows_are_violations() {
    let mut leader = valid_cluster();
    let down = leader.newest(WEB, 2).node.expect("it runs");
    leader.set_state(down, NodeState::Down);
    let id = leader.newest(WEB, 1).id;
    let applied = leader.state.applied_index();
    type Forge = Box<dyn FnOnce(&mut Task)>;
    let cases: [(&str, Forge); 9] = [
        ("has ended but has no finish time", Box::new(|task| task.state = TaskState::Failed)),
        ("has a finish time but has not ended", Box::new(|task| task.finished_at_ms = Some(1))),
        ("has an exit code but has not ended", Box::new(|task| task.exit_code = Some(0))),
        ("is pending but has a node", Box::new(|task| task.state = TaskState::Pending)),
        ("is running but has no start time", Box::new(|task| task.started_at_ms = None)),
        ("is assigned but has no node", Box::new(|task| (task.node, task.fencing_token) = (None, Version(0)))),
        ("must have a fencing token exactly if it has a node", Box::new(|task| task.fencing_token = Version(0))),
        ("may run on a node that is down", Box::new(move |task| task.node = Some(down))),
        (
            "has a version newer than the last applied command",
            Box::new(move |task| task.version = Version(applied + 1)),
        ),
    ];
    for (problem, forge) in cases {
        let found = violations(&leader, None, forge);
        assert!(found.contains(&format!("task {id} {problem}")), "{found:?}");
    }
}

#[test]
fn invalid_steps_are_violations() {
    let leader = valid_cluster();
    let task = leader.newest(WEB, 1);
    let (id, seen_version) = (task.id, task.version);
    let node = leader.newest(WEB, 2).node.expect("it runs");
    let stop = Step::SetDesired { task: id, seen_version, desired: Desired::Stopped, cause: Default::default() };
    let service_version = leader.service_row(WEB).version;
    let cases = [
        (vec![Step::Assign { task: id, seen_version, node }], "assigns a task that is not pending"),
        (vec![Step::DeleteTask { task: id, seen_version }], "deletes a task that may run"),
        (vec![Step::DeleteTask { task: id, seen_version: Version(seen_version.0 + 1) }], "is based on another version"),
        (vec![stop.clone(), stop], "changes a task twice"),
        (
            vec![Step::DeleteService { service: WEB, seen_version: service_version }],
            "deletes a service that was not removed",
        ),
    ];
    for (steps, text) in cases {
        let last = steps.len() - 1;
        let found = check_plan(&leader.state, &Plan { steps, ..Plan::default() });
        let [Violation::Step { step, problem }] = found.as_slice() else { panic!("{found:?}") };
        assert_eq!(*step, last);
        assert!(problem.starts_with(&format!("{text}: ")), "{problem}");
    }
}

#[test]
fn next_to_a_readopted_task_only_a_stopping_replacement_may_run() {
    let mut leader = valid_cluster();
    leader.node(3, sized(8_000, 0));
    let back = leader.newest(WEB, 1).clone();
    let node = back.node.expect("it runs");
    leader.set_state(node, NodeState::Down);
    leader.run_workers();
    let other = leader.newest(WEB, 1).id;
    assert_eq!(leader.state.task(other).map(|task| task.state), Some(TaskState::Running));
    leader.node_with(node.bits(), sized(8_000, 0), vec![back.id]);
    let back = leader.state.task(back.id).expect("it is there").clone();
    assert!(back.readopted_version > Version(0) && check_state(&leader.state).is_empty());

    let other = leader.state.task(other).expect("it is there").clone();
    let wanted = Task { desired: Desired::Running, stop_cause: None, ..other.clone() };
    let twice = format!("slot {WEB}.1 may run 2 tasks: [{}, {}]", other.id, back.id);
    assert_eq!(
        violations_with(&leader, &wanted),
        [twice, format!("task {} may run although its slot has a newer one", other.id)]
    );
    let fenced = Task { fenced: true, ..back.clone() };
    assert_eq!(violations_with(&leader, &fenced), [format!("task {} is fenced but may run", back.id)]);
    let never = Task { readopted_version: Version(0), ..back };
    assert!(violations_with(&leader, &never).iter().any(|text| text.contains("may run 2 tasks")));
}
