//! Which containers of other nodes a worker may stop.

use goat_core::model::{NodeId, NodeState, OnDisconnect, ServiceId, ServiceSpec, TaskId, TaskState};
use goat_core::orphans::{LabeledContainer, is_orphaned};
use goat_core::state::command::{Action, TaskReport};

use crate::networks;
use crate::support::{Leader, Registration, report_of, spec};

const OLD: NodeId = NodeId::from_bits(1);
const MINUTE_MS: u64 = 60_000;

/// Returns a cluster of two nodes, and the task that its first node runs in the container `own`.
fn with_a_task(on_disconnect: OnDisconnect) -> (Leader, TaskId) {
    let mut leader = Leader::running(2, ServiceSpec { on_disconnect: Some(on_disconnect), ..spec("web", 2) });
    let task = leader.state.tasks_of_node(OLD).next().expect("tasks are spread").id;
    let report = TaskReport { container_id: Some("own".into()), ..report_of(task, TaskState::Running, leader.now_ms) };
    leader.done(Action::ReportTasks { node: OLD, reports: vec![report] });
    (leader, task)
}

fn container(task: TaskId) -> LabeledContainer {
    LabeledContainer { container_id: "own".into(), node: OLD, task, is_unattended: true }
}

fn orphaned(leader: &Leader, container: &LabeledContainer) -> bool {
    is_orphaned(&leader.state, container, leader.now_ms)
}

#[test]
fn the_container_of_a_live_task_is_kept_but_copies_and_unknown_containers_are_orphans() {
    let (mut leader, task) = with_a_task(OnDisconnect::Keep);
    let own = container(task);
    assert!(!orphaned(&leader, &own));
    assert!(orphaned(&leader, &LabeledContainer { container_id: "copy".into(), ..own.clone() }));
    assert!(orphaned(&leader, &container(TaskId::from_bits(999))), "its task is unknown");
    leader.report(task, TaskState::Failed);
    assert!(orphaned(&leader, &own), "its task has ended");
}

#[test]
fn the_container_of_a_leased_task_is_an_orphan_as_soon_as_its_node_is_down() {
    let (mut leader, task) = with_a_task(OnDisconnect::Stop);
    leader.set_state(OLD, NodeState::Disconnected);
    assert!(!orphaned(&leader, &container(task)));
    leader.set_state(OLD, NodeState::Down);
    assert!(orphaned(&leader, &container(task)), "its slot may run elsewhere");
}

#[test]
fn the_container_of_a_kept_task_is_an_orphan_once_its_node_will_not_return_and_its_slot_runs_elsewhere() {
    let (mut leader, task) = with_a_task(OnDisconnect::Keep);
    let own = container(task);
    leader.set_state(OLD, NodeState::Down);
    leader.advance_clock(10 * MINUTE_MS);
    assert!(!orphaned(&leader, &own), "nothing else fills its slot");
    leader.run_workers();
    assert!(orphaned(&leader, &own));
    assert!(
        !orphaned(&leader, &LabeledContainer { is_unattended: false, ..own }),
        "its agent may be alive and isolated"
    );
}

#[test]
fn containers_of_a_node_are_orphans_once_another_worker_has_its_name() {
    let (mut leader, task) = with_a_task(OnDisconnect::Keep);
    leader.set_state(OLD, NodeState::Down);
    leader.run_workers();
    assert!(!orphaned(&leader, &container(task)), "it may return");
    leader.register(Registration::named(NodeId::from_bits(77), "w1"));
    assert!(orphaned(&leader, &container(task)), "its machine was reinstalled");
}

#[test]
fn a_kept_task_does_not_hold_the_networks_that_its_replacement_waits_for() {
    let mut leader = Leader::new();
    leader.register(networks::worker(1));
    leader.done(networks::create("lan", ""));
    let web = ServiceSpec { on_disconnect: Some(OnDisconnect::Keep), ..networks::attached("web", 1, &["lan"]) };
    leader.done(Action::create_service(ServiceId::from_bits(1), web));
    leader.run_workers();
    let own = container(leader.state.tasks_of_node(OLD).next().expect("it is placed").id);
    leader.set_state(OLD, NodeState::Down);
    assert!(!orphaned(&leader, &own), "it may return");
    leader.register(Registration::named(NodeId::from_bits(77), "w1"));
    assert!(orphaned(&leader, &own));
}

#[test]
fn all_containers_of_a_removed_node_are_orphans() {
    let (mut leader, task) = with_a_task(OnDisconnect::Keep);
    leader.set_state(OLD, NodeState::Down);
    leader.done(Action::RemoveNode { node: OLD });
    assert!(orphaned(&leader, &container(task)));
}

#[test]
fn containers_of_a_removed_service_are_orphans() {
    let (mut leader, task) = with_a_task(OnDisconnect::Keep);
    leader.set_state(OLD, NodeState::Down);
    leader.done(Action::RemoveService { id: ServiceId::from_bits(1) });
    leader.run_workers();
    assert!(orphaned(&leader, &container(task)));
}

#[test]
fn no_container_is_an_orphan_until_a_restore_is_finished() {
    let (mut leader, _) = with_a_task(OnDisconnect::Keep);
    let unknown = container(TaskId::from_bits(999));
    assert!(orphaned(&leader, &unknown));
    leader.done(Action::BootstrapFromSnapshot {
        id: 1_000_000,
        name: "m1".into(),
        address: "127.0.0.1:7700".into(),
        skip_versions: 1_000,
    });
    assert!(!orphaned(&leader, &unknown), "the task may be newer than the snapshot");
}
