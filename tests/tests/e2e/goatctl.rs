//! goatctl commands on a real cluster with three managers and three workers, on the process runtime. If a Docker daemon
//! responds, one test also covers containers.

use goat_tests::cluster::{Cluster, has_docker, kill_task, run, text, wait_for};
use serde_json::Value;

/// A program that prints its task's variables and keeps running.
const PRINT_AND_SLEEP: &str = "echo slot $GOAT_SLOT on $GOAT_NODE token $GOAT_FENCING_TOKEN; exec sleep 1000";

fn states(tasks: &[Value]) -> Vec<(u64, String)> {
    tasks.iter().map(|task| (task["slot"].as_u64().expect("a number"), text(&task["state"]))).collect()
}

/// Waits until a task other than `ended` runs in the first slot of a service, and returns it.
fn wait_for_successor(cluster: &Cluster, service: &str, ended: &Value) -> Value {
    wait_for("the task runs again", || {
        let now = cluster.json(&format!("service ps {service}"))[0].clone();
        (now["state"] == "running" && now["id"] != ended["id"]).then_some(now)
    })
}

#[test]
fn a_service_is_created_scaled_drained_and_removed() {
    let cluster = Cluster::up(3, 3);
    let created = cluster
        .ok(&format!("service create --name web --driver process --replicas 3 /bin/sh -- -c '{PRINT_AND_SLEEP}'"));
    assert!(created.contains("3/3 running"), "{created}");

    let services = cluster.json("service ls");
    assert_eq!(services[0]["name"], "web");
    assert_eq!((&services[0]["replicas_desired"], &services[0]["replicas_running"]), (&3.into(), &3.into()));
    let tasks = cluster.list("service ps web");
    assert_eq!(states(&tasks), [1, 2, 3].map(|slot| (slot, "running".to_owned())));
    let nodes: std::collections::BTreeSet<_> = tasks.iter().map(|task| task["node"].to_string()).collect();
    assert_eq!(nodes.len(), 3, "the tasks are not spread over the nodes: {tasks:?}");
    assert!(cluster.ok("service inspect web").contains("web"));

    let task = text(&tasks[0]["id"]);
    let logs = cluster.ok(&format!("task logs {task}"));
    assert!(logs.starts_with("slot 1 on w") && logs.contains(" token "), "{logs}");
    assert!(cluster.ok(&format!("task inspect {task}")).contains("Fencing token"));
    assert_eq!(cluster.list("task ls").len(), 3);

    assert!(cluster.ok("service scale web 5").contains("5/5 running"));
    assert!(cluster.ok("service scale web 2").contains("2/2 running"));

    let node = text(&cluster.json("service ps web")[0]["node"]);
    cluster.ok(&format!("node drain {node}"));
    let left = cluster.list("task ls");
    assert!(left.iter().all(|task| task["node"] != node), "{left:?}");
    assert_eq!(left.len(), 2);
    assert!(cluster.ok(&format!("node inspect {node}")).contains("drain"));
    cluster.ok(&format!("node activate {node}"));
    let drained = cluster.list("node ls");
    assert!(drained.iter().all(|node| node["availability"] == "active"), "{drained:?}");

    let events = cluster.ok("events");
    for part in ["service  web  created", "web.1  assigned -> starting", "web.1  starting -> running", "leads"] {
        assert!(events.contains(part), "{part} in {events}");
    }
    assert!(cluster.ok("service rm web").contains("removed"));
    assert_eq!(cluster.json("service ls"), Value::Array(Vec::new()));
    assert_eq!(cluster.json("task ls"), Value::Array(Vec::new()));
}

#[test]
fn leadership_is_transferred_and_survives_the_death_of_the_leader() {
    let cluster = Cluster::up(3, 3);
    let peers = cluster.list("operator raft list-peers");
    assert_eq!(peers.iter().filter(|peer| peer["role"] == "leader").count(), 1);
    assert!(peers.iter().all(|peer| peer["reachable"] == true), "{peers:?}");

    let to = if cluster.leader() == "m1" { "m2" } else { "m1" };
    assert!(cluster.ok(&format!("operator raft transfer-leader --to {to}")).contains(to));
    assert_eq!(cluster.json("status")["leader"], *to);

    cluster.ok("run --name kept --driver process /bin/sleep 1000");
    let before = cluster.json("service ps kept");
    cluster.testcluster("kill leader");
    assert!(cluster.ok("service scale kept 2").contains("2/2 running"));
    let after = cluster.json("service ps kept");
    assert_eq!(before[0]["id"], after[0]["id"], "the failure of a manager restarted a task");
    assert_ne!(cluster.json("status")["leader"], *to);
}

