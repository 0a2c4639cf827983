//! A worker's reconciler and inventory on a real daemon. The tests assign tasks directly.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::TryStreamExt;
use goat_core::model::{Inventory, NodeId, TaskId, TaskState};
use goat_proto::{convert, v1};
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
use goat_worker::runtime::{CreateOutcome, LogOptions, ObservedTask, Runtime, Runtimes};
use goat_worker::task::{Assignment, StartRequest, TaskMeta};
use goat_worker::task_files::TaskFiles;
use tokio::sync::watch;

use crate::daemon::{self, Daemon, Options};
use crate::events::{Listings, forward_events};

const PROGRAM: &str = env!("CARGO_BIN_EXE_goat-worker");
const TIMEOUT: Duration = Duration::from_secs(90);
const NEVER: Duration = Duration::from_secs(3_600);

/// Settings of an agent.
pub struct Settings {
    /// `None` for the socket of the daemon itself.
    pub socket: Option<String>,
    /// Address at which ports are published.
    pub address: IpAddr,
    pub pressure_below: u64,
    pub runtime_down_after: Duration,
}

impl Settings {
    /// Waits only briefly for a daemon that is down, so that tests do not have to wait for long.
    pub const DEFAULT: Self = Self {
        socket: None,
        address: IpAddr::V4(Ipv4Addr::LOCALHOST),
        pressure_below: 0,
        runtime_down_after: Duration::from_secs(2),
    };

    /// Never fails tasks because the daemon is down.
    pub fn patient() -> Self {
        Self { runtime_down_after: NEVER, ..Self::DEFAULT }
    }
}

pub struct Worker {
    pub node: NodeId,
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
    /// `stop` instead of `keep`.
    pub is_leased: bool,
    /// 1 s if `None`.
    pub stop_grace_ms: Option<u64>,
    /// Port to publish at the worker's address.
    pub port: Option<u16>,
    pub init: bool,
    pub pids_limit: Option<u32>,
    pub health: Option<v1::HealthCheck>,
    /// Whether its container is created, but not started before [`Worker::release`].
    pub is_held: bool,
    /// `missing` if empty.
    pub pull: String,
    pub mounts: Vec<v1::Mount>,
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

/// Starts a daemon with the image, and a worker that uses it.
pub async fn ready() -> Option<(Daemon, Worker)> {
    ready_on(Options::default()).await
}

pub async fn ready_on(options: Options) -> Option<(Daemon, Worker)> {
    let daemon = daemon::with_image(options).await?;
    let worker = Worker::start(&daemon).await;
    Some((daemon, worker))
}

impl Worker {
    /// Starts an agent, which adopts the tasks of an earlier one.
    pub async fn start(daemon: &Daemon) -> Self {
        Self::start_with(daemon, Settings::DEFAULT).await
    }

    /// Starts the next agent, with the assignments of the one that was stopped.
    pub async fn resume(daemon: &Daemon, assigned: Vec<v1::Assignment>) -> Self {
        let mut worker = Self::start(daemon).await;
        worker.assign_again(assigned).await;
        worker
    }

