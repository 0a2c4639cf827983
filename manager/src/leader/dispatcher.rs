//! Serves the workers' sessions on every manager. Only the leader keeps sessions. The other managers return the
//! leader's address, or relay the session of a worker that cannot reach the leader.
//!
//! ```text
//! worker ─► Dispatcher ─► SessionManager ─ not leading ─► redirect, or relay
//!                                         └ leading ─► session ─┬ hello, reports, inventory ─► propose
//!                                                               ├ heartbeats ─► leases ─ quorum confirmed ─► grant
//!                                                               └◄ assignments ◄─ router ◄─ change sets
//! ```
//! The session manager is activated when this manager begins to lead. It is deactivated, and all its sessions end, when
//! this manager stops leading. Makes no decisions about tasks: the planner does.

mod grpc;
mod image_queries;
mod leases;
mod left_copies;
pub mod limits;
mod logs;
mod orphans;
mod propose;
mod registration;
mod router;
mod session;
mod session_handle;
mod session_manager;
mod sites;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, PollNext};
use futures::{StreamExt, TryStreamExt};
use goat_core::lease::LeasePolicy;
use goat_core::model::{NodeId, NodeState};
use goat_proto::v1::dispatcher_server::Dispatcher as DispatcherService;
use goat_proto::v1::{self, manager_message, worker_message};
use goat_system::task_set::TaskSet;
use goat_tls::Caller;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::meters::LeaderMeters;
use crate::raft::Group;
use crate::raft::group_cell::GroupCell;
use crate::rpc::Reply;
use grpc::relay;
use grpc::session_codec::{FromWorker, Messages};
use image_queries::ImageQueries;
use leases::heartbeats::PendingHeartbeats;
use leases::proposal_queue::ProposalQueue;
use limits::{WorkerQuotas, permit};
use registration::duplicate_agent::LeaseQuery;
use registration::{agent_address, duplicate_agent};
use session::log_budget::LogBudgets;
use session::pacer::Pacer;
use session_handle::SessionHandle;

pub use grpc::servers::DispatcherServers;
pub use logs::LogChunks;
pub use orphans::MAX_CONTAINERS;
pub use session_manager::SessionManager;

/// Timeout of a worker's first message.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a client's request waits for a node without a session, as after an election.
const SESSION_WAIT: Duration = Duration::from_secs(5);
/// Messages queued for a slow worker; when the queue is full, its session waits.
const MESSAGE_QUEUE: usize = 64;
/// Messages with assignments that are queued for a slow worker.
const ASSIGNMENT_QUEUE: usize = 2;
/// Boxed, because a channel reserves memory for 32 messages at a time.
type ToWorker = mpsc::Sender<Result<Box<v1::ManagerMessage>, Status>>;

/// The sessions and loops that exist only while this manager leads.
#[derive(Debug)]
pub struct LeaderSessions {
    group: Group,
    term: u64,
    policy: LeasePolicy,
    sessions: Mutex<SessionRegistry>,
    /// Set once the state contains all entries of earlier leaders.
    has_caught_up: OnceCell<()>,
    /// Counts the workers that have registered.
    registrations: watch::Sender<u64>,
    /// Set by the router, so that other commands do not wake every session.
    managers_changed: watch::Sender<()>,
    security_changed: watch::Sender<()>,
    images_changed: watch::Sender<()>,
    sites: watch::Sender<Arc<sites::SharedSites>>,
    heartbeats: PendingHeartbeats,
    log_budgets: LogBudgets,
    assignment_pacer: Pacer,
    endpoint_pacer: Pacer,
    report_pacer: Pacer,
    /// Proposals that the lease tracker has submitted.
    proposals: ProposalQueue,
    /// Questions since the lease tracker's last turn.
    lease_queries: Mutex<Vec<LeaseQuery>>,
    /// Silent nodes whose names unknown workers have claimed since the lease tracker's last turn.
    name_claims: Mutex<HashSet<NodeId>>,
    logs: logs::Broker,
    image_queries: ImageQueries,
    tasks: TaskSet,
    meters: Arc<LeaderMeters>,
}

#[derive(Debug, Default)]
struct SessionRegistry {
    last_number: u64,
    /// The nodes that have had a session with this leader.
    seen: HashSet<NodeId>,
    by_node: HashMap<NodeId, Arc<SessionHandle>>,
    /// Held by a node's session for its whole life, so that two sessions of a node never overlap.
    session_locks: HashMap<NodeId, Arc<tokio::sync::Mutex<()>>>,
}

impl LeaderSessions {
    fn message(&self, message: manager_message::Message) -> Box<v1::ManagerMessage> {
        Box::new(v1::ManagerMessage { term: self.term, message: Some(message) })
    }

    fn session_of(&self, node: NodeId) -> Option<Arc<SessionHandle>> {
        self.sessions.lock().by_node.get(&node).cloned()
    }

