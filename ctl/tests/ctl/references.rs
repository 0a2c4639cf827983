//! Names in the output, mistakes on the command line, and times.

use goat_proto::v1::{Event, Node};
use serde_json::json;

use crate::cluster::node;
use crate::manager::Manager;

#[tokio::test(flavor = "multi_thread")]
async fn output_shows_the_real_name_instead_of_the_given_reference() {
    let manager = Manager::start().with_service("web", 1);
    for (line, says) in [
        ("service scale service00101 2 --monitor 0", "service00101  web  converged  2/2 running"),
        ("service update service00101 --replicas 1 -d", "service00101  web  accepted  1/1 running"),
        ("node drain node0000000w1", "node0000000w1  w1  drained  0 tasks"),
        ("service rm service00101", "service00101  web  removed"),
    ] {
        let ended = manager.goatctl(line).await;
        assert_eq!(ended.lines(), [says], "{line}");
        assert!(!ended.stderr.contains("service00101:"), "{line}: {ended:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_rm_continues_with_other_nodes_after_a_failure() {
    let manager = Manager::start();
    let down = |name: &str| Node { state: "down".into(), ..node(name, 0) };
    manager.state().nodes.extend([down("w2"), down("w3"), down("w4")]);
    let ended = manager.goatctl("node rm w2 w1 node0000000w3").await;
    assert_eq!(ended.stdout, "node0000000w2  w2  removed\nnode0000000w3  w3  removed\n");
    ended.assert_failure(1, "error: node \"w1\" is ready");
    let ended = manager.goatctl("node rm w4 -o json").await;
    assert_eq!(ended.json(), json!({ "id": "node0000000w4", "name": "w4", "removed": true }));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_without_changes_is_a_usage_error() {
    let manager = Manager::start().with_service("web", 1);
    for line in
        ["service update web", "service update web --", "service update web -d", "service update web --monitor 1s"]
    {
        let ended = manager.goatctl(line).await;
        assert_eq!((ended.code, ended.stdout.as_str()), (2, ""), "{line}: {ended:?}");
        assert!(ended.stderr.starts_with("error: no changes given for service \"web\""), "{line}: {ended:?}");
    }
    assert!(manager.state().updates.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn run_rejects_unknown_options_and_points_out_options_after_the_image() {
    let manager = Manager::start();
    let ended = manager.goatctl("run --name x --replica 3 echo:1").await;
    assert_eq!((ended.code, ended.stdout.as_str()), (2, ""), "{ended:?}");
    ended.assert_stderr_has("unexpected argument '--replica'").assert_stderr_has("--replicas");
    assert!(manager.state().services.is_empty());

    let ended = manager.goatctl("run --monitor 0 --name x echo:1 serve --wait-timeout 10s").await;
    ended.assert_success().assert_stderr_has("note: --wait-timeout is passed to the program");
    let ended = manager.goatctl("run --monitor 0 --name y echo:1 -- serve --name 10s").await;
    assert!(!ended.stderr.contains("note:"), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_memory_units_and_delayed_label_changes_are_pointed_out() {
    let manager = Manager::start().with_service("web", 1);
    let ended = manager.goatctl("run -d --name x --memory 512 echo:1").await;
    ended.assert_success().assert_stderr_has("warning: --memory is only 512 bytes");
    let ended = manager.goatctl("run -d --name z --disk 20 echo:1").await;
    ended.assert_success().assert_stderr_has("warning: --disk is only 20 bytes");
    let ended = manager.goatctl("run -d --name y --memory 512m echo:1").await;
    assert_eq!((ended.code, ended.stderr.as_str()), (0, ""));
    let ended = manager.goatctl("service update web --monitor 0 --label traefik.enable=true").await;
    ended.assert_success().assert_stderr_has("note: running tasks keep their old labels");
    let ended = manager.goatctl("service update web --monitor 0 --label a=b --image echo:2").await;
    assert!(ended.code == 0 && !ended.stderr.contains("note:"), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn events_can_start_at_a_time() {
    let manager = Manager::start();
    let at = |index, at_ms| Event { index, at_ms, name: "web.1".into(), ..Event::default() };
    manager.emit([at(7, 1_700_000_000_000), at(8, 1_700_000_060_000)]);
    for (since, count) in [("2023-11-14T22:13:21Z", 1), ("2023-11-14T22:13:20Z", 2), ("10m", 0)] {
        let ended = manager.goatctl(&format!("events --since {since}")).await;
        assert_eq!(ended.lines().len(), count, "{since}: {ended:?}");
    }
    manager.goatctl("events --since 8").await.assert_failure(2, "--since-index");
    for command in ["service logs web", "audit"] {
        let ended = manager.goatctl(&format!("{command} --since 8")).await;
        ended.assert_failure(2, "expected a duration");
        assert!(!ended.stderr.contains("--since-index"), "{command} has no such flag: {ended:?}");
    }
}
