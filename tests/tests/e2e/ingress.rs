//! Ingress ports of workers on loopback, which their proxies serve.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use goat_tests::cluster::{Cluster, has_docker, program};
use serde_json::Value;

const PORT: u16 = 8_000;
const PUBLISH: [&str; 2] = ["--publish", "published=8000,target=8081,mode=ingress"];
const HEALTH: [&str; 6] = ["--health-tcp", "8081", "--health-start-interval", "100ms", "--health-start-period", "1m"];

/// Returns the node of the task that answers on a worker's ingress port.
fn answering_node(cluster: &Cluster, worker: u8) -> Option<String> {
    let (subnet, _) = cluster.addresses().split(',').next()?.rsplit_once('.')?;
    let mut stream = TcpStream::connect(format!("{subnet}.{}:{PORT}", 10 + worker)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(60))).ok()?;
    stream.write_all(b"GET /whoami HTTP/1.1\r\nconnection: close\r\n\r\n").ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let answer: Value = serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()?;
    answer["node"].as_str().map(str::to_owned)
}

/// Waits until two tasks have answered on each of three workers. Returns their nodes.
fn wait_for_both_tasks(cluster: &Cluster) -> BTreeSet<String> {
    let mut nodes = BTreeSet::new();
    for worker in 1..=3 {
        nodes.clear();
        cluster.until("both tasks answer", || {
            nodes.extend(answering_node(cluster, worker));
            (nodes.len() == 2).then_some(())
        });
    }
    nodes
}

fn remove_and_wait_for_closed_ports(cluster: &Cluster) {
    cluster.ok(&["service", "rm", "web"]);
    for worker in 1..=3 {
        let table = cluster.path(&format!("w{worker}")).join("networks.json");
        cluster.until("the table is removed", || (!table.exists()).then_some(()));
        assert_eq!(answering_node(cluster, worker), None);
    }
}

#[test]
fn an_ingress_port_of_processes_answers_on_every_node_also_without_managers() {
    let cluster = Cluster::up("process", &["--managers", "1", "--workers", "3"]);
    let echo = program("echo").display().to_string();
    let create = ["service", "create", "-d", "--name", "web", "--driver", "process", "--replicas", "2"];
    cluster.ok(&[&create[..], &["--stop-grace", "500ms"], &PUBLISH, &HEALTH, &[&echo]].concat());
    let nodes = wait_for_both_tasks(&cluster);
    let trace = cluster.ok(&["net", "trace", "outside", "w1:8000"]);
    assert!(trace.contains("8000/tcp, by the agent's proxy") && trace.contains("accepts connections"), "{trace}");
    let (code, trace, _) = cluster.run(&["net", "trace", "outside", "w1:8001"]);
    assert!(code == 1 && trace.contains("refused: no task with this ingress port"), "{trace}");
    let bundle = cluster.path("debug.tar.gz").display().to_string();
    cluster.ok(&["operator", "debug", "-f", &bundle]);
    let state = Command::new("tar").args(["-xzOf", &bundle, "goat-debug/nodes/w2/networks.txt"]).output();
    let state = String::from_utf8(state.expect("tar is installed").stdout).expect("text");
    assert!(state.contains("\"served_by\": \"proxy\""), "{state}");

    let tasks = cluster.json(&["service", "ps", "web"]);
    cluster.testcluster(&["kill", "m1"]);
    cluster.kill_task(tasks[0]["container_id"].as_str().expect("it runs"));
    let survivor = nodes.into_iter().find(|node| tasks[0]["node"] != *node);
    let pid = tasks[0]["container_id"].as_str().expect("it runs").trim_start_matches("pid:");
    cluster.until("the process has ended", || (!std::path::Path::new("/proc").join(pid).exists()).then_some(()));
    for worker in (1..=3).cycle().take(60) {
        assert_eq!(answering_node(&cluster, worker), survivor, "the proxy tries another task");
    }
    cluster.testcluster(&["start", "m1"]);
    wait_for_both_tasks(&cluster);
    remove_and_wait_for_closed_ports(&cluster);
}

#[test]
fn an_ingress_port_of_containers_answers_on_workers_that_share_a_daemon() {
    if !has_docker() {
        return eprintln!("not run: needs Docker");
    }
    let cluster = Cluster::up("docker", &["--managers", "1", "--workers", "3"]);
    let create = ["service", "create", "-d", "--name", "web", "--replicas", "2", "--stop-grace", "500ms"];
    cluster.ok(&[&create[..], &PUBLISH, &HEALTH, &["goat-echo:1"]].concat());
    wait_for_both_tasks(&cluster);
    remove_and_wait_for_closed_ports(&cluster);
}