    pub async fn start_with(daemon: &Daemon, settings: Settings) -> Self {
        let Settings { socket, address, pressure_below, runtime_down_after } = settings;
        let socket = socket.unwrap_or_else(|| daemon.socket());
        let root = daemon.agent_dir.path();
        let identity = Arc::new(Identity::open(root).expect("a data directory"));
        let node = identity.node_id();
        let runtime = Arc::new(DockerRuntime::new(node, socket, identity.root()).with_program(PROGRAM));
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
        let watched = lease.clone();
        tasks.spawn("lease", async move { watched.watch_expiry().await });
        let (control_loop, reconciler) = reconciler::Reconciler::new(deps, adopt::adopt(records, observed), tombstones);
        let (events, listings) = forward_events(runtime.clone(), &tasks);
        tasks.spawn("reconciler", control_loop.run(events));
        let disk_monitor = DiskMonitor::new(Some(pressure_below));
        let mut collector = Collector::new(runtimes, Default::default(), String::new(), disk_monitor, health_rx, root);
        let (inventory, inventory_rx) = watch::channel(collector.collect().await);
        tasks.spawn("inventory", collector.run(inventory));
        Self {
            node,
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
            task_id: id.clone(),
            service_id: id.clone(),
            service: "web".into(),
            slot: self.next,
            attempt: 1,
            fencing_token: 1,
            spec_version: 1,
            desired: "running".into(),
            is_held: job.is_held,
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
                mounts: job.mounts,
                ..Default::default()
            }),
            ..Default::default()
        });
        self.assign().await;
        id
    }

    /// Removes the assignment, as managers do after they have deleted the task.
    pub async fn drop_task(&mut self, id: &str) {
        self.assigned.retain(|assignment| assignment.task_id != id);
        self.assign().await;
    }

    /// Lets a held task start.
    pub async fn release(&mut self, id: &str) {
        for assignment in self.assigned.iter_mut().filter(|assignment| assignment.task_id == id) {
            assignment.is_held = false;
        }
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
        let read =
            async { self.runtime.logs(&self.meta(id), LogOptions::default()).await?.try_collect::<Vec<_>>().await };
        read.await.expect_err("reading the output fails").to_string()
    }

    async fn assign(&self) {
        let assignments = self.assigned.iter().cloned().map(|wire| Assignment::from_wire(wire, None).expect("valid"));
        self.reconciler.assign_all(assignments.collect()).await.expect("the reconciler runs");
    }

    pub async fn report(&self, id: &str) -> Option<v1::TaskReport> {
        let reports = self.reconciler.task_reports().await.expect("the reconciler runs");
        reports.into_iter().find(|report| report.task_id == id)
    }

    /// Waits until the task is in this state, and returns its report. Panics if the task ends in another state.
    pub async fn until(&self, id: &str, state: &str) -> v1::TaskReport {
        let mut last = None;
        let has_state = async || {
            let report = self.report(id).await;
            if last.replace(report.clone()).as_ref() != Some(&report) {
                // Shown if the test fails.
                println!("{report:?}");
            }
            report.filter(|report| report.state == state || has_ended(report))
        };
        let report = eventually(&format!("{id} is {state}"), has_state).await;
        assert_eq!(report.state, state, "{report:?}");
        report
    }

    /// Runs a task and waits until it is running. Returns its id and its report.
    pub async fn running(&mut self, job: Job) -> (String, v1::TaskReport) {
        let id = self.run(job).await;
        let report = self.until(&id, "running").await;
        (id, report)
    }

    /// Runs a task that must fail, and returns the reason.
    pub async fn fails(&mut self, job: Job) -> String {
        let id = self.run(job).await;
        self.until(&id, "failed").await.reason
    }

    /// Waits until the task is not tracked any more, so that its container is gone.
    pub async fn until_gone(&self, id: &str) {
        wait_until(&format!("{id} is gone"), async || self.report(id).await.is_none()).await;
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

fn has_ended(report: &v1::TaskReport) -> bool {
    convert::parse_enum::<TaskState>("state", &report.state).expect("a known state").is_terminal()
}

fn published(port: u16) -> v1::Port {
    v1::Port { host_port: port.into(), container_port: port.into(), protocol: "tcp".into(), ..v1::Port::default() }
}

/// Creates the container of a new task, and returns its id.
pub async fn create(runtime: &DockerRuntime, request: &StartRequest) -> String {
    let created = runtime.create(request).await.expect("created");
    let CreateOutcome::Created { handle } = created else { panic!("{created:?}") };
    handle
}

/// Waits until the condition is true. Panics after a time limit.
pub async fn wait_until(what: &str, mut is_true: impl AsyncFnMut() -> bool) {
    eventually(what, async || is_true().await.then_some(())).await;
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
