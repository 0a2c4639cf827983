//! Waits that are interrupted, time out or are skipped. The change itself always continues.

use serde_json::json;
use tonic::Code;

use crate::cluster::{PREPARING, TaskBehavior};
use crate::control::Fault;
use crate::manager::Manager;
use crate::run::start;

const STAYS: TaskBehavior = TaskBehavior::Stay("running", "");

#[tokio::test(flavor = "multi_thread")]
async fn with_detach_commands_return_when_the_change_is_accepted() {
    let manager = Manager::start().with_service("web", 1).with_behavior(PREPARING);
    for (line, says) in [
        ("service scale web 2 -d", "service00101  web  accepted  0/2 running"),
        ("service update web --image echo:2 -d", "service00101  web  accepted  0/2 running"),
        ("node drain w1 -d", "node0000000w1  w1  draining  2 tasks"),
        ("service rm web -d", "service00101  web  being removed"),
    ] {
        let ended = manager.goatctl(line).await;
        assert_eq!((ended.lines(), ended.stderr.as_str()), (vec![says], ""), "{line}");
    }
    assert!(manager.state().services[0].removed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_after_acceptance_says_that_the_change_was_accepted() {
    let manager = Manager::start().with_service("web", 1);
    for (line, answered, text) in [
        ("service scale web 2 -d --timeout 1s", 2, "hint: the change was accepted (service service00101)"),
        ("node drain w1 -d --timeout 1s", 2, "hint: the change was accepted (node node0000000w1)"),
    ] {
        manager.set_default_fault(None);
        manager.set_fault_after(answered, Fault::Refuse(Code::Unavailable, "no leader"));
        let ended = manager.goatctl(line).await;
        assert_eq!((ended.code, ended.stdout.as_str()), (5, ""), "{line}: {ended:?}");
        ended.assert_stderr_has(text);
    }
    assert_eq!(manager.state().services[0].replicas_desired, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_works_while_managers_do_not_answer() {
    let manager = Manager::start().with_behavior(PREPARING);
    // A timeout longer than the test's own deadline.
    let mut running = start(&manager.address, "run --name web --timeout 10m echo:1");
    running.wait_for_stderr("1 preparing").await;
    manager.set_default_fault(Some(Fault::Hang));
    running.interrupt();
    let ended = running.end().await;
    ended.assert_success().assert_stderr_has("detached; the service continues to converge");
    ended.assert_stdout_has("web  accepted  0/1 running");
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_during_a_drain_leaves_the_node_draining() {
    let manager = Manager::start().with_service("web", 2).with_behavior(STAYS);
    let mut running = start(&manager.address, "node drain w1 --timeout 10m");
    running.wait_for_stderr("w1: 2 of 2 tasks left").await;
    manager.set_default_fault(Some(Fault::Hang));
    running.interrupt();
    let ended = running.end().await;
    assert_eq!(ended.lines(), ["node0000000w1  w1  draining  2 tasks"]);
    ended.assert_stderr_has("detached; the drain continues");
    assert_eq!(manager.state().nodes[0].availability, "drain");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_ctrl_c_detaches_from_all_removals() {
    let manager =
        Manager::start().with_service("web", 1).with_service("api", 1).with_service("db", 1).with_behavior(STAYS);
    let mut running = start(&manager.address, "service rm web api db");
    running.wait_for_stderr("web: 1 to stop").await;
    running.interrupt();
    let ended = running.end().await;
    let states: Vec<_> = ended.lines().iter().map(|line| line.split("  ").nth(2)).collect();
    assert_eq!(states, [Some("being removed"); 3], "{ended:?}");
    assert!(manager.state().services.iter().all(|service| service.removed));
}

#[tokio::test(flavor = "multi_thread")]
async fn timeouts_of_removals_and_drains_list_what_is_left() {
    let manager = Manager::start().with_service("web", 2).with_behavior(STAYS);
    for (line, unmet, continues) in [
        ("node drain w1 --wait-timeout 300ms", "2 tasks are still on w1: web.1, web.2", "hint: the drain continues"),
        ("service rm web --wait-timeout 300ms", "2 tasks of web have not stopped", "hint: the removal continues"),
    ] {
        let ended = manager.goatctl(line).await;
        assert_eq!((ended.code, ended.stdout.as_str()), (4, ""), "{line}: {ended:?}");
        ended.assert_stderr_has(&format!("error: timed out after 300ms: {unmet}"));
        ended.assert_stderr_has(continues);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn activating_a_node_ends_the_wait_for_its_drain() {
    let manager = Manager::start().with_service("web", 2).with_behavior(STAYS);
    let mut running = start(&manager.address, "node drain w1");
    running.wait_for_stderr("w1: 2 of 2 tasks left").await;
    manager.goatctl("node activate w1").await.assert_success();
    running.end().await.assert_failure(1, "error: w1 was activated again");
}

#[tokio::test(flavor = "multi_thread")]
async fn quiet_prints_only_the_id_and_removals_support_json() {
    let manager = Manager::start();
    let ended = manager.goatctl("run --monitor 0 -q --name web echo:1").await;
    assert_eq!((ended.lines(), ended.stderr.as_str()), (vec!["service00101"], ""));
    let ended = manager.goatctl("service rm web -o json").await;
    assert_eq!(ended.json(), json!([{ "id": "service00101", "name": "web", "removed": true }]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_keeps_concurrent_changes_of_other_fields() {
    let manager = Manager::start().with_service("web", 1);
    manager.state().concurrent_env = Some(("THEIRS", "1"));
    manager.goatctl("service update web --monitor 0 --image echo:2 -e OURS=1").await.assert_success();
    let state = manager.state();
    let spec = state.services[0].spec.clone().expect("the value is set");
    assert_eq!((spec.image.as_str(), spec.env.len(), state.updates.len()), ("echo:2", 2, 2));
    assert_ne!(state.updates[0].request_id, state.updates[1].request_id);
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_updates_of_the_same_field_conflict() {
    let manager = Manager::start().with_service("web", 1);
    manager.state().concurrent_env = Some(("K", "theirs"));
    let ended = manager.goatctl("service update web --image echo:2 -e K=ours").await;
    ended.assert_failure(1, "web was changed concurrently by another client: --env K");
    assert_eq!(manager.state().services[0].spec.clone().expect("the value is set").image, "echo:1");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_that_always_conflicts_times_out() {
    let manager = Manager::start().with_service("web", 1);
    let stale = [Fault::None, Fault::Refuse(Code::Aborted, "the object has changed")];
    manager.inject(std::iter::repeat_n(stale, 100).flatten());
    let ended = manager.goatctl("service update web --image echo:2 --timeout 1s").await;
    ended.assert_failure(1, "error: web is being updated continuously by other clients");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_waits_for_its_turn_among_forty_others_although_they_outlast_the_timeout() {
    let manager = Manager::start().with_service("web", 1);
    let stale = [Fault::None, Fault::Refuse(Code::Aborted, "the object has changed")];
    manager.inject(std::iter::repeat_n(stale, 40).flatten());
    manager.goatctl("service update web -d -e K=ours --timeout 2s").await.assert_success();
    assert_eq!(manager.state().services[0].spec.clone().expect("the value is set").env["K"], "ours");
}
