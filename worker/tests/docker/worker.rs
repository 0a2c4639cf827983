//! A worker's reconciler and inventory on a real daemon. The tests assign tasks directly.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use goat_core::model::{Inventory, TaskId};
use goat_proto::v1;
use goat_system::task_set::TaskSet;
use goat_worker::fence::FenceList;
use goat_worker::lease::Lease;
use goat_worker::persistence::identity::Identity;
use goat_worker::persistence::journal::Journal;
use goat_worker::persistence::outbox::Outbox;
use goat_worker::reconciler::{self, adopt};
use goat_worker::resources::disk::DiskMonitor;
use goat_worker::resources::inventory::{Collector, NodeHealth};
use goat_worker::runtime::docker::DockerRuntime;
use goat_worker::runtime::{LogOptions, ObservedTask, Runtime, Runtimes};
use goat_worker::task::{Assignment, TaskMeta};
use goat_worker::task_files::TaskFiles;
use tokio::sync::watch;

use crate::daemon::Daemon;
use crate::events::{Listings, forward_events};

const PROGRAM: &str = env!("CARGO_BIN_EXE_goat-worker");
const TIMEOUT: Duration = Duration::from_secs(90);
/// Short, so that tests do not have to wait for long.
const RUNTIME_DOWN_AFTER: Duration = Duration::from_secs(2);
const NEVER: Duration = Duration::from_secs(3_600);
const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

pub struct Worker {
    pub runtime: Arc<DockerRuntime>,
    pub inventory: watch::Receiver<Inventory>,
    pub listings: Listings,
    lease: Arc<Lease>,
    reconciler: reconciler::Handle,
    assigned: Vec<v1::Assignment>,
    next: u32,
    tasks: TaskSet,
    permits: Permits,
}

/// The directory with the permits of a node's leased tasks. It is removed with this value.
struct Permits(Option<std::path::PathBuf>);

impl Drop for Permits {
    fn drop(&mut self) {
        // It exists only if a task has had a lease.
        let _ = self.0.as_ref().map(std::fs::remove_dir_all);
    }
}

/// The task to run.
#[derive(Debug, Clone, Default)]
pub struct Job {
    pub image: String,
    pub args: Vec<String>,
    pub memory_bytes: u64,
    /// `stop` instead of `watch_lease`.
    pub is_leased: bool,
    /// 1 s if `None`.
    pub stop_grace_ms: Option<u64>,
    /// Port to publish at the worker's address.
    pub port: Option<u16>,
    pub init: bool,
    pub pids_limit: Option<u32>,
    pub health: Option<v1::HealthCheck>,
    /// `missing` if empty.
    pub pull: String,
}

impl Job {
    pub fn new(image: &str, args: &[&str]) -> Self {
        let args = args.iter().map(|arg| (*arg).to_owned()).collect();
        Self { image: image.into(), args, ..Self::default() }
    }

    /// Returns the job with a lease.
    pub fn leased(self) -> Self {
        Self { is_leased: true, ..self }
    }

    /// A job that runs until it is stopped, and exits immediately on SIGTERM.
    pub fn endless(image: &str) -> Self {
        Self::new(image, &["sh", "-c", "trap 'exit 0' TERM; while true; do sleep 0.1; done"])
    }
}

impl Worker {
    /// Starts an agent with the data directory `root`, which adopts the tasks of an earlier one.
    pub async fn start(daemon: &Daemon, root: &Path, pressure_below: u64) -> Self {
        Self::start_with(&daemon.socket(), root, LOCALHOST, (pressure_below, RUNTIME_DOWN_AFTER)).await
    }

    /// Starts an agent that publishes ports at `address`.
    pub async fn start_with_address(daemon: &Daemon, root: &Path, address: IpAddr) -> Self {
        Self::start_with(&daemon.socket(), root, address, (0, NEVER)).await
    }

    /// Starts an agent that never fails tasks because its daemon is down.
    pub async fn start_patient(daemon: &Daemon, root: &Path) -> Self {
        Self::start_with(&daemon.socket(), root, LOCALHOST, (0, NEVER)).await
    }

    /// Starts an agent with the daemon at `socket`.
    pub async fn start_at(socket: &str, root: &Path) -> Self {
        Self::start_with(socket, root, LOCALHOST, (0, NEVER)).await
    }

