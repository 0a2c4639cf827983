//! The replicated record of a worker. Heartbeats and leases are not replicated: the leader keeps them in memory.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::{Driver, NodeId, Resources, ServiceSpec};
use crate::codec::{SECOND_RELEASE_FORMAT, is_default};
use crate::model::Version;
use crate::named_enum;

/// Prefix of the label keys that only an operator can set. A worker cannot declare such labels.
pub const OPERATOR_LABEL_PREFIX: &str = "operator/";
/// The label with the name of the manager on whose machine a worker runs. Only an operator can give a worker this role.
pub const MANAGER_LABEL: &str = "operator/goat.manager";
/// The label with the subjects in which `goat-worker check` found a problem at the agent's start, separated by commas.
pub const FINDINGS_LABEL: &str = "node.findings";
/// The label with the newest [format](crate::codec) whose specs the node's agent can run. Agents before format 13 lack it.
pub const FORMAT_LABEL: &str = "node.format";
/// The label with the node's processor architecture, as images name it.
pub const ARCHITECTURE_LABEL: &str = "node.platform.arch";
/// Condition of a node whose Docker daemon does not answer. The process driver needs no daemon.
pub const RUNTIME_DOWN: &str = "runtime-down";
/// Condition of a node with too little free space: it gets no new tasks.
pub const DISK_PRESSURE: &str = "disk-pressure";
/// Condition of a node without a watchdog. It cannot start leased tasks.
pub const WATCHDOG_DOWN: &str = "watchdog-down";
/// Condition of a node that cannot set up one of its networks. It cannot start tasks that use networks.
pub const NETWORK_UNAVAILABLE: &str = "network-unavailable";
/// Maximum number of operator labels on one node.
pub const MAX_OPERATOR_LABELS: usize = 32;
/// Maximum length of an operator label's key, and of its value.
pub const MAX_OPERATOR_LABEL_BYTES: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    /// Unique in the cluster.
    pub name: String,
    /// Host name or IP address at which the published ports of the node's tasks are reachable.
    pub address: String,
    pub labels: BTreeMap<String, String>,
    pub state: NodeState,
    pub availability: Availability,
    /// Deadline of a graceful drain: tasks that are still on the node then are stopped (Unix ms, by the replicated
    /// clock).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain_until_ms: Option<u64>,
    pub inventory: Inventory,
    pub registered_at_ms: u64,
    /// When `state` last changed (Unix ms).
    pub state_since_ms: u64,
    /// When the node's unleased tasks became `lost` before the node was down (Unix ms). `None` once it has registered again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub given_up_at_ms: Option<u64>,
    /// The version at which the node was last reconciled with a restored state; 0 if never.
    #[serde(rename = "stocked", default, skip_serializing_if = "is_default")]
    pub reconciled_version: Version,
    /// Identifies the node's slot in global services. Counts the nodes of the cluster from 1, removed ones included. 0
    /// under the first format.
    #[serde(default, skip_serializing_if = "is_default")]
    pub number: u32,
    /// The version of the last change.
    pub version: Version,
}

/// Maximum number of units of one kind on a node.
pub const MAX_UNITS: u32 = 64;

/// One unit of a generic resource, such as a GPU. At most one task of its node holds it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ResourceUnit {
    pub kind: String,
    pub id: String,
}

impl Node {
    /// Since when tasks of the node are `lost` (Unix ms), if it has to register again so that they can be readopted.
    pub fn lost_since_ms(&self) -> Option<u64> {
        self.given_up_at_ms.or((self.state == NodeState::Down).then_some(self.state_since_ms))
    }

    /// Whether the agent stores pushed images, and runs all specs of this version.
    pub fn has_current_agent(&self) -> bool {
        self.labels.contains_key(FORMAT_LABEL)
    }

    /// Whether the agent does all that a format asks of workers.
    pub fn has_agent_of(&self, format: u8) -> bool {
        self.labels.get(FORMAT_LABEL).and_then(|text| text.parse::<u8>().ok()).is_some_and(|own| own >= format)
    }

    /// Whether the node can run an image of this architecture. In doubt it can.
    pub fn runs_architecture(&self, architecture: &str) -> bool {
        architecture.is_empty() || self.labels.get(ARCHITECTURE_LABEL).is_none_or(|own| own == architecture)
    }

