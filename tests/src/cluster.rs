//! A cluster of real processes for end-to-end tests: started with `testcluster`, used through `goatctl`, and removed
//! when dropped.

use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde_json::Value;

/// Held while a cluster exists: on a small machine, two clusters at the same time would lack CPU and hold elections.
static CLUSTER_LOCK: Mutex<()> = Mutex::new(());
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct Cluster {
    dir: PathBuf,
    addresses: String,
    credentials: String,
    _parent: tempfile::TempDir,
    _lock: MutexGuard<'static, ()>,
}

/// Returns the path of a program of this workspace. `tests/run` builds the programs next to the tests.
pub fn program(name: &str) -> PathBuf {
    let own = std::env::current_exe().expect("a test has a path");
    let path = own.ancestors().nth(2).expect("target/debug/deps").join(name);
    assert!(path.is_file(), "{} is missing: build the workspace first, as tests/run does", path.display());
    path
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn succeeded(what: &str, output: &Output) -> String {
    assert!(output.status.success(), "{what}: {}{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}

/// Whether a Docker daemon responds. `tests/run` has then also built the image of echo.
pub fn has_docker() -> bool {
    Command::new("docker").args(["version"]).output().is_ok_and(|output| output.status.success())
}

pub fn docker(args: &[&str]) -> String {
    succeeded("docker", &Command::new("docker").args(args).output().expect("the docker client is installed"))
}

impl Cluster {
    /// Starts a cluster without the service echo and waits until its workers are ready. `options` are passed to
    /// `testcluster up`.
    pub fn up(runtime: &str, options: &[&str]) -> Self {
        let lock = CLUSTER_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let parent = tempfile::tempdir().expect("a directory");
        let mut cluster = Self {
            dir: parent.path().join("cluster"),
            addresses: String::new(),
            credentials: String::new(),
            _parent: parent,
            _lock: lock,
        };
        cluster.testcluster(&[&["up", "-d", "--no-echo", "--runtime", runtime], options].concat());
        let env = cluster.testcluster(&["env"]);
        let set = |name: &str| env.split_whitespace().find_map(|word| word.strip_prefix(name)).expect(&env).to_owned();
        (cluster.addresses, cluster.credentials) = (set("GOAT_ADDR="), set("GOAT_CREDENTIALS="));
        cluster.until("all workers are ready", || {
            let nodes = cluster.json(&["node", "ls"]);
            let nodes = nodes.as_array().expect("a list");
            let wanted = options
                .iter()
                .skip_while(|word| **word != "--workers")
                .nth(1)
                .map_or(3, |n| n.parse().expect("a number"));
            (nodes.iter().filter(|node| node["state"] == "ready").count() == wanted).then_some(())
        });
        cluster
    }

    /// Returns the path of a file in the cluster's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Returns the addresses of the managers in the form of `GOAT_ADDR`.
    pub fn addresses(&self) -> &str {
        &self.addresses
    }

    /// Runs testcluster for this cluster, requires success, and returns standard output.
    pub fn testcluster(&self, args: &[&str]) -> String {
        let output = Command::new(program("testcluster")).arg("--dir").arg(&self.dir).args(args).output();
        succeeded(&format!("testcluster {args:?}"), &output.expect("the program starts"))
    }

    /// Runs goatctl and returns the exit code, standard output and standard error.
    pub fn run(&self, args: &[&str]) -> (i32, String, String) {
        self.run_at(&self.addresses, args)
    }

    /// Runs goatctl with other manager addresses.
    pub fn run_at(&self, addresses: &str, args: &[&str]) -> (i32, String, String) {
        let output = self.goatctl(addresses).args(args).output().expect("the program starts");
        (output.status.code().unwrap_or(-1), text(&output.stdout), text(&output.stderr))
    }

    /// Returns goatctl as a command without arguments.
    pub fn goatctl(&self, addresses: &str) -> Command {
        let mut command = Command::new(program("goatctl"));
        command.env("GOAT_ADDR", addresses).env("GOAT_CREDENTIALS", &self.credentials);
        command
    }

    /// Runs goatctl, requires success, and returns standard output. Commands that start tasks get `--monitor 0`, so
    /// that they return as soon as the tasks run.
    pub fn ok(&self, args: &[&str]) -> String {
        let words = || args.iter().enumerate().filter(|(_, word)| ["run", "create", "update", "scale"].contains(*word));
        let mut args = args.to_vec();
        if let Some((at, _)) = words().next().filter(|(at, _)| *at < 4 && !args.contains(&"--monitor")) {
            args.splice(at + 1..at + 1, ["--monitor", "0"]);
        }
        let args = &args[..];
        let (code, out, err) = self.run(args);
        assert_eq!(code, 0, "goatctl {args:?}: {out}{err}");
        out
    }

    /// Runs goatctl with `-o json`, requires success, and returns the parsed output.
    pub fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.ok(&[&["-o", "json"], args].concat())).expect("the output is JSON")
    }

    /// Calls `check` until it returns a value; fails after [`WAIT_TIMEOUT`].
    pub fn until<T>(&self, condition: &str, mut check: impl FnMut() -> Option<T>) -> T {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            if let Some(value) = check() {
                return value;
            }
            assert!(Instant::now() < deadline, "not within {} s: {condition}", WAIT_TIMEOUT.as_secs());
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Kills a task of the process runtime by its `container_id`.
    pub fn kill_task(&self, container_id: &str) {
        let pid = container_id.trim_start_matches("pid:");
        let killed = Command::new("kill").args(["-9", pid]).status().expect("kill is installed");
        assert!(killed.success(), "{container_id}");
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // The result is ignored: if the test has failed, only its own error matters.
        let _ = Command::new(program("testcluster")).arg("--dir").arg(&self.dir).arg("down").output();
    }
}
