//! Ingress ports of workers on loopback, which their proxies serve.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use goat_tests::cluster::{Cluster, WAIT_TIMEOUT, has_docker, kill_task, program, run, until};
use serde_json::Value;

const PORT: u16 = 8_000;
const PUBLISH: &str = "--publish published=8000,target=8081,mode=ingress";
const HEALTH: &str = "--health-tcp 8081 --health-start-interval 100ms --health-start-period 1m";

/// Returns the node of the task that answers on a worker's ingress port.
fn answering_node(cluster: &Cluster, worker: u8) -> Option<String> {
    let mut stream = TcpStream::connect((cluster.ip(&format!("w{worker}")), PORT)).ok()?;
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).ok()?;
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
        until("both tasks answer", || {
            nodes.extend(answering_node(cluster, worker));
            nodes.len() == 2
        });
    }
    nodes
}

fn remove_and_wait_for_closed_ports(cluster: &Cluster) {
    cluster.ok("service rm web");
    for worker in 1..=3 {
        let table = cluster.path(&format!("w{worker}/networks.json"));
        until("the table is removed", || !Path::new(&table).exists());
        assert_eq!(answering_node(cluster, worker), None);
    }
}

#[test]
fn an_ingress_port_of_processes_answers_on_every_node_also_without_managers() {
    let cluster = Cluster::up(1, 3);
    let create = "service create -d --name web --driver process --replicas 2 --stop-grace 500ms";
    cluster.ok(&format!("{create} {PUBLISH} {HEALTH} '{}'", program("echo").display()));
    let nodes = wait_for_both_tasks(&cluster);
    let trace = cluster.ok("net trace outside w1:8000");
    assert!(trace.contains("8000/tcp, by the agent's proxy") && trace.contains("accepts connections"), "{trace}");
    let trace = cluster.run("net trace outside w1:8001").exits(1, "").out;
    assert!(trace.contains("refused: no task with this ingress port"), "{trace}");
    let bundle = cluster.path("debug.tar.gz");
    cluster.ok(&format!("operator debug -f {bundle}"));
    let state = run("tar", &format!("-xzOf {bundle} goat-debug/nodes/w2/networks.txt")).out;
    assert!(state.contains("\"served_by\": \"proxy\""), "{state}");

    let tasks = cluster.json("service ps web");
    cluster.testcluster("kill m1");
    let pid = kill_task(&tasks[0]);
    let survivor = nodes.into_iter().find(|node| tasks[0]["node"] != *node);
    until("the process has ended", || !Path::new("/proc").join(&pid).exists());
    for worker in (1..=3).cycle().take(60) {
        assert_eq!(answering_node(&cluster, worker), survivor, "the proxy tries another task");
    }
    cluster.testcluster("start m1");
    wait_for_both_tasks(&cluster);
    remove_and_wait_for_closed_ports(&cluster);
}

#[test]
fn an_ingress_port_of_containers_answers_on_workers_that_share_a_daemon() {
    if !has_docker() {
        return;
    }
    let cluster = Cluster::up_with(1, 3, "--runtime docker");
    cluster.ok(&format!("service create -d --name web --replicas 2 --stop-grace 500ms {PUBLISH} {HEALTH} goat-echo:1"));
    wait_for_both_tasks(&cluster);
    remove_and_wait_for_closed_ports(&cluster);
}
