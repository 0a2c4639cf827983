//! A cluster of real processes for end-to-end tests: started with `testcluster`, used through `goatctl`, and removed
//! when dropped.
//!
//! Arguments are given as one line, which is split at white space. Text in single quotes is one argument.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use serde_json::Value;

use crate::cores::{self, Reservation};
pub use crate::wait::{WAIT_TIMEOUT, until, wait_for};

/// Held while a test uses a cluster: a process has one at a time, so that the gate knows what a job needs.
static CLUSTER_LOCK: Mutex<()> = Mutex::new(());
const SHARED_WORKERS: usize = 3;

/// The result of a program that has ended.
#[derive(Debug)]
pub struct Output {
    /// The command, for the message of a failed check.
    pub command: String,
    /// -1 if a signal has ended the program.
    pub code: i32,
    pub out: String,
    pub err: String,
}

impl Output {
    /// Runs a command to its end.
    pub fn of(command: &mut Command) -> Self {
        let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        Self { command: format!("{command:?}"), code: output.status.code().unwrap_or(-1), out, err }
    }

    /// Removes the white space at the ends of both texts.
    pub fn trimmed(self) -> Self {
        Self { out: self.out.trim().to_owned(), err: self.err.trim().to_owned(), ..self }
    }

    /// Requires success, and returns standard output.
    #[track_caller]
    pub fn ok(self) -> String {
        self.exits(0, "").out
    }

    /// Requires the exit code, and a text in standard error.
    #[track_caller]
    pub fn exits(self, code: i32, text: &str) -> Self {
        let Self { command, out, err, .. } = &self;
        assert_eq!(self.code, code, "{command}: {out}\n{err}");
        assert!(err.contains(text), "{command}: no {text:?} in {err}");
        self
    }

    /// Requires any failure, and a text in standard error.
    #[track_caller]
    pub fn refused(&self, text: &str) {
        assert!(self.code != 0 && self.err.contains(text), "expected a failure with {text:?}, got {self:#?}");
    }
}

/// A process of the test, which is killed with this value.
#[derive(Debug)]
pub struct Background(pub Child);

