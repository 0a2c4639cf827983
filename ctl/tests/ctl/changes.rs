//! Changes, and waiting until they have taken effect.

use serde_json::json;
use tonic::Code;

use crate::cluster::{PREPARING, TaskBehavior, task};
use crate::control::Fault;
use crate::manager::Manager;
use crate::run::start;

#[tokio::test(flavor = "multi_thread")]
async fn create_waits_until_all_tasks_run_and_prints_the_service() {
    let manager = Manager::start().with_behavior(PREPARING);
    let mut running = start(&manager.address, "service create --monitor 0 --name web --replicas 2 echo:1 -o json");
    running.wait_for_stderr("web: 0 of 2 running, 2 preparing").await;
    manager.state().behavior = TaskBehavior::Run;
    let ended = running.end().await;
    assert_eq!(ended.json()["replicas_running"], json!(2), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn run_generates_a_name_and_passes_all_words_after_the_image() {
    let manager = Manager::start();
    let ended = manager.goatctl("run --monitor 0 -p 8080:80 -e A=1 --cpu 0.5 lib/echo:1 --port 80 -v").await;
    ended.assert_success();
    let spec = manager.state().services[0].spec.clone().expect("the value is set");
    assert!(spec.name.starts_with("echo-"), "{}", spec.name);
    assert_eq!((spec.image.as_str(), spec.args.join(" ")), ("lib/echo:1", "--port 80 -v".into()));
    assert_eq!((spec.replicas, spec.ports[0].host_port, spec.env["A"].as_str()), (1, 8080, "1"));
    assert_eq!(spec.reservations.map(|reserved| reserved.cpu_millis), Some(500));
    ended.assert_stdout_has(&spec.name).assert_stdout_has("1/1 running");
}

#[tokio::test(flavor = "multi_thread")]
async fn detach_with_quiet_prints_only_the_id_without_waiting() {
    let manager = Manager::start().with_behavior(PREPARING);
    let ended = manager.goatctl("run -d -q --name web echo:1").await;
    assert_eq!((ended.lines(), ended.stderr.as_str()), (vec!["service00101"], ""));
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_detaches_from_a_wait_successfully() {
    let manager = Manager::start().with_behavior(PREPARING);
    let mut running = start(&manager.address, "run --name web echo:1");
    running.wait_for_stderr("0 of 1 running").await;
    running.interrupt();
    running.end().await.assert_success().assert_stderr_has("detached; the service continues to converge");
    assert_eq!(manager.state().services.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unplaceable_service_fails_with_the_managers_explanation() {
    let manager =
        Manager::start().with_behavior(TaskBehavior::Stay("pending", "no node fits: 3 lack memory (need 64.0 GiB)"));
    let ended = manager.goatctl("run --name web --memory 64GiB echo:1").await;
    ended.assert_failure(3, "web cannot be placed").assert_stderr_has("no node fits: 3 lack memory (need 64.0 GiB)");
    ended.assert_stderr_has("as soon as a node has room; `goatctl service rm web`");
    let scaled = manager.goatctl("service scale web 2").await;
    scaled.assert_failure(3, "web cannot be placed").assert_stderr_has("has room; `goatctl status`");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timeout_ends_the_wait_but_keeps_the_service() {
    let manager = Manager::start().with_behavior(PREPARING);
    let ended = manager.goatctl("run --name web --monitor 0 --wait-timeout 300ms echo:1").await;
    ended.assert_failure(4, "timed out after 300ms: web has 0 of 1 running, 1 preparing");
    assert_eq!(manager.state().services.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_restarts_the_exit_code_of_a_task_decides_about_success() {
    for (code, expected) in [(0, 0), (3, 6)] {
        let manager = Manager::start().with_behavior(TaskBehavior::End(code));
        let ended = manager.goatctl("run --name job --restart no echo:1").await;
        assert_eq!(ended.code, expected, "{ended:?}");
        assert_eq!(ended.stderr.contains("job is not running"), expected == 6, "{ended:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scale_and_rm_wait_until_they_have_taken_effect() {
    let manager = Manager::start().with_service("web", 1);
    let ended = manager.goatctl("service scale --monitor 0 web 3").await;
    assert!(ended.lines()[0].contains("3/3 running"), "{ended:?}");
    let ended = manager.goatctl("service rm web").await;
    assert_eq!(ended.lines(), ["service00101  web  removed"]);
    assert!(manager.state().services.is_empty() && manager.state().tasks.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn service_rm_continues_with_other_services_after_a_failure() {
    let manager = Manager::start().with_service("web", 1).with_service("api", 1);
    let ended = manager.goatctl("service rm web none api").await;
    assert_eq!(ended.stdout.lines().count(), 2, "{ended:?}");
    ended.assert_failure(1, "error: no service \"none\"");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_changes_only_given_fields_and_sends_the_seen_version() {
    let manager = Manager::start().with_service("web", 2);
    manager.goatctl("service update --monitor 0 web --image echo:2 -e B=2").await.assert_success();
    let update = manager.state().updates[0].clone();
    let spec = update.spec.expect("the value is set");
    assert_eq!((update.seen_version, spec.replicas), (Some(101), 2));
    assert_eq!((spec.image.as_str(), spec.env["B"].as_str()), ("echo:2", "2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_to_the_present_settings_says_that_nothing_changed() {
    let manager = Manager::start().with_service("web", 2);
    for (line, is_noted) in [
        ("service scale --monitor 0 web 2", true),
        ("service update --monitor 0 web --image echo:1", true),
        ("service scale --monitor 0 web 3", false),
        ("service update --monitor 0 web --image echo:2", false),
    ] {
        let ended = manager.goatctl(line).await;
        ended.assert_success();
        let note = "note: nothing changed: web already has these settings";
        assert_eq!(ended.stderr.contains(note), is_noted, "{line}: {ended:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_waits_until_the_node_is_empty_and_activate_does_not_wait() {
    let manager = Manager::start();
    manager.state().tasks.push(task("web", "service00001", 1, 1));
    let ended = manager.goatctl("node drain w1").await;
    assert_eq!(ended.lines(), ["node0000000w1  w1  drained  0 tasks"]);
    ended.assert_stderr_has("w1: 1 of 1 tasks left");
    assert_eq!(manager.goatctl("node activate w1 -o json").await.json()["availability"], json!("active"));
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_leader_prints_the_new_leader() {
    let manager = Manager::start();
    let ended = manager.goatctl("operator raft transfer-leader --to m2").await;
    assert_eq!(ended.lines(), ["m2 is the leader, term 4"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_scale_down_warns_of_image_volumes_and_does_so_first() {
    let warning = "each task of web that ends loses its data in \"/data\"";
    let manager = Manager::start().with_service("web", 2).with_image_volume();
    for (line, warns) in
        [("scale web 2", false), ("scale web 3", false), ("scale web 2", true), ("update web --replicas 1", true)]
    {
        let ended = manager.goatctl(&format!("service {line} -d")).await;
        assert_eq!(ended.assert_success().stderr.contains(warning), warns, "{ended:?}");
    }
    // The service and the nodes are read first.
    manager.set_fault_after(2, Fault::Refuse(Code::FailedPrecondition, "refused"));
    manager.goatctl("service scale web 0").await.assert_failure(1, warning);
}
