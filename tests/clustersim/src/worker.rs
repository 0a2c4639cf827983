//! The agent of a worker on the simulated network and machine, assembled from goat-worker's parts as in
//! `goat_worker::agent`, and its watchdog.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use goat_core::lease::WATCHDOG_AFTER_MS;
use goat_core::model::{Driver, Inventory, Resources};
use goat_system::clock;
use goat_system::task_set::TaskSet;
use goat_tls::{Network, Transport};
use goat_worker::fence::FenceList;
use goat_worker::lease::{Lease, LeaseFile, peers};
use goat_worker::meters::Meters;
use goat_worker::persistence::identity::Identity;
use goat_worker::persistence::journal::Journal;
use goat_worker::persistence::outbox::Outbox;
use goat_worker::reconciler::{self, adopt};
use goat_worker::resources::inventory::NodeHealth;
use goat_worker::runtime::{Runtime, Runtimes};
use goat_worker::task_files::TaskFiles;
use goat_worker::{manager_connector, session};
use tokio::sync::{Notify, mpsc, watch};

use crate::invariants::InvariantChecker;
use crate::kernel::HostId;
use crate::machine::Machines;
use crate::net;

/// The port on which agents answer pings.
pub const PORT: u16 = 7701;

/// Options of an agent.
#[derive(Debug, Clone)]
pub struct AgentOptions {
    pub host: HostId,
    pub dir: PathBuf,
    pub managers: Vec<String>,
    pub network: Network,
    pub machines: Machines,
    /// Checks that leases do not expire, if this run requires it.
    pub invariants: Option<InvariantChecker>,
}

/// State of a running agent.
struct Agent {
    options: AgentOptions,
    identity: Arc<Identity>,
    lease: Arc<Lease>,
    transport: Transport,
    outbox: Arc<Outbox>,
    tasks: TaskSet,
    meters: Arc<Meters>,
}

/// Runs an agent until it is dropped.
pub async fn run(options: AgentOptions) -> anyhow::Result<()> {
    let identity = Arc::new(Identity::open(&options.dir)?);
    let lease = Arc::new(Lease::open(identity.root())?);
    let transport = Transport::plaintext().with_network(options.network.clone());
    let agent = Agent {
        options,
        identity,
        lease,
        transport,
        outbox: Arc::new(Outbox::default()),
        tasks: TaskSet::new("agent"),
        meters: Arc::default(),
    };
    let runtime = agent.options.machines.runtime(agent.options.host);
    let reconciler = agent.reconcile(&runtime).await?;
    let address = agent.serve_peers().await?;
    agent.watch_lease();
    agent.save_sessions();
    let (_inventory, inventory) = watch::channel(inventory(address));
    let deps = session::SessionDeps {
        labels: BTreeMap::new(),
        managers: agent.options.managers,
        connector: manager_connector::ManagerConnector::new(agent.transport, None),
        signals: session::SessionSignals {
            networks: Default::default(),
            images: Default::default(),
            transfers: Default::default(),
            desired_trust_digest: Arc::new(watch::channel(String::new()).0),
            node_removed: Arc::new(Notify::new()),
            current_session: watch::Sender::default(),
        },
        node: reconciler::LocalNode { name: name(agent.options.host), address: address.ip(), identity: agent.identity },
        reconciler,
        outbox: agent.outbox,
        lease: agent.lease,
        inventory,
        runtimes: Runtimes::new([runtime]),
        tasks: agent.tasks,
        meters: agent.meters,
    };
    session::run(deps).await;
    anyhow::bail!("the session has ended permanently")
}

impl Agent {
    /// Saves without another thread, which would make a run depend on its timing.
    fn save_sessions(&self) {
        let identity = self.identity.clone();
        self.tasks.spawn("save-session", async move {
            loop {
                identity.session_changed().await;
                identity.save_session().expect("the agent's directory is writable");
            }
        });
    }

