//! Registers this worker with one manager: from the connection to the welcome, redirect or rejection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use goat_core::model::validate::node::MAX_LABELS;
use goat_core::model::{Driver, TASK_LEASES_LABEL, TaskId};
use goat_proto::v1::dispatcher_client::DispatcherClient;
use goat_proto::v1::{self, manager_message, worker_message};
use goat_proto::{MAX_MESSAGE_BYTES, convert};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tracing::{info, warn};

use super::{OpenSession, SessionDeps};
use crate::reconciler::ReconcilerClosed;
use crate::runtime::{ObservedTask, Runtime, Runtimes};

/// Time limit from connecting to the leader's welcome. Connecting, confirming leadership and two commits take about ten
/// round trips of up to 300 ms and eight fsyncs of up to 200 ms.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for a runtime to list its tasks; longer than a listing takes on a busy machine.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// Total size of the tasks' error texts in one hello.
const MAX_ERRORS_BYTES: usize = 2 << 20;
/// Minimum size to which an error text is truncated.
const MIN_ERROR_BYTES: usize = 32;
/// Messages that may wait to be sent.
const QUEUE_LEN: usize = 64;

/// Identifies this process to the managers.
static INSTANCE: LazyLock<String> = LazyLock::new(|| format!("{:016x}", rand::random::<u64>()));

/// Why a manager did not accept this worker.
pub(super) enum RegistrationError {
    Redirect(v1::Redirect),
    /// The manager answers but knows no leader.
    NoLeader,
    Unreachable(String),
    /// This node was removed from the cluster.
    Removed,
    /// The manager rejects this worker.
    Rejected(String),
    Stopping,
}

type OpenResult = Result<OpenSession, RegistrationError>;

/// The result of registering with one manager.
pub(super) struct Registration {
    pub from: String,
    pub result: OpenResult,
}

/// Opens a session with the manager at `address`, or through it with the leader if `is_relayed`. `registering` counts
/// the leaders that are currently registering this worker.
pub(super) async fn register(
    address: String,
    is_relayed: bool,
    registering: &AtomicU32,
    deps: &SessionDeps,
) -> Registration {
    let session = open_session(address.clone(), is_relayed, registering, deps);
    // In a large cluster at least one default heartbeat interval: giving up wastes the work of a busy leader.
    let timeout = REGISTER_TIMEOUT.max(Duration::from_millis(500) * deps.lease.scale());
    let result = match tokio::time::timeout(timeout, session).await {
        Ok(answer) => answer,
        Err(_) => Err(RegistrationError::Unreachable(format!("{address}: no answer within {} s", timeout.as_secs()))),
    };
    Registration { from: address, result }
}

/// Counts a leader as registering this worker until it is dropped.
struct RegisteringGuard<'a>(&'a AtomicU32);

