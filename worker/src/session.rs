//! The worker's session with the leader: found through any manager, kept while it lasts, and established again when it
//! is lost.
//!
//! ```text
//! connect ── welcome ──► stream ── lost, redirected, stale term, gap ──► connect ...
//! ```
//! A session only transports messages. Its end does not affect the tasks; only the end of the lease does, which the
//! reconciler handles.

mod assignments;
mod connect;
mod direct_route;
mod exec;
mod image_queries;
mod logs;
pub mod orphans;
mod register;
mod slow_leader;
mod stream;
mod volumes;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use goat_core::model::Inventory;
use goat_core::model::node::is_unreachable;
use goat_core::state::command::TaskReport;
use goat_proto::v1::{self, WorkerMessage, worker_message};
use goat_system::task_set::TaskSet;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::images::Images;
use crate::lease::Lease;
use crate::manager_connector::{CurrentSession, ManagerConnector};
use crate::meters::Meters;
use crate::network::Networks;
use crate::persistence::outbox::Outbox;
use crate::reconciler::{Handle, LocalNode, ReconcilerClosed};
use crate::runtime::Runtimes;
use crate::transfers::Transfers;
use slow_leader::{Phase, SharedPhase};

/// Interval of warnings while tasks of a removed node are still running.
const EVICTION_WARN_INTERVAL: Duration = Duration::from_secs(60);
const EVICTION_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The components that sessions use.
#[derive(Debug, Clone)]
pub struct SessionDeps {
    pub node: LocalNode,
    pub labels: BTreeMap<String, String>,
    /// Managers from the configuration.
    pub managers: Vec<String>,
    pub connector: ManagerConnector,

    pub reconciler: Handle,
    pub outbox: Arc<Outbox>,
    pub lease: Arc<Lease>,
    pub meters: Arc<Meters>,
    pub inventory: watch::Receiver<Inventory>,
    pub runtimes: Runtimes,
    pub tasks: TaskSet,
    pub signals: SessionSignals,
}

/// The news that sessions pass to the rest of the agent.
#[derive(Debug, Clone, Default)]
pub struct SessionSignals {
    /// The trust digest that the leader wants this worker's certificate to have.
    pub desired_trust_digest: Arc<watch::Sender<String>>,
    /// Notified when this node was removed from the cluster and none of its tasks runs any more.
    pub node_removed: Arc<Notify>,
    /// The current session; `None` while there is none.
    pub current_session: watch::Sender<Option<CurrentSession>>,
    /// Receives the endpoint table.
    pub networks: Networks,
    /// Receives the images that this node must keep.
    pub images: Images,
    /// Receives the orders of transfers.
    pub transfers: Transfers,
}

impl SessionDeps {
    /// The authorities that this worker trusts now; empty if connections are unencrypted.
    fn authorities(&self) -> Vec<String> {
        self.connector.credentials().map(|own| own.trusted_cas()).unwrap_or_default()
    }
}

/// A session that a leader has accepted.
struct OpenSession {
    address: String,
    /// The leader's address, if the manager at `address` says that it is a relay.
    relayed_to: Option<String>,
    to_leader: mpsc::Sender<WorkerMessage>,
    from_leader: tonic::Streaming<v1::ManagerMessage>,
    term: u64,
    /// The authorities that were trusted when the connection was opened.
    authorities: Vec<String>,
    heartbeat_interval: Duration,
    lease_ttl_ms: u64,
    /// Whether the leader understands a message with only the free disk space.
    accepts_free_disk: bool,
}

/// Why a session ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
enum SessionEnd {
    #[error("the connection was lost: {0}")]
    Lost(String),
    #[error("no message for {0} ms")]
    Timeout(u64),
    #[error("another leader has answered")]
    Superseded,
    #[error("redirected to {leader:?}")]
    Redirected { leader: String },
    #[error("the leader {leader} can be reached without a relay")]
    DirectRoute { leader: String },
    #[error("received a message of term {got} after one of term {highest}")]
    StaleTerm { got: u64, highest: u64 },
    #[error("an authority that was trusted when the connection was opened is not trusted any more")]
    AuthorityRemoved,
    #[error("received assignments {got} after {last}: some are missing")]
    Gap { last: u64, got: u64 },
    #[error("invalid message: {0}")]
    ProtocolError(String),
    #[error("the agent is stopping")]
    Stopping,
}

impl From<ReconcilerClosed> for SessionEnd {
    fn from(_: ReconcilerClosed) -> Self {
        Self::Stopping
    }
}

/// The result of a loop of a session, which returns only to end the session.
type LoopResult = Result<Infallible, SessionEnd>;

async fn send(to_leader: &mpsc::Sender<WorkerMessage>, message: worker_message::Message) -> Result<(), SessionEnd> {
    let message = WorkerMessage { message: Some(message) };
    to_leader.send(message).await.map_err(|_| SessionEnd::Lost("the leader closed the stream".into()))
}

