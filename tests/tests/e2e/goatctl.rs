//! goatctl commands on a real cluster with three managers and three workers, on the process runtime. If a Docker daemon
//! responds, one test also covers containers.

use goat_tests::cluster::Cluster;
use serde_json::Value;

/// A program that prints its task's variables and keeps running.
const PRINT_AND_SLEEP: &str = "echo slot $GOAT_SLOT on $GOAT_NODE token $GOAT_FENCING_TOKEN; exec sleep 1000";

fn states(tasks: &Value) -> Vec<(u64, String)> {
    let tasks = tasks.as_array().expect("a list");
    let state =
        |task: &Value| (task["slot"].as_u64().expect("a number"), task["state"].as_str().expect("a word").to_owned());
    tasks.iter().map(state).collect()
}

#[test]
fn a_service_is_created_scaled_drained_and_removed() {
    let cluster = Cluster::up("process", &[]);
    let created = cluster.ok(&[
        "service",
        "create",
        "--name",
        "web",
        "--driver",
        "process",
        "--replicas",
        "3",
        "/bin/sh",
        "--",
        "-c",
        PRINT_AND_SLEEP,
    ]);
    assert!(created.contains("3/3 running"), "{created}");

    let services = cluster.json(&["service", "ls"]);
    assert_eq!(services[0]["name"], "web");
    assert_eq!((&services[0]["replicas_desired"], &services[0]["replicas_running"]), (&3.into(), &3.into()));
    let tasks = cluster.json(&["service", "ps", "web"]);
    assert_eq!(states(&tasks), [1, 2, 3].map(|slot| (slot, "running".to_owned())));
    let nodes: std::collections::BTreeSet<_> =
        tasks.as_array().expect("a list").iter().map(|task| task["node"].to_string()).collect();
    assert_eq!(nodes.len(), 3, "the tasks are not spread over the nodes: {tasks}");
    assert!(cluster.ok(&["service", "inspect", "web"]).contains("web"));

    let task = tasks[0]["id"].as_str().expect("an id");
    let logs = cluster.ok(&["task", "logs", task]);
    assert!(logs.starts_with("slot 1 on w") && logs.contains(" token "), "{logs}");
    assert!(cluster.ok(&["task", "inspect", task]).contains("Fencing token"));
    assert_eq!(cluster.json(&["task", "ls"]).as_array().map(Vec::len), Some(3));

    assert!(cluster.ok(&["service", "scale", "web", "5"]).contains("5/5 running"));
    assert!(cluster.ok(&["service", "scale", "web", "2"]).contains("2/2 running"));

    let node = cluster.json(&["service", "ps", "web"])[0]["node"].as_str().expect("a name").to_owned();
    cluster.ok(&["node", "drain", &node]);
    let left: Vec<Value> = cluster.json(&["task", "ls"]).as_array().expect("a list").clone();
    assert!(left.iter().all(|task| task["node"] != Value::String(node.clone())), "{left:?}");
    assert_eq!(left.len(), 2);
    assert!(cluster.ok(&["node", "inspect", &node]).contains("drain"));
    cluster.ok(&["node", "activate", &node]);
    let drained = cluster.json(&["node", "ls"]);
    assert!(drained.as_array().expect("a list").iter().all(|node| node["availability"] == "active"), "{drained}");

    let events = cluster.ok(&["events"]);
    for part in ["service  web  created", "web.1  assigned -> starting", "web.1  starting -> running", "leads"] {
        assert!(events.contains(part), "{part} in {events}");
    }
    assert!(cluster.ok(&["service", "rm", "web"]).contains("removed"));
    assert_eq!(cluster.json(&["service", "ls"]), Value::Array(Vec::new()));
    assert_eq!(cluster.json(&["task", "ls"]), Value::Array(Vec::new()));
}