impl<'a> RegisteringGuard<'a> {
    fn begin(count: &'a AtomicU32) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for RegisteringGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

fn dispatcher(channel: Channel) -> DispatcherClient<Channel> {
    DispatcherClient::new(channel)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

async fn open_session(address: String, is_relayed: bool, registering: &AtomicU32, deps: &SessionDeps) -> OpenResult {
    let unreachable = |problem: &str| RegistrationError::Unreachable(format!("{address}: {problem}"));
    let authorities = deps.authorities();
    let channel = deps.connector.open_for_session(&address).await.map_err(RegistrationError::Unreachable)?;
    let (to_leader, messages) = mpsc::channel(QUEUE_LEN);
    let hello = worker_message::Message::Hello(build_hello(is_relayed, &authorities, deps).await?);
    let _ = to_leader.try_send(v1::WorkerMessage { message: Some(hello) });
    let failed = |status: Status| registration_error(&address, &status);
    let mut from_leader =
        dispatcher(channel).session(ReceiverStream::new(messages)).await.map_err(failed)?.into_inner();
    let mut registration = None;
    let first = loop {
        let message = from_leader.message().await.map_err(failed)?.ok_or_else(|| unreachable("the session ended"))?;
        match message.message {
            Some(manager_message::Message::Registering(_)) => registration = Some(RegisteringGuard::begin(registering)),
            _ => break message,
        }
    };
    drop(registration);
    match first.message {
        Some(manager_message::Message::Redirect(redirect)) => Err(RegistrationError::Redirect(redirect)),
        Some(manager_message::Message::Welcome(welcome)) => {
            accept_welcome(&address, deps, (first.term, &authorities), &welcome)?;
            if is_relayed {
                info!(address, "connected to the leader through another manager");
            }
            Ok(OpenSession {
                address,
                relayed_to: Some(welcome.relayed_to).filter(|leader| !leader.is_empty()),
                to_leader,
                from_leader,
                term: first.term,
                authorities,
                heartbeat_interval: Duration::from_millis(u64::from(welcome.heartbeat_interval_ms.max(1))),
                lease_ttl_ms: u64::from(welcome.lease_ttl_ms),
                accepts_free_disk: welcome.lease_scale > 0,
            })
        }
        _ => Err(unreachable("its first message is neither a welcome nor a redirect")),
    }
}

/// Checks that the leader belongs to this worker's cluster and that its term is not outdated.
fn accept_welcome(
    address: &str,
    deps: &SessionDeps,
    (term, authorities): (u64, &[String]),
    welcome: &v1::Welcome,
) -> Result<(), RegistrationError> {
    let identity = &deps.node.identity;
    let rejected = |problem: String| RegistrationError::Rejected(format!("{address}: {problem}"));
    let cluster = convert::parse("cluster_id", &welcome.cluster_id).map_err(|error| rejected(error.to_string()))?;
    identity.join(cluster).map_err(|error| rejected(error.to_string()))?;
    if !identity.accept_term(term, authorities) {
        return Err(RegistrationError::NoLeader);
    }
    if let Err(error) = identity.confirm_place() {
        warn!(%error, "the place of the data directory could not be saved");
    }
    identity.learn_managers(welcome.managers.clone());
    deps.lease.set_scale(welcome.lease_scale);
    deps.lease.set_heartbeat_interval(welcome.heartbeat_interval_ms.into());
    Ok(())
}

async fn build_hello(
    is_relayed: bool,
    authorities: &[String],
    deps: &SessionDeps,
) -> Result<v1::Hello, RegistrationError> {
    let volumes = super::volumes::current_report(deps).await;
    let snapshots = deps.reconciler.task_snapshots().await.map_err(|ReconcilerClosed| RegistrationError::Stopping)?;
    // Without a lease this worker may have been declared down and its tasks replaced. It must then claim only tasks
    // that really run, since a claimed task may be readopted in place of its replacement.
    let may_be_given_up = !deps.lease.status().borrow().is_leased;
    let listings = if may_be_given_up { Some(list_running_tasks(&deps.runtimes).await) } else { None };
    let mut stopping = Vec::new();
    let mut unverified = Vec::new();
    for snapshot in &snapshots {
        let meta = &snapshot.record.meta;
        // `None` if the runtime did not answer.
        let runs = listings.as_ref().map_or(Some(true), |listings| listings.get(&meta.driver)?.runs(meta.task));
        if snapshot.is_stopping || runs != Some(true) {
            stopping.push(meta.task.to_string());
        }
        if !snapshot.is_stopping && runs.is_none() {
            unverified.push(meta.task.to_string());
        }
    }
    let mut tasks: Vec<v1::TaskReport> = snapshots.iter().map(|snapshot| snapshot.record.report()).collect();
    truncate_errors(&mut tasks);
    // Managers refuse a node with too many labels.
    let task_leases = (deps.labels.len() < MAX_LABELS).then(|| (TASK_LEASES_LABEL.to_owned(), "true".to_owned()));
    Ok(v1::Hello {
        node_id: deps.node.identity.node_id().to_string(),
        name: deps.node.name.clone(),
        address: deps.node.address.to_string(),
        answers_image_queries: true,
        holds_tasks: true,
        labels: deps.labels.clone().into_iter().chain(task_leases).collect(),
        inventory: Some((&*deps.inventory.borrow()).into()),
        stopping,
        unverified,
        tasks,
        origins: snapshots.iter().map(|snapshot| snapshot.record.origin()).collect(),
        cluster_id: deps.node.identity.cluster_id().map(|id| id.to_string()).unwrap_or_default(),
        term: deps.node.identity.term(authorities),
        session_term: deps.signals.current_session.borrow().as_ref().map_or(0, |session| session.term),
        relay: is_relayed,
        awaits_registration: true,
        chunked_assignments: true,
        has_endpoints: deps.signals.networks.has_endpoints(),
        has_sites: deps.signals.networks.routes.has_sites(),
        has_transfers: deps.signals.transfers.may_have_work(),
        volumes,
        instance_id: INSTANCE.clone(),
        may_be_copy: deps.node.identity.may_be_copy(),
        // Managers determine it.
        source_ip: String::new(),
    })
}

/// Truncates the error texts if together they would make the hello too large. Reports that the managers have not
/// acknowledged follow with their full texts.
fn truncate_errors(tasks: &mut [v1::TaskReport]) {
    let bytes: usize = tasks.iter().map(|task| task.error.len()).sum();
    if bytes > MAX_ERRORS_BYTES {
        let max_bytes = (MAX_ERRORS_BYTES / tasks.len()).max(MIN_ERROR_BYTES);
        for task in tasks {
            task.error = convert::truncate(std::mem::take(&mut task.error), max_bytes);
        }
    }
}

/// The tasks that run according to a runtime. An agent that was just started or was frozen may know only an old state.
struct Listing {
    running: BTreeSet<TaskId>,
    /// Whether no other task runs.
    is_complete: bool,
}

impl Listing {
    async fn of(runtime: &dyn Runtime) -> Self {
        let (observed, certain) = tokio::join!(
            tokio::time::timeout(LIST_TIMEOUT, runtime.list()),
            tokio::time::timeout(LIST_TIMEOUT, runtime.certainly_running()),
        );
        if let Ok(Ok(observed)) = observed {
            let running = observed.into_iter().filter(ObservedTask::is_running);
            return Self { running: running.map(|observed| observed.meta.task).collect(), is_complete: true };
        }
        // The leased tasks have just been killed, and a runtime may need long for the state of such a task.
        let running = BTreeSet::from_iter(certain.ok().and_then(Result::ok).unwrap_or_default());
        if !running.is_empty() {
            info!(driver = ?runtime.driver(), running = running.len(), "a runtime has listed only its running tasks in time");
        }
        Self { running, is_complete: false }
    }

    /// `None` if the runtime has not said.
    fn runs(&self, task: TaskId) -> Option<bool> {
        Some(self.running.contains(&task)).filter(|runs| *runs || self.is_complete)
    }
}

async fn list_running_tasks(runtimes: &Runtimes) -> BTreeMap<Driver, Listing> {
    let listings = runtimes.iter().map(|runtime| async move { (runtime.driver(), Listing::of(&**runtime).await) });
    futures::future::join_all(listings).await.into_iter().collect()
}

fn registration_error(address: &str, status: &Status) -> RegistrationError {
    let problem = format!("{address}: {}", status.message());
    if status.metadata().contains_key(goat_proto::REMOVED) {
        return RegistrationError::Removed;
    }
    match status.code() {
        Code::FailedPrecondition
        | Code::InvalidArgument
        | Code::PermissionDenied
        | Code::Unauthenticated
        | Code::AlreadyExists
        | Code::OutOfRange
        // Something that this worker sends is over a limit.
        | Code::ResourceExhausted
        | Code::Unimplemented => RegistrationError::Rejected(problem),
        // Sent by the manager. An error of the transport has a source.
        Code::Unavailable if std::error::Error::source(status).is_none() => RegistrationError::NoLeader,
        _ => RegistrationError::Unreachable(problem),
    }
}
