//! Reactions to failures that the task did not cause: failures of its node, the registry or the image.

use goat_core::codec::{FIRST_FORMAT, SECOND_RELEASE_FORMAT};
use goat_core::model::{
    Driver, ImageInfo, Inventory, NodeId, OnDisconnect, Placement, RestartCondition, RestartPolicy, ServiceSpec, Task,
    TaskState,
};
use goat_core::orchestrator::{Policy, RestartDecision, decide_restart};
use goat_core::state::command::Action;

use crate::support::{GIB, Leader, WEB, data_mount, needing, on_node, restarting, roomy, spec};

const IMAGE: &str = "registry.example/app:1";

/// Fails the slot's newest task with `reason`. Returns the next task and its restart delay.
fn fail(leader: &mut Leader, reason: &str) -> (Task, u64) {
    leader.fail(leader.newest(WEB, 1).id, reason);
    leader.settle();
    let next = leader.newest(WEB, 1).clone();
    let wait_ms = next.not_before_ms.saturating_sub(leader.now_ms);
    (next, wait_ms)
}

/// Waits until the delay is over and returns the task's node.
fn placed(leader: &mut Leader, wait_ms: u64) -> NodeId {
    leader.settle_after(wait_ms);
    leader.newest(WEB, 1).node.expect("it was placed")
}

fn condition(leader: &mut Leader, node: NodeId, conditions: &[&str]) {
    let conditions = conditions.iter().map(|word| (*word).to_owned()).collect();
    leader.done(Action::UpdateInventory { node, inventory: Inventory { conditions, ..roomy() } });
    leader.settle();
}

#[test]
fn a_full_disk_or_a_failed_runtime_moves_the_task_regardless_of_its_restart_policy() {
    for reason in ["disk-full", "runtime-down"] {
        let mut leader = Leader::assigned(3, restarting(RestartCondition::No, spec("web", 1)));
        let before = leader.newest(WEB, 1).node;
        let (next, wait_ms) = fail(&mut leader, reason);
        assert_eq!((wait_ms, next.attempt), (0, 2), "{reason}");
        assert!(next.node.is_some() && next.node != before, "{reason}: it stayed");
    }
}

#[test]
fn no_task_is_placed_on_a_node_under_disk_pressure() {
    let mut leader = Leader::assigned(1, spec("web", 1));
    let node = leader.newest(WEB, 1).node.expect("placed");
    condition(&mut leader, node, &["disk-pressure"]);
    let (next, _) = fail(&mut leader, "disk-full");
    assert_eq!((next.state, next.node), (TaskState::Pending, None));
    let error = next.error.expect("the error is recorded");
    assert!(error.contains("unhealthy"), "{error}");
    condition(&mut leader, node, &[]);
    assert_eq!(leader.newest(WEB, 1).node, Some(node));
}

#[test]
fn a_task_restarts_under_disk_pressure_only_if_no_other_node_fits() {
    for (nodes, reason, stays) in [(1, "exit", true), (2, "exit", false), (1, "disk-full", false)] {
        let mut leader = Leader::running(nodes, spec("web", 1));
        let node = leader.newest(WEB, 1).node.expect("placed");
        condition(&mut leader, node, &["disk-pressure"]);
        let (_, wait_ms) = fail(&mut leader, reason);
        leader.settle_after(wait_ms);
        assert_eq!(leader.newest(WEB, 1).node == Some(node), stays, "{nodes} {reason}");
        let other = leader.service(2, spec("api", 1));
        leader.settle();
        assert_ne!(leader.newest(other, 1).node, Some(node), "a new service is no restart");
    }
}

