//! A worker's session with the leader.
//!
//! ```text
//! hello ─► lock (the older session has ended) ─► RegisterNode, ReportTasks ─► Welcome, Assignments ─► serve
//!            └─ the node's row is unchanged ─► Welcome, leases at once; ReportTasks ─► Assignments
//! serve: read ─ heartbeats ─► leases              until the worker, a newer session, the removal of the node or the
//!         └──── reports, inventory ─► propose ─► ack                                        loss of leadership ends it
//!        changed tasks ─► AssignmentChanges
//! ```
//! No message of a node's older session takes effect after a newer session has begun: the newer one waits for the older
//! one's end, and what the older one had proposed by then comes first in the log.

mod assignment_tracker;
mod endpoints;
mod images;
pub(crate) mod inventory;
pub(super) mod log_budget;
pub(super) mod pacer;
pub(crate) mod peer_discovery;
pub(crate) mod reports;
mod sites;
mod transfers;
mod tunnels;
mod volumes;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::TryFutureExt as _;
use goat_core::model::Inventory;
use goat_core::state::command::{Action, Outcome, TaskReport};
use goat_proto::v1::{self, manager_message, worker_message};
use tokio::sync::mpsc;
use tonic::Status;
use tracing::{info, warn};

use super::grpc::session_codec::FromWorker;
use super::leases::heartbeats::Heartbeat;
use super::registration::{self, Hello, refusal_status};
use super::session_handle::{Agent, PendingChanges, SessionEnd, SessionHandle, UntilEnd};
use super::{LeaderSessions, ToWorker, leases, limits};
use crate::problems::{Problems, WorkerProblems};
use crate::raft::overrides::confirm;
use assignment_tracker::AssignmentTracker;

use reports::ReportBatch;

/// Batches of reports that wait to be proposed. When the queue is full, no more messages are read, not even heartbeats.
/// Usually there are at most four.
const REPORT_QUEUE: usize = 8;
/// A session that replaces one without heartbeats waits this long before its admission. Each admission causes calls to the other
/// managers, which outlive a replaced session: a worker that kept opening sessions would fill slow links with them.
const REPLACEMENT_PAUSE: Duration = Duration::from_millis(100);

fn register_session(
    active: &LeaderSessions,
    agent: Agent,
    to_worker: ToWorker,
    assignments: ToWorker,
) -> (Arc<SessionHandle>, Arc<tokio::sync::Mutex<()>>) {
    let node = agent.node;
    let mut sessions = active.sessions.lock();
    sessions.last_number += 1;
    let entry = Arc::new(SessionHandle::new(sessions.last_number, agent, to_worker, assignments));
    if let Some(older) = sessions.by_node.insert(node, entry.clone()) {
        older.end.cancel();
    }
    (entry, sessions.session_locks.entry(node).or_default().clone())
}

fn remove_session(active: &LeaderSessions, entry: &SessionHandle) {
    let mut sessions = active.sessions.lock();
    if sessions.by_node.get(&entry.node).is_some_and(|now| now.number == entry.number) {
        sessions.by_node.remove(&entry.node);
        sessions.session_locks.remove(&entry.node);
    }
}

/// Runs a session until the worker closes it, a newer session replaces it, or this manager stops leading.
pub(super) async fn run(
    active: Arc<LeaderSessions>,
    problems: Arc<Problems>,
    hello: Box<Hello>,
    from_worker: FromWorker,
    (to_worker, assignments): (ToWorker, ToWorker),
) {
    let agent = Agent {
        node: hello.node,
        instance: hello.instance.clone(),
        address: hello.address.clone(),
        answers_image_queries: hello.answers_image_queries,
    };
    let is_hasty = active.session_of(agent.node).is_some_and(|older| *older.heartbeats.borrow() == 0);
    let (entry, session_lock) = register_session(&active, agent, to_worker, assignments);
    let name = hello.name.clone();
    let session = Session {
        active: &active,
        entry: &entry,
        problems: &problems.workers,
        has_warned: AtomicBool::new(false),
        is_chunked: hello.is_chunked,
        holds_tasks: hello.holds_tasks,
        inventory: inventory::LatestInventory::new(hello.inventory.clone()),
        volumes: Default::default(),
        images: Default::default(),
        transfers: Default::default(),
    };
    if is_hasty {
        entry.end.run_until_cancelled(tokio::time::sleep(REPLACEMENT_PAUSE)).await;
    }
    let end = tokio::select! {
        biased;
        () = entry.end.cancelled() => SessionEnd::Replaced,
        Err(end) = session.serve(hello, from_worker, session_lock) => end,
    };
    remove_session(&active, &entry);
    match end {
        SessionEnd::Refused(status) => {
            warn!(node_id = %entry.node, name, error = status.message(), "refused a worker");
            let _ = entry.to_worker.try_send(Err(status));
        }
        SessionEnd::Lost(problem) => info!(node_id = %entry.node, name, error = problem, "a worker's session ended"),
        SessionEnd::Replaced => {
            info!(node_id = %entry.node, name, "a worker's session was replaced by a newer one, or ended with its node")
        }
    }
}

