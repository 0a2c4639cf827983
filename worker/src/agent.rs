//! Runs the agent: opens the data directory, adopts what a previous agent left, and runs until it is stopped.
//!
//! Stopping the agent leaves its tasks alone: containers and processes keep running, and the next agent adopts them.

mod runtimes;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use goat_core::model::{Driver, Inventory};
use goat_system::task_set::TaskSet;
use goat_tls::{Connector, Transport};
use tokio::net::TcpListener;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::config::Config;
use crate::fence::{FenceList, WatchdogSupervisor};
use crate::images::Images;
use crate::lease::{Lease, peers};
use crate::meters::Meters;
use crate::observability::metrics::MetricSources;
use crate::persistence::durable;
use crate::persistence::identity::{self, Identity};
use crate::persistence::journal::Journal;
use crate::persistence::outbox::Outbox;
use crate::reconciler::{self, adopt};
use crate::resources::disk::DiskMonitor;
use crate::resources::gc;
use crate::resources::inventory::{Collector, NodeHealth};
use crate::runtime::{self, Runtimes};
use crate::task_files::{TaskFiles, api_socket};
use crate::transfers::Transfers;
use crate::{check, credentials, manager_connector, network, observability, session};

/// How long the agent's background tasks may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for the watchdog at startup; it is normally ready within milliseconds.
const WATCHDOG_START_TIMEOUT: Duration = Duration::from_secs(1);

/// Reasons why the agent cannot start, or has ended by itself.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Identity(#[from] identity::Error),
    #[error(transparent)]
    Credentials(#[from] credentials::Error),
    #[error(transparent)]
    File(#[from] durable::Error),
    #[error("cannot listen on {listen}: is another worker running there? Set `listen` to another address or port")]
    Listen { listen: SocketAddr, source: std::io::Error },
    #[error("cannot listen on {at} for HTTP: change `http_listen`, or stop the program that uses this port")]
    ListenHttp { at: SocketAddr, source: std::io::Error },
    #[error(
        "node {node} was removed from the cluster, and its tasks were stopped: to add this machine again, empty {dir} \
         and run `goat-worker join`"
    )]
    Removed { node: goat_core::model::NodeId, dir: PathBuf },
    #[error("{0}: start the agent again, which adopts all tasks")]
    DutyEnded(String),
    #[error("{0}")]
    Runtime(runtime::Error),
    #[error(
        "task {task} was started with the runtime {driver:?}, which is not enabled now; enable it until the node is \
         drained"
    )]
    RuntimeNotEnabled { task: goat_core::model::TaskId, driver: Driver },
}

impl Error {
    /// Whether starting the agent again would fail in the same way.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Removed { .. } | Self::Credentials(credentials::Error::Missing(_)))
    }
}