#[test]
fn no_other_image_is_pulled_under_disk_pressure() {
    let mut leader = Leader::running(1, spec("web", 1));
    let node = leader.newest(WEB, 1).node.expect("placed");
    condition(&mut leader, node, &["disk-pressure"]);
    leader.fail(leader.newest(WEB, 1).id, "exit");
    leader.update(WEB, |spec| spec.image = "registry.example/app:2".into());
    leader.settle_after(60_000);
    assert_eq!(leader.newest(WEB, 1).node, None);
    condition(&mut leader, node, &[]);
    assert_eq!(leader.newest(WEB, 1).node, Some(node));
}

#[test]
fn the_earlier_image_returns_under_disk_pressure() {
    let mut leader = Leader::running(1, ServiceSpec { driver: Driver::Docker, image: IMAGE.into(), ..spec("web", 1) });
    let node = leader.newest(WEB, 1).node.expect("placed");
    leader.update(WEB, |spec| spec.image = "registry.example/app:2".into());
    leader.run_workers_for(60_000, 10_000);
    condition(&mut leader, node, &["disk-pressure"]);
    leader.fail(leader.newest(WEB, 1).id, "exit");
    leader.update(WEB, |spec| spec.image = IMAGE.into());
    leader.settle_after(60_000);
    assert_eq!(leader.newest(WEB, 1).node, Some(node));
}

#[test]
fn a_task_restarts_with_its_volume_after_a_scale_down_under_disk_pressure() {
    let mounts = vec![data_mount("data")];
    let mut leader =
        Leader::running(1, ServiceSpec { driver: Driver::Docker, image: IMAGE.into(), mounts, ..spec("web", 1) });
    let node = leader.newest(WEB, 1).node.expect("placed");
    condition(&mut leader, node, &["disk-pressure"]);
    for replicas in [0, 1] {
        leader.update(WEB, |now| now.mode = spec("web", replicas).mode);
        leader.run_workers_for(60_000, 10_000);
    }
    assert_eq!(leader.newest(WEB, 1).node, Some(node));
}

#[test]
fn a_failed_pull_after_a_scale_down_does_not_keep_a_task_from_its_volume_under_disk_pressure() {
    let mounts = vec![data_mount("data")];
    let mut leader =
        Leader::running(1, ServiceSpec { driver: Driver::Docker, image: IMAGE.into(), mounts, ..spec("web", 1) });
    let node = leader.newest(WEB, 1).node.expect("placed");
    condition(&mut leader, node, &["disk-pressure"]);
    leader.update(WEB, |now| now.mode = spec("web", 0).mode);
    leader.run_workers_for(60_000, 10_000);
    leader.update(WEB, |now| now.mode = spec("web", 1).mode);
    leader.settle();
    let (next, _) = fail(&mut leader, "image-pull-failed");
    leader.run_workers_for(60_000, 10_000);
    assert_eq!(leader.newest(WEB, 1).node, Some(node), "{next:?}");
}

#[test]
fn a_task_returns_to_its_volume_under_disk_pressure_if_the_node_has_its_image() {
    let mounts = vec![data_mount("data")];
    let database = ServiceSpec { driver: Driver::Docker, image: IMAGE.into(), mounts, ..spec("web", 1) };
    for (is_removed, has_image) in [(false, true), (true, true), (false, false), (true, false)] {
        let mut leader = Leader::running(1, database.clone());
        let node = leader.newest(WEB, 1).node.expect("placed");
        let image = ImageInfo { reference: IMAGE.into(), size_bytes: GIB, volumes: Vec::new() };
        let images = if has_image { vec![image] } else { Vec::new() };
        let inventory = Inventory { conditions: ["disk-pressure".into()].into(), images, ..roomy() };
        leader.done(Action::UpdateInventory { node, inventory });
        leader.update(WEB, |now| now.mode = spec("web", 0).mode);
        leader.run_workers_for(60_000, 10_000);
        let service = if is_removed {
            leader.done(Action::RemoveService { id: WEB });
            leader.run_workers_for(60_000, 10_000);
            leader.service(2, database.clone())
        } else {
            leader.update(WEB, |now| *now = ServiceSpec { command: vec!["changed".into()], ..database.clone() });
            WEB
        };
        leader.run_workers_for(60_000, 10_000);
        assert_eq!(leader.newest(service, 1).node, has_image.then_some(node), "{is_removed} {has_image}");
    }
}

