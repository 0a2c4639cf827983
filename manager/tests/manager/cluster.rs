//! Runs three real manager processes on loopback, and sends them requests.

use std::fs::File;
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, Output};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use goat_proto::v1::control_client::ControlClient;
use goat_proto::v1::dispatcher_client::DispatcherClient;
use goat_proto::v1::{
    CreateServiceRequest, ListPeersRequest, ListServicesRequest, Peer, ServiceReply, ServiceSpec, SetManagerReply,
    SetManagerRequest,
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

impl Manager {
    /// Creates the cluster, as the first manager, or joins it.
    fn init_or_join(&self, first: &str) {
        let (name, address, dir) = (self.name.as_str(), self.address.as_str(), self.data_dir.display().to_string());
        let place = ["--name", name, "--advertise", address, "--data-dir", &dir, "--plaintext"];
        let words = if address == first { vec!["init"] } else { vec!["join", first] };
        let (code, text) = exit_and_stderr(&[&words[..], &place[..]].concat());
        assert_eq!(code, Some(0), "{text}");
    }

    /// A manager that has not joined yet, with a data directory next to another manager's.
    pub fn sibling(other: &Self, name: &str) -> Self {
        Self {
            name: name.into(),
            address: "127.84.255.9:7700".into(),
            data_dir: other.data_dir.with_file_name(name),
            arguments: Vec::new(),
            child: None,
            log: other.log.with_file_name(format!("{name}.log")),
        }
    }

    /// Joins with a new data directory, and starts.
    pub fn join_fresh(&mut self, asked: &str) {
        self.init_or_join(asked);
        self.start();
    }

    /// Deletes the data directory, joins again, and starts.
    pub fn join_again(&mut self, asked: &str) {
        std::fs::remove_dir_all(&self.data_dir).expect("the path existed");
        self.init_or_join(asked);
        self.start();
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

    /// Changes the manager's address to another port; the manager must be stopped.
    pub fn change_port(&mut self) {
        let (ip, _) = self.address.rsplit_once(':').expect("the address has a port");
        let free = TcpListener::bind(format!("{ip}:0")).expect("loopback has free ports");
        let address = free.local_addr().expect("the listener is bound").to_string();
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
                None => std::thread::yield_now(),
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
        for manager in &mut self.managers {
            manager.kill();
        }
    }
}

impl Cluster {
    /// Starts three managers on loopback addresses of this test's own subnet. They may not all be voters yet.
    pub fn new(subnet: u8) -> Self {
        Self::with(subnet, &[])
    }

    /// Like [`Cluster::new`], with more options for each manager.
    pub fn with(subnet: u8, more: &[&str]) -> Self {
        Self::of(3, subnet, more)
    }

    /// Like [`Cluster::with`], with any number of managers.
    pub fn of(count: u8, subnet: u8, more: &[&str]) -> Self {
        let dir = TempDir::new().expect("the directory is writable");
        let listeners: Vec<_> = (1..=count)
            .map(|id| TcpListener::bind(format!("127.84.{subnet}.{id}:0")).expect("loopback has free ports"))
            .collect();
        let addresses: Vec<_> = listeners
            .iter()
            .map(|listener| listener.local_addr().expect("the listener is bound").to_string())
            .collect();
        drop(listeners);
        let managers = (1..=count).zip(addresses).map(|(id, address)| {
            let data_dir = dir.path().join(format!("m{id}"));
            let log = dir.path().join(format!("m{id}.log"));
            let options = [("--listen", address.clone()), ("--data-dir", data_dir.display().to_string())];
            let options = options.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]);
            let more = more.iter().map(|word| (*word).to_owned());
            let arguments = ["run", "--plaintext"].map(str::to_owned).into_iter().chain(options).chain(more).collect();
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

    pub async fn create(&self, at: usize, name: &str, request_id: &str) -> Result<ServiceReply, Status> {
        let spec = ServiceSpec { name: name.into(), image: "none:1".into(), replicas: 0, ..ServiceSpec::default() };
        self.create_spec(at, spec, request_id).await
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
            let reply = self.managers[0].client().await.ok()?.list_peers(ListPeersRequest {}).await.ok()?;
            let votes = |peer: &Peer| peer.reachable && (peer.role == "leader" || peer.role == "follower");
            (reply.into_inner().peers.iter().filter(|peer| votes(peer)).count() == 3).then_some(())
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
        let reply = self.managers[asked].client().await.ok()?.list_peers(ListPeersRequest {}).await.ok()?;
        let leader = reply.into_inner().peers.into_iter().find(|peer| peer.role == "leader" && peer.reachable)?;
        self.managers.iter().position(|manager| manager.name == leader.name)
    }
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
