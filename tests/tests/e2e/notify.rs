//! Notifications of managers and workers to systemd. The tests listen on the notification socket of real processes.

use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::{Duration, Instant};

use goat_tests::cluster::{Background, WAIT_TIMEOUT, command, program, run, until};

const WATCHDOG_INTERVAL: Duration = Duration::from_millis(600);

/// A process and its notification socket. The process is killed when this value is dropped.
struct NotifyingProcess {
    child: Background,
    socket: UnixDatagram,
    /// Received lines that were not examined yet.
    lines: Vec<String>,
}

impl NotifyingProcess {
    fn start(name: &str, line: &str, dir: &Path) -> Self {
        let path = dir.join(format!("{name}-{}.notify", line.split_whitespace().count()));
        let _ = std::fs::remove_file(&path);
        let socket = UnixDatagram::bind(&path).expect("the socket can be created");
        let mut command = command(program(name), line);
        command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", WATCHDOG_INTERVAL.as_micros().to_string());
        command.stderr(std::fs::File::create(dir.join(format!("{name}.log"))).expect("the log can be created"));
        Self { child: Background::start(&mut command), socket, lines: Vec::new() }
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
        run("kill", &format!("{signal} {}", self.child.0.id())).ok();
    }

    /// Whether all threads of the process are stopped.
    fn is_stopped(&self) -> bool {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", self.child.0.id())).expect("the process exists");
        let stats = tasks.flatten().filter_map(|task| std::fs::read_to_string(task.path().join("stat")).ok());
        stats.into_iter().all(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T')))
    }

    /// Checks that the process sends keep-alives, and none while it is stopped.
    fn check_watchdog(&mut self) {
        self.expect_line("WATCHDOG=1");
        self.expect_line("WATCHDOG=1");
        self.signal("-STOP");
        until("the process is stopped", || self.is_stopped());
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
        assert!(self.child.0.wait().expect("the process was started").success());
    }
}

/// Returns a free port on a loopback address that only this test uses.
fn free_address(host: u8) -> String {
    let listener = std::net::TcpListener::bind(format!("127.85.7.{host}:0")).expect("loopback has free ports");
    listener.local_addr().expect("the listener is bound").to_string()
}

/// Creates a manager in `dir` with `init` or `join ADDRESS`, without starting it. Returns its address.
fn create_manager(subcommand: &str, name: &str, dir: &Path, host: u8) -> String {
    let address = free_address(host);
    let options = format!("--name {name} --advertise {address} --data-dir '{}' --plaintext", dir.join(name).display());
    run(program("goat-manager"), &format!("{subcommand} {options}")).ok();
    address
}

/// Starts a manager, and waits until it is ready.
fn start_manager(name: &str, address: &str, dir: &Path, options: &str) -> NotifyingProcess {
    let line = format!("run --plaintext --listen {address} --data-dir '{}' {options}", dir.join(name).display());
    let mut manager = NotifyingProcess::start("goat-manager", &line, dir);
    manager.expect_line("READY=1");
    manager
}

fn goatctl(address: &str, line: &str) {
    run(program("goatctl"), &format!("--plaintext -H {address} {line}")).ok();
}

#[test]
fn a_manager_notifies_systemd_when_it_is_ready_alive_and_stopping() {
    let dir = tempfile::tempdir().expect("a directory");
    let address = create_manager("init", "m", dir.path(), 1);
    let mut manager = start_manager("m", &address, dir.path(), "");
    // The manager answers requests.
    goatctl(&address, "status");
    assert_eq!(manager.expect_line("STATUS=leader"), "STATUS=leader in term 2, one of 1 manager");
    manager.check_watchdog();
    manager.check_stop();
}

#[test]
fn a_manager_without_a_quorum_is_ready_and_its_status_names_the_cause() {
    let dir = tempfile::tempdir().expect("a directory");
    let first = create_manager("init", "m", dir.path(), 2);
    let alone = start_manager("m", &first, dir.path(), "");
    let second = create_manager(&format!("join {first}"), "m2", dir.path(), 3);
    let mut joined = start_manager("m2", &second, dir.path(), "--log-level info");
    joined.expect_line("STATUS=follower of m in term");
    drop((alone, joined));
    let mut back = start_manager("m", &first, dir.path(), "");
    back.expect_line("STATUS=no leader: waiting for a majority of 2 managers");
    back.expect_line("WATCHDOG=1");
}

#[test]
fn a_worker_notifies_systemd_and_its_watchdog_and_supervisors_do_not() {
    let dir = tempfile::tempdir().expect("a directory");
    let manager_address = create_manager("init", "m", dir.path(), 4);
    let own = dir.path().join("w").display().to_string();
    let options = format!("--data-dir '{own}' --listen {} --runtimes process --name w --plaintext", free_address(5));
    let line = format!("run --managers {manager_address} {options}");
    let mut worker = NotifyingProcess::start("goat-worker", &line, dir.path());
    worker.expect_line("READY=1");
    assert_eq!(worker.expect_line("STATUS="), "STATUS=no session, looking for a manager, 0 tasks");
    let _manager = start_manager("m", &manager_address, dir.path(), "");
    worker.expect_line(&format!("STATUS=session with {manager_address} in term 2"));
    goatctl(&manager_address, "run --driver process --name web sleep 600");
    worker.expect_line(&format!("STATUS=session with {manager_address} in term 2, 1 task"));
    let helpers = helper_processes(worker.child.0.id(), &own);
    assert_eq!(helpers.len(), 2, "the watchdog and a supervisor: {helpers:?}");
    for pid in helpers {
        let environment = std::fs::read(format!("/proc/{pid}/environ")).expect("the process belongs to this user");
        let environment = String::from_utf8_lossy(&environment);
        assert!(!environment.contains("NOTIFY_SOCKET") && !environment.contains("WATCHDOG_"), "{environment}");
    }
    worker.check_watchdog();
    goatctl(&manager_address, "service rm web");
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
