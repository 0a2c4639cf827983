//! Runs three real manager processes on loopback, and sends them requests.

use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use goat_proto::v1::control_client::ControlClient;
use goat_proto::v1::dispatcher_client::DispatcherClient;
use goat_proto::v1::{
    self, CreateServiceRequest, GetStatusRequest, ListNodesRequest, ListPeersRequest, ListServicesRequest, Node, Peer,
    SaveSnapshotRequest, ServiceReply, ServiceSpec, SetManagerReply, SetManagerRequest,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use tonic::transport::Channel;
use tonic::{Code, Status};

pub const DEADLINE: Duration = Duration::from_secs(30);

pub struct Manager {
    pub name: String,
    pub address: String,
    pub data_dir: PathBuf,
    arguments: Vec<String>,
    child: Option<Child>,
    log: PathBuf,
}

/// Runs goat-manager until it exits.
pub fn output(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_goat-manager")).args(arguments).output().expect("the binary starts")
}

/// Runs goat-manager until it exits; returns its exit code and standard error.
pub fn exit_and_stderr(arguments: &[&str]) -> (Option<i32>, String) {
    let output = output(arguments);
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// Runs `init` or `join` (`words`) for a manager without encryption; returns the exit code and standard error.
pub fn prepare(words: &[&str], name: &str, address: &str, data_dir: &Path) -> (Option<i32>, String) {
    let dir = data_dir.display().to_string();
    exit_and_stderr(&[words, &["--name", name, "--advertise", address, "--data-dir", &dir, "--plaintext"]].concat())
}

/// Checks the exit code of a process, and that its text contains each of the parts.
#[track_caller]
pub fn assert_exit((code, text): (Option<i32>, String), expected: i32, parts: &[&str]) {
    assert_eq!(code, Some(expected), "{parts:?}: {text}");
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?}: {text}");
}

/// Returns an address with a port that is free at present.
pub fn free_address(ip: &str) -> String {
    let free = TcpListener::bind(format!("{ip}:0")).expect("loopback has free ports");
    free.local_addr().expect("the listener is bound").to_string()
}

impl Manager {
    /// Creates the cluster, as the first manager, or joins it.
    fn init_or_join(&self, first: &str) {
        let words = if self.address == first { vec!["init"] } else { vec!["join", first] };
        assert_exit(prepare(&words, &self.name, &self.address, &self.data_dir), 0, &[]);
    }

    /// Joins with a new data directory, and starts.
    pub fn join_fresh(&mut self, asked: &str) {
        self.init_or_join(asked);
        self.start();
    }

    /// Deletes the data directory, joins again, and starts.
    pub fn join_again(&mut self, asked: &str) {
        std::fs::remove_dir_all(&self.data_dir).expect("the path existed");
        self.join_fresh(asked);
    }

    pub fn start(&mut self) {
        self.start_with(&[]);
    }

    /// Starts the manager with additional environment variables.
    pub fn start_with(&mut self, environment: &[(&str, &str)]) {
        let child = Command::new(env!("CARGO_BIN_EXE_goat-manager"))
            .args(&self.arguments)
            .envs(environment.iter().copied())
            .stderr(File::options().create(true).append(true).open(&self.log).expect("the directory is writable"))
            .spawn()
            .expect("the binary starts");
        self.child = Some(child);
    }

    /// Kills the manager if it runs, and starts it with a fault of [`goat_manager::inject`].
    pub fn restart_with_fault(&mut self, fault: &str) {
        self.kill();
        self.start_with(&[("GOAT_MANAGER_INJECT", fault)]);
    }

    /// Changes the manager's address to another port; the manager must be stopped.
    pub fn change_port(&mut self) {
        let (ip, _) = self.address.rsplit_once(':').expect("the address has a port");
        let address = free_address(ip);
        for argument in self.arguments.iter_mut().filter(|argument| **argument == self.address) {
            argument.clone_from(&address);
        }
        self.address = address;
    }

    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("the test owns the process");
            child.wait().expect("the process was started");
        }
    }

    /// Stops the manager with SIGTERM; returns its exit code.
    pub fn stop(&mut self) -> Option<i32> {
        let mut child = self.child.take()?;
        let pid = Pid::from_raw(child.id() as i32);
        kill(pid, Signal::SIGTERM).expect("the test owns the process");
        child.wait().expect("the process was started").code()
    }

    /// Waits until the manager exits by itself; returns its exit code and its whole log.
    pub fn wait_for_exit(&mut self) -> (Option<i32>, String) {
        let mut child = self.child.take().expect("the process was started");
        let deadline = Instant::now() + DEADLINE;
        let status = loop {
            match child.try_wait().expect("the test owns the process") {
                Some(status) => break status,
                None if Instant::now() > deadline => {
                    child.kill().expect("the test owns the process");
                    panic!("{} does not exit: {}", self.name, self.log());
                }
                None => std::thread::sleep(Duration::from_millis(10)),
            }
        };
        (status.code(), self.log())
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).expect("the log file exists")
    }

    pub async fn dispatcher(&self) -> Result<DispatcherClient<Channel>, Status> {
        let address = format!("http://{}", self.address);
        DispatcherClient::connect(address).await.map_err(|error| Status::unavailable(error.to_string()))
    }

    pub async fn client(&self) -> Result<ControlClient<Channel>, Status> {
        let address = format!("http://{}", self.address);
        ControlClient::connect(address).await.map_err(|error| Status::unavailable(error.to_string()))
    }
}