impl Background {
    pub fn start(command: &mut Command) -> Self {
        Self(command.spawn().expect("the program starts"))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // An error means that it has ended already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Returns the path of a program of this workspace. `tests/run` builds the programs next to the tests.
pub fn program(name: &str) -> PathBuf {
    let own = std::env::current_exe().expect("a test has a path");
    let path = own.ancestors().nth(5).expect("a test is in target/debug/build/PACKAGE/HASH/out").join(name);
    assert!(path.is_file(), "{} is missing: build the workspace first, as tests/run does", path.display());
    path
}

/// Returns a command with the arguments of a line.
pub fn command(program: impl Into<PathBuf>, line: &str) -> Command {
    let mut command = Command::new(program.into());
    for (nth, part) in line.split('\'').enumerate() {
        let is_quoted = nth % 2 == 1;
        command.args(if is_quoted { vec![part] } else { part.split_whitespace().collect() });
    }
    command
}

/// Runs a program with the arguments of a line.
pub fn run(program: impl Into<PathBuf>, line: &str) -> Output {
    Output::of(&mut command(program, line))
}

/// Returns the text of a JSON string.
#[track_caller]
pub fn text(value: &Value) -> String {
    value.as_str().expect("the value is a string").to_owned()
}

/// Whether a Docker daemon responds. `tests/run` has then also built the image of echo. Otherwise reports the test as
/// not run.
pub fn has_docker() -> bool {
    let responds = command("docker", "version").output().is_ok_and(|output| output.status.success());
    if !responds {
        eprintln!("not run: no Docker daemon responds");
    }
    responds
}

#[derive(Debug)]
pub struct Cluster {
    /// The addresses of the managers in the form of `GOAT_ADDR`.
    pub addresses: String,
    credentials: String,
    workers: usize,
    pub dir: PathBuf,
    /// The temporary directory around `dir`, and the processor time. `None` for the shared cluster, which outlives this value.
    owned: Option<(tempfile::TempDir, Reservation)>,
    _lock: MutexGuard<'static, ()>,
}

/// The cluster that the tests of one process share.
struct Shared {
    dir: PathBuf,
    /// Removes the cluster when its input ends, as it does with this process.
    _remover: Child,
    _cores: Reservation,
}

impl Shared {
    fn start() -> Self {
        let cores = cores::reserve();
        let parent = tempfile::tempdir().expect("a directory").keep();
        let dir = parent.join("cluster");
        let mut remover = Command::new("sh");
        remover.args(["-c", r#"read -r line; "$0" --dir "$1/cluster" down; rm -r "$1""#]);
        remover.arg(program("testcluster")).arg(&parent);
        let remover = remover.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("there is a shell");
        let up = format!("up -d --no-echo --runtime process --managers 3 --workers {SHARED_WORKERS}");
        run(program("testcluster"), &format!("--dir '{}' {up}", dir.display())).ok();
        Self { dir, _remover: remover, _cores: cores }
    }
}

impl Cluster {
    /// Returns a cluster that is not started yet, for tests of testcluster itself.
    pub fn stopped() -> Self {
        let lock = CLUSTER_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let parent = tempfile::tempdir().expect("a directory");
        let dir = parent.path().join("cluster");
        let owned = Some((parent, cores::reserve()));
        Self { addresses: String::new(), credentials: String::new(), workers: 0, dir, owned, _lock: lock }
    }

    /// Starts a cluster with the process runtime.
    pub fn up(managers: usize, workers: usize) -> Self {
        Self::up_with(managers, workers, "--runtime process")
    }

    /// Starts a cluster without the service echo and waits until its workers are ready. `options` are passed to
    /// `testcluster up`.
    pub fn up_with(managers: usize, workers: usize, options: &str) -> Self {
        let cluster = Self::stopped();
        cluster.testcluster(&format!("up -d --no-echo --managers {managers} --workers {workers} {options}"));
        cluster.connected(workers)
    }

    /// Returns a cluster of three managers and three workers with the process runtime and without services. The tests of a process use
    /// it one after the other, so they must not change its members or its settings.
    pub fn shared() -> Self {
        static SHARED: OnceLock<Shared> = OnceLock::new();
        let lock = CLUSTER_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let dir = SHARED.get_or_init(Shared::start).dir.clone();
        let cluster =
            Self { addresses: String::new(), credentials: String::new(), workers: 0, dir, owned: None, _lock: lock };
        let cluster = cluster.connected(SHARED_WORKERS);
        for service in cluster.list("service ls") {
            cluster.ok(&format!("service rm {}", text(&service["name"])));
        }
        cluster
    }

    /// Reads the addresses and the credentials of the running cluster, and waits until its workers are ready.
    fn connected(mut self, workers: usize) -> Self {
        let env = self.testcluster("env");
        let set = |name: &str| env.split_whitespace().find_map(|word| word.strip_prefix(name)).expect(&env).to_owned();
        self.addresses = set("GOAT_ADDR=");
        self.credentials = set("GOAT_CREDENTIALS=");
        self.workers = workers;
        until("all workers are ready", || self.are_workers_ready());
        self
    }

    /// Returns the path of a file in the cluster's directory.
    pub fn path(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    /// Writes a file in the cluster's directory, and returns its path.
    pub fn write(&self, name: &str, content: &str) -> String {
        std::fs::write(self.path(name), content).expect("the directory is writable");
        self.path(name)
    }

    /// Returns the IP address of a member, derived from its number in the cluster's subnet.
    pub fn ip(&self, name: &str) -> String {
        let first = self.addresses.split(',').next().expect("there is a manager");
        let subnet = first.rsplit_once('.').expect("an IPv4 address").0;
        let number: u8 = name[1..].parse().expect("a member's number");
        format!("{subnet}.{}", if name.starts_with('w') { 10 + number } else { number })
    }

    /// Runs testcluster for this cluster, requires success, and returns standard output.
    #[track_caller]
    pub fn testcluster(&self, line: &str) -> String {
        self.try_testcluster(line).ok()
    }

    /// Runs testcluster for this cluster.
    pub fn try_testcluster(&self, line: &str) -> Output {
        Output::of(&mut self.testcluster_command(line))
    }

    /// Returns testcluster for this cluster as a command.
    pub fn testcluster_command(&self, line: &str) -> Command {
        command(program("testcluster"), &format!("--dir '{}' {line}", self.dir.display()))
    }

    /// Returns goatctl for this cluster as a command.
    pub fn goatctl(&self, line: &str) -> Command {
        let mut command = command(program("goatctl"), line);
        command.env("GOAT_ADDR", &self.addresses).env("GOAT_CREDENTIALS", &self.credentials);
        command
    }

    /// Runs goatctl.
    pub fn run(&self, line: &str) -> Output {
        self.run_at(&self.addresses, line)
    }

    /// Runs goatctl with other manager addresses.
    pub fn run_at(&self, addresses: &str, line: &str) -> Output {
        Output::of(self.goatctl(line).env("GOAT_ADDR", addresses))
    }

    /// Runs goatctl, requires success, and returns standard output. Commands that start tasks get `--monitor 0`, so
    /// that they return as soon as the tasks run.
    #[track_caller]
    pub fn ok(&self, line: &str) -> String {
        let starters = ["run ", "service create ", "service update ", "service scale "];
        match starters.iter().find(|starter| line.starts_with(*starter) && !line.contains("--monitor")) {
            Some(starter) => self.run(&line.replacen(starter, &format!("{starter}--monitor 0 "), 1)).ok(),
            None => self.run(line).ok(),
        }
    }

    /// Runs goatctl with `-o json`, requires success, and returns the parsed output.
    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("-o json {line}"))).expect("the output is JSON")
    }

    /// Like [`Self::json`], for a command that prints a list.
    pub fn list(&self, line: &str) -> Vec<Value> {
        serde_json::from_value(self.json(line)).expect("the output is a list")
    }

    /// Returns the name of the leader.
    pub fn leader(&self) -> String {
        text(&self.json("status")["leader"])
    }

    /// Returns the sorted ids of the running tasks that a command lists.
    pub fn running(&self, line: &str) -> Vec<String> {
        let running = self.list(line).into_iter().filter(|task| task["state"] == "running");
        let mut ids: Vec<_> = running.map(|task| text(&task["id"])).collect();
        ids.sort();
        ids
    }

    pub fn are_workers_ready(&self) -> bool {
        self.list("node ls").iter().filter(|node| node["state"] == "ready").count() == self.workers
    }

    pub fn until_node_is(&self, node: &str, state: &str) {
        until(&format!("{node} is {state}"), || self.json(&format!("node inspect {node}"))["state"] == state);
    }

    /// Starts the agent of a worker again, and waits until it is ready.
    pub fn start_agent(&self, worker: &str) {
        self.testcluster(&format!("start {worker}"));
        until("the agent is back", || self.are_workers_ready());
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // The directory is removed with the cluster, and a rare failure cannot be repeated.
        if std::thread::panicking()
            && let Ok(logs) = self.testcluster_command("logs").output()
        {
            eprintln!("{}", String::from_utf8_lossy(&logs.stdout));
        }
        if self.owned.is_some() {
            // The result is ignored: if the test has failed, only its own error matters.
            let _ = self.testcluster_command("down").output();
        }
    }
}

/// Kills a task of the process runtime, and returns the id of its process.
pub fn kill_task(task: &Value) -> String {
    let pid = text(&task["container_id"]).trim_start_matches("pid:").to_owned();
    run("kill", &format!("-9 {pid}")).ok();
    pid
}
