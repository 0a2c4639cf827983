//! Workers during changes of the group of managers.

use goat_tests::cluster::{Cluster, until};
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
