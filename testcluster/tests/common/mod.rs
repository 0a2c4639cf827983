//! Runs one test cluster at a time with the real program in its own directory, and always stops it.
#![allow(dead_code, reason = "each test file uses a subset")]

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Two concurrent clusters on a small machine would lack CPU time and hold unexpected elections.
static MACHINE_LOCK: Mutex<()> = Mutex::new(());

pub const SOON: Duration = Duration::from_secs(60);

pub struct TestCluster {
    pub dir: PathBuf,
    pub port: u16,
    _parent: tempfile::TempDir,
    _lock: MutexGuard<'static, ()>,
}

pub fn lock_machine() -> MutexGuard<'static, ()> {
    MACHINE_LOCK.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

pub fn testcluster(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_testcluster")).args(args).output().expect("testcluster can be started")
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Waits until a condition is true.
pub fn wait_for(what: &str, mut is_true: impl FnMut() -> bool) {
    let deadline = Instant::now() + SOON;
    while !is_true() {
        assert!(Instant::now() < deadline, "timed out after {} s waiting until {what}", SOON.as_secs());
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Whether any thread runs. The main thread can be a zombie while others still hold the process's sockets and locks.
pub fn is_running(pid: i64) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let mut stats = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    stats.any(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z')))
}

impl TestCluster {
    pub fn new() -> Self {
        let lock_machine = lock_machine();
        let parent = tempfile::tempdir().expect("a directory");
        let port = TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr()).expect("a free port").port();
        Self { dir: parent.path().join("cluster"), port, _parent: parent, _lock: lock_machine }
    }

    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_testcluster"));
        command.arg("--dir").arg(&self.dir).args(args);
        command
    }

    pub fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().expect("testcluster can be started")
    }

    /// Kills the supervisor with SIGKILL and waits until it has exited.
    pub fn kill_supervisor(&self) {
        let pid = self.status()["pid"].as_i64().expect("a number");
        let killed = Command::new("kill").args(["-9", &pid.to_string()]).status().expect("there is kill");
        assert!(killed.success());
        wait_for("the process is gone", || !is_running(pid));
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "{args:?}: {}{}", text(&output.stdout), text(&output.stderr));
        text(&output.stdout)
    }

    /// Runs a command that must fail with the given exit code, and returns its error output.
    pub fn fails(&self, args: &[&str], code: i32) -> String {
        let output = self.run(args);
        assert_eq!(output.status.code(), Some(code), "{args:?}: {}", text(&output.stderr));
        text(&output.stderr)
    }

    pub fn up(&self, more: &[&str]) -> String {
        let port = self.port.to_string();
        self.ok(&[&["up", "-d", "--runtime", "process", "--port", &port], more].concat())
    }

    pub fn status(&self) -> serde_json::Value {
        serde_json::from_str(&self.ok(&["status", "--json"])).expect("it is JSON")
    }

    /// Returns a member's condition from the status.
    pub fn condition(&self, name: &str) -> serde_json::Value {
        let status = self.status();
        let members = status["members"].as_array().expect("a list");
        members.iter().find(|member| member["name"] == name).expect("it is there")["condition"].clone()
    }

    pub fn pids(&self) -> Vec<i64> {
        let status = self.status();
        status["members"].as_array().expect("a list").iter().filter_map(|member| member["pid"].as_i64()).collect()
    }

    /// Returns the response of echo with its headers, or `None` if there is none.
    pub fn ask_echo(&self, request: &str) -> Option<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
        stream.write_all(request.as_bytes()).ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        (!answer.is_empty()).then_some(answer)
    }

    pub fn echoes(&self, body: &str) -> bool {
        let length = body.len();
        let request =
            format!("POST / HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}");
        self.ask_echo(&request).is_some_and(|answer| answer.starts_with("HTTP/1.1 200") && answer.ends_with(body))
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        // Usually the cluster is already stopped.
        let _ = self.run(&["down"]);
    }
}

/// Returns the command lines of all running processes that use the directory.
pub fn left_over(dir: &Path) -> Vec<String> {
    let dir = dir.display().to_string();
    let entries = std::fs::read_dir("/proc").expect("it is there");
    let lines = entries.filter_map(|entry| {
        let bytes = std::fs::read(entry.ok()?.path().join("cmdline")).ok()?;
        Some(text(&bytes).replace('\0', " "))
    });
    lines.filter(|line| line.contains(&dir) && (line.contains("goat-") || line.contains("supervise"))).collect()
}
