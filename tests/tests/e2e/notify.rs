//! Notifications of managers and workers to systemd. The tests listen on the notification socket of real processes.

use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::time::{Duration, Instant};

use goat_tests::cluster::program;

const WATCHDOG_INTERVAL: Duration = Duration::from_millis(600);
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A process and its notification socket. The process is killed when this value is dropped.
struct NotifyingProcess {
    child: Child,
    socket: UnixDatagram,
    /// Received lines that were not examined yet.
    lines: Vec<String>,
}

impl Drop for NotifyingProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl NotifyingProcess {
    fn start(name: &str, args: &[&str], dir: &Path) -> Self {
        let path = dir.join(format!("{name}-{}.notify", args.len()));
        let _ = std::fs::remove_file(&path);
        let socket = UnixDatagram::bind(&path).expect("the socket can be created");
        let child = Command::new(program(name))
            .args(args)
            .env("NOTIFY_SOCKET", &path)
            .env("WATCHDOG_USEC", WATCHDOG_INTERVAL.as_micros().to_string())
            .stderr(std::fs::File::create(dir.join(format!("{name}.log"))).expect("the log can be created"))
            .spawn();
        Self { child: child.expect("the program starts"), socket, lines: Vec::new() }
    }

    /// Returns the next line that matches and drops the lines before it. Returns `None` if nothing is received for
    /// `silence`.
    fn next_line(&mut self, silence: Duration, mut matches: impl FnMut(&str) -> bool) -> Option<String> {
        self.socket.set_read_timeout(Some(silence)).expect("the timeout is above 0");
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let at = self.lines.iter().position(|line| matches(line));
            if let Some(at) = at {
                return self.lines.drain(..=at).next_back();
            }
            let before = std::mem::take(&mut self.lines);
            assert!(Instant::now() < deadline, "no line matched in time, the last ones were {before:?}");
            let mut message = [0; 4_096];
            let length = self.socket.recv(&mut message).ok()?;
            self.lines = String::from_utf8_lossy(&message[..length]).lines().map(str::to_owned).collect();
        }
    }

    /// Waits for a line that starts with `prefix`, and returns it.
    fn expect_line(&mut self, prefix: &str) -> String {
        let line = self.next_line(WAIT_TIMEOUT, |line| line.starts_with(prefix));
        line.unwrap_or_else(|| panic!("no line starts with {prefix}"))
    }

    fn signal(&self, signal: &str) {
        let sent =
            Command::new("kill").args([signal, &self.child.id().to_string()]).status().expect("kill is installed");
        assert!(sent.success(), "{signal}");
    }

    /// Whether all threads of the process are stopped.
    fn is_stopped(&self) -> bool {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", self.child.id())).expect("the process exists");
        let stats = tasks.flatten().filter_map(|task| std::fs::read_to_string(task.path().join("stat")).ok());
        stats.into_iter().all(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T')))
    }

    /// Checks that the process sends keep-alives, and none while it is stopped.
    fn check_watchdog(&mut self) {
        self.expect_line("WATCHDOG=1");
        self.expect_line("WATCHDOG=1");
        self.signal("-STOP");
        until("the process is stopped", || self.is_stopped().then_some(()));
        // Discard the lines that were sent before.
        while self.next_line(Duration::from_millis(1), |_| true).is_some() {}
        assert_eq!(self.next_line(WATCHDOG_INTERVAL * 2, |_| true), None);
        self.signal("-CONT");
        self.expect_line("WATCHDOG=1");
    }

    /// Checks that the process announces its end after SIGTERM, and ends successfully.
    fn check_stop(&mut self) {
        self.signal("-TERM");
        self.expect_line("STOPPING=1");
        assert!(self.child.wait().expect("the process was started").success());
    }
}

fn until<T>(condition: &str, mut check: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match check() {
            Some(value) => return value,
            None => assert!(Instant::now() < deadline, "not in time: {condition}"),
        }
        std::thread::yield_now();
    }
}

fn run(name: &str, args: &[&str]) -> Output {
    Command::new(program(name)).args(args).output().expect("the program starts")
}

