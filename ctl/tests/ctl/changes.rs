//! Changes, and waiting until they have taken effect.

use serde_json::json;

use crate::cluster::{FakeCluster, TaskBehavior, task};
use crate::manager::Manager;
use crate::run::{goatctl, start};

#[tokio::test(flavor = "multi_thread")]
async fn create_waits_until_all_tasks_run_and_prints_the_service() {
    let cluster = FakeCluster::new();
    cluster.change(|state| state.behavior = TaskBehavior::Stay("preparing", ""));
    let manager = Manager::start(&cluster);
    let mut running = start(&manager.address, "service create --monitor 0 --name web --replicas 2 echo:1 -o json");
    running.wait_for_stderr("web: 0 of 2 running, 2 preparing").await;
    cluster.change(|state| state.behavior = TaskBehavior::Run);
    let ended = running.end().await;
    assert_eq!(ended.json()["replicas_running"], json!(2), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn run_generates_a_name_and_passes_all_words_after_the_image() {
    let cluster = FakeCluster::new();
    let manager = Manager::start(&cluster);
    let ended = goatctl(&manager.address, "run --monitor 0 -p 8080:80 -e A=1 --cpu 0.5 lib/echo:1 --port 80 -v").await;
    assert_eq!(ended.code, 0, "{ended:?}");
    let spec = cluster.state.lock().services[0].spec.clone().expect("the value is set");
    assert!(spec.name.starts_with("echo-"), "{}", spec.name);
    assert_eq!((spec.image.as_str(), spec.args.join(" ")), ("lib/echo:1", "--port 80 -v".into()));
    assert_eq!((spec.replicas, spec.ports[0].host_port, spec.env["A"].as_str()), (1, 8080, "1"));
    assert_eq!(spec.reservations.map(|reserved| reserved.cpu_millis), Some(500));
    assert!(ended.stdout.contains(&spec.name) && ended.stdout.contains("1/1 running"), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn detach_with_quiet_prints_only_the_id_without_waiting() {
    let cluster = FakeCluster::new();
    cluster.change(|state| state.behavior = TaskBehavior::Stay("preparing", ""));
    let manager = Manager::start(&cluster);
    let ended = goatctl(&manager.address, "run -d -q --name web echo:1").await;
    assert_eq!((ended.lines(), ended.stderr.as_str()), (vec!["service00101"], ""));
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_detaches_from_a_wait_successfully() {
    let cluster = FakeCluster::new();
    cluster.change(|state| state.behavior = TaskBehavior::Stay("preparing", ""));
    let manager = Manager::start(&cluster);
    let mut running = start(&manager.address, "run --name web echo:1");
    running.wait_for_stderr("0 of 1 running").await;
    running.interrupt();
    let ended = running.end().await;
    assert_eq!(ended.code, 0, "{ended:?}");
    assert!(ended.stderr.contains("detached; the service continues to converge"), "{ended:?}");
    assert_eq!(cluster.state.lock().services.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unplaceable_service_fails_with_the_managers_explanation() {
    let cluster = FakeCluster::new();
    cluster
        .change(|state| state.behavior = TaskBehavior::Stay("pending", "no node fits: 3 lack memory (need 64.0 GiB)"));
    let manager = Manager::start(&cluster);
    let ended = goatctl(&manager.address, "run --name web --memory 64GiB echo:1").await;
    assert_eq!(ended.code, 3, "{ended:?}");
    for text in ["web cannot be placed", "no node fits: 3 lack memory (need 64.0 GiB)", "as soon as a node has room"] {
        assert!(ended.stderr.contains(text), "{text}: {ended:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timeout_ends_the_wait_but_keeps_the_service() {
    let cluster = FakeCluster::new();
    cluster.change(|state| state.behavior = TaskBehavior::Stay("preparing", ""));
    let manager = Manager::start(&cluster);
    let ended = goatctl(&manager.address, "run --name web --monitor 0 --wait-timeout 300ms echo:1").await;
    assert_eq!(ended.code, 4, "{ended:?}");
    assert!(ended.stderr.contains("timed out after 300ms: web has 0 of 1 running, 1 preparing"), "{ended:?}");
    assert_eq!(cluster.state.lock().services.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_restarts_the_exit_code_of_a_task_decides_about_success() {
    for (code, expected) in [(0, 0), (3, 6)] {
        let cluster = FakeCluster::new();
        cluster.change(|state| state.behavior = TaskBehavior::End(code));
        let manager = Manager::start(&cluster);
        let ended = goatctl(&manager.address, "run --name job --restart no echo:1").await;
        assert_eq!(ended.code, expected, "{ended:?}");
        assert_eq!(ended.stderr.contains("job is not running"), expected == 6, "{ended:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scale_and_rm_wait_until_they_have_taken_effect() {
    let cluster = FakeCluster::new().with_service("web", 1);
    let manager = Manager::start(&cluster);
    let ended = goatctl(&manager.address, "service scale --monitor 0 web 3").await;
    assert!(ended.lines()[0].contains("3/3 running"), "{ended:?}");
    let ended = goatctl(&manager.address, "service rm web").await;
    assert_eq!(ended.lines(), ["service00101  web  removed"]);
    assert!(cluster.state.lock().services.is_empty() && cluster.state.lock().tasks.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn service_rm_continues_with_other_services_after_a_failure() {
    let cluster = FakeCluster::new().with_service("web", 1).with_service("api", 1);
    let manager = Manager::start(&cluster);
    let ended = goatctl(&manager.address, "service rm web none api").await;
    assert_eq!(ended.code, 1, "{ended:?}");
    assert_eq!(ended.stdout.lines().count(), 2, "{ended:?}");
    assert!(ended.stderr.contains("error: no service \"none\""), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_changes_only_given_fields_and_sends_the_seen_version() {
    let cluster = FakeCluster::new().with_service("web", 2);
    let manager = Manager::start(&cluster);
    let ended = goatctl(&manager.address, "service update --monitor 0 web --image echo:2 -e B=2").await;
    assert_eq!(ended.code, 0, "{ended:?}");
    let update = cluster.state.lock().updates[0].clone();
    let spec = update.spec.expect("the value is set");
    assert_eq!((update.seen_version, spec.replicas), (Some(101), 2));
    assert_eq!((spec.image.as_str(), spec.env["B"].as_str()), ("echo:2", "2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_to_the_present_settings_says_that_nothing_changed() {
    let cluster = FakeCluster::new().with_service("web", 2);
    let manager = Manager::start(&cluster);
    for (line, is_noted) in [
        ("service scale --monitor 0 web 2", true),
        ("service update --monitor 0 web --image echo:1", true),
        ("service scale --monitor 0 web 3", false),
        ("service update --monitor 0 web --image echo:2", false),
    ] {
        let ended = goatctl(&manager.address, line).await;
        assert_eq!(ended.code, 0, "{line}: {ended:?}");
        let note = "note: nothing changed: web already has these settings";
        assert_eq!(ended.stderr.contains(note), is_noted, "{line}: {ended:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_waits_until_the_node_is_empty_and_activate_does_not_wait() {
    let cluster = FakeCluster::new();
    cluster.change(|state| state.tasks.push(task("web", "service00001", 1, 1)));
    let manager = Manager::start(&cluster);
    let ended = goatctl(&manager.address, "node drain w1").await;
    assert_eq!(ended.lines(), ["node0000000w1  w1  drained  0 tasks"]);
    assert!(ended.stderr.contains("w1: 1 of 1 tasks left"), "{ended:?}");
    assert_eq!(goatctl(&manager.address, "node activate w1 -o json").await.json()["availability"], json!("active"));
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_leader_prints_the_new_leader() {
    let cluster = FakeCluster::new();
    let manager = Manager::start(&cluster);
    let ended = goatctl(&manager.address, "operator raft transfer-leader --to m2").await;
    assert_eq!(ended.lines(), ["m2 is the leader, term 4"]);
}
