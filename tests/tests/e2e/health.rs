//! Health checks on a real cluster: readiness, later failures, and their display in goatctl.

use goat_tests::cluster::Cluster;
use serde_json::Value;

fn newest_task(cluster: &Cluster, service: &str) -> Value {
    cluster.json(&["service", "ps", service])[0].clone()
}

fn start_agent(cluster: &Cluster) {
    cluster.testcluster(&["start", "w1"]);
    cluster.until("the agent is back", || (cluster.json(&["node", "ls"])[0]["state"] == "ready").then_some(()));
}

#[test]
fn a_task_runs_when_it_is_healthy_and_is_replaced_when_it_becomes_unhealthy() {
    let cluster = Cluster::up("process", &["--managers", "1", "--workers", "1"]);
    // The task is healthy while this file exists.
    let dir = tempfile::tempdir().expect("a directory");
    let ready = dir.path().join("ready");
    let command = format!("test -e {}", ready.display());
    let check = ["--health-cmd", &command, "--health-interval", "200ms", "--health-start-period", "10m"];
    let create = ["service", "create", "-d", "--name", "web", "--driver", "process", "--stop-grace", "1s"];
    let keep = ["--on-disconnect", "keep"];
    cluster.ok(&[&create[..], &keep, &check, &["/bin/sleep", "1000"]].concat());
    let starting = cluster.until("the program is started", || {
        let task = newest_task(&cluster, "web");
        (task["state"] == "starting" && task["container_id"].is_string()).then_some(task)
    });

    // The next agent continues to probe a task that is not ready yet.
    cluster.testcluster(&["kill", "w1"]);
    start_agent(&cluster);
    assert_eq!(newest_task(&cluster, "web")["state"], "starting");
    std::fs::write(&ready, "").expect("the file can be written");
    let running = cluster
        .until("the task is ready", || Some(newest_task(&cluster, "web")).filter(|task| task["state"] == "running"));
    assert_eq!((&running["id"], &running["container_id"]), (&starting["id"], &starting["container_id"]));

    // It also continues to probe a task that is ready.
    cluster.testcluster(&["kill", "w1"]);
    std::fs::remove_file(&ready).expect("the file can be removed");
    start_agent(&cluster);
    let tasks = cluster.until("the task is replaced", || {
        let tasks = cluster.json(&["service", "ps", "web"]);
        (tasks[0]["attempt"] == 2).then_some(tasks)
    });
    assert_eq!((&tasks[0]["cause"], &tasks[1]["id"]), (&"health".into(), &running["id"]));
    assert_eq!((&tasks[1]["state"], &tasks[1]["reason"]), (&"failed".into(), &"unhealthy".into()));
    let shown = cluster.ok(&["service", "ps", "web"]);
    assert!(shown.contains("└ web.1") && shown.contains("unhealthy"), "{shown}");
    assert!(cluster.ok(&["task", "inspect", "web.1"]).contains("unhealthy"), "a slot shows its earlier tasks");
}

#[test]
fn tasks_that_never_become_ready_or_cannot_start_are_retried_with_delays_and_a_reason() {
    let cluster = Cluster::up("process", &["--managers", "1", "--workers", "1"]);
    let create = ["service", "create", "-d", "--driver", "process", "--stop-grace", "1s"];
    let check = ["--health-tcp", "1", "--health-interval", "100ms", "--health-retries", "2"];
    cluster.ok(&[&create[..], &["--name", "deaf"], &check, &["/bin/sleep", "1000"]].concat());
    cluster.ok(&[&create[..], &["--name", "absent", "/no/such/program"]].concat());
    for (service, reason, cause) in [("deaf", "never-ready", "health"), ("absent", "command-not-found", "exit")] {
        let tasks = cluster.until("the third attempt waits for its delay", || {
            let tasks = cluster.json(&["service", "ps", service]);
            let next = &tasks[0];
            (next["attempt"].as_u64() >= Some(3) && next["next_attempt_at"].is_string()).then_some(tasks)
        });
        assert_eq!((&tasks[0]["state"], &tasks[0]["cause"]), (&"pending".into(), &cause.into()), "{tasks}");
        for earlier in [&tasks[1], &tasks[2]] {
            assert_eq!((&earlier["state"], &earlier["reason"]), (&"failed".into(), &reason.into()), "{tasks}");
        }
    }
    let (code, _, err) = cluster
        .run(&[&create[..], &["--name", "x", "--health-tcp", "1"], &["--health-interval", "0s", "/bin/true"]].concat());
    assert!(code == 2 && err.contains("--health-interval: must be above 0"), "{err}");
    let late = ["--health-interval", "1s", "--health-timeout", "25h", "/bin/true"];
    let (code, _, err) = cluster.run(&[&create[..], &["--name", "x", "--health-tcp", "1"], &late].concat());
    assert!(code == 2 && err.contains("--health-timeout: 90000000 ms is over the limit"), "{err}");
}