/// Runs the agent until `stop` is cancelled. `supervisor` supervises processes: see [`ProcessRuntime::new`].
pub async fn run(config: Config, supervisor: PathBuf, stop: CancellationToken) -> Result<(), Error> {
    let identity = Arc::new(Identity::open(&config.data_dir)?);
    let (node_id, transport) = (identity.node_id(), credentials::transport(&config.data_dir, config.plaintext)?);
    let (listener, journal) = (listen(config.listen).await?, Journal::new(identity.root()));
    let (records, tombstones) = (journal.load()?, journal.tombstones()?);
    runtimes::check_runtimes(&config, &records)?;
    let (lease, tasks) = (Arc::new(Lease::open(identity.root())?), TaskSet::new("agent"));
    let (outbox, meters, current_session) = <(Arc<Outbox>, Arc<Meters>, watch::Sender<_>)>::default();
    let connector = manager_connector::ManagerConnector::new(transport.clone(), config.bind_source);
    let to_peers = peers::connector(&transport, config.bind_source);
    let images = Images::open(identity.root(), connector.clone(), current_session.subscribe(), to_peers.clone());
    // First, because an extension of the previous agent ends within a second or two.
    let transfers = start_peer_service((listener, transport.clone()), &to_peers, &identity, &lease, &images, &tasks);
    let fence = open_fence_list(&identity)?;
    let watchdog = WatchdogSupervisor::new(&identity, &config, supervisor.clone(), &tasks);
    let runtimes = runtimes::runtimes(&config, &identity, supervisor.clone(), &images, &tasks)?;
    info!(%node_id, name = config.name, version = env!("CARGO_PKG_VERSION"), "goat-worker is starting");
    let (health, health_rx) = watch::channel(NodeHealth::default());
    let (observed, findings) =
        tokio::join!(runtimes::list_existing_tasks(&runtimes, &health), check::at_start(&config));
    let observed = observed?;
    let networks = network::duty::start(&identity, &config.docker_host, &runtimes, supervisor.clone(), &health, &tasks);
    let files = TaskFiles::new(&identity, connector.clone(), current_session.subscribe()).retain(observed.as_deref());
    files.serve_docker_api(&config.docker_host, &supervisor, &tasks);
    let node = reconciler::LocalNode { name: config.name.clone(), address: config.address, identity: identity.clone() };
    let deps = reconciler::ReconcilerDeps {
        files,
        node: reconciler::LocalNode { address: config.publish_address, ..node.clone() },
        runtimes: runtimes.clone(),
        journal,
        limits: runtimes::limits(&config),
        networks: networks.clone(),
        fencing: reconciler::Fencing { lease: lease.clone(), has_watchdog: watchdog.is_alive(), fence: fence.clone() },
        outputs: reconciler::Outputs { outbox: outbox.clone(), health, meters: meters.clone() },
        tasks: tasks.child("tasks"),
    };
    let (control_loop, reconciler) = reconciler::Reconciler::new(deps, adopt::adopt(records, observed), tombstones);
    start_reconciler(control_loop, &runtimes, &tasks);
    start_watchdog(watchdog, health_rx.clone(), &tasks).await;
    tasks.spawn_duty("transfers", transfers.clone().run(runtimes.clone(), identity.clone(), to_peers));
    let node_removed = Arc::new(Notify::new());
    let deps = session::SessionDeps {
        inventory: start_inventory(&config, &runtimes, health_rx.clone(), &tasks).await,
        signals: session::SessionSignals {
            desired_trust_digest: start_certificate_renewal(&config, &identity, &transport, &tasks),
            node_removed: node_removed.clone(),
            current_session,
            networks,
            images,
            transfers: transfers.clone(),
        },
        labels: runtimes::with_platform(&config, &identity, findings).await,
        managers: config.managers,
        connector,
        node,
        reconciler,
        outbox,
        lease,
        meters,
        runtimes,
        tasks: tasks.clone(),
    };
    serve_http(config.http_listen, &deps, health_rx).await?;
    start_session(deps);
    let removed = Error::Removed { node: node_id, dir: config.data_dir };
    let outcome = wait_for_end(&stop, (&node_removed, removed), &tasks).await;
    shut_down(outcome, &tasks, &transfers, &fence, &identity).await
}

async fn shut_down(
    outcome: Result<(), Error>,
    tasks: &TaskSet,
    transfers: &Transfers,
    fence: &FenceList,
    identity: &Identity,
) -> Result<(), Error> {
    info!("goat-worker is stopping; its tasks keep running");
    tasks.stop(STOP_TIMEOUT).await;
    transfers.shut_down().await;
    if let Err(Error::Removed { node, .. }) = outcome {
        fence.end_exemptions();
        api_socket::remove(node);
        network::routes::remove(identity);
    }
    outcome
}

/// Opens the list of leased tasks. Those of an earlier identity lose their exemptions: no manager will ever stop them.
fn open_fence_list(identity: &Identity) -> Result<FenceList, Error> {
    let fence = FenceList::open(identity.root())?;
    if identity.cluster_id().is_none() {
        fence.end_exemptions();
    }
    Ok(fence)
}

/// Waits until the agent must end: because it was stopped, because its node was removed, or because it has lost a part
/// of itself. The next agent then adopts the tasks.
async fn wait_for_end(
    stop: &CancellationToken,
    (node_removed, removed): (&Notify, Error),
    tasks: &TaskSet,
) -> Result<(), Error> {
    tokio::select! {
        // The session ends with the removal of the node.
        biased;
        () = stop.cancelled() => Ok(()),
        () = node_removed.notified() => Err(removed),
        cause = tasks.failed() => Err(Error::DutyEnded(cause)),
    }
}

/// Serves the HTTP endpoints if an address is configured.
async fn serve_http(
    at: Option<SocketAddr>,
    deps: &session::SessionDeps,
    health: watch::Receiver<NodeHealth>,
) -> Result<(), Error> {
    let Some(at) = at else { return Ok(()) };
    let sources = MetricSources {
        meters: deps.meters.clone(),
        lease: deps.lease.clone(),
        outbox: deps.outbox.clone(),
        health,
        inventory: deps.inventory.clone(),
        networks: deps.signals.networks.clone(),
        runtimes: deps.runtimes.iter().map(|runtime| runtime.driver()).collect(),
    };
    deps.tasks.spawn_duty(
        "usage",
        observability::sample_usage(deps.reconciler.clone(), deps.runtimes.clone(), deps.meters.clone()),
    );
    observability::serve(at, sources, &deps.tasks).await.map_err(|source| Error::ListenHttp { at, source })
}