#[test]
fn a_node_with_a_failed_runtime_keeps_its_tasks_and_gets_no_new_ones() {
    let mut leader = Leader::running(2, spec("web", 1));
    let node = leader.newest(WEB, 1).node.expect("placed");
    condition(&mut leader, node, &["runtime-down"]);
    assert_eq!((leader.newest(WEB, 1).attempt, leader.newest(WEB, 1).state), (1, TaskState::Running));
    let other = leader.service(2, spec("api", 4));
    leader.settle();
    assert!(!leader.nodes_of(other).contains(&node));
}

/// Returns which of three services are placed if the only node has this condition.
fn placed_under(condition: &str, format: u8) -> Vec<String> {
    let mut leader = Leader::of_format(format, Policy::default());
    leader.node(1, Inventory { conditions: [condition.into()].into(), ..roomy() });
    let leased = ServiceSpec { on_disconnect: Some(OnDisconnect::Stop), ..spec("leased", 1) };
    let kept = ServiceSpec { on_disconnect: Some(OnDisconnect::Keep), ..spec("kept", 1) };
    let (image, command) = (String::new(), vec!["true".into()]);
    let process = ServiceSpec { driver: Driver::Process, image, command, name: "process".into(), ..leased.clone() };
    let services: Vec<_> =
        (1..).zip([leased, kept, process]).map(|(number, spec)| leader.service(number, spec)).collect();
    leader.settle();
    leader.assert_settled();
    let placed = services.into_iter().filter(|service| leader.newest(*service, 1).node.is_some());
    placed.map(|service| leader.service_row(service).spec.name.clone()).collect()
}

#[test]
fn a_condition_excludes_only_the_tasks_that_it_affects() {
    assert_eq!(placed_under("runtime-down", SECOND_RELEASE_FORMAT), ["process"]);
    assert_eq!(placed_under("watchdog-down", SECOND_RELEASE_FORMAT), ["kept"]);
    for condition in ["disk-pressure", "unknown-to-this-version"] {
        assert!(placed_under(condition, SECOND_RELEASE_FORMAT).is_empty(), "{condition}");
    }
    // Managers of an older version apply the same entries.
    assert!(placed_under("runtime-down", FIRST_FORMAT).is_empty());
}

#[test]
fn an_unreachable_registry_is_retried_from_another_node_after_a_delay() {
    let mut leader = Leader::assigned(2, spec("web", 1));
    let mut before = leader.newest(WEB, 1).node.expect("placed");
    for middle_ms in [1_000_u64, 2_000, 4_000] {
        let (_, wait_ms) = fail(&mut leader, "registry-unreachable");
        assert!(wait_ms.abs_diff(middle_ms) <= middle_ms / 10, "{wait_ms} instead of {middle_ms}");
        let node = placed(&mut leader, wait_ms);
        assert_ne!(node, before);
        before = node;
    }
}

#[test]
fn an_image_of_another_platform_is_tried_on_another_node() {
    let mut leader = Leader::assigned(2, spec("web", 1));
    let before = leader.newest(WEB, 1).node.expect("placed");
    let (_, wait_ms) = fail(&mut leader, "wrong-platform");
    assert_ne!(placed(&mut leader, wait_ms), before);
}

