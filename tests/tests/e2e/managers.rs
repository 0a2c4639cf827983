//! Workers during changes of the group of managers.

use std::path::{Path, PathBuf};

use goat_tests::cluster::{Cluster, text, until};
use serde_json::Value;

#[test]
fn a_worker_finds_managers_that_joined_during_its_session() {
    let cluster = Cluster::up_with(1, 1, "--runtime process --spare-managers 2");
    let find = |line: &str, name: &str| cluster.list(line).into_iter().find(|row| row["name"] == name);
    cluster.ok("run --name web --driver process /bin/sleep 1000");
    let task = cluster.json("task ls")[0]["id"].clone();
    for name in ["m2", "m3"] {
        cluster.testcluster(&format!("join {name}"));
        until("the manager votes", || find("manager ls", name).is_some_and(|peer| peer["role"] == "follower"));
    }
    // m1 is the only manager that the worker knew when it started.
    cluster.testcluster("kill m1");
    until("another manager leads", || {
        let status = cluster.run("-o json status");
        status.code == 0 && !status.out.contains(r#""leader": "m1""#)
    });
    until("the worker has a session again", || {
        let node = find("node ls", "w1").expect("the node is listed");
        assert_ne!(node["state"], "down", "the node was declared down and its task lost");
        node["state"] == "ready"
    });
    // A new leader first treats every node as ready. Only a new task proves that the worker has a session.
    cluster.ok("service scale web 2");
    assert!(cluster.list("task ls").iter().any(|known| known["id"] == task), "the task was restarted");
}

#[test]
fn writes_go_on_if_the_successor_of_a_leader_does_not_take_over() {
    let cluster = Cluster::up_with(3, 3, "--runtime process --slow-disks");
    cluster.ok("run --name web --driver process /bin/sleep 1000");
    let task = cluster.json("task ls")[0]["id"].clone();
    let before = cluster.json("status");
    let successor = if before["leader"] == "m2" { "m3" } else { "m2" };
    // It answers heartbeats, and refuses the transfer, since it has not synced the entry of the audit log in time.
    cluster.testcluster(&format!("slow-disk {successor} 2s"));
    // Whether the election ends before this command does depends on who campaigns first.
    cluster.run(&format!("--timeout 4s operator raft transfer-leader --to {successor}"));
    cluster.testcluster(&format!("slow-disk {successor} 0ms"));
    cluster.ok("service scale web 2");
    assert!(cluster.json("status")["term"].as_u64() > before["term"].as_u64(), "no transfer has begun");
    assert!(cluster.list("task ls").iter().any(|known| known["id"] == task), "the task was restarted");
}

#[test]
fn leased_tasks_outlast_a_new_leader_on_workers_whose_disks_are_slow_or_take_no_file() {
    let cluster = Cluster::up_with(3, 2, "--runtime process --slow-disks");
    cluster.ok("run --name web --replicas 2 --on-disconnect stop --driver process /bin/sleep 1000");
    let tasks = cluster.running("task ls");
    let session_file = |worker: &str| cluster.path(&format!("{worker}/session.json"));
    let saved_term = |worker: &str| {
        let saved = std::fs::read(session_file(worker)).ok()?;
        serde_json::from_slice::<Value>(&saved).expect("it is JSON")["term"].as_u64()
    };
    // The new file is written under this name.
    let obstacle = format!("{}.new", session_file("w2"));
    until("no save is in progress", || std::fs::create_dir(&obstacle).is_ok());
    // One sync takes longer than the leader waits for a lease.
    cluster.testcluster("slow-disk w1 5s");
    cluster.ok("operator raft transfer-leader");
    let term = Some(cluster.json("status")["term"].as_u64().expect("there is a leader"));
    until("the slow disk has the new term", || saved_term("w1") == term);
    assert_eq!(cluster.running("task ls"), tasks);
    assert_ne!(saved_term("w2"), term);
    std::fs::remove_dir(&obstacle).expect("it is empty");
    until("the repaired disk has the new term", || saved_term("w2") == term);
    assert_eq!(cluster.running("task ls"), tasks);
}

/// Returns a cluster with a leased task, and the directory of its process in /proc. Each change of the worker's directories takes longer than a lease.
fn with_slow_directories() -> (Cluster, PathBuf) {
    let cluster = Cluster::up_with(3, 1, "--runtime process --slow-disks");
    cluster.ok("run --name web --on-disconnect stop --driver process /bin/sleep 1000");
    let process = text(&cluster.json("task ls")[0]["container_id"]).replace("pid:", "/proc/");
    cluster.testcluster("slow-disk w1 3500ms --directories");
    (cluster, process.into())
}

/// Returns how many leases the leader has granted.
fn grants(cluster: &Cluster) -> u64 {
    let (_, page) = crate::observe::get(cluster, &cluster.leader(), "/metrics");
    let count = page.lines().find_map(|line| line.strip_prefix("goat_dispatcher_grants_total "));
    count.expect("the leader has the metric").parse().expect("it is a number")
}

/// Waits for the heartbeats of two leases. The process must have outlasted them; a report of its end would be slow, too.
fn assert_keeps_running(cluster: &Cluster, process: &Path) {
    let before = grants(cluster);
    until("the worker has renewed its lease ten times", || grants(cluster) >= before + 10);
    assert!(process.exists(), "the task has ended");
}

#[test]
fn a_leased_task_outlasts_a_new_leader_on_a_worker_whose_directories_are_slow() {
    let (cluster, process) = with_slow_directories();
    cluster.ok("operator raft transfer-leader");
    assert_keeps_running(&cluster, &process);
    // The agent would stop slowly.
    cluster.testcluster("heal");
}

#[test]
fn a_leased_task_outlasts_the_start_of_others_on_a_worker_whose_directories_are_slow() {
    let (cluster, process) = with_slow_directories();
    cluster.ok(
        "service create --detach --name more --replicas 3 --on-disconnect stop --driver process -- /bin/sleep 1000",
    );
    assert_keeps_running(&cluster, &process);
    cluster.ok("operator raft transfer-leader");
    assert_keeps_running(&cluster, &process);
    // The agent would stop slowly.
    cluster.testcluster("heal");
}

#[test]
fn leadership_is_not_offered_to_a_manager_that_is_down() {
    let cluster = Cluster::up(3, 1);
    let before = cluster.json("status");
    let down = if before["leader"] == "m2" { "m3" } else { "m2" };
    cluster.testcluster(&format!("kill {down}"));
    let transfer = cluster.run(&format!("--timeout 2s operator raft transfer-leader --to {down}"));
    assert!(transfer.code != 0 && transfer.err.contains("does not answer and cannot lead"), "{}", transfer.err);
    cluster.ok("run --name web --driver process /bin/sleep 1000");
    assert_eq!(cluster.json("status")["term"], before["term"]);
}