/// Establishes and runs sessions until the agent stops. Dropping the future ends the session and nothing else.
pub async fn run(deps: SessionDeps) {
    let mut dialer = connect::Dialer::default();
    // This agent has only the rest of the last one's lease, and would spend much of it on that leader.
    if let Some(leader) = deps.node.identity.relayed_to() {
        dialer.mark_lost(&leader);
    }
    let mut direct_attempts = direct_route::Attempts::new();
    let mut has_warned = false;
    let mut next = dialer.connect(&deps).await;
    loop {
        let opened = match next {
            Ok(opened) => opened,
            Err(connect::ConnectError::Stopping) => return,
            Err(connect::ConnectError::Removed) => return evict(&deps).await,
        };
        let (address, heartbeat_interval) = (opened.address.clone(), opened.heartbeat_interval);
        info!(manager = address, raft_term = opened.term, "session with the leader");
        deps.node.identity.set_relayed_to(opened.relayed_to.clone());
        deps.meters.session_began(&address, opened.relayed_to.is_some());
        has_warned = has_warned || warn_if_unreachable(&deps);
        deps.signals.current_session.send_replace(Some(CurrentSession { manager: address.clone(), term: opened.term }));
        let relayed_to = opened.relayed_to.clone();
        let direct_route =
            relayed_to.clone().map(|leader| direct_attempts.route_to(leader, deps.lease.scale(), Instant::now()));
        let phase = SharedPhase::default();
        let session = async {
            let end = stream::run(opened, direct_route, &phase, &deps).await;
            phase.set(Phase::Ended);
            deps.signals.current_session.send_replace(None);
            deps.meters.session_ended();
            end
        };
        let search = slow_leader::find_newer(&mut dialer, &address, heartbeat_interval, &phase, &deps);
        let (end, found) = tokio::join!(session, search);
        if let Some(found) = found {
            warn!(address, error = %end, "the session ended");
            next = found;
            continue;
        }
        match &end {
            SessionEnd::Stopping => return,
            SessionEnd::Redirected { leader } => {
                dialer.set_leader_hint(leader);
                info!(address, leader, "the manager is no longer the leader");
            }
            SessionEnd::DirectRoute { leader } => {
                direct_attempts.record(Instant::now());
                dialer.mark_reachable(leader);
                info!(address, leader, "leaving the relay, because the leader answers this worker");
            }
            SessionEnd::AuthorityRemoved => {
                dialer.set_leader_hint(&address);
                info!(address, "connecting again, because the cluster's authority has changed");
            }
            _ => {
                match &relayed_to {
                    Some(leader) => dialer.mark_lost_relay(&address, leader),
                    None => dialer.mark_lost(&address),
                }
                warn!(address, error = %end, "the session ended");
            }
        }
        spread_reconnects(&deps.lease, heartbeat_interval).await;
        next = dialer.connect(&deps).await;
    }
}

/// In a large cluster, waits for a random part of two heartbeat intervals, so that not all workers connect to a new leader at
/// once. At least half of the lease remains.
async fn spread_reconnects(lease: &Lease, heartbeat_interval: Duration) {
    let longest = (2 * (lease.scale() - 1) * heartbeat_interval).min(Duration::from_millis(lease.remaining_ms() / 2));
    if !longest.is_zero() {
        tokio::time::sleep(longest.mul_f64(rand::random())).await;
    }
}

/// Warns if other machines cannot reach published ports. Returns whether that is so.
fn warn_if_unreachable(deps: &SessionDeps) -> bool {
    let is_unreachable = is_unreachable(&deps.node.address.to_string(), &deps.node.identity.managers());
    if is_unreachable {
        warn!(
            address = %deps.node.address,
            "other machines cannot reach published ports, since `address` is a loopback address: set it to an address \
             of this machine"
        );
    }
    is_unreachable
}

/// Stops all tasks after this node was removed from the cluster. Waits as long as the grace periods and unresponsive
/// runtimes require: if the agent exited earlier, it would leave tasks that nobody manages.
async fn evict(deps: &SessionDeps) {
    warn!("this node was removed from the cluster: stopping its tasks");
    let mut warn_at = Instant::now() + EVICTION_WARN_INTERVAL;
    loop {
        // Repeated, since a task that was just being started is tracked only now.
        if deps.reconciler.assign_all(Vec::new()).await.is_err() {
            return;
        }
        let Ok(tasks) = deps.reconciler.task_reports().await else { return };
        let has_ended =
            |task: &v1::TaskReport| TaskReport::try_from(task.clone()).is_ok_and(|task| task.state.is_terminal());
        let running = tasks.iter().filter(|task| !has_ended(task)).count();
        if running == 0 {
            if !deps.signals.networks.remove_all().await {
                warn!("the networks of this node could not be removed");
            }
            return deps.signals.node_removed.notify_one();
        }
        if Instant::now() >= warn_at {
            warn!(running, "this node was removed from the cluster, but some of its tasks are still running");
            warn_at += EVICTION_WARN_INTERVAL;
        }
        tokio::time::sleep(EVICTION_POLL_INTERVAL).await;
    }
}
