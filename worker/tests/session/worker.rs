//! A worker's session and reconciler without an agent, connected to a fake leader.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use goat_core::model::{Driver, Inventory};
use goat_system::task_set::TaskSet;
use goat_tls::credentials::CertificateRequest;
use goat_tls::{Authority, Credentials, Role, Subject, Transport, Validity};
use goat_worker::fence::FenceList;
use goat_worker::lease::Lease;
use goat_worker::manager_connector::ManagerConnector;
use goat_worker::meters::Meters;
use goat_worker::persistence::identity::Identity;
use goat_worker::persistence::journal::Journal;
use goat_worker::persistence::outbox::Outbox;
use goat_worker::reconciler::{self, adopt};
use goat_worker::resources::inventory::NodeHealth;
use goat_worker::runtime::{Event, Runtime, Runtimes};
use goat_worker::session;
use goat_worker::task::TaskRecord;
use goat_worker::task_files::TaskFiles;
use tempfile::TempDir;
use tokio::sync::{Notify, mpsc, watch};

use crate::fake_leader::{Arrivals, Session, TIMEOUT, start_leader};
use crate::fake_runtime::FakeRuntime;

/// The transports of a worker and its leader.
#[derive(Debug, Clone)]
pub struct Members {
    pub worker: Transport,
    pub leader: Transport,
}

impl Members {
    fn plaintext() -> Self {
        Self { worker: Transport::plaintext(), leader: Transport::plaintext() }
    }

    /// Creates certificates that `authority` has signed, for members that trust no other authority.
    pub fn new(authority: &Authority) -> Self {
        let transport = |role| Transport::new(credentials(authority, role)).expect("valid");
        Self { worker: transport(Role::Worker), leader: transport(Role::Manager) }
    }

    /// Replaces the certificates and the trusted authority, as at the end of a rotation.
    pub fn trust_only(&self, authority: &Authority) {
        self.leader.replace(credentials(authority, Role::Manager)).expect("valid");
        self.worker.replace(credentials(authority, Role::Worker)).expect("valid");
    }
}

fn credentials(authority: &Authority, role: Role) -> Credentials {
    let request = CertificateRequest::new().expect("a key is generated");
    let subject = Subject { role, id: "1".into(), cluster: "c".into() };
    let validity = Validity::for_duration(SystemTime::now(), Duration::from_secs(3_600));
    let certificate = authority.sign(request.as_bytes(), &subject, validity).expect("signed");
    request.into_credentials(&certificate, authority.certificate()).expect("valid")
}

/// A worker that knows one manager.
pub struct Worker {
    /// Notified when the node was removed and none of its tasks runs any more.
    pub node_removed: Arc<Notify>,
    pub lease: Arc<Lease>,
    pub arrivals: Arrivals,
    tasks: TaskSet,
    _events: mpsc::Sender<(Driver, Event)>,
    _inventory: watch::Sender<Inventory>,
    _watched: watch::Sender<bool>,
    _dir: TempDir,
}

impl Worker {
    pub async fn start() -> Self {
        Self::with_journal(Vec::new()).await
    }

    /// Starts a worker with a journal. No runtime can confirm that its tasks run.
    pub async fn with_journal(journal: Vec<TaskRecord>) -> Self {
        Self::start_with(Runtimes::new([]), journal, Members::plaintext()).await
    }

    /// Starts a worker and a leader with certificates.
    pub async fn with_certificates(members: Members) -> Self {
        Self::start_with(Runtimes::new([]), Vec::new(), members).await
    }

    pub async fn with_runtime(runtime: Arc<FakeRuntime>, journal: Vec<TaskRecord>) -> Self {
        Self::start_with(Runtimes::new([runtime as Arc<dyn Runtime>]), journal, Members::plaintext()).await
    }

    async fn start_with(runtimes: Runtimes, journal: Vec<TaskRecord>, members: Members) -> Self {
        let dir = TempDir::new().expect("a directory");
        let tasks = TaskSet::new("agent");
        let (manager, arrivals) = start_leader(members.leader, &tasks).await;
        let identity = Arc::new(Identity::open(dir.path()).expect("an empty directory"));
        let lease = Arc::new(Lease::open(identity.root()).expect("opened"));
        let (outbox, meters) = (Arc::new(Outbox::default()), Arc::new(Meters::default()));
        let (watched, has_watchdog) = watch::channel(true);
        let deps = reconciler_deps(dir.path(), &identity, &lease, &outbox, has_watchdog, &tasks);
        let deps = reconciler::ReconcilerDeps { runtimes: runtimes.clone(), ..deps };
        let (control_loop, reconciler) = reconciler::Reconciler::new(deps, adopt::adopt(journal, None), Vec::new());
        let (events, to_reconciler) = mpsc::channel(16);
        tasks.spawn("reconciler", control_loop.run(to_reconciler));
        let (inventory_tx, inventory) = watch::channel(Inventory::default());
        let node_removed = Arc::new(Notify::new());
        let deps = session::SessionDeps {
            labels: BTreeMap::new(),
            managers: vec![manager],
            connector: ManagerConnector::new(members.worker, None),
            signals: session::SessionSignals { node_removed: node_removed.clone(), ..Default::default() },
            node: reconciler::LocalNode { name: "w".into(), address: IpAddr::from(Ipv4Addr::LOCALHOST), identity },
            reconciler,
            outbox,
            lease: lease.clone(),
            meters,
            inventory,
            runtimes,
            tasks: tasks.clone(),
        };
        tasks.spawn("orphans", session::orphans::run(deps.clone(), Duration::from_millis(100)));
        tasks.spawn("session", session::run(deps));
        let kept = lease.clone();
        tasks.spawn("lease", async move { kept.watch_expiry().await });
        Self {
            node_removed,
            lease,
            arrivals,
            tasks,
            _events: events,
            _inventory: inventory_tx,
            _watched: watched,
            _dir: dir,
        }
    }

    pub async fn session(&mut self) -> Session {
        let session =
            tokio::time::timeout(TIMEOUT, self.arrivals.sessions.recv()).await.expect("the worker connects in time");
        session.expect("the leader runs")
    }

    pub async fn stop(self) {
        self.tasks.stop(Duration::from_secs(1)).await;
    }
}

fn reconciler_deps(
    root: &Path,
    identity: &Arc<Identity>,
    lease: &Arc<Lease>,
    outbox: &Arc<Outbox>,
    has_watchdog: watch::Receiver<bool>,
    tasks: &TaskSet,
) -> reconciler::ReconcilerDeps {
    reconciler::ReconcilerDeps {
        networks: Default::default(),
        node: reconciler::LocalNode {
            name: "w".into(),
            address: IpAddr::from(Ipv4Addr::LOCALHOST),
            identity: identity.clone(),
        },
        runtimes: Runtimes::new([]),
        files: TaskFiles::without_managers(identity.node_id()),
        journal: Journal::inline(root),
        limits: reconciler::Limits { max_concurrent_starts: 1, runtime_down_after: Duration::from_secs(60) },
        fencing: reconciler::Fencing {
            lease: lease.clone(),
            has_watchdog,
            fence: FenceList::open(root).expect("opened"),
        },
        tasks: tasks.child("tasks"),
        outputs: reconciler::Outputs {
            outbox: outbox.clone(),
            health: watch::channel(NodeHealth::default()).0,
            meters: Arc::default(),
        },
    }
}