/// A cluster of managers, which are killed when it is dropped.
pub struct Cluster {
    pub managers: Vec<Manager>,
    _dir: TempDir,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_all();
    }
}

impl Cluster {
    /// Starts three managers on loopback addresses of this test's own subnet, and waits until all are voters.
    pub async fn start(subnet: u8) -> Self {
        Self::start_with(subnet, &[]).await
    }

    /// Like [`Cluster::start`], with more options for each manager.
    pub async fn start_with(subnet: u8, more: &[&str]) -> Self {
        let cluster = Self::of(3, subnet, more);
        cluster.wait_until_all_vote().await;
        cluster
    }

    /// Starts any number of managers. They may not all be voters yet.
    pub fn of(count: u8, subnet: u8, more: &[&str]) -> Self {
        let dir = TempDir::new().expect("the directory is writable");
        let managers = (1..=count).map(|id| {
            let address = free_address(&format!("127.84.{subnet}.{id}"));
            let data_dir = dir.path().join(format!("m{id}"));
            let log = dir.path().join(format!("m{id}.log"));
            let own = ["run", "--plaintext", "--listen", &address, "--data-dir", &data_dir.display().to_string()]
                .map(str::to_owned);
            let arguments = own.into_iter().chain(more.iter().map(|word| (*word).to_owned())).collect();
            Manager { name: format!("m{id}"), address, data_dir, arguments, child: None, log }
        });
        let mut cluster = Self { managers: managers.collect(), _dir: dir };
        let first = cluster.managers[0].address.clone();
        for manager in &mut cluster.managers {
            manager.init_or_join(&first);
            manager.start();
        }
        cluster
    }

    pub fn kill_all(&mut self) {
        self.managers.iter_mut().for_each(Manager::kill);
    }

    /// A client of a manager that must run.
    pub async fn client(&self, at: usize) -> ControlClient<Channel> {
        self.managers[at].client().await.expect("the manager runs")
    }

    pub async fn peers(&self, at: usize) -> Option<Vec<Peer>> {
        Some(self.managers[at].client().await.ok()?.list_peers(ListPeersRequest {}).await.ok()?.into_inner().peers)
    }

    pub async fn status(&self, at: usize) -> Option<v1::Status> {
        Some(self.managers[at].client().await.ok()?.get_status(GetStatusRequest::default()).await.ok()?.into_inner())
    }

    pub async fn nodes(&self, at: usize) -> Option<Vec<Node>> {
        let mut client = self.managers[at].client().await.ok()?;
        Some(client.list_nodes(ListNodesRequest::default()).await.ok()?.into_inner().nodes)
    }