    /// Returns the node's units of a kind. The label `resources.KIND` has their number, or their ids separated by blanks.
    pub fn units(&self, kind: &str) -> BTreeSet<ResourceUnit> {
        let label =
            [OPERATOR_LABEL_PREFIX, ""].iter().find_map(|prefix| self.labels.get(&format!("{prefix}resources.{kind}")));
        let (label, unit) = (label.map_or("", String::as_str), |id| ResourceUnit { kind: kind.to_owned(), id });
        match label.parse::<u32>() {
            Ok(count) => (0..count.min(MAX_UNITS)).map(|id| unit(id.to_string())).collect(),
            Err(_) => label.split_whitespace().take(MAX_UNITS as usize).map(|id| unit(id.to_owned())).collect(),
        }
    }

    /// Returns the value of a label, or of an attribute that every node has: `node.id`, `node.name` or `node.role`.
    pub fn attribute(&self, name: &str) -> Option<Cow<'_, str>> {
        attribute(&self.id, &self.name, |label| self.labels.get(label), name)
    }
}

/// [`Node::attribute`] for a node in any form.
pub fn attribute<'a>(
    id: &impl ToString,
    node_name: &'a str,
    label: impl Fn(&str) -> Option<&'a String>,
    name: &str,
) -> Option<Cow<'a, str>> {
    match name {
        "node.id" => Some(Cow::Owned(id.to_string())),
        "node.name" => Some(Cow::Borrowed(node_name)),
        "node.role" => Some(if label(MANAGER_LABEL).is_some() { "manager" } else { "worker" }.into()),
        key => label(key).map(|value| Cow::Borrowed(value.as_str())),
    }
}

named_enum! {
    /// The state of a worker as managers see it.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum NodeState {
        Ready = "ready",
        /// Heartbeats are missing. No new task is placed on the node, and none is moved away yet.
        Disconnected = "disconnected",
        /// The node is fenced. Its tasks are lost and will be replaced.
        Down = "down",
    }
}

named_enum! {
    /// The availability that an operator has set for a node.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum Availability {
        #[default]
        Active = "active",
        /// The node keeps its tasks and gets no new ones.
        Pause = "pause",
        /// The node runs no tasks: they are moved elsewhere, immediately or until a deadline.
        Drain = "drain",
    }
}

/// A worker's description of its machine. Only what scheduling needs is replicated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The machine's resources, less what is reserved for the system.
    pub total: Resources,
    pub drivers: BTreeSet<Driver>,
    pub images: Vec<ImageInfo>,
    /// Free bytes on the file system of the runtime's root, to the nearest 64 MiB.
    pub disk_free_bytes: u64,
    pub agent_version: String,
    /// Problems of the node, such as `runtime-down` and `disk-pressure`. [`Inventory::can_start`] has their effect.
    pub conditions: BTreeSet<String>,
    /// `HOST:PORT` at which the agent answers pings; empty if it does not.
    pub agent_address: String,
    /// The configured maximum number of tasks; 0 if the worker reports none. The scheduler uses
    /// [`Inventory::task_limit`].
    #[serde(skip_serializing_if = "is_default")]
    pub max_tasks: u32,
}

/// Default number of tasks for each CPU that a node offers. Kubernetes and Docker put about 110 tasks on a node.
const TASKS_PER_CPU: u64 = 125;
/// Memory for each task in the default limit. No container runs with less.
const MEMORY_PER_TASK_BYTES: u64 = 16 << 20;
/// Lower bound of the default limit, however small the node is.
const MIN_DEFAULT_TASKS: u32 = 16;
/// Upper bound of a node's task limit. Everything that such a node reports about its tasks fits into commands.
pub const MAX_NODE_TASKS: u32 = 5_000;

/// Returns the task limit of a node that offers `total` and whose worker configures none: 125 tasks for each CPU or one
/// for each 16 MiB of memory, whichever is less, between 16 and [`MAX_NODE_TASKS`].
pub fn default_task_limit(total: Resources) -> u32 {
    let by_cpu = total.cpu_millis.saturating_mul(TASKS_PER_CPU) / 1_000;
    let by_memory = total.memory_bytes / MEMORY_PER_TASK_BYTES;
    let limit = by_cpu.min(by_memory).clamp(MIN_DEFAULT_TASKS.into(), MAX_NODE_TASKS.into());
    u32::try_from(limit).expect("the limit was clamped to MAX_NODE_TASKS")
}