    async fn start_with(
        socket: &str,
        root: &Path,
        address: IpAddr,
        (pressure_below, runtime_down_after): (u64, Duration),
    ) -> Self {
        let identity = Arc::new(Identity::open(root).expect("a data directory"));
        let runtime = Arc::new(DockerRuntime::new(identity.node_id(), socket, identity.root()).with_program(PROGRAM));
        let runtimes = Runtimes::new([runtime.clone() as Arc<dyn Runtime>]);
        let (health, health_rx) = watch::channel(NodeHealth::default());
        let (tasks, journal) = (TaskSet::new("test"), Journal::new(identity.root()));
        let (records, tombstones) = (journal.load().expect("a journal"), journal.tombstones().expect("a journal"));
        let observed: Option<Vec<ObservedTask>> = runtime.list().await.ok();
        let lease = Arc::new(Lease::open(root).expect("opened"));
        let task_dir = goat_worker::task::files::dir_of(identity.node_id(), TaskId::from_bits(0));
        let permits = Permits(task_dir.parent().map(Path::to_owned));
        let deps = reconciler::ReconcilerDeps {
            networks: Default::default(),
            files: TaskFiles::without_managers(identity.node_id()),
            node: reconciler::LocalNode { name: "w1".into(), address, identity },
            runtimes: runtimes.clone(),
            journal,
            limits: reconciler::Limits { max_concurrent_starts: 4, runtime_down_after },
            fencing: reconciler::Fencing {
                lease: lease.clone(),
                has_watchdog: watch::channel(true).1,
                fence: FenceList::open(root).expect("opened"),
            },
            outputs: reconciler::Outputs { outbox: Arc::new(Outbox::default()), health, meters: Arc::default() },
            tasks: tasks.child("tasks"),
        };
        watch_lease(&lease, &tasks);
        let (control_loop, reconciler) = reconciler::Reconciler::new(deps, adopt::adopt(records, observed), tombstones);
        let (events, listings) = forward_events(runtime.clone(), &tasks);
        tasks.spawn("reconciler", control_loop.run(events));
        let disk_monitor = DiskMonitor::new(Some(pressure_below));
        let mut collector = Collector::new(runtimes, Default::default(), String::new(), disk_monitor, health_rx, root);
        let (inventory, inventory_rx) = watch::channel(collector.collect().await);
        tasks.spawn("inventory", collector.run(inventory));
        Self {
            runtime,
            inventory: inventory_rx,
            listings,
            lease,
            reconciler,
            assigned: Vec::new(),
            next: 1,
            tasks,
            permits,
        }
    }

    /// Stops the agent. Containers keep running. Returns the assignments.
    pub async fn stop(mut self) -> Vec<v1::Assignment> {
        self.permits.0 = None;
        self.tasks.stop(Duration::from_secs(5)).await;
        self.assigned
    }

    /// Assigns the tasks of an earlier agent.
    pub async fn assign_again(&mut self, assigned: Vec<v1::Assignment>) {
        self.next += assigned.len() as u32;
        self.assigned = assigned;
        self.assign().await;
    }

    /// Assigns a task of a new service and returns its id.
    pub async fn run(&mut self, job: Job) -> String {
        if job.is_leased {
            // Longer than any test.
            self.lease.record_grant(goat_system::clock::boot_ms(), NEVER.as_millis() as u64);
        }
        let id = TaskId::from_bits(self.next.into()).to_string();
        self.next += 1;
        self.assigned.push(v1::Assignment {
            is_held: false,
            docker_name: String::new(),
            has_cluster_api: false,
            is_api_for_viewers: false,
            task_id: id.clone(),
            service_id: id.clone(),
            service: "web".into(),
            slot: self.next,
            attempt: 1,
            fencing_token: 1,
            spec_version: 1,
            traceparent: String::new(),
            desired: "running".into(),
            lease_policy: String::new(),
            unconfirmed_version: 0,
            spec: Some(v1::ServiceSpec {
                name: "web".into(),
                driver: "docker".into(),
                image: job.image,
                pull: job.pull,
                args: job.args,
                replicas: 2,
                on_disconnect: if job.is_leased { "stop" } else { "keep" }.into(),
                stop_grace_ms: Some(job.stop_grace_ms.unwrap_or(1_000)),
                ports: job.port.map(published).into_iter().collect(),
                limits: Some(v1::Resources { memory_bytes: job.memory_bytes, ..Default::default() }),
                init: job.init,
                pids_limit: job.pids_limit,
                health: job.health,
                ..Default::default()
            }),
            required_data: Vec::new(),
            units: Vec::new(),
            addresses: Vec::new(),
        });
        self.assign().await;
        id
    }

