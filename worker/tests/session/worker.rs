//! A worker's session and reconciler without an agent, connected to a fake leader.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use goat_core::model::Inventory;
use goat_system::task_set::TaskSet;
use goat_tls::credentials::CertificateRequest;
use goat_tls::{Authority, Credentials, Role, Subject, Transport, Validity};
use goat_worker::fence::FenceList;
use goat_worker::lease::Lease;
use goat_worker::manager_connector::ManagerConnector;
use goat_worker::persistence::identity::Identity;
use goat_worker::persistence::journal::Journal;
use goat_worker::persistence::outbox::Outbox;
use goat_worker::reconciler::{self, adopt};
use goat_worker::runtime::{Runtime, Runtimes};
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
    /// The address of the fake leader.
    pub manager: String,
    pub arrivals: Arrivals,
    tasks: TaskSet,
    _inventory: watch::Sender<Inventory>,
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
        let outbox = Arc::new(Outbox::default());
        let has_watchdog = watch::channel(true).1;
        let fence = FenceList::open(dir.path()).expect("opened");
        let node = reconciler::LocalNode { name: "w".into(), address: IpAddr::from(Ipv4Addr::LOCALHOST), identity };
        let health = watch::Sender::default();
        let deps = reconciler::ReconcilerDeps {
            networks: Default::default(),
            node: node.clone(),
            runtimes: runtimes.clone(),
            files: TaskFiles::without_managers(node.identity.node_id()),
            journal: Journal::inline(dir.path()),
            limits: reconciler::Limits { max_concurrent_starts: 1, runtime_down_after: Duration::from_secs(60) },
            fencing: reconciler::Fencing { lease: lease.clone(), has_watchdog, fence },
            tasks: tasks.child("tasks"),
            outputs: reconciler::Outputs { outbox: outbox.clone(), health, meters: Arc::default() },
        };
        let (control_loop, reconciler) = reconciler::Reconciler::new(deps, adopt::adopt(journal, None), Vec::new());
        let (_, no_events) = mpsc::channel(1);
        tasks.spawn("reconciler", control_loop.run(no_events));
        let (inventory_tx, inventory) = watch::channel(Inventory::default());
        let node_removed = Arc::new(Notify::new());
        let deps = session::SessionDeps {
            labels: BTreeMap::new(),
            managers: vec![manager.clone()],
            connector: ManagerConnector::new(members.worker, None),
            signals: session::SessionSignals { node_removed: node_removed.clone(), ..Default::default() },
            node,
            reconciler,
            outbox,
            lease: lease.clone(),
            meters: Arc::default(),
            inventory,
            runtimes,
            tasks: tasks.clone(),
        };
        tasks.spawn("orphans", session::orphans::run(deps.clone(), Duration::from_millis(100)));
        tasks.spawn("session", session::run(deps));
        let kept = lease.clone();
        tasks.spawn("lease", async move { kept.watch_expiry().await });
        Self { node_removed, lease, manager, arrivals, tasks, _inventory: inventory_tx, _dir: dir }
    }

    pub async fn session(&mut self) -> Session {
        self.arrivals.session().await
    }

    pub async fn until_leased(&self) {
        let mut status = self.lease.status();
        let leased = tokio::time::timeout(TIMEOUT, status.wait_for(|status| status.is_leased)).await;
        leased.expect("in time").expect("the lease lives");
    }

    pub async fn stop(self) {
        self.tasks.stop(Duration::from_secs(1)).await;
    }
}