#[test]
fn leadership_is_transferred_and_survives_the_death_of_the_leader() {
    let cluster = Cluster::up("process", &[]);
    let peers = cluster.json(&["operator", "raft", "list-peers"]);
    let peers = peers.as_array().expect("a list");
    assert_eq!(peers.iter().filter(|peer| peer["role"] == "leader").count(), 1);
    assert!(peers.iter().all(|peer| peer["reachable"] == true), "{peers:?}");

    let status = cluster.json(&["status"]);
    let leader = status["leader"].as_str().expect("a name").to_owned();
    let to = if leader == "m1" { "m2" } else { "m1" };
    assert!(cluster.ok(&["operator", "raft", "transfer-leader", "--to", to]).contains(to));
    assert_eq!(cluster.json(&["status"])["leader"], *to);

    cluster.ok(&["run", "--name", "kept", "--driver", "process", "/bin/sleep", "1000"]);
    let before = cluster.json(&["service", "ps", "kept"]);
    cluster.testcluster(&["kill", "leader"]);
    assert!(cluster.ok(&["service", "scale", "kept", "2"]).contains("2/2 running"));
    let after = cluster.json(&["service", "ps", "kept"]);
    assert_eq!(before[0]["id"], after[0]["id"], "the failure of a manager restarted a task");
    assert_ne!(cluster.json(&["status"])["leader"], *to);
}

#[test]
fn ended_tasks_are_restarted_according_to_their_policy() {
    let cluster = Cluster::up("process", &["--managers", "1", "--workers", "1"]);
    // Without a restart policy, the task stays failed.
    let (code, _, err) =
        cluster.run(&["run", "--name", "once", "--driver", "process", "--restart", "no", "/bin/sh", "-c", "exit 3"]);
    assert_eq!(code, 6, "{err}");
    assert!(err.contains("exit code 3"), "{err}");
    assert_eq!(states(&cluster.json(&["service", "ps", "once"])), [(1, "failed".to_owned())]);

    cluster.ok(&["run", "--name", "again", "--driver", "process", "/bin/sleep", "1000"]);
    let first = cluster.json(&["service", "ps", "again"])[0].clone();
    cluster.kill_task(first["container_id"].as_str().expect("a container"));
    let second = cluster.until("the task runs again", || {
        let now = cluster.json(&["service", "ps", "again"])[0].clone();
        (now["state"] == "running" && now["id"] != first["id"]).then_some(now)
    });
    assert_eq!((&second["slot"], &second["attempt"]), (&1.into(), &2.into()));
}

#[test]
fn tasks_survive_the_death_of_their_agent_and_are_adopted_by_the_next_one() {
    let cluster = Cluster::up("process", &["--managers", "1", "--workers", "1"]);
    cluster.ok(&["run", "--name", "kept", "--driver", "process", "/bin/sleep", "1000"]);
    let before = cluster.json(&["service", "ps", "kept"]);
    cluster.testcluster(&["kill", "w1"]);
    cluster.testcluster(&["start", "w1"]);
    cluster.until("the agent is back", || (cluster.json(&["node", "ls"])[0]["state"] == "ready").then_some(()));
    let after = cluster.json(&["service", "ps", "kept"]);
    assert_eq!((&before[0]["id"], &before[0]["container_id"]), (&after[0]["id"], &after[0]["container_id"]));
    assert_eq!(after[0]["state"], "running");
}