    /// Returns the contents of a snapshot file.
    pub async fn save_snapshot(&self, at: usize) -> Vec<u8> {
        let saving = self.client(at).await.save_snapshot(SaveSnapshotRequest {}).await;
        let mut pieces = saving.expect("a quorum is available").into_inner();
        let mut file = Vec::new();
        while let Some(piece) = pieces.message().await.expect("the stream is complete") {
            file.extend_from_slice(&piece.data);
        }
        file
    }

    pub async fn create(&self, at: usize, name: &str, request_id: &str) -> Result<ServiceReply, Status> {
        self.create_spec(at, service_spec(name, 0), request_id).await
    }

    pub async fn create_spec(&self, at: usize, spec: ServiceSpec, request_id: &str) -> Result<ServiceReply, Status> {
        let request = CreateServiceRequest { request_id: request_id.into(), spec: Some(spec) };
        Ok(self.managers[at].client().await?.create_service(request).await?.into_inner())
    }

    /// Creates a service through any manager that answers, like goatctl: with the same request id for all attempts.
    pub async fn create_anywhere(&self, name: &str, request_id: &str) -> ServiceReply {
        let deadline = Instant::now() + DEADLINE;
        for at in (0..self.managers.len()).cycle() {
            match self.create(at, name, request_id).await {
                Ok(reply) => return reply,
                Err(status) => {
                    // A status with a source was created on this side: the connection broke, and the outcome is
                    // unknown.
                    let is_broken = std::error::Error::source(&status).is_some();
                    assert!(is_broken || status.code() == Code::Unavailable, "{status}");
                    assert!(Instant::now() < deadline, "no manager accepts writes: {status}");
                }
            }
        }
        unreachable!("there are managers")
    }

    pub async fn names(&self, at: usize) -> Result<Vec<String>, Status> {
        let mut client = self.managers[at].client().await?;
        let (mut names, mut page) = (Vec::new(), String::new());
        loop {
            let reply = client.list_services(ListServicesRequest { page, ..Default::default() }).await?.into_inner();
            names.extend(reply.services.into_iter().filter_map(|service| Some(service.spec?.name)));
            page = reply.next;
            if page.is_empty() {
                names.sort();
                return Ok(names);
            }
        }
    }

    /// Waits until all three managers are voters.
    pub async fn wait_until_all_vote(&self) {
        let voters = async || {
            let votes = |peer: &&Peer| peer.reachable && (peer.role == "leader" || peer.role == "follower");
            (self.peers(0).await?.iter().filter(votes).count() == 3).then_some(())
        };
        wait_for("all three managers are voters", voters).await;
    }

    /// Promotes, demotes or removes a manager through the manager `at`.
    pub async fn set_role(
        &self,
        at: usize,
        name: &str,
        standing: &str,
        force: bool,
    ) -> Result<SetManagerReply, Status> {
        let request = SetManagerRequest {
            request_id: request_id(9_000_000 + next_number()),
            reference: name.into(),
            standing: standing.into(),
            force,
        };
        Ok(self.managers[at].client().await?.set_manager(request).await?.into_inner())
    }

    /// The position of the leader, according to the manager `asked`.
    pub async fn leader(&self, asked: usize) -> Option<usize> {
        let leader = self.peers(asked).await?.into_iter().find(|peer| peer.role == "leader" && peer.reachable)?;
        self.managers.iter().position(|manager| manager.name == leader.name)
    }
}

pub fn service_spec(name: &str, replicas: u32) -> ServiceSpec {
    ServiceSpec { name: name.into(), image: "none:1".into(), replicas, ..ServiceSpec::default() }
}

/// Returns another number at each call.
fn next_number() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// A request id of 12 characters.
pub fn request_id(number: usize) -> String {
    format!("{number:0>12}")
}

/// Repeats `ask` until it returns a value; panics after [`DEADLINE`].
pub async fn wait_for<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + DEADLINE;
    loop {
        if let Some(answer) = ask().await {
            return answer;
        }
        assert!(Instant::now() < deadline, "timed out waiting for: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