    /// Starts the reconciler with the tasks that an earlier agent left.
    async fn reconcile(&self, runtime: &Arc<dyn Runtime>) -> anyhow::Result<reconciler::Handle> {
        let root = self.identity.root();
        let journal = Journal::inline(root);
        let (records, tombstones, observed) = (journal.load()?, journal.tombstones()?, runtime.list().await?);
        // The watchdog runs while the machine is on.
        let (watched, has_watchdog) = watch::channel(true);
        let deps = reconciler::ReconcilerDeps {
            networks: Default::default(),
            node: reconciler::LocalNode {
                name: name(self.options.host),
                address: IpAddr::from(net::ip(self.options.host)),
                identity: self.identity.clone(),
            },
            runtimes: Runtimes::new([runtime.clone()]),
            files: TaskFiles::without_managers(self.identity.node_id()),
            journal,
            limits: reconciler::Limits { max_concurrent_starts: 8, runtime_down_after: Duration::from_secs(60) },
            fencing: reconciler::Fencing { lease: self.lease.clone(), has_watchdog, fence: FenceList::open(root)? },
            tasks: self.tasks.child("tasks"),
            outputs: reconciler::Outputs {
                outbox: self.outbox.clone(),
                health: watch::channel(NodeHealth::default()).0,
                meters: self.meters.clone(),
            },
        };
        let (control_loop, handle) =
            reconciler::Reconciler::new(deps, adopt::adopt(records, Some(observed)), tombstones);
        let (events, to_reconciler) = mpsc::channel(1_024);
        self.tasks.spawn("reconciler", async move {
            let _watched = watched;
            control_loop.run(to_reconciler).await;
        });
        let runtime = runtime.clone();
        self.tasks.spawn("watch-runtime", async move { runtime.watch(events).await });
        Ok(handle)
    }

    /// Reports expirations of the lease after the first grant.
    fn watch_lease(&self) {
        const CHECK_INTERVAL: Duration = Duration::from_millis(250);
        let Some(invariants) = self.options.invariants.clone() else { return };
        let (lease, host) = (self.lease.clone(), self.options.host);
        self.tasks.spawn("watch-lease", async move {
            let mut ticks = tokio::time::interval(CHECK_INTERVAL);
            let mut was_granted = false;
            loop {
                let is_valid = lease.remaining_ms() > 0;
                was_granted |= is_valid;
                if was_granted && !is_valid {
                    invariants.lease_expired(host);
                }
                ticks.tick().await;
            }
        });
    }

    /// Answers pings, asks other workers if no manager answers, and monitors the lease. Returns the address for pings.
    async fn serve_peers(&self) -> anyhow::Result<SocketAddr> {
        let address = SocketAddr::from((net::ip(self.options.host), PORT));
        let listener = self.transport.network().listen(address).await.context("cannot listen on the agent's port")?;
        let connector = peers::connector(&self.transport, None);
        let (node, transport) = (self.identity.node_id(), self.transport.clone());
        let pings = peers::serve(listener, node, self.lease.clone(), transport, connector.clone(), Default::default());
        self.tasks.spawn("answer-pings", pings);
        let prober = peers::PeerProber::new(self.identity.clone(), self.lease.clone(), connector);
        self.tasks.spawn("ask-workers", prober.run());
        let lease = self.lease.clone();
        self.tasks.spawn("lease", async move { lease.watch_expiry().await });
        Ok(address)
    }
}

/// The name of a worker.
pub fn name(host: HostId) -> String {
    format!("worker-{host}")
}

fn inventory(address: SocketAddr) -> Inventory {
    Inventory {
        total: Resources { cpu_millis: 64_000, memory_bytes: 64 << 30, disk_bytes: 1 << 40 },
        drivers: BTreeSet::from([Driver::Docker]),
        images: Vec::new(),
        disk_free_bytes: 1 << 40,
        agent_version: "sim".into(),
        conditions: BTreeSet::new(),
        agent_address: address.to_string(),
        max_tasks: 0,
    }
}

/// The watchdog of an agent. It kills leased tasks after the end of their lease, even if the agent does not run. Like
/// the real watchdog, it reads the agent's files.
pub async fn watchdog(host: HostId, dir: PathBuf, machines: Machines) {
    const CHECK_INTERVAL_MS: u64 = 500;
    loop {
        let wait_ms = match FenceList::open(&dir) {
            Ok(list) => kill_expired(&list, &dir, host, &machines).unwrap_or(CHECK_INTERVAL_MS),
            // The agent has not created its directory yet.
            Err(_) => CHECK_INTERVAL_MS,
        };
        tokio::time::sleep(Duration::from_millis(wait_ms.clamp(1, CHECK_INTERVAL_MS))).await;
    }
}

/// Kills tasks whose lease has ended. Returns the time until the next lease may end, if a task is leased.
fn kill_expired(list: &FenceList, dir: &Path, host: HostId, machines: &Machines) -> Option<u64> {
    let fenced = list.all();
    if fenced.is_empty() {
        return None;
    }
    let lease = LeaseFile::read(dir).ok().flatten();
    let now_ms = clock::boot_ms();
    let mut next = None;
    for task in fenced {
        let end_ms = lease.as_ref().map_or(0, |lease| lease.end_ms(task.may_be_extended())) + WATCHDOG_AFTER_MS;
        if end_ms <= now_ms {
            machines.kill(host, task.meta.task);
        } else {
            next = Some(next.unwrap_or(u64::MAX).min(end_ms - now_ms));
        }
    }
    next
}
