//! A Docker daemon for one test, with its own network namespace, socket and data directory, on a small disk if needed.
//!
//! It never runs in the machine's network namespace: a daemon without a bridge removes `docker0`, which belongs to the
//! machine's daemon.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bollard::models::ContainerInspectResponse;
use bollard::{Docker, query_parameters as query};
use futures::StreamExt;
use goat_core::model::NodeId;
use goat_worker::runtime::docker::DockerRuntime;
use nix::sys::signal::Signal;

use crate::processes::{self, wait_for};

/// One daemon at a time, since they start slowly side by side.
static SERIAL: Mutex<()> = Mutex::new(());
/// A daemon is killed after this time, so that a test that waits for it fails and the others get their turn. The longest test
/// takes 80 s on a busy machine.
const MAX_LIFETIME: Duration = Duration::from_secs(300);
const BUSYBOX: &str = "/bin/busybox";
/// The image that [`with_image`] builds.
pub const IMAGE: &str = "built:1";

/// Options of a daemon.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    pub has_live_restore: bool,
    /// Size of a separate file system for the daemon's data.
    pub disk_mib: Option<u64>,
    /// Whether containers have an address. It can only be reached from the daemon's network namespace.
    pub has_bridge: bool,
}

pub struct Daemon {
    pub dir: tempfile::TempDir,
    /// The data directory of the agents that use this daemon.
    pub agent_dir: tempfile::TempDir,
    child: Option<Child>,
    options: Options,
    /// Name of the network namespace and the control group.
    name: String,
    _watchdog: mpsc::Sender<()>,
    _turn: MutexGuard<'static, ()>,
}

/// The first missing requirement of these tests.
fn missing() -> Option<&'static str> {
    // The same search path as in `run` and `inside`.
    let has = |program: &str| std::env::split_paths(&search_path()).any(|dir| dir.join(program).is_file());
    let needs = [
        (nix::unistd::geteuid().is_root(), "root"),
        (has("dockerd"), "dockerd"),
        (has("ip") && has("nsenter"), "ip and nsenter (iproute2 and util-linux)"),
        (has("docker-registry"), "docker-registry (tests/tools/deps installs it)"),
        (Path::new(BUSYBOX).is_file(), "busybox-static (tests/tools/deps installs it)"),
    ];
    needs.into_iter().find(|(is_there, _)| !is_there).map(|(_, what)| what)
}

/// A system program. A root shell started by `su` without `-` does not have /sbin in its PATH.
fn system(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env("PATH", search_path());
    command
}

fn search_path() -> std::ffi::OsString {
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    path.push(":/usr/sbin:/sbin");
    path
}

/// Starts a daemon. `None` if a requirement is missing; that is printed to stderr directly, since the output of a
/// passing test is hidden.
pub fn start(options: Options) -> Option<Daemon> {
    if let Some(what) = missing() {
        let _ = writeln!(std::io::stderr(), "\nnot run: needs {what}");
        return None;
    }
    Some(Daemon::start(options))
}

/// Like [`start`], and builds [`IMAGE`].
pub async fn with_image(options: Options) -> Option<Daemon> {
    let daemon = start(options)?;
    daemon.build(IMAGE, 1).await;
    Some(daemon)
}

impl Daemon {
    fn start(options: Options) -> Self {
        let guard = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
        let dir = tempfile::Builder::new().prefix("goat-dockerd-").tempdir().expect("a directory");
        let name = dir.path().file_name().and_then(|name| name.to_str()).expect("text").to_owned();
        let watchdog = start_watchdog(dir.path().to_owned(), name.clone());
        let agent_dir = tempfile::tempdir().expect("a directory");
        let mut daemon = Self { dir, agent_dir, child: None, options, name, _watchdog: watchdog, _turn: guard };
        run(system("ip").args(["netns", "add", &daemon.name]));
        run(daemon.inside("ip").args(["link", "set", "lo", "up"]));
        std::fs::create_dir(daemon.root()).expect("made");
        if let Some(mib) = options.disk_mib {
            let image = daemon.dir.path().join("disk.img");
            File::create(&image).and_then(|file| file.set_len(mib << 20)).expect("a file");
            run(system("mkfs.ext4").args(["-q", "-m", "0"]).arg(&image));
            run(Command::new("mount").args(["-o", "loop"]).arg(&image).arg(daemon.root()));
        }
        daemon.launch();
        daemon
    }