#[test]
fn invalid_input_causes_one_error_with_its_exit_code_and_no_change() {
    let cluster = Cluster::up("process", &["--managers", "1", "--workers", "1"]);
    let create = ["service", "create", "-d", "--driver", "process"];
    cluster.ok(&[&create[..], &["--name", "taken", "--replicas", "0", "/bin/true"]].concat());
    let refused = |code: i32, args: &[&str], part: &str| {
        let (found, _, err) = cluster.run(args);
        assert_eq!(found, code, "{args:?}: {err}");
        assert!(err.contains(part), "{args:?}: {part:?} in {err}");
        assert_eq!(err.lines().filter(|line| line.starts_with("error: ")).count(), 1, "{args:?}: {err}");
    };
    refused(1, &[&create[..], &["--name", "taken", "/bin/true"]].concat(), "a service named \"taken\" exists already");
    refused(2, &[&create[..], &["--colour", "red", "/bin/true"]].concat(), "--colour");
    refused(2, &["service", "create", "-d", "--name", "x", "--cpu=-1", "img"], "cpu");
    refused(2, &["service", "create", "-d", "--name", "x", "--memory", "9999999TiB", "img"], "--memory");
    refused(2, &["service", "create", "-d", "--name", "x", "UPPER CASE!"], "image");
    refused(1, &["service", "ps", "nosuch"], "no service \"nosuch\"");
    refused(1, &["task", "inspect", "zzzz"], "no task \"zzzz\"");
    refused(1, &["node", "drain", "w9"], "no node \"w9\"");
    refused(3, &["run", "--name", "huge", "--driver", "process", "--cpu", "1000", "/bin/true"], "lack CPU");
    // Linux limits one argument to 128 KiB, so the environment is passed in parts.
    let variables: Vec<String> = (0..12).map(|number| format!("V{number}={}", "x".repeat(100_000))).collect();
    let variables = variables.iter().flat_map(|variable| ["-e", variable]);
    let large: Vec<&str> =
        create.into_iter().chain(["--name", "large"]).chain(variables).chain(["/bin/true"]).collect();
    refused(2, &large, "bytes");
    let (code, _, err) = cluster.run_at("127.0.0.1:1", &["--timeout", "2s", "service", "ls"]);
    assert_eq!(code, 5, "{err}");
    assert!(err.contains("127.0.0.1:1"), "{err}");
    let names: Vec<String> =
        cluster.json(&["service", "ls"]).as_array().expect("a list").iter().map(|s| s["name"].to_string()).collect();
    assert_eq!(
        names,
        ["\"huge\"", "\"taken\""],
        "refused services must not exist; a service that cannot be placed must wait"
    );
}

#[test]
fn containers_are_adopted_by_a_new_agent_and_replaced_when_killed() {
    if !goat_tests::cluster::has_docker() {
        eprintln!("not run: no Docker daemon responds");
        return;
    }
    let cluster = Cluster::up("docker", &["--managers", "1", "--workers", "2"]);
    let created = cluster.ok(&["run", "--name", "web", "--replicas", "2", "-e", "GREETING=hi", "goat-echo:1"]);
    assert!(created.contains("2/2 running"), "{created}");
    let task = cluster.json(&["service", "ps", "web"])[0].clone();
    let container = task["container_id"].as_str().expect("a container");
    let policy =
        goat_tests::cluster::docker(&["inspect", "-f", "{{.HostConfig.RestartPolicy.Name}} {{.Name}}", container]);
    let expected = format!("no /goat-web-1-{}", task["id"].as_str().expect("an id"));
    assert_eq!(policy.trim(), expected, "Docker must not restart containers of tasks");

    let worker = task["node"].as_str().expect("a name");
    cluster.testcluster(&["kill", worker]);
    cluster.testcluster(&["start", worker]);
    cluster.until("the agent is back", || {
        let nodes = cluster.json(&["node", "ls"]);
        nodes.as_array().expect("a list").iter().all(|node| node["state"] == "ready").then_some(())
    });
    assert_eq!(cluster.json(&["service", "ps", "web"])[0]["container_id"], *container, "the container was not adopted");

    goat_tests::cluster::docker(&["kill", container]);
    let next = cluster.until("the task runs again", || {
        let now = cluster.json(&["service", "ps", "web"])[0].clone();
        (now["state"] == "running" && now["id"] != task["id"]).then_some(now)
    });
    assert_eq!(next["attempt"], 2);

    let (code, _, err) =
        cluster.run(&["run", "--name", "absent", "--monitor=0", "--wait-timeout", "3s", "goat-no-such-image:1"]);
    assert!([4, 6].contains(&code), "{code}: {err}");
    assert!(
        err.contains("registry-unreachable") || err.contains("image-not-found") || err.contains("pull-denied"),
        "{err}"
    );
}