#[test]
fn ended_tasks_are_restarted_according_to_their_policy() {
    let cluster = Cluster::up(1, 1);
    // Without a restart policy, the task stays failed.
    cluster.run("run --name once --driver process --restart no /bin/sh -c 'exit 3'").exits(6, "exit code 3");
    assert_eq!(states(&cluster.list("service ps once")), [(1, "failed".to_owned())]);

    cluster.ok("run --name again --driver process /bin/sleep 1000");
    let first = cluster.json("service ps again")[0].clone();
    kill_task(&first);
    let second = wait_for_successor(&cluster, "again", &first);
    assert_eq!((&second["slot"], &second["attempt"]), (&1.into(), &2.into()));
}

#[test]
fn tasks_survive_the_death_of_their_agent_and_are_adopted_by_the_next_one() {
    let cluster = Cluster::up(1, 1);
    cluster.ok("run --name kept --driver process /bin/sleep 1000");
    let before = cluster.json("service ps kept");
    cluster.testcluster("kill w1");
    cluster.start_agent("w1");
    let after = cluster.json("service ps kept");
    assert_eq!((&before[0]["id"], &before[0]["container_id"]), (&after[0]["id"], &after[0]["container_id"]));
    assert_eq!(after[0]["state"], "running");
}

#[test]
fn invalid_input_causes_one_error_with_its_exit_code_and_no_change() {
    let cluster = Cluster::up(1, 1);
    let create = "service create -d --driver process";
    cluster.ok(&format!("{create} --name taken --replicas 0 /bin/true"));
    let refused = |code: i32, line: &str, part: &str| {
        let err = cluster.run(line).exits(code, part).err;
        assert_eq!(err.lines().filter(|line| line.starts_with("error: ")).count(), 1, "{line}: {err}");
    };
    refused(1, &format!("{create} --name taken /bin/true"), "a service named \"taken\" exists already");
    refused(2, &format!("{create} --colour red /bin/true"), "--colour");
    refused(2, "service create -d --name x --cpu=-1 img", "cpu");
    refused(2, "service create -d --name x --memory 9999999TiB img", "--memory");
    refused(2, "service create -d --name x 'UPPER CASE!'", "image");
    refused(1, "service ps nosuch", "no service \"nosuch\"");
    refused(1, "task inspect zzzz", "no task \"zzzz\"");
    refused(1, "node drain w9", "no node \"w9\"");
    refused(3, "run --name huge --driver process --cpu 1000 /bin/true", "lack CPU");
    // Linux limits one argument to 128 KiB, so the environment is passed in parts.
    let variables: String = (0..12).map(|number| format!(" -e V{number}={}", "x".repeat(100_000))).collect();
    refused(2, &format!("{create} --name large {variables} /bin/true"), "bytes");
    cluster.run_at("127.0.0.1:1", "--timeout 2s service ls").exits(5, "127.0.0.1:1");
    let names: Vec<String> = cluster.list("service ls").iter().map(|service| text(&service["name"])).collect();
    assert_eq!(names, ["huge", "taken"], "refused services must not exist; a service that cannot be placed must wait");
}

#[test]
fn containers_are_adopted_by_a_new_agent_and_replaced_when_killed() {
    if !has_docker() {
        return;
    }
    let cluster = Cluster::up_with(1, 2, "--runtime docker");
    let created = cluster.ok("run --name web --replicas 2 -e GREETING=hi goat-echo:1");
    assert!(created.contains("2/2 running"), "{created}");
    let task = cluster.json("service ps web")[0].clone();
    let container = text(&task["container_id"]);
    let format = "{{.HostConfig.RestartPolicy.Name}} {{.Name}}";
    let policy = run("docker", &format!("inspect -f '{format}' {container}")).ok();
    let expected = format!("no /goat-web-1-{}", text(&task["id"]));
    assert_eq!(policy.trim(), expected, "Docker must not restart containers of tasks");

    let worker = text(&task["node"]);
    cluster.testcluster(&format!("kill {worker}"));
    cluster.start_agent(&worker);
    assert_eq!(cluster.json("service ps web")[0]["container_id"], container, "the container was not adopted");

    run("docker", &format!("kill {container}")).ok();
    assert_eq!(wait_for_successor(&cluster, "web", &task)["attempt"], 2);

    let absent = cluster.run("run --name absent --monitor=0 --wait-timeout 3s goat-no-such-image:1");
    assert!([4, 6].contains(&absent.code), "{absent:#?}");
    let reasons = ["registry-unreachable", "image-not-found", "pull-denied"];
    assert!(reasons.iter().any(|reason| absent.err.contains(reason)), "{absent:#?}");
}