    /// Removes the assignment, as managers do after they have deleted the task.
    pub async fn drop_task(&mut self, id: &str) {
        self.assigned.retain(|assignment| assignment.task_id != id);
        self.assign().await;
    }

    /// Requests to stop the task.
    pub async fn stop_task(&mut self, id: &str) {
        for assignment in self.assigned.iter_mut().filter(|assignment| assignment.task_id == id) {
            assignment.desired = "stopped".into();
        }
        self.assign().await;
    }

    /// The description of an assigned task.
    pub fn meta(&self, id: &str) -> TaskMeta {
        let wire = self.assigned.iter().find(|assignment| assignment.task_id == id).expect("assigned");
        Assignment::from_wire(wire.clone(), None).expect("valid").meta
    }

    /// The error of reading the task's output.
    pub async fn logs_error(&self, id: &str) -> String {
        let mut output = match self.runtime.logs(&self.meta(id), LogOptions::default()).await {
            Ok(output) => output,
            Err(error) => return error.to_string(),
        };
        while let Some(chunk) = output.next().await {
            if let Err(error) = chunk {
                return error.to_string();
            }
        }
        panic!("reading the output succeeded");
    }

    async fn assign(&self) {
        let assignments = self.assigned.iter().cloned().map(|wire| Assignment::from_wire(wire, None).expect("valid"));
        self.reconciler.assign_all(assignments.collect()).await.expect("the reconciler runs");
    }

    pub async fn report(&self, id: &str) -> Option<v1::TaskReport> {
        let reports = self.reconciler.task_reports().await.expect("the reconciler runs");
        reports.into_iter().find(|report| report.task_id == id)
    }

    /// Waits until the task is in this state, and returns its report.
    pub async fn until(&self, id: &str, state: &str) -> v1::TaskReport {
        let in_state = async |report: Option<v1::TaskReport>| report.filter(|report| report.state == state);
        eventually(&format!("{id} is {state}"), async || in_state(self.report(id).await).await).await
    }

    /// Runs a task that must fail, and returns the reason.
    pub async fn fails(&mut self, job: Job) -> String {
        let id = self.run(job).await;
        self.until(&id, "failed").await.reason
    }

    /// Waits until the task is not tracked any more, so that its container is gone.
    pub async fn until_gone(&self, id: &str) {
        eventually(&format!("{id} is gone"), async || self.report(id).await.is_none().then_some(())).await;
    }

    /// Waits until the node has the condition, or does not have it any more.
    pub async fn until_condition(&mut self, condition: &str, expected: bool) {
        let seen = self.inventory.wait_for(|inventory| inventory.conditions.contains(condition) == expected);
        let seen = tokio::time::timeout(TIMEOUT, seen).await;
        seen.unwrap_or_else(|_| panic!("{condition} did not become {expected}")).expect("the collector runs");
    }

    pub fn is_down(&self) -> bool {
        self.inventory.borrow().conditions.contains("runtime-down")
    }
}

fn published(port: u16) -> v1::Port {
    v1::Port { host_port: port.into(), container_port: port.into(), protocol: "tcp".into(), ..v1::Port::default() }
}

fn watch_lease(lease: &Arc<Lease>, tasks: &TaskSet) {
    let lease = lease.clone();
    tasks.spawn("lease", async move { lease.watch_expiry().await });
}

/// Repeats `ask` until it returns a value. Panics after a time limit.
pub async fn eventually<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Ok(Some(answer)) = tokio::time::timeout_at(deadline.into(), ask()).await {
            return answer;
        }
        assert!(Instant::now() < deadline, "not within {} s: {what}", TIMEOUT.as_secs());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
