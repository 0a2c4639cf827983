//! Workers during changes of the group of managers.

use goat_tests::cluster::Cluster;
use serde_json::Value;

fn find_by_name<'a>(list: &'a Value, name: &str) -> Option<&'a Value> {
    list.as_array().expect("a list").iter().find(|row| row["name"] == name)
}

#[test]
fn a_worker_finds_managers_that_joined_during_its_session() {
    let cluster = Cluster::up("process", &["--managers", "1", "--spare-managers", "2", "--workers", "1"]);
    cluster.ok(&["run", "--name", "web", "--driver", "process", "/bin/sleep", "1000"]);
    let task = cluster.json(&["task", "ls"])[0]["id"].clone();
    for name in ["m2", "m3"] {
        cluster.testcluster(&["join", name]);
        cluster.until("the manager votes", || {
            let peers = cluster.json(&["manager", "ls"]);
            find_by_name(&peers, name).is_some_and(|peer| peer["role"] == "follower").then_some(())
        });
    }
    // m1 is the only manager that the worker knew when it started.
    cluster.testcluster(&["kill", "m1"]);
    cluster.until("another manager leads", || {
        let (code, out, _) = cluster.run(&["-o", "json", "status"]);
        (code == 0 && !out.contains(r#""leader": "m1""#)).then_some(())
    });
    cluster.until("the worker has a session again", || {
        let nodes = cluster.json(&["node", "ls"]);
        let node = find_by_name(&nodes, "w1").expect("the node is listed");
        assert_ne!(node["state"], "down", "the node was declared down and its task lost");
        (node["state"] == "ready").then_some(())
    });
    // A new leader first treats every node as ready. Only a new task proves that the worker has a session.
    cluster.ok(&["service", "scale", "web", "2"]);
    let tasks = cluster.json(&["task", "ls"]);
    assert!(tasks.as_array().expect("a list").iter().any(|known| known["id"] == task), "the task was restarted");
}

#[test]
fn directories_and_backups_of_released_programs_open_with_their_contents() {
    let script = goat_tests::tree::root().join("tests/released/open_fixtures.py");
    let built = goat_tests::cluster::program("goat-manager").with_file_name("");
    assert!(std::process::Command::new(script).arg(built).status().expect("python3 is installed").success());
}
