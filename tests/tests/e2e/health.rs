//! Health checks on a real cluster: readiness, later failures, and their display in goatctl.

use goat_tests::cluster::{Cluster, wait_for};

#[test]
fn a_task_runs_when_it_is_healthy_and_is_replaced_when_it_becomes_unhealthy() {
    let cluster = Cluster::up(1, 1);
    // The task is healthy while this file exists.
    let dir = tempfile::tempdir().expect("a directory");
    let ready = dir.path().join("ready");
    let check = format!("--health-cmd 'test -e {}' --health-interval 200ms --health-start-period 10m", ready.display());
    let create = "service create -d --name web --driver process --stop-grace 1s --on-disconnect keep";
    cluster.ok(&format!("{create} {check} /bin/sleep 1000"));
    let newest_task = || cluster.json("service ps web")[0].clone();
    let starting = wait_for("the program is started", || {
        Some(newest_task()).filter(|task| task["state"] == "starting" && task["container_id"].is_string())
    });

    // The next agent continues to probe a task that is not ready yet.
    cluster.testcluster("kill w1");
    cluster.start_agent("w1");
    assert_eq!(newest_task()["state"], "starting");
    std::fs::write(&ready, "").expect("the file can be written");
    let running = wait_for("the task is ready", || Some(newest_task()).filter(|task| task["state"] == "running"));
    assert_eq!((&running["id"], &running["container_id"]), (&starting["id"], &starting["container_id"]));

    // It also continues to probe a task that is ready.
    cluster.testcluster("kill w1");
    std::fs::remove_file(&ready).expect("the file can be removed");
    cluster.start_agent("w1");
    let tasks = wait_for("the task is replaced", || {
        Some(cluster.json("service ps web")).filter(|tasks| tasks[0]["attempt"] == 2)
    });
    assert_eq!((&tasks[0]["cause"], &tasks[1]["id"]), (&"health".into(), &running["id"]));
    assert_eq!((&tasks[1]["state"], &tasks[1]["reason"]), (&"failed".into(), &"unhealthy".into()));
    let shown = cluster.ok("service ps web");
    assert!(shown.contains("└ web.1") && shown.contains("unhealthy"), "{shown}");
    assert!(cluster.ok("task inspect web.1").contains("unhealthy"), "a slot shows its earlier tasks");
}

#[test]
fn tasks_that_never_become_ready_or_cannot_start_are_retried_with_delays_and_a_reason() {
    let cluster = Cluster::up(1, 1);
    let create = "service create -d --driver process --stop-grace 1s";
    let check = "--health-tcp 1 --health-interval 100ms --health-retries 2";
    cluster.ok(&format!("{create} --name deaf {check} /bin/sleep 1000"));
    cluster.ok(&format!("{create} --name absent /no/such/program"));
    for (service, reason, cause) in [("deaf", "never-ready", "health"), ("absent", "command-not-found", "exit")] {
        let tasks = wait_for("the third attempt waits for its delay", || {
            let tasks = cluster.json(&format!("service ps {service}"));
            let next = &tasks[0];
            (next["attempt"].as_u64() >= Some(3) && next["next_attempt_at"].is_string()).then_some(tasks)
        });
        assert_eq!((&tasks[0]["state"], &tasks[0]["cause"]), (&"pending".into(), &cause.into()), "{tasks}");
        for earlier in [&tasks[1], &tasks[2]] {
            assert_eq!((&earlier["state"], &earlier["reason"]), (&"failed".into(), &reason.into()), "{tasks}");
        }
    }
    let create_with = |check: &str| cluster.run(&format!("{create} --name x --health-tcp 1 {check} /bin/true"));
    create_with("--health-interval 0s").exits(2, "--health-interval: must be above 0");
    let late = create_with("--health-interval 1s --health-timeout 25h");
    late.exits(2, "--health-timeout: 90000000 ms is over the limit");
}