/// Whether a condition of a node keeps tasks with this spec from starting.
fn excludes(condition: &str, spec: &ServiceSpec) -> bool {
    match condition {
        RUNTIME_DOWN => spec.driver == Driver::Docker,
        WATCHDOG_DOWN => spec.on_disconnect().is_leased(),
        NETWORK_UNAVAILABLE => spec.uses_cluster_networks(),
        _ => true,
    }
}

impl Inventory {
    /// Whether the node's conditions allow new tasks with this spec. Under the first format, every condition
    /// excludes all tasks.
    pub fn can_start(&self, spec: &ServiceSpec, format: u8) -> bool {
        let excludes = |condition: &String| excludes(condition, spec);
        if format < SECOND_RELEASE_FORMAT { self.conditions.is_empty() } else { !self.conditions.iter().any(excludes) }
    }

    /// Like [`Self::can_start`], for a task that replaces one of this node, and so needs no further space.
    pub fn can_resume(&self, spec: &ServiceSpec) -> bool {
        self.conditions.iter().all(|condition| condition == DISK_PRESSURE || !excludes(condition, spec))
    }

    /// Whether the node is known to have the image. The list has room for only some: those in use, then the largest.
    pub fn lists_image_of(&self, spec: &ServiceSpec) -> bool {
        let reference = super::image::listed_reference(&spec.image_reference());
        self.images.iter().any(|image| image.reference == reference)
    }

    /// Whether both inventories are equal except for the free disk space.
    pub fn differs_only_in_free_disk(&self, other: &Self) -> bool {
        Self { disk_free_bytes: other.disk_free_bytes, ..self.clone() } == *other
    }

    /// Returns the maximum number of tasks that the scheduler places on the node.
    pub fn task_limit(&self) -> u32 {
        match self.max_tasks {
            0 => default_task_limit(self.total),
            max_tasks => max_tasks.min(MAX_NODE_TASKS),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageInfo {
    /// A reference of the image on the node, tag included.
    pub reference: String,
    pub size_bytes: u64,
    /// The paths at which the image declares a volume.
    #[serde(default, skip_serializing_if = "is_default")]
    pub volumes: Vec<String>,
}

/// Whether the address is a loopback address, which only processes on the same machine can reach.
pub fn is_loopback(address: &str) -> bool {
    if let Ok(address) = address.parse::<SocketAddr>() {
        return address.ip().is_loopback();
    }
    let host = match address.parse::<IpAddr>() {
        Ok(ip) => return ip.is_loopback(),
        Err(_) => address.rsplit_once(':').map_or(address, |(host, _)| host),
    };
    host.eq_ignore_ascii_case("localhost")
}

/// Whether other machines cannot reach a worker's published ports: its address is a loopback address, although a manager
/// has an address on another machine.
pub fn is_unreachable(worker: &str, managers: &[String]) -> bool {
    is_loopback(worker) && managers.iter().any(|manager| !is_loopback(manager))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_addresses_are_recognized_in_every_form() {
        for address in ["127.0.0.1", "127.9.0.1:7700", "::1", "[::1]:7700", "localhost", "LOCALHOST:7700"] {
            assert!(is_loopback(address), "{address}");
        }
        for address in ["10.0.0.1", "10.0.0.1:7700", "[fd00::1]:7700", "manager", "localhost.example.org:7700", ""] {
            assert!(!is_loopback(address), "{address}");
        }
    }

    #[test]
    fn a_loopback_address_is_wrong_only_if_a_manager_is_on_another_machine() {
        let managers = |addresses: &[&str]| addresses.iter().map(|address| (*address).to_owned()).collect::<Vec<_>>();
        assert!(is_unreachable("127.0.0.1", &managers(&["127.0.0.1:7700", "10.0.0.1:7700"])));
        assert!(!is_unreachable("10.0.0.7", &managers(&["10.0.0.1:7700"])));
        assert!(!is_unreachable("127.0.0.1", &managers(&["127.0.0.1:7700"])), "all on one machine");
        assert!(!is_unreachable("127.0.0.1", &[]));
    }
}
