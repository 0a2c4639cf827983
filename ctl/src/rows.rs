//! The JSON output for scripts. Field names are stable: new ones are added, existing ones are never renamed or removed.
//!
//! Missing values are null, never an empty string. Times are RFC 3339 in UTC.

mod job;
mod service;
mod task;

use std::collections::BTreeMap;

use goat_core::model::{Inventory, ServiceSpec};
use goat_proto::v1;
use serde::Serialize;

use crate::exit::Failure;
use crate::output::rfc3339;

pub use job::{JobRow, RunRow};
pub use service::{RevisionRow, ServicePage, ServiceRow, is_job, name_of, stack_of};
pub use task::{TaskPage, TaskRow};

/// An item of `node ls`.
#[derive(Debug, Serialize)]
pub struct NodeRow {
    pub id: String,
    pub name: String,
    pub state: String,
    pub availability: String,
    /// Deadline of a graceful drain; remaining tasks are stopped then.
    pub drain_until: Option<String>,
    pub address: String,
    pub labels: BTreeMap<String, String>,
    pub tasks: u32,
    /// Maximum number of tasks at the same time.
    pub max_tasks: u32,
    /// Current problems, as in `disk-pressure`.
    pub problems: Vec<String>,
}

impl From<&v1::Node> for NodeRow {
    fn from(node: &v1::Node) -> Self {
        Self {
            id: node.id.clone(),
            name: node.name.clone(),
            state: node.state.clone(),
            availability: node.availability.clone(),
            drain_until: node.drain_until_ms.and_then(rfc3339),
            address: node.address.clone(),
            labels: node.labels.clone().into_iter().collect(),
            tasks: node.tasks,
            max_tasks: Inventory::from(node.inventory.clone().unwrap_or_default()).task_limit(),
            problems: node.inventory.as_ref().map(|inventory| inventory.conditions.clone()).unwrap_or_default(),
        }
    }
}

/// An item of `manager ls` and `operator raft list-peers`.
#[derive(Debug, Serialize)]
pub struct PeerRow {
    pub id: u64,
    pub name: String,
    pub address: String,
    pub role: String,
    /// Desired role.
    pub standing: String,
    pub reachable: bool,
    pub term: Option<u64>,
    pub last_log_index: Option<u64>,
    pub applied_index: Option<u64>,
    pub version: Option<String>,
    /// The newest data format that it can read.
    pub format: Option<u32>,
    /// Recent average round trip of a heartbeat from the leader (us).
    pub round_trip_us: Option<u64>,
    /// Recent average time until a log write is durable (us).
    pub fsync_us: Option<u64>,
    /// Silence of the leader after which it counts as lost (ms).
    pub silence_limit_ms: Option<u64>,
    /// Timeout of the leader's appends to it (ms).
    pub append_timeout_ms: Option<u64>,
    /// Why it answers but does not take part in the cluster.
    pub problem: Option<String>,
}

impl From<&v1::Peer> for PeerRow {
    fn from(peer: &v1::Peer) -> Self {
        Self {
            id: peer.id,
            name: peer.name.clone(),
            address: peer.address.clone(),
            role: peer.role.clone(),
            standing: peer.standing.clone(),
            reachable: peer.reachable,
            term: peer.reachable.then_some(peer.term),
            last_log_index: peer.reachable.then_some(peer.last_log_index),
            applied_index: peer.reachable.then_some(peer.applied_index),
            version: peer.reachable.then(|| peer.version.clone()),
            format: peer.reachable.then_some(peer.format),
            round_trip_us: (peer.round_trip_us > 0).then_some(peer.round_trip_us),
            fsync_us: (peer.fsync_us > 0).then_some(peer.fsync_us),
            silence_limit_ms: (peer.silence_limit_ms > 0).then_some(peer.silence_limit_ms),
            append_timeout_ms: (peer.append_timeout_ms > 0).then_some(peer.append_timeout_ms),
            problem: (!peer.problem.is_empty()).then(|| peer.problem.clone()),
        }
    }
}

/// The output of `status`.
#[derive(Debug, Serialize)]
pub struct StatusRow {
    pub cluster_id: String,
    pub leader: Option<String>,
    pub term: u64,
    pub managers: ManagersRow,
    pub nodes: BTreeMap<String, u32>,
    pub services: u32,
    pub tasks: BTreeMap<String, u32>,
    /// Version of the manager that answered.
    pub version: String,
    /// Data format in use.
    pub format: u32,
    pub warnings: Vec<String>,
    /// The summary of `what-if`; `None` if no manager has given one.
    pub what_if: Option<String>,
}

#[derive(Debug, Serialize)]
pub struct ManagersRow {
    pub total: u32,
    pub reachable: u32,
}

impl From<&v1::Status> for StatusRow {
    fn from(status: &v1::Status) -> Self {
        let managers = status.managers.unwrap_or_default();
        Self {
            cluster_id: status.cluster_id.clone(),
            leader: non_empty(&status.leader),
            term: status.term,
            managers: ManagersRow { total: managers.total, reachable: managers.reachable },
            nodes: status.nodes.clone().into_iter().collect(),
            services: status.services,
            tasks: status.tasks.clone().into_iter().collect(),
            version: status.version.clone(),
            format: status.format,
            warnings: status.warnings.clone(),
            what_if: None,
        }
    }
}

/// An event of `events`.
#[derive(Debug, Serialize)]
pub struct EventRow<'a> {
    pub index: u64,
    pub at: Option<String>,
    pub kind: &'a str,
    pub id: &'a str,
    pub name: &'a str,
    pub node: Option<&'a str>,
    pub from: Option<&'a str>,
    pub to: Option<&'a str>,
    pub cause: Option<&'a str>,
    pub detail: Option<&'a str>,
}

impl<'a> From<&'a v1::Event> for EventRow<'a> {
    fn from(event: &'a v1::Event) -> Self {
        let some = |text: &'a str| Some(text).filter(|text| !text.is_empty());
        Self {
            index: event.index,
            at: rfc3339(event.at_ms),
            kind: &event.kind,
            id: &event.id,
            name: &event.name,
            node: some(&event.node),
            from: some(&event.from),
            to: some(&event.to),
            cause: some(&event.cause),
            detail: some(&event.detail),
        }
    }
}

/// The output of `node inspect`: the list item and all details.
#[derive(Debug, Serialize)]
pub struct NodePage {
    #[serde(flatten)]
    pub row: NodeRow,
    pub inventory: goat_core::model::Inventory,
    pub reserved: goat_core::model::Resources,
    pub registered_at: Option<String>,
    pub state_since: Option<String>,
    pub version: u64,
}

impl From<&v1::Node> for NodePage {
    fn from(node: &v1::Node) -> Self {
        Self {
            row: node.into(),
            inventory: node.inventory.clone().unwrap_or_default().into(),
            reserved: node.reserved.unwrap_or_default().into(),
            registered_at: rfc3339(node.registered_at_ms),
            state_since: rfc3339(node.state_since_ms),
            version: node.version,
        }
    }
}

/// Converts a spec from a manager. Fails if the manager is newer and uses values that this version does not know.
pub fn spec_of(spec: Option<&v1::ServiceSpec>) -> Result<ServiceSpec, Failure> {
    spec.cloned().unwrap_or_default().try_into().map_err(|error: goat_proto::convert::Error| {
        Failure::failed(format!("cannot read the manager's answer: {error}"))
            .with_hint("this goatctl is probably older than the manager: use the same version")
    })
}

/// Returns `None` for an empty text, which is null in JSON.
pub fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}
