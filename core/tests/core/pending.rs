//! Counts of pending tasks by reason, compared with the reason of each task.

use std::collections::BTreeMap;

use goat_core::model::{Mode, NodeState, ServiceSpec, TaskState};
use goat_core::scheduler::pending::{BACKOFF, DUE, NO_NODE, OTHER};
use goat_core::scheduler::{describe, explain, pending_by_reason};
use goat_core::state::command::{Action, Step};

use crate::support::{GIB, Leader, WEB, needing, spec, tcp, using_cpu};

const MANY: usize = 100;

fn counted(leader: &Leader, most_specs: usize) -> Vec<(&'static str, usize)> {
    pending_by_reason(&leader.state, leader.now_ms, most_specs).into_iter().collect()
}

fn on_port_80(spec: ServiceSpec) -> ServiceSpec {
    ServiceSpec { ports: vec![tcp(80)], ..spec }
}

#[test]
fn a_node_that_loses_contact_rewrites_no_reason() {
    let mut leader = Leader::new();
    let nodes = leader.nodes(3);
    leader.service(1, using_cpu("web", 20, 99_000));
    leader.settle();
    for state in [NodeState::Disconnected, NodeState::Ready] {
        leader.set_state(nodes[0], state);
        let plan = leader.plan();
        assert!(plan.is_empty(), "{plan}");
    }
    // The state of the nodes is the reason if there is no other.
    for node in nodes {
        leader.set_state(node, NodeState::Disconnected);
    }
    leader.settle();
    assert!(leader.state.tasks().all(|task| task.error.as_deref() == Some("no node fits: not ready")));
}

#[test]
fn pending_tasks_are_counted_by_the_filter_that_rejects_most_nodes() {
    let mut leader = Leader::new();
    leader.service(1, spec("web", 2));
    leader.settle();
    assert_eq!(counted(&leader, MANY), [(NO_NODE, 2)]);
    let nodes = leader.nodes(3);
    assert_eq!(counted(&leader, MANY), [(DUE, 2)], "not planned yet");
    leader.run_workers();
    assert_eq!(counted(&leader, MANY), []);
    leader.service(2, ServiceSpec { reservations: needing(100, 64 * GIB), ..spec("large", 3) });
    leader.service(3, ServiceSpec { ports: vec![tcp(8_080)], ..spec("fixed", 5) });
    leader.run_workers();
    assert_eq!(counted(&leader, MANY), [("memory", 3), ("port", 2)]);
    assert_eq!(counted(&leader, 1), [("memory", 3), (OTHER, 2)]);
    leader.set_state(nodes[0], NodeState::Disconnected);
    leader.set_state(nodes[1], NodeState::Disconnected);
    leader.settle();
    assert_eq!(counted(&leader, MANY), [("ready", 5)]);
}

/// The recorded reason stays correct while other tasks take the remaining resources.
#[test]
fn the_pending_reason_changes_with_the_free_resources() {
    let mut leader = Leader::with_nodes(1);
    leader.service(1, on_port_80(spec("first", 1)));
    let waits = leader.start(2, on_port_80(using_cpu("waits", 2, 3_000)));
    let reasons = |leader: &Leader| leader.newest(waits, 1).error.clone().unwrap_or_default();
    assert!(reasons(&leader).contains("port 80"), "{}", reasons(&leader));
    leader.start(3, using_cpu("takes", 1, 2_000));
    assert!(reasons(&leader).contains("lack CPU"), "{}", reasons(&leader));
    leader.assert_settled();
}

/// Each placement changes how many nodes reject a task. This alone must not rewrite rows: with 100,000 pending tasks it
/// took 200 commands each time.
#[test]
fn a_placement_does_not_rewrite_the_reasons_of_other_tasks() {
    let mut leader = Leader::with_nodes(3);
    leader.service(1, on_port_80(spec("first", 3)));
    let waits = leader.start(2, on_port_80(using_cpu("waits", 50, 3_000)));
    let versions = |leader: &Leader| (1..=50).map(|slot| leader.newest(waits, slot).version).collect::<Vec<_>>();
    let takes = leader.start(3, using_cpu("takes", 1, 2_000));
    let counts = |leader: &Leader| describe(&explain(&leader.state, leader.newest(waits, 1).id));
    assert!(counts(&leader).starts_with("no node fits: 1 lack CPU"), "{}", counts(&leader));
    let before = versions(&leader);
    leader.update(takes, |spec| spec.mode = Mode::Replicated { replicas: 2 });
    leader.run_workers();
    assert!(counts(&leader).starts_with("no node fits: 2 lack CPU"), "{}", counts(&leader));
    assert_eq!(versions(&leader), before);
    leader.assert_settled();
}

/// A plan of an earlier leader may be applied after its successor has started from an older state.
#[test]
fn an_outdated_reason_from_an_earlier_leader_is_corrected() {
    let mut leader = Leader::with_nodes(1);
    let waits = leader.start(1, on_port_80(spec("waits", 3)));
    let why = |leader: &Leader| [2, 3].map(|slot| leader.newest(waits, slot).error.clone().unwrap_or_default());
    let reasons = why(&leader);
    assert!(reasons[0].contains("port 80"), "{reasons:?}");
    let explain = |slot| {
        let task = leader.newest(waits, slot);
        Step::SetPendingReason {
            task: task.id,
            seen_version: task.version,
            error: "no node fits: 1 not ready".to_owned(),
        }
    };
    leader.done(Action::Plan { steps: [2, 3].map(explain).into() });
    assert_ne!(why(&leader), reasons);
    leader.run_workers();
    assert_eq!(why(&leader), reasons);
    leader.assert_settled();
}

#[test]
fn a_task_in_its_restart_delay_is_counted_as_backoff() {
    let mut leader = Leader::with_service(1, spec("web", 1));
    // The first restart is immediate.
    for _ in 0..2 {
        leader.run_workers();
        leader.end_newest(WEB, 1, TaskState::Failed);
    }
    assert_eq!(counted(&leader, MANY), [(BACKOFF, 1)]);
}

#[test]
fn the_count_of_tasks_by_state_matches_the_rows() {
    let mut leader = Leader::with_service(2, spec("web", 3));
    for _ in 0..2 {
        leader.run_workers();
        leader.end_newest(WEB, 1, TaskState::Failed);
    }
    let expected = BTreeMap::from([(TaskState::Pending, 1), (TaskState::Running, 2), (TaskState::Failed, 2)]);
    assert_eq!(*leader.state.tasks_by_state(), expected);
    assert_eq!(*leader.reload().tasks_by_state(), expected, "made again from the rows");
    leader.done(Action::RemoveService { id: WEB });
    leader.run_workers();
    assert_eq!(*leader.state.tasks_by_state(), BTreeMap::new());
}
