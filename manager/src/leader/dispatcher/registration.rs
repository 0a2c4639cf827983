//! Parses a worker's first message and decides whether to accept the worker.
//!
//! Reports the tasks of a worker to the state, in a cluster that was restored from a snapshot
//! (`goat_core::state::PendingRestore`). [`super::leases`] finishes the restore once all workers have reported.

pub(super) mod agent_address;
pub(super) mod duplicate_agent;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;

use goat_core::model::{
    ClusterId, Inventory, Node, NodeId, NodeState, OPERATOR_LABEL_PREFIX, TaskId, TaskState, Version,
};
use goat_core::state::command::{Action, KnownTask, Refusal, TaskOrigin, TaskReport};
use goat_proto::{convert, v1};
use goat_tls::{Caller, Role};
use tonic::Status;
use tracing::info;

use super::session_handle::SessionEnd;
use super::{LeaderSessions, limits};
use crate::raft::reads;

/// With up to this many tasks their containers' ids fit into the command; with more they are left out, and come with
/// the next reports.
const MAX_WITH_CONTAINERS: usize = 1_500;

/// A worker's first message, validated.
#[derive(Debug)]
pub(super) struct Hello {
    pub node: NodeId,
    cluster: Option<ClusterId>,
    term: u64,
    /// The term of a session that the worker still has.
    session_term: Option<u64>,
    pub name: String,
    pub address: String,
    /// Identifies the agent's process; empty from an earlier version.
    pub instance: String,
    /// Whether the agent's data directory may be a copy. `false` from an earlier version.
    pub may_be_copy: bool,
    pub labels: BTreeMap<String, String>,
    pub inventory: Inventory,
    /// IP address that the session comes from, if it is known.
    pub source_ip: Option<IpAddr>,
    pub tasks: Vec<TaskReport>,
    pub origins: HashMap<TaskId, TaskOrigin>,
    stopping: HashSet<TaskId>,
    unverified: HashSet<TaskId>,
    /// Whether the worker understands the message that its registration is in progress.
    pub awaits_registration: bool,
    /// Whether the worker supports full sets of assignments in several messages.
    pub is_chunked: bool,
    pub answers_image_queries: bool,
    pub holds_tasks: bool,
    /// Whether the worker has an endpoint table from an earlier session.
    pub has_endpoints: bool,
    /// The same for a site table.
    pub has_sites: bool,
    /// Whether the worker may have orders of transfers.
    pub has_transfers: bool,
    pub volumes: v1::VolumeReport,
}

fn origin(wire: &v1::TaskOrigin) -> Result<(TaskId, TaskOrigin), Status> {
    let service = convert::parse("service_id", &wire.service_id)?;
    let v1::TaskOrigin { slot, attempt, spec_version, fencing_token, .. } = *wire;
    let origin = TaskOrigin {
        service,
        slot,
        attempt,
        spec_version: Version(spec_version),
        fencing_token: Version(fencing_token),
    };
    Ok((convert::parse("task_id", &wire.task_id)?, origin))
}

impl Hello {
    pub(super) fn read(wire: v1::Hello) -> Result<Self, Status> {
        let cluster = match wire.cluster_id.as_str() {
            "" => None,
            text => Some(convert::parse("cluster_id", text)?),
        };
        Ok(Self {
            node: convert::parse("node_id", &wire.node_id)?,
            has_endpoints: wire.has_endpoints,
            has_sites: wire.has_sites,
            has_transfers: wire.has_transfers,
            volumes: wire.volumes.unwrap_or_default(),
            awaits_registration: wire.awaits_registration,
            cluster,
            term: wire.term,
            session_term: (wire.session_term > 0).then_some(wire.session_term),
            name: wire.name,
            address: wire.address,
            instance: wire.instance_id,
            may_be_copy: wire.may_be_copy,
            labels: wire.labels.into_iter().collect(),
            inventory: limits::inventory(wire.inventory.unwrap_or_default())?,
            source_ip: wire.source_ip.parse().ok(),
            is_chunked: wire.chunked_assignments,
            answers_image_queries: wire.answers_image_queries,
            holds_tasks: wire.holds_tasks,
            tasks: wire.tasks.into_iter().map(TaskReport::try_from).collect::<Result<_, _>>()?,
            origins: wire.origins.iter().map(origin).collect::<Result<_, _>>()?,
            stopping: wire.stopping.iter().map(|id| convert::parse("stopping", id)).collect::<Result<_, _>>()?,
            unverified: wire.unverified.iter().map(|id| convert::parse("unverified", id)).collect::<Result<_, _>>()?,
        })
    }

    /// The tasks that run and are not being stopped.
    pub(super) fn running_tasks(&self) -> Vec<TaskId> {
        let runs = |report: &&TaskReport| report.state == TaskState::Running && !self.stopping.contains(&report.task);
        self.tasks.iter().filter(runs).map(|report| report.task).collect()
    }

