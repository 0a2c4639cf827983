//! A cluster whose workers have their own Docker daemons and the image `bb:1`, and a shell in which to use it.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use goat_tests::cluster::{Cluster, program};

/// Shell functions that every script can use.
const PRELUDE: &str = r#"
set -eu
eval "$(testcluster env)"
NET=$(echo "$GOAT_ADDR" | cut -d. -f2)
# Creates a service from an image that the workers have.
create() { goatctl service create -q --no-resolve-image --pull never --monitor 0 "$@"; }
# The Docker API of the first manager.
api() { docker -H "unix://$GOAT_TESTCLUSTER_DIR/m1.sock" "$@"; }
# daemon N ARGS: the Docker daemon of worker N.
daemon() { local n=$1; shift; docker -H "unix://$GOAT_TESTCLUSTER_DIR/d$n/docker.sock" "$@"; }
# on N COMMAND: a command in the network of the daemon of worker N.
on() { local n=$1; shift; nsenter "--net=/run/netns/goat-$NET-d$n" "$@"; }
# A client outside of the cluster.
outside() { nsenter "--net=/run/netns/goat-$NET-switch" "$@"; }
"#;

/// The result of a script.
#[derive(Debug)]
pub struct Output {
    pub code: i32,
    /// Standard output, without white space at its ends.
    pub out: String,
    pub err: String,
}

/// A process of the test, which is killed with this value.
pub struct Background(Child);

impl Drop for Background {
    fn drop(&mut self) {
        // An error means that it has ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub struct Site {
    pub cluster: Cluster,
    /// The working directory of scripts, `$W` in them. Tasks can mount it.
    work: tempfile::TempDir,
}

impl Site {
    /// Starts a cluster. Returns `None` without root or Docker.
    pub fn up(managers: u32, workers: u32) -> Option<Self> {
        let check = r#"[ "$(id -u)" = 0 ] && command -v dockerd && [ -x /bin/busybox ]"#;
        if !Command::new("sh").args(["-c", check]).output().is_ok_and(|output| output.status.success()) {
            eprintln!("not run: requires root, dockerd and busybox");
            return None;
        }
        let options = ["--daemons", "--managers", &managers.to_string(), "--workers", &workers.to_string()];
        let site = Self { cluster: Cluster::up("docker", &options), work: tempfile::tempdir().expect("a directory") };
        site.ok(&format!(
            "chmod 777 .; mkdir -p image/bin image/tmp image/www; cp /bin/busybox image/bin/
             for name in $(/bin/busybox --list | grep -vx busybox); do ln -s busybox image/bin/$name; done
             for n in $(seq {workers}); do tar -C image -c . | daemon $n import -c 'ENV PATH=/bin' - bb:1; done"
        ));
        Some(site)
    }

    /// Returns the path of a file in the working directory.
    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.work.path().join(name)
    }

    /// Returns a command that runs a bash script with GOAT's programs and the functions of [`PRELUDE`].
    pub fn command(&self, script: &str) -> Command {
        let programs = program("goatctl").parent().expect("a program is in a directory").display().to_string();
        let mut command = Command::new("bash");
        command
            .args(["-c", &format!("{PRELUDE}\n{script}")])
            .current_dir(self.work.path())
            .env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap_or_default()))
            .env("GOAT_TESTCLUSTER_DIR", self.cluster.path(""))
            .env("W", self.work.path())
            .env_remove("DOCKER_CONTEXT");
        command
    }

    /// Starts a script without waiting for it. Only its own process is killed, so its last command should be `exec`.
    pub fn start(&self, script: &str) -> Background {
        Background(self.command(script).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("bash starts"))
    }

    /// Starts a registry at 127.0.0.1:5000 in the network of worker 1. With `users`, the lines of an htpasswd file, it requires a login.
    pub fn start_registry(&self, users: Option<&str>) -> Background {
        let storage = json!({ "filesystem": { "rootdirectory": self.path("registry") } });
        let mut config = json!({ "version": "0.1", "storage": storage, "http": { "addr": "127.0.0.1:5000" } });
        if let Some(users) = users {
            std::fs::write(self.path("htpasswd"), users).expect("the directory is writable");
            config["auth"] = json!({ "htpasswd": { "realm": "test", "path": "htpasswd" } });
        }
        std::fs::write(self.path("registry.yml"), config.to_string()).expect("the directory is writable");
        let registry = self.start("exec nsenter --net=/run/netns/goat-$NET-d1 docker-registry serve registry.yml");
        self.until("the registry listens", || self.run("on 1 curl -s 127.0.0.1:5000").code == 0);
        registry
    }

    /// Runs a script, which ends with the first command that fails.
    pub fn run(&self, script: &str) -> Output {
        let output = self.command(script).output().expect("bash starts");
        Output {
            code: output.status.code().unwrap_or(-1),
            out: String::from_utf8_lossy(&output.stdout).trim().to_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Runs a script, requires success, and returns standard output.
    #[track_caller]
    pub fn ok(&self, script: &str) -> String {
        let output = self.run(script);
        assert_eq!(output.code, 0, "{script}: {}\n{}", output.out, output.err);
        output.out
    }

    /// Runs a script, and requires the exit code and a text in its output.
    #[track_caller]
    pub fn fails(&self, script: &str, code: i32, text: &str) {
        let output = self.run(script);
        let has_text = output.err.contains(text) || output.out.contains(text);
        assert!(output.code == code && has_text, "{script}: expected exit code {code} and {text:?}, got {output:#?}");
    }

    /// Returns the tasks of a service that are in `state`, as `service ps` prints them in JSON.
    pub fn tasks(&self, service: &str, state: &str) -> Vec<Value> {
        let tasks = self.cluster.json(&["service", "ps", service]);
        tasks.as_array().expect("a list").iter().filter(|task| task["state"] == state).cloned().collect()
    }

    /// Returns the sorted ids of the running tasks of a service.
    pub fn running(&self, service: &str) -> Vec<String> {
        let tasks = self.tasks(service, "running");
        let mut ids: Vec<String> = tasks.iter().map(|task| task["id"].as_str().expect("an id").to_owned()).collect();
        ids.sort();
        ids
    }

    /// Waits until `holds` returns `true`.
    pub fn until(&self, condition: &str, mut holds: impl FnMut() -> bool) {
        self.cluster.until(condition, || holds().then_some(()));
    }
}
