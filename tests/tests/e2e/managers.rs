//! Workers during changes of the group of managers.

use goat_tests::cluster::{Cluster, until};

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