    /// Like [`Self::session_of`], but gives a node that is not down some time to find this leader.
    async fn wait_for_session(&self, node: NodeId) -> Option<Arc<SessionHandle>> {
        let is_expected = self.group.view().read().node(node).is_some_and(|node| node.state != NodeState::Down);
        let deadline = tokio::time::Instant::now() + SESSION_WAIT;
        let mut registrations = self.registrations.subscribe();
        while is_expected && self.session_of(node).is_none() {
            tokio::time::timeout_at(deadline, registrations.changed()).await.ok()?.ok()?;
        }
        self.session_of(node)
    }

    fn sessions(&self) -> Vec<Arc<SessionHandle>> {
        self.sessions.lock().by_node.values().cloned().collect()
    }

    /// The factor for the workers' intervals.
    fn lease_scale(&self) -> u32 {
        self.policy.scaled(self.group.view().read().lease_scale().granted).scale as u32
    }

    fn is_leading(&self) -> bool {
        self.group.leader().is_some_and(|leader| leader.is_self && leader.term == self.term)
    }
}

/// The gRPC service for workers.
#[derive(Debug, Clone)]
pub struct Dispatcher {
    group_cell: GroupCell,
    sessions: SessionManager,
    /// Ends relayed sessions when this manager stops.
    stopping: CancellationToken,
    quotas: WorkerQuotas,
}

impl Dispatcher {
    pub fn new(group_cell: GroupCell, sessions: SessionManager, stopping: CancellationToken) -> Self {
        Self { group_cell, sessions, stopping, quotas: WorkerQuotas::default() }
    }

    async fn open_session(&self, request: Request<FromWorker>) -> Result<Messages, Status> {
        let group = self.group_cell.joined()?;
        // Held until the session is registered, refused or relayed: a hello may have 8 MiB.
        let _permit = permit(&self.quotas.unregistered, request.extensions(), "unregistered sessions")?;
        let caller = request.extensions().get::<Caller>().cloned();
        let mut from_worker = request.into_inner();
        let first = tokio::time::timeout(HELLO_TIMEOUT, from_worker.message())
            .await
            .map_err(|_| Status::deadline_exceeded("no hello arrived in time"))??;
        let Some(worker_message::Message::Hello(mut hello)) = first.and_then(|first| first.message) else {
            return Err(Status::invalid_argument("the first message of a session must be a hello"));
        };
        registration::check_certificate(caller.as_ref(), &hello)?;
        limits::check_hello(&hello)?;
        hello.source_ip = agent_address::source_ip(&group, caller.as_ref(), &hello);
        let Some(active) = self.sessions.active() else {
            return match group.leader().filter(|leader| hello.relay && !leader.is_self) {
                Some(leader) => relay::relay_session(&group, &leader.address, hello, from_worker, &self.stopping).await,
                None => Ok(stream::iter([Ok(relay::redirect(&group))]).boxed()),
            };
        };
        let mut hello = registration::Hello::read(hello)?;
        registration::admit(&active, &hello)?;
        agent_address::check_agent_address(&active, &mut hello);
        duplicate_agent::refuse_duplicate_agent(&active, &hello, &self.group_cell.problems.workers).await?;
        let (to_worker, messages) = mpsc::channel(MESSAGE_QUEUE);
        let (assignments, to_assign) = mpsc::channel(ASSIGNMENT_QUEUE);
        let tasks = active.tasks.clone();
        let problems = self.group_cell.problems.clone();
        tasks.spawn("session", session::run(active, problems, Box::new(hello), from_worker, (to_worker, assignments)));
        // Lease grants must not wait for assignments.
        let (messages, to_assign) = (ReceiverStream::new(messages), ReceiverStream::new(to_assign));
        let messages = stream::select_with_strategy(messages, to_assign, |(): &mut ()| PollNext::Left);
        // Redirects the worker to the current leader, after all other messages.
        let last = stream::once(async move { Ok(relay::redirect(&group)) });
        Ok(messages.map_ok(|boxed| *boxed).chain(last).boxed())
    }
}

#[async_trait]
impl DispatcherService for Dispatcher {
    type SessionStream = Messages;

    /// Not called: [`DispatcherServers`] passes sessions to [`Self::open_session`].
    async fn session(&self, _: Request<Streaming<v1::WorkerMessage>>) -> Reply<Messages> {
        Err(Status::internal("a session has reached the wrong server"))
    }

    async fn push_logs(&self, request: Request<Streaming<v1::PushLogsMessage>>) -> Reply<v1::PushLogsReply> {
        let _permit = permit(&self.quotas.log_streams, request.extensions(), "log streams")?;
        let Some(active) = self.sessions.active() else {
            let group = self.group_cell.joined()?;
            let leader = group.leader().filter(|leader| !leader.is_self);
            let leader = leader.ok_or_else(|| Status::unavailable("this manager does not lead any more"))?;
            return relay::relay_logs(&group, &leader.address, request.into_inner()).await;
        };
        logs::receive_logs(&active, request.into_inner()).await?;
        Ok(Response::new(v1::PushLogsReply {}))
    }

    async fn find_orphans(&self, request: Request<v1::FindOrphansRequest>) -> Reply<v1::FindOrphansReply> {
        orphans::find(&self.group_cell.joined()?, &self.group_cell.problems.workers, request).await.map(Response::new)
    }
}