pub(super) struct Session<'a> {
    pub(super) active: &'a Arc<LeaderSessions>,
    pub(super) entry: &'a Arc<SessionHandle>,
    problems: &'a WorkerProblems,
    /// Whether the log contains a warning about this session's reports.
    pub(super) has_warned: AtomicBool,
    /// Whether the worker supports full sets of assignments in several messages.
    is_chunked: bool,
    /// Whether the worker can prepare a task without starting it.
    holds_tasks: bool,
    inventory: inventory::LatestInventory,
    volumes: volumes::ReportedVolumes,
    images: images::HeldImages,
    transfers: transfers::Reports,
}

impl Session<'_> {
    async fn serve(
        &self,
        hello: Box<Hello>,
        from_worker: FromWorker,
        session_lock: Arc<tokio::sync::Mutex<()>>,
    ) -> UntilEnd {
        let _lock = session_lock.lock().await;
        let name = hello.name.clone();
        let Hello { has_endpoints, has_sites, has_transfers, .. } = *hello;
        let (recorded, unreported) = Box::pin(self.admit(*hello)).await?;
        info!(node_id = %self.entry.node, name, "a worker's session began");
        self.active.registrations.send_modify(|count| *count += 1);
        self.active.meters.sessions_begun.inc();
        let (batches, queued_batches) = mpsc::channel(REPORT_QUEUE);
        tokio::select! {
            end = self.read(from_worker, batches) => end,
            end = self.synchronize_tasks(unreported, queued_batches) => end,
            end = endpoints::send_endpoints(self, has_endpoints) => end,
            end = sites::send_sites(self, has_sites) => end,
            end = inventory::update_inventory(self, recorded) => end,
            end = volumes::update_volumes(self) => end,
            end = images::exchange_images(self) => end,
            end = transfers::exchange_transfers(self, has_transfers) => end,
            end = peer_discovery::send_peer_workers(self) => end,
            end = peer_discovery::send_manager_addresses(self) => end,
            end = peer_discovery::send_trust_digest(self) => end,
        }
    }

    /// Registers the worker if necessary, and welcomes it. Returns the inventory in the state, and the reports of the hello that
    /// have not been proposed.
    async fn admit(&self, hello: Hello) -> Result<(Inventory, Vec<TaskReport>), SessionEnd> {
        volumes::receive(self, hello.volumes.clone()).map_err(SessionEnd::Refused)?;
        self.announce_registration(hello.awaits_registration).await?;
        let admitted = match registration::find_registration(self.active, &hello).await? {
            Some(recorded) => (recorded, hello.tasks),
            None => {
                let inventory = hello.inventory.clone();
                self.register(hello).await?;
                (inventory, Vec::new())
            }
        };
        let policy = &self.active.policy;
        let welcome = v1::Welcome {
            cluster_id: self.active.group.cluster_id().to_string(),
            heartbeat_interval_ms: policy.heartbeat_ms as u32,
            lease_ttl_ms: policy.lease_ttl_ms as u32,
            lease_scale: self.active.lease_scale(),
            managers: self.active.group.member_addresses(),
            relayed_to: String::new(),
        };
        self.send(manager_message::Message::Welcome(welcome)).await?;
        Ok(admitted)
    }

    /// Proposes the reports of the hello, so that no task that has ended is assigned again. Then exchanges reports and
    /// assignments.
    async fn synchronize_tasks(&self, unreported: Vec<TaskReport>, batches: mpsc::Receiver<ReportBatch>) -> UntilEnd {
        Box::pin(reports::propose_reports(self, unreported, |counts| counts.rejected_count())).await?;
        tokio::select! {
            end = reports::propose_batches(self, batches) => end,
            end = self.send_assignments() => end,
        }
    }

    /// Confirms to the worker that it has found the leader, once a majority has confirmed that. Otherwise the worker
    /// tries another manager.
    async fn announce_registration(&self, is_awaited: bool) -> Result<(), SessionEnd> {
        // Thousands of workers do not each get a quorum check here. Grants have their own.
        let is_recent = self.active.group.staleness_ms().is_some_and(|age_ms| age_ms < self.active.policy.heartbeat_ms);
        if !is_recent || self.active.lease_scale() == 1 {
            confirm::confirm_leadership(&self.active.group).await?;
        }
        if is_awaited { self.send(manager_message::Message::Registering(v1::Registering {})).await } else { Ok(()) }
    }

    /// Not `async`, so that the future contains only the boxed message. A leader has up to 10,000 sessions.
    pub(super) fn send(&self, message: manager_message::Message) -> impl Future<Output = Result<(), SessionEnd>> {
        self.entry.to_worker.send(Ok(self.active.message(message))).map_err(|_| SessionEnd::closed())
    }

    /// Like [`Self::send`], for the large messages, which wait for all others.
    fn send_bulk(&self, message: manager_message::Message) -> impl Future<Output = Result<(), SessionEnd>> {
        self.entry.assignments.send(Ok(self.active.message(message))).map_err(|_| SessionEnd::closed())
    }

    async fn register(&self, hello: Hello) -> Result<(), SessionEnd> {
        let node = hello.node;
        let known_tasks = registration::known_tasks(&hello);
        let register = Action::RegisterNode {
            node,
            running: hello.running_tasks(),
            unverified: hello.unverified_tasks(),
            name: hello.name,
            address: hello.address,
            labels: hello.labels,
            inventory: limits::in_format(hello.inventory, self.active.group.view().directory().format()),
        };
        if let Outcome::Refused(refusal) = self.active.propose_until_decided(node, register).await?.outcome {
            leases::record_name_claim(self.active, node, &refusal);
            return Err(SessionEnd::Refused(refusal_status(&refusal)));
        }
        if !hello.tasks.is_empty() {
            // The worker cannot know which tasks the state has forgotten while it was away, so unknown tasks are not
            // counted here.
            reports::propose_reports(self, hello.tasks, |counts| counts.rejected_count()).await?;
        }
        // A restored cluster places tasks as soon as the last worker is reconciled.
        volumes::propose_news(self).await?;
        registration::reconcile_worker(self.active, node, known_tasks).await
    }

    /// Records a heartbeat. One that is dropped has the same effect as one lost on the network: the next one renews the
    /// lease.
    fn record_heartbeat(&self, heartbeat: v1::Heartbeat) {
        let v1::Heartbeat { sequence, stance, lease_sequence, blocked_tunnel, proxy } = heartbeat;
        if let Some(status) = proxy {
            sites::record_status(self, status);
        }
        if let Some(blocked) = blocked_tunnel {
            tunnels::record_blocked(self, blocked);
        }
        let entry = self.entry.clone();
        *entry.stance.lock() = stance;
        entry.heartbeats.send_modify(|count| *count += 1);
        // A heartbeat that still waits for its grant is superseded by the newer one.
        if self.active.heartbeats.put(Heartbeat { entry, sequence, lease_sequence }) {
            self.active.meters.heartbeats_dropped.inc();
        }
    }

    async fn read(&self, mut from_worker: FromWorker, batches: mpsc::Sender<ReportBatch>) -> UntilEnd {
        loop {
            let message = match from_worker.message().await {
                Ok(Some(message)) => message.message,
                Ok(None) => return Err(SessionEnd::closed()),
                Err(status) => return Err(SessionEnd::Lost(status.message().to_owned())),
            };
            // A message that only newer workers send is ignored.
            let Some(message) = message else { continue };
            let Some(batch) = self.handle_message(message).map_err(SessionEnd::Refused)? else { continue };
            batches.send(batch).await.map_err(|_| SessionEnd::Lost("reports are no longer accepted".into()))?;
        }
    }

    /// Returns the reports in a message. Any other message takes effect immediately.
    fn handle_message(&self, message: worker_message::Message) -> Result<Option<ReportBatch>, Status> {
        limits::check_message(&message)?;
        match message {
            worker_message::Message::Heartbeat(heartbeat) => self.record_heartbeat(heartbeat),
            worker_message::Message::Ping(ping) => {
                // A full queue has other messages that end the silence.
                let _ = self.entry.to_worker.try_send(Ok(self.active.message(manager_message::Message::Pong(ping))));
            }
            worker_message::Message::Reports(batch) => return ReportBatch::read(batch).map(Some),
            worker_message::Message::Inventory(wire) => self.inventory.set(limits::inventory(wire)?),
            worker_message::Message::DiskFreeBytes(bytes) => self.inventory.set_free_disk(bytes),
            worker_message::Message::Volumes(report) => volumes::receive(self, report)?,
            worker_message::Message::Transfers(reports) => transfers::receive(self, reports)?,
            worker_message::Message::HeldImages(report) => self.images.set(report),
            worker_message::Message::Image(answer) => self.active.image_queries.answer(self.entry.node, answer),
            worker_message::Message::Hello(_) => {
                return Err(Status::invalid_argument("a session has only one hello"));
            }
        }
        Ok(None)
    }

    /// Sends the full set of assignments, then the changes.
    async fn send_assignments(&self) -> UntilEnd {
        let mut tracker = AssignmentTracker::new(self.entry.node, self.is_chunked);
        self.entry.mark_all_changed();
        loop {
            self.entry.has_changes.notified().await;
            self.active.assignment_pacer.wait().await;
            let PendingChanges { tasks, all } = std::mem::take(&mut *self.entry.pending.lock());
            let mut batch = {
                let state = self.active.group.view().read();
                let trace_links = self.active.group.view().trace_links();
                if all { tracker.full(&state, trace_links) } else { tracker.changes(&state, tasks, trace_links) }
            };
            if !self.holds_tasks {
                let prepared = batch.withhold_held_tasks(self.active.group.view().now_ms());
                Box::pin(reports::propose_reports(self, prepared, |_| 0)).await?;
            }
            loop {
                let sending = match tracker.next_message(&mut batch) {
                    Ok(Some(message)) => self.send_bulk(message),
                    Ok(None) => break,
                    Err(error) => return Err(SessionEnd::Refused(Status::resource_exhausted(error.to_string()))),
                };
                sending.await?;
            }
        }
    }
}