    /// The tasks that ran when the worker last saw them, and that it cannot see now.
    pub(super) fn unverified_tasks(&self) -> Vec<TaskId> {
        let may_run =
            |report: &&TaskReport| report.state == TaskState::Running && self.unverified.contains(&report.task);
        self.tasks.iter().filter(may_run).map(|report| report.task).collect()
    }
}

/// Refuses a worker whose certificate names another node. Managers may relay the hello of any worker.
pub(super) fn check_certificate(caller: Option<&Caller>, hello: &v1::Hello) -> Result<(), Status> {
    match caller.and_then(|caller| caller.subject.as_ref()) {
        Some(subject) if subject.role == Role::Worker && subject.id != hello.node_id => {
            Err(Status::permission_denied(format!(
                "node {} uses the certificate of node {}: this data directory is a mix of two",
                hello.node_id, subject.id
            )))
        }
        _ => Ok(()),
    }
}

/// Refuses a worker of another cluster, and one that has followed a newer leader or only looks for one.
pub(super) fn admit(active: &LeaderSessions, hello: &Hello) -> Result<(), Status> {
    let own = active.group.view().read().cluster_id();
    let own = own.ok_or_else(|| Status::unavailable("the cluster has no id yet"))?;
    match hello.cluster {
        Some(other) if other != own => Err(Status::failed_precondition(format!(
            "this worker belongs to cluster {other}, and this is cluster {own}: give the worker the managers of its \
             own cluster, or another data_dir to join this one"
        ))),
        _ if hello.term > active.term => Err(Status::unavailable("a newer leader was elected")),
        _ if hello.session_term == Some(active.term) => {
            Err(Status::unavailable("the worker has a session with this leader"))
        }
        _ => Ok(()),
    }
}

/// Returns the node's recorded inventory if a registration would change nothing else that matters, as for most workers after
/// a failover. Their sessions begin without a commit.
pub(super) async fn find_registration(active: &LeaderSessions, hello: &Hello) -> Result<Option<Inventory>, SessionEnd> {
    // Proposals of an earlier session with this leader may still change the row.
    if !active.sessions.lock().seen.insert(hello.node) {
        return Ok(None);
    }
    active.has_caught_up.get_or_try_init(|| reads::linearize(&active.group)).await?;
    let state = active.group.view().read();
    let is_unchanged = |node: &&Node| {
        let declared = node.labels.iter().filter(|(key, _)| !key.starts_with(OPERATOR_LABEL_PREFIX));
        let inventory = Inventory { images: hello.inventory.images.clone(), ..node.inventory.clone() };
        (node.state, &node.name, &node.address) == (NodeState::Ready, &hello.name, &hello.address)
            && declared.eq(&hello.labels)
            && inventory.differs_only_in_free_disk(&hello.inventory)
    };
    let may_resume = state.pending_restore().is_none() && !state.is_revoked(hello.node);
    Ok(state.node(hello.node).filter(is_unchanged).filter(|_| may_resume).map(|node| node.inventory.clone()))
}

/// Proposes the worker's tasks if the state was restored and cannot know them.
pub(super) async fn reconcile_worker(
    active: &LeaderSessions,
    node: NodeId,
    known_tasks: Vec<KnownTask>,
) -> Result<(), SessionEnd> {
    if active.group.view().read().pending_restore().is_none() {
        return Ok(());
    }
    let tasks = known_tasks.len();
    active.propose_until_decided(node, Action::ReconcileWorker { node, known: known_tasks }).await?;
    info!(node_id = %node, tasks, "reconciled a worker's tasks with the restored state");
    Ok(())
}

/// The status for a worker whose registration was refused.
pub(super) fn refusal_status(refusal: &Refusal) -> Status {
    match refusal {
        Refusal::NodeNameTaken { .. } => Status::already_exists(refusal.to_string()),
        Refusal::Invalid { .. } => Status::invalid_argument(refusal.to_string()),
        _ => Status::failed_precondition(refusal.to_string()),
    }
}

/// The tasks in a hello that have not ended, with their origins. Ended tasks are reported before, so that the state
/// does not take them for running.
pub(super) fn known_tasks(hello: &Hello) -> Vec<KnownTask> {
    let live = || hello.tasks.iter().filter(|report| !report.state.is_terminal());
    let has_containers = live().count() <= MAX_WITH_CONTAINERS;
    let known_tasks = live().map(|report| KnownTask {
        task: report.task,
        origin: hello.origins.get(&report.task).copied(),
        state: report.state,
        container_id: report.container_id.clone().filter(|_| has_containers),
        at_ms: report.at_ms,
    });
    known_tasks.collect()
}