/// Starts the watchdog and waits for it briefly. Otherwise the worker would first report that leased tasks cannot be
/// started here, and correct that only seconds later.
async fn start_watchdog(watchdog: WatchdogSupervisor, mut health: watch::Receiver<NodeHealth>, tasks: &TaskSet) {
    let mut watchdog_alive = watchdog.is_alive();
    tasks.spawn_duty("watchdog", watchdog.run());
    let up = async {
        let _ = watchdog_alive.wait_for(|is_alive| *is_alive).await;
        // The reconciler has to see it too.
        let _ = health.wait_for(|health| !health.is_watchdog_down).await;
    };
    // Without a watchdog the worker still runs tasks that are not leased.
    let _ = tokio::time::timeout(WATCHDOG_START_TIMEOUT, up).await;
}

async fn listen(at: SocketAddr) -> Result<TcpListener, Error> {
    TcpListener::bind(at).await.map_err(|source| Error::Listen { listen: at, source })
}

fn start_reconciler(control_loop: reconciler::Reconciler, runtimes: &Runtimes, tasks: &TaskSet) {
    let (events, to_reconciler) = mpsc::channel(1_024);
    tasks.spawn_duty("reconciler", control_loop.run(to_reconciler));
    for runtime in runtimes.iter() {
        let (runtime, events) = (runtime.clone(), events.clone());
        tasks.spawn_duty("watch-runtime", async move { runtime.watch(events).await });
    }
}

/// Starts the session with the managers. Everything else already runs.
fn start_session(deps: session::SessionDeps) {
    let tasks = deps.tasks.clone();
    if goat_system::notify::is_enabled() {
        tasks.spawn_duty(
            "notify",
            observability::notify_systemd(deps.reconciler.clone(), deps.signals.current_session.subscribe()),
        );
    }
    tasks.spawn_duty("save-session", deps.node.identity.clone().keep_session_saved());
    tasks.spawn_duty("orphans", session::orphans::run(deps.clone(), session::orphans::CHECK_INTERVAL));
    tasks.spawn_duty("session", session::run(deps));
}

/// Answers pings, exchanges images and volumes, asks other workers when no manager answers, and watches the lease's deadline.
fn start_peer_service(
    (listener, transport): (TcpListener, Transport),
    connector: &Connector,
    identity: &Arc<Identity>,
    lease: &Arc<Lease>,
    images: &Images,
    tasks: &TaskSet,
) -> Transfers {
    let transfers = Transfers::default();
    let routes = transfers.add_route(images.routes());
    let pings = peers::serve(listener.into(), identity.node_id(), lease.clone(), transport, connector.clone(), routes);
    tasks.spawn_duty("images", images.clone().run());
    tasks.spawn_duty("answer-pings", pings);
    let prober = peers::PeerProber::new(identity.clone(), lease.clone(), connector.clone());
    tasks.spawn_duty("ask-workers", prober.run());
    let lease = lease.clone();
    tasks.spawn_duty("lease", async move { lease.watch_expiry().await });
    transfers
}

/// Starts the renewal of the certificate: before it expires, and when the leader sends another trust digest through the
/// returned sender.
fn start_certificate_renewal(
    config: &Config,
    identity: &Arc<Identity>,
    transport: &Transport,
    tasks: &TaskSet,
) -> Arc<watch::Sender<String>> {
    let (digest_tx, desired_trust_digest) = watch::channel(String::new());
    let renewer = credentials::CertificateRenewer {
        identity: identity.clone(),
        managers: config.managers.clone(),
        transport: transport.clone(),
        bind_source: config.bind_source,
        desired_trust_digest,
    };
    tasks.spawn_duty("certificate", renewer.run());
    Arc::new(digest_tx)
}

/// Starts the inventory and the garbage collection of images.
async fn start_inventory(
    config: &Config,
    runtimes: &Runtimes,
    health: watch::Receiver<NodeHealth>,
    tasks: &TaskSet,
) -> watch::Receiver<Inventory> {
    let disk_monitor = DiskMonitor::new(config.disk_pressure_below);
    let mut collector = Collector::new(
        runtimes.clone(),
        config.advertised_resources,
        config.advertise.clone(),
        disk_monitor,
        health,
        &config.data_dir,
    )
    .with_address(config.address);
    let (inventory, inventory_rx) = watch::channel(collector.collect().await);
    tasks.spawn_duty("inventory", collector.run(inventory));
    tasks.spawn_duty("remove-ended-tasks", gc::remove_ended_tasks(runtimes.clone(), inventory_rx.clone()));
    if let Some(unused_for) = config.prune_images_after {
        tasks.spawn_duty("prune-images", gc::prune_images(runtimes.clone(), unused_for, inventory_rx.clone()));
    }
    inventory_rx
}