#[test]
fn a_missing_image_is_retried_with_long_delays() {
    for reason in ["image-not-found", "pull-denied"] {
        let mut leader = Leader::assigned(3, spec("web", 1));
        let (mut asked, begun_ms) = (1, leader.now_ms);
        while leader.now_ms < begun_ms + 3_600_000 {
            let (_, wait_ms) = fail(&mut leader, reason);
            assert!(wait_ms >= 27_000, "{reason}: {wait_ms}");
            placed(&mut leader, wait_ms);
            asked += 1;
        }
        assert!((8..=12).contains(&asked), "{reason}: {asked} times within an hour");
        leader.update(WEB, |spec| spec.image = "registry.example/app:2".into());
        leader.settle();
        leader.run_workers();
        assert_eq!(leader.newest(WEB, 1).state, TaskState::Running, "a new spec does not wait for the old one");
    }
}

#[test]
fn the_restart_policy_applies_to_a_missing_image_and_a_wrong_platform() {
    let mut leader = Leader::assigned(1, spec("web", 1));
    fail(&mut leader, "image-not-found");
    let history: Vec<&Task> = leader.state.tasks_of_service(WEB).collect();
    let failed = history.iter().find(|task| task.state == TaskState::Failed).expect("it is kept");
    let once = RestartPolicy { condition: RestartCondition::No, ..RestartPolicy::default() };
    assert_eq!(decide_restart(&once, failed, 0), RestartDecision::Leave);
    let wrong_platform = Task { reason: Some("wrong-platform".into()), ..(*failed).clone() };
    assert_eq!(decide_restart(&once, &wrong_platform, 0), RestartDecision::Leave);
    let unreachable = Task { reason: Some("registry-unreachable".into()), ..(*failed).clone() };
    assert_ne!(decide_restart(&once, &unreachable, 0), RestartDecision::Leave);
}

#[test]
fn an_images_size_counts_on_nodes_without_it_by_tag_and_by_digest() {
    let digest = format!("registry.example/app@sha256:{}", "0".repeat(64));
    for (asked, listed) in [
        (IMAGE.to_owned(), IMAGE.to_owned()),
        (digest.clone(), digest.clone()),
        (digest.replace('@', ":1@"), digest.clone()),
        ("localhost:5000/app".to_owned(), "localhost:5000/app:latest".to_owned()),
    ] {
        let mut leader = Leader::new();
        let image = ImageInfo { reference: listed, size_bytes: 2 * GIB, volumes: Vec::new() };
        let present = leader.node(1, Inventory { images: vec![image], disk_free_bytes: GIB, ..roomy() });
        leader.node(2, Inventory { disk_free_bytes: GIB, ..roomy() });
        leader.service(1, ServiceSpec { image: asked.clone(), ..spec("web", 3) });
        leader.settle();
        assert_eq!(leader.nodes_of(WEB), [present].into(), "{asked}: 2 GiB do not fit into 1");
    }
}

/// Fails the service on all nodes but the last, which is the most expensive one. Returns the number of attempts.
fn attempts_until_the_last_node(nodes: u64, reason: &str) -> u32 {
    let mut leader = Leader::with_nodes(nodes);
    let last = NodeId::from_bits(nodes);
    let placement = Placement { constraints: vec![on_node(&format!("w{nodes}"))], ..Placement::default() };
    leader.service(2, ServiceSpec { placement, reservations: needing(3_000, 0), ..spec("other", 1) });
    leader.settle();
    leader.service(1, spec("web", 1));
    leader.settle();
    while leader.newest(WEB, 1).node != Some(last) {
        let (next, wait_ms) = fail(&mut leader, reason);
        assert!(next.attempt < 500, "{reason}: the last of {nodes} nodes is never tried");
        leader.settle_after(wait_ms);
    }
    leader.newest(WEB, 1).attempt
}

#[test]
fn a_slot_that_keeps_failing_reaches_every_node() {
    assert_eq!(attempts_until_the_last_node(3, "exit"), 5, "two attempts on each of the others");
    assert_eq!(attempts_until_the_last_node(3, "wrong-platform"), 3);
    for nodes in [6, 20] {
        attempts_until_the_last_node(nodes, "exit");
        attempts_until_the_last_node(nodes, "wrong-platform");
    }
}