    /// A program in the daemon's network namespace, where it can reach the daemon's loopback interface.
    pub fn inside(&self, program: &str) -> Command {
        let mut command = system("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.name)).arg(program);
        command
    }

    /// The data directory.
    pub fn root(&self) -> PathBuf {
        self.dir.path().join("root")
    }

    pub fn socket(&self) -> String {
        self.dir.path().join("docker.sock").display().to_string()
    }

    pub fn client(&self) -> Docker {
        Docker::connect_with_host(&format!("unix://{}", self.socket())).expect("a client")
    }

    /// Returns the runtime of node 1, without an agent.
    pub fn runtime(&self) -> DockerRuntime {
        DockerRuntime::new(NodeId::from_bits(1), self.socket(), self.agent_dir.path())
    }

    pub async fn inspect(&self, container: &str) -> ContainerInspectResponse {
        self.client().inspect_container(container, None).await.expect("the container exists")
    }

    pub async fn is_running(&self, container: &str) -> bool {
        self.inspect(container).await.state.expect("it has a state").running == Some(true)
    }

    /// The first process of a running container.
    pub async fn pid_of(&self, container: &str) -> i32 {
        let pid = self.inspect(container).await.state.and_then(|state| state.pid);
        pid.filter(|pid| *pid > 1).expect("it runs") as i32
    }

    /// The standard output of a container so far.
    pub async fn output(&self, container: &str) -> String {
        let options = query::LogsOptionsBuilder::default().stdout(true).build();
        let chunks: Vec<_> = self.client().logs(container, Some(options)).collect().await;
        chunks.into_iter().flatten().map(|chunk| chunk.to_string()).collect()
    }

    /// Starts the daemon and waits until it answers.
    pub fn launch(&mut self) {
        assert!(self.child.is_none(), "already running");
        let dir = self.dir.path().to_owned();
        let path = |name: &str| dir.join(name);
        // Do not use the configuration of the machine's daemon.
        std::fs::write(path("daemon.json"), "{}").expect("written");
        let log = File::options().create(true).append(true).open(path("log")).expect("a log");
        let host = format!("unix://{}", self.socket());
        let mut command = self.inside("dockerd");
        command.arg("--config-file").arg(path("daemon.json"));
        command.arg("--data-root").arg(self.root()).arg("--exec-root").arg(path("exec"));
        command.arg("--pidfile").arg(path("pid")).arg("--host").arg(&host);
        command.arg(if self.options.has_bridge { "--bip=192.0.2.1/24" } else { "--bridge=none" });
        command.args(["--iptables=false", "--ip6tables=false", "--ip-masq=false"]);
        command.arg("--cgroup-parent").arg(&self.name);
        if self.options.has_live_restore {
            command.arg("--live-restore");
        }
        let errors = log.try_clone().expect("a log");
        let child = command.stdin(Stdio::null()).stdout(log).stderr(errors).spawn().expect("dockerd can be started");
        let child = self.child.insert(child);
        wait_for("the daemon answers", || {
            let ended = child.try_wait().expect("a child process");
            assert!(ended.is_none(), "dockerd ended: {}", std::fs::read_to_string(path("log")).unwrap_or_default());
            // The daemon accepts connections before it answers, and the client has no time limit.
            let ask = || Command::new("timeout").args(["20", "docker", "--host", &host, "version"]).output();
            path("docker.sock").exists() && ask().is_ok_and(|output| output.status.success())
        });
    }

    fn pid(&self) -> i32 {
        self.child.as_ref().expect("running").id() as i32
    }

    /// Stops the daemon's process. The signal goes to one thread: while that waits for the disk or for a processor, the others
    /// still answer requests.
    pub fn freeze(&self) {
        processes::send(self.pid(), Signal::SIGSTOP);
        wait_for("all threads of the daemon have stopped", || processes::is_stopped(self.pid()));
    }

    pub fn thaw(&self) {
        processes::send(self.pid(), Signal::SIGCONT);
    }

    /// Kills the daemon; its containers keep running. Its containerd is killed too: the next daemon would wait in vain
    /// for one that is dead but not reaped yet.
    pub fn kill(&mut self) {
        let pid =
            std::fs::read_to_string(self.dir.path().join("exec/containerd/containerd.pid")).expect("containerd runs");
        processes::send(self.pid(), Signal::SIGKILL);
        self.reap();
        wait_for("its containerd is gone", || !Path::new("/proc").join(pid.trim()).exists());
    }

    /// Sends SIGTERM and does not wait.
    pub fn terminate(&self) {
        processes::send(self.pid(), Signal::SIGTERM);
    }

    /// Waits until the daemon has ended.
    pub fn reap(&mut self) {
        self.child.take().expect("running").wait().expect("a child process");
    }

    /// Builds an image of busybox with `ballast` bytes that do not compress.
    pub async fn build(&self, reference: &str, ballast: usize) {
        self.build_with(reference, ballast, "").await;
    }

    /// Like [`Self::build`], with additional lines in the Dockerfile.
    pub async fn build_with(&self, reference: &str, ballast: usize, lines: &str) {
        let busybox = std::fs::read(BUSYBOX).expect("busybox exists");
        let mut noise = vec![0; ballast];
        std::io::Read::read_exact(&mut File::open("/dev/urandom").expect("noise"), &mut noise).expect("noise");
        let dockerfile = format!(
            "FROM scratch\nCOPY busybox /bin/busybox\nCOPY ballast /ballast\nENTRYPOINT [\"/bin/busybox\"]\n{lines}\n"
        );
        let mut tar = tar::Builder::new(Vec::new());
        for (name, bytes) in [("Dockerfile", dockerfile.as_bytes()), ("busybox", &busybox), ("ballast", &noise)] {
            let mut header = tar::Header::new_gnu();
            header.set_size(bytes.len() as u64);
            header.set_mode(0o755);
            tar.append_data(&mut header, name, bytes).expect("packed");
        }
        let context = tar.into_inner().expect("packed").into();
        let options = query::BuildImageOptionsBuilder::default().t(reference).rm(true).forcerm(true).build();
        let client = self.client();
        let mut steps = client.build_image(options, None, Some(bollard::body_full(context)));
        while let Some(step) = steps.next().await {
            assert_eq!(step.expect("built").error_detail, None);
        }
    }

    /// Pushes an image to a registry under another name, and removes it locally under both.
    pub async fn push_to(&self, registry: &crate::registry::Registry, reference: &str, name: &str, tag: &str) {
        let client = self.client();
        let repository = format!("{}/{name}", registry.address());
        self.tag(reference, &repository, tag).await;
        let options = query::PushImageOptionsBuilder::default().tag(tag).build();
        let mut steps = client.push_image(&repository, Some(options), registry.credentials());
        while let Some(step) = steps.next().await {
            step.expect("pushed");
        }
        self.remove_image(&format!("{repository}:{tag}")).await;
        self.remove_image(reference).await;
    }

    pub async fn tag(&self, reference: &str, repository: &str, tag: &str) {
        let options = query::TagImageOptionsBuilder::default().repo(repository).tag(tag).build();
        self.client().tag_image(reference, Some(options)).await.expect("tagged");
    }

    pub async fn remove_image(&self, reference: &str) {
        let options = None::<query::RemoveImageOptions>;
        self.client().remove_image(reference, options, None).await.expect("removed");
    }

    pub async fn has_image(&self, reference: &str) -> bool {
        self.client().inspect_image(reference, None::<query::InspectImageOptions>).await.is_ok()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        processes::kill_all(self.dir.path(), &self.name);
        if let Some(mut child) = self.child.take() {
            let _ = child.wait();
        }
        let _ = system("ip").args(["netns", "delete", &self.name]).output();
    }
}

/// Prints the daemon's log and kills its processes after [`MAX_LIFETIME`], unless the result is dropped before.
fn start_watchdog(dir: PathBuf, cgroup: String) -> mpsc::Sender<()> {
    let (sender, dropped) = mpsc::channel();
    std::thread::spawn(move || {
        if dropped.recv_timeout(MAX_LIFETIME) == Err(RecvTimeoutError::Timeout) {
            let log = std::fs::read_to_string(dir.join("log")).unwrap_or_default();
            let _ = writeln!(std::io::stderr(), "a test hangs: killing its Docker daemon, whose log is\n{log}");
            processes::kill_all(&dir, &cgroup);
        }
    });
    sender
}

/// Runs a program that must succeed.
fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}
