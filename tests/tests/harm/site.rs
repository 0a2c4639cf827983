//! A cluster whose workers have their own Docker daemons and the image `bb:1`, and a shell in which to use it.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use goat_tests::cluster::{Background, Cluster, Output, program, text, until};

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

pub struct Site {
    pub cluster: Cluster,
    /// The working directory of scripts, `$W` in them. Tasks can mount it.
    work: tempfile::TempDir,
}

impl Site {
    /// Starts a cluster. Returns `None` without root or Docker.
    pub fn up(managers: usize, workers: usize) -> Option<Self> {
        let check = r#"[ "$(id -u)" = 0 ] && command -v dockerd && [ -x /bin/busybox ]"#;
        if !Command::new("sh").args(["-c", check]).output().is_ok_and(|output| output.status.success()) {
            eprintln!("not run: requires root, dockerd and busybox");
            return None;
        }
        let cluster = Cluster::up_with(managers, workers, "--runtime docker --daemons");
        let site = Self { cluster, work: tempfile::tempdir().expect("a directory") };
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

    /// Writes a file in the working directory.
    pub fn write(&self, name: &str, content: &str) {
        std::fs::write(self.path(name), content).expect("the directory is writable");
    }

    /// Returns a command that runs a bash script with GOAT's programs and the functions of [`PRELUDE`].
    fn command(&self, script: &str) -> Command {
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

    /// Starts a registry at 127.0.0.1:5000 in the network of worker 1. With `users`, the lines of an htpasswd file, it requires a login.
    pub fn start_registry(&self, users: Option<&str>) -> Background {
        let storage = json!({ "filesystem": { "rootdirectory": self.path("registry") } });
        let mut config = json!({ "version": "0.1", "storage": storage, "http": { "addr": "127.0.0.1:5000" } });
        if let Some(users) = users {
            self.write("htpasswd", users);
            config["auth"] = json!({ "htpasswd": { "realm": "test", "path": "htpasswd" } });
        }
        self.write("registry.yml", &config.to_string());
        let mut serve = self.command("exec nsenter --net=/run/netns/goat-$NET-d1 docker-registry serve registry.yml");
        let registry = Background::start(serve.stdout(Stdio::null()).stderr(Stdio::null()));
        self.until("the registry listens", || self.run("on 1 curl -s 127.0.0.1:5000").code == 0);
        registry
    }

    /// Runs a script, which ends with the first command that fails.
    pub fn run(&self, script: &str) -> Output {
        Output { command: script.to_owned(), ..Output::of(&mut self.command(script)).trimmed() }
    }

    /// Runs a script, requires success, and returns standard output.
    #[track_caller]
    pub fn ok(&self, script: &str) -> String {
        self.run(script).ok()
    }

    /// Runs a script, and requires the exit code and a text in its output.
    #[track_caller]
    pub fn fails(&self, script: &str, code: i32, text: &str) {
        let output = self.run(script);
        let has_text = output.err.contains(text) || output.out.contains(text);
        assert!(output.code == code && has_text, "expected exit code {code} and {text:?}, got {output:#?}");
    }

    /// Returns the tasks of a service that are in `state`, as `service ps` prints them in JSON.
    pub fn tasks(&self, service: &str, state: &str) -> Vec<Value> {
        self.cluster.list(&format!("service ps {service}")).into_iter().filter(|task| task["state"] == state).collect()
    }

    /// Returns the sorted ids of the running tasks of a service.
    pub fn running(&self, service: &str) -> Vec<String> {
        self.cluster.running(&format!("service ps {service}"))
    }

    /// Returns the node of the first running task of a service.
    pub fn node_of(&self, service: &str) -> String {
        text(&self.tasks(service, "running")[0]["node"])
    }

    /// Returns a service as `service inspect` prints it in JSON.
    pub fn inspect(&self, service: &str) -> Value {
        self.cluster.json(&format!("service inspect {service}"))
    }

    /// Waits until `holds` returns `true`.
    pub fn until(&self, condition: &str, holds: impl FnMut() -> bool) {
        until(condition, holds);
    }
}
