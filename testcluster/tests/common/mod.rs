//! Looks at the processes and the service echo of a test cluster.
#![allow(dead_code, reason = "each test file uses a subset")]

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use goat_tests::cluster::{Cluster, run};
use goat_tests::wait::until;
use serde_json::Value;

/// Whether any thread runs. The main thread can be a zombie while others still hold the process's sockets and locks.
pub fn is_running(pid: i64) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut stats = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    stats.any(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z')))
}

pub fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr()).expect("a free port").port()
}

/// Starts the cluster with the process runtime. Returns the output, and the port of echo.
pub fn up(cluster: &Cluster, options: &str) -> (String, u16) {
    let port = free_port();
    (cluster.testcluster(&format!("up -d --runtime process --port {port} {options}")), port)
}

pub fn status(cluster: &Cluster) -> Value {
    serde_json::from_str(&cluster.testcluster("status --json")).expect("it is JSON")
}

/// Kills the supervisor with SIGKILL and waits until it has exited.
pub fn kill_supervisor(cluster: &Cluster) {
    let pid = status(cluster)["pid"].as_i64().expect("a number");
    run("kill", &format!("-9 {pid}")).ok();
    until("the process is gone", || !is_running(pid));
}

/// Returns a member's condition from the status.
pub fn condition(cluster: &Cluster, name: &str) -> Value {
    let status = status(cluster);
    let members = status["members"].as_array().expect("a list");
    members.iter().find(|member| member["name"] == name).expect("it is there")["condition"].clone()
}

pub fn pids(cluster: &Cluster) -> Vec<i64> {
    let status = status(cluster);
    status["members"].as_array().expect("a list").iter().filter_map(|member| member["pid"].as_i64()).collect()
}

/// Returns the response of echo with its headers, or `None` if there is none.
fn ask_echo(port: u16, request: &str) -> Option<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
    stream.write_all(request.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    (!answer.is_empty()).then_some(answer)
}

pub fn echoes(port: u16, body: &str) -> bool {
    let length = body.len();
    let request = format!("POST / HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}");
    ask_echo(port, &request).is_some_and(|answer| answer.starts_with("HTTP/1.1 200") && answer.ends_with(body))
}

/// Returns the command lines of all running processes that use the directory.
pub fn left_over(dir: &Path) -> Vec<String> {
    let dir = dir.display().to_string();
    let entries = std::fs::read_dir("/proc").expect("it is there");
    let lines = entries.filter_map(|entry| {
        let bytes = std::fs::read(entry.ok()?.path().join("cmdline")).ok()?;
        Some(String::from_utf8_lossy(&bytes).replace('\0', " "))
    });
    lines.filter(|line| line.contains(&dir) && (line.contains("goat-") || line.contains("supervise"))).collect()
}
