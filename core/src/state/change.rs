//! Change sets: the rows that applying one command touched. Planner, router and events react to these and never scan.

use serde::{Deserialize, Serialize};

use crate::model::{Cause, Desired, NodeId, NodeState, ServiceId, TaskId, TaskState};

/// The rows that a command touched. Empty if the command was refused or repeated.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ChangeSet {
    /// The log index of the command.
    pub index: u64,
    pub term: u64,
    /// The replicated clock when the command was applied (Unix ms).
    pub at_ms: u64,
    pub services: Vec<ServiceId>,
    pub tasks: Vec<TaskChange>,
    pub nodes: Vec<NodeChange>,
    /// Addresses whose [entries](crate::endpoints) may have changed.
    pub addresses: Vec<std::net::Ipv4Addr>,
    /// Nodes that got or lost a slice of a network.
    pub slice_owners: Vec<NodeId>,
    pub objects: Vec<ObjectChange>,
    /// Managers whose rows changed.
    pub managers: Vec<u64>,
    /// Whether certificate authorities, join secrets, data keys, roles or revocations changed.
    pub security: bool,
    /// Whether a restore from a snapshot has finished, so that tasks can be placed again.
    pub restore_finished: bool,
    /// Whether the table of pushed images changed.
    pub images: bool,
    /// The nodes of the transfers that changed.
    pub transfer_nodes: Vec<NodeId>,
}

impl ChangeSet {
    /// Adds a service, once for all changes that a command makes to it in a row.
    pub(super) fn add_service(&mut self, id: ServiceId) {
        if self.services.last() != Some(&id) {
            self.services.push(id);
        }
    }

    /// Whether the command touched nothing.
    pub fn is_empty(&self) -> bool {
        self.services.is_empty()
            && self.tasks.is_empty()
            && self.nodes.is_empty()
            && self.managers.is_empty()
            && self.objects.is_empty()
            && self.addresses.is_empty()
            && self.transfer_nodes.is_empty()
            && !self.security
            && !self.images
            && !self.restore_finished
    }
}

/// The change of a task's row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskChange {
    pub task: TaskId,
    pub service: ServiceId,
    pub slot: u32,
    pub node: Option<NodeId>,
    /// `None` if the row is new.
    pub from: Option<TaskState>,
    /// `None` if the row was deleted.
    pub to: Option<TaskState>,
    pub desired: Desired,
    pub cause: Cause,
    /// The task's error or reason, if any.
    pub detail: Option<String>,
}

/// The change of a node's row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeChange {
    pub node: NodeId,
    /// `None` if the row is new.
    pub from: Option<NodeState>,
    /// `None` if the row was deleted.
    pub to: Option<NodeState>,
}

/// The creation or removal of a secret, a config, a registry login or a network. These objects never change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectChange {
    pub kind: &'static str,
    pub name: String,
    /// Distinguishes objects that had the same name (Unix ms).
    pub created_at_ms: u64,
    pub is_removed: bool,
}

/// A row to write (`Some`) or delete (`None`). Every manager makes the same row changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowChange {
    pub key: Vec<u8>,
    pub value: Option<Vec<u8>>,
}