fn succeeded(name: &str, args: &[&str]) {
    let output = run(name, args);
    assert!(output.status.success(), "{name} {args:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Returns a free port on a loopback address that only this test uses.
fn free_address(host: u8) -> String {
    let listener = std::net::TcpListener::bind(format!("127.85.7.{host}:0")).expect("loopback has free ports");
    listener.local_addr().expect("the listener is bound").to_string()
}

/// Initializes a cluster with one manager, without starting it. Returns the manager's address and data directory.
fn init_cluster(dir: &Path, host: u8) -> (String, PathBuf) {
    let (address, data) = (free_address(host), dir.join("m"));
    let options = ["--name", "m", "--advertise", &address, "--data-dir", data.to_str().expect("text"), "--plaintext"];
    succeeded("goat-manager", &[&["init"], &options[..]].concat());
    (address, data)
}

fn start_manager(address: &str, data: &Path, dir: &Path) -> NotifyingProcess {
    let data = data.to_str().expect("text");
    NotifyingProcess::start("goat-manager", &["run", "--plaintext", "--listen", address, "--data-dir", data], dir)
}

#[test]
fn a_manager_notifies_systemd_when_it_is_ready_alive_and_stopping() {
    let dir = tempfile::tempdir().expect("a directory");
    let (address, data) = init_cluster(dir.path(), 1);
    let mut manager = start_manager(&address, &data, dir.path());
    manager.expect_line("READY=1");
    // The manager answers requests.
    succeeded("goatctl", &["--plaintext", "-H", &address, "status"]);
    assert_eq!(manager.expect_line("STATUS=leader"), "STATUS=leader in term 2, one of 1 manager");
    manager.check_watchdog();
    manager.check_stop();
}

#[test]
fn a_manager_without_a_quorum_is_ready_and_its_status_names_the_cause() {
    let dir = tempfile::tempdir().expect("a directory");
    let (first, data) = init_cluster(dir.path(), 2);
    let mut alone = start_manager(&first, &data, dir.path());
    alone.expect_line("READY=1");
    let (second, data_2) = (free_address(3), dir.path().join("m2"));
    let data_2 = data_2.to_str().expect("text");
    let options = ["--name", "m2", "--advertise", &second, "--data-dir", data_2, "--plaintext"];
    succeeded("goat-manager", &[&["join", first.as_str()], &options[..]].concat());
    let run = ["run", "--plaintext", "--listen", &second, "--data-dir", data_2, "--log-level", "info"];
    let mut joined = NotifyingProcess::start("goat-manager", &run, dir.path());
    joined.expect_line("READY=1");
    joined.expect_line("STATUS=follower of m in term");
    drop((alone, joined));
    let mut back = start_manager(&first, &data, dir.path());
    back.expect_line("READY=1");
    back.expect_line("STATUS=no leader: waiting for a majority of 2 managers");
    back.expect_line("WATCHDOG=1");
}

#[test]
fn a_worker_notifies_systemd_and_its_watchdog_and_supervisors_do_not() {
    let dir = tempfile::tempdir().expect("a directory");
    let (manager_address, data) = init_cluster(dir.path(), 4);
    let own = dir.path().join("w");
    let (own_text, listen) = (own.to_str().expect("text"), free_address(5));
    let options = ["--data-dir", own_text, "--listen", &listen, "--runtimes", "process", "--name", "w", "--plaintext"];
    let mut worker = NotifyingProcess::start(
        "goat-worker",
        &[&["run", "--managers", &manager_address], &options[..]].concat(),
        dir.path(),
    );
    worker.expect_line("READY=1");
    assert_eq!(worker.expect_line("STATUS="), "STATUS=no session, looking for a manager, 0 tasks");
    let mut manager = start_manager(&manager_address, &data, dir.path());
    manager.expect_line("READY=1");
    worker.expect_line(&format!("STATUS=session with {manager_address} in term 2"));
    let goatctl = ["--plaintext", "-H", &manager_address];
    let task = ["run", "--driver", "process", "--name", "web", "sleep", "600"];
    succeeded("goatctl", &[&goatctl[..], &task[..]].concat());
    worker.expect_line(&format!("STATUS=session with {manager_address} in term 2, 1 task"));
    let helpers = helper_processes(worker.child.id(), own_text);
    assert_eq!(helpers.len(), 2, "the watchdog and a supervisor: {helpers:?}");
    for pid in helpers {
        let environment = std::fs::read(format!("/proc/{pid}/environ")).expect("the process belongs to this user");
        let environment = String::from_utf8_lossy(&environment);
        assert!(!environment.contains("NOTIFY_SOCKET") && !environment.contains("WATCHDOG_"), "{environment}");
    }
    worker.check_watchdog();
    succeeded("goatctl", &[&goatctl[..], &["service", "rm", "web"]].concat());
    worker.check_stop();
}

/// Returns the other goat-worker processes with the agent's data directory in their command line.
fn helper_processes(agent: u32, data_dir: &str) -> Vec<u32> {
    let entries = std::fs::read_dir("/proc").expect("/proc is mounted").flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let has_dir = |pid: &u32| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        *pid != agent && line.starts_with(b"goat-worker\0") && String::from_utf8_lossy(&line).contains(data_dir)
    };
    numbers.filter(has_dir).collect()
}
