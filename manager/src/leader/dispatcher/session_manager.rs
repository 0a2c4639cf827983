//! Access to the leader's sessions for the gRPC services.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use goat_core::lease::LeasePolicy;
use goat_core::model::{Node, NodeId, NodeState, Version};
use goat_proto::v1::{self, manager_message};
use goat_system::task_set::TaskSet;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{OnceCell, watch};
use tonic::Status;

use super::image_queries::{self, ImageQueries};
use super::leases::heartbeats::PendingHeartbeats;
use super::leases::proposal_queue::{self, ProposalQueue};
use super::leases::{self, indirect_probe};
use super::session::log_budget::LogBudgets;
use super::session::pacer::Pacer;
use super::{LeaderSessions, LogChunks, logs, router, sites};
use crate::duty::Duty;
use crate::leader::meters::LeaderMeters;
use crate::raft::Group;
use crate::rpc::quota::Permit;

/// Gives the gRPC services access to the leader's sessions, if this manager leads. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct SessionManager {
    active: Arc<RwLock<Option<Arc<LeaderSessions>>>>,
    meters: Arc<LeaderMeters>,
}

impl SessionManager {
    /// Accepts sessions, as the leader of `term`. Its background tasks belong to `duties`.
    pub fn activate(&self, group: Group, term: u64, policy: LeasePolicy, duties: &TaskSet) {
        let active = Arc::new(LeaderSessions {
            group,
            term,
            policy,
            sessions: Mutex::default(),
            has_caught_up: OnceCell::new(),
            managers_changed: watch::Sender::default(),
            security_changed: watch::Sender::default(),
            images_changed: watch::Sender::default(),
            sites: watch::Sender::default(),
            registrations: watch::Sender::new(0),
            heartbeats: PendingHeartbeats::default(),
            log_budgets: LogBudgets::default(),
            assignment_pacer: Pacer::default(),
            endpoint_pacer: Pacer::default(),
            report_pacer: Pacer::default(),
            proposals: ProposalQueue::default(),
            lease_queries: Mutex::default(),
            name_claims: Mutex::default(),
            logs: logs::Broker::default(),
            image_queries: ImageQueries::default(),
            tasks: duties.child("sessions"),
            meters: self.meters.clone(),
        });
        let ((prober, probes), (result_sender, results)) = (indirect_probe::channel(), proposal_queue::channel());
        duties.spawn_duty(Duty::IndirectProbe, indirect_probe::run(active.clone(), prober));
        duties.spawn_duty(Duty::ProposalQueue, proposal_queue::run(active.clone(), result_sender));
        duties.spawn_duty(Duty::Leases, leases::run(active.clone(), probes, results));
        duties.spawn_duty(Duty::Router, router::run(active.clone()));
        duties.spawn("sites", sites::run(active.clone()));
        *self.active.write() = Some(active);
    }

    /// Accepts no more sessions and ends the present ones; their workers get the new leader's address.
    pub async fn deactivate(&self, grace: Duration) {
        let active = self.active.write().take();
        if let Some(active) = active {
            active.tasks.stop(grace).await;
        }
    }

    /// The metrics of the leader's duties.
    pub fn meters(&self) -> &Arc<LeaderMeters> {
        &self.meters
    }

    /// Number of workers that have a session with this manager as leader.
    pub fn sessions(&self) -> usize {
        self.active().map_or(0, |active| active.sessions.lock().by_node.len())
    }

    pub(super) fn active(&self) -> Option<Arc<LeaderSessions>> {
        self.active.read().clone()
    }

    fn leading(&self) -> Result<Arc<LeaderSessions>, Status> {
        self.active().ok_or_else(|| Status::unavailable("this manager does not lead any more"))
    }

    /// Reserves one of the streams that a worker may have open; this manager must lead.
    pub fn reserve_stream(&self, node: NodeId) -> Result<Permit, Status> {
        logs::reserve_stream(&*self.leading()?, node)
    }

    /// Sends a request to a worker over its session; this manager must lead.
    pub async fn send(&self, node: NodeId, message: manager_message::Message) -> Result<(), Status> {
        let active = self.leading()?;
        let session = active.wait_for_session(node).await;
        let session = session.ok_or_else(|| Status::unavailable("the task's worker is not connected to the leader"))?;
        let sent = session.to_worker.send(Ok(active.message(message))).await;
        sent.map_err(|_| Status::unavailable("the task's worker has disconnected"))
    }

    /// A task's output from its worker; this manager must lead.
    pub async fn logs(&self, node: NodeId, wanted: v1::LogsWanted) -> Result<LogChunks, Status> {
        logs::open_logs(&*self.leading()?, node, wanted).await
    }

    /// Returns the digest that the tag of an image has in its registry; this manager must lead.
    pub async fn resolve_image(
        &self,
        image: &str,
        login: Option<v1::RegistryLogin>,
    ) -> Result<v1::ResolveImageReply, Status> {
        image_queries::resolve_image(&*self.leading()?, image, login).await
    }

    /// Asks a registry whether it accepts a login; this manager must lead.
    pub async fn check_login(&self, request: v1::CheckLoginRequest) -> Result<v1::CheckLoginReply, Status> {
        image_queries::check_login(&*self.leading()?, request).await
    }

    /// Whether all ready nodes that serve routes have the site table of this version, or a later one.
    pub fn serves_sites(&self, version: Version) -> bool {
        let Some(active) = self.active() else { return false };
        let is_serving = |node: &&Node| node.state == NodeState::Ready && node.serves_routes();
        let nodes: Vec<_> = active.group.view().read().nodes().filter(is_serving).map(|node| node.id).collect();
        let served = |node| active.session_of(node).map(|entry| entry.served_sites_version.load(Ordering::Relaxed));
        !nodes.is_empty() && nodes.into_iter().all(|node| served(node) >= Some(version.0))
    }

    /// The trust digest that each worker last reported; empty if this manager does not lead.
    pub fn trust_digests(&self) -> HashMap<NodeId, String> {
        let Some(active) = self.active() else { return HashMap::new() };
        active.sessions().into_iter().map(|entry| (entry.node, entry.stance.lock().clone())).collect()
    }
}
