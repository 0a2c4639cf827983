//! The few facts of the replicated state that Raft's message path and access control need: which managers, nodes and
//! clients were removed or revoked, the roles, the managers' names and addresses, and the format in use.
//!
//! Each incoming append, vote and heartbeat is checked against the removed managers. If that check took the state's
//! lock, a long hold of the lock (a large command, a debug report, a plan) would delay Raft, and with it elections and
//! leases. The state machine publishes a new directory when a command has changed one of these facts; readers clone a
//! pointer.

use std::collections::{BTreeMap, HashMap, HashSet};

use goat_core::model::{KeyRing, NodeId};
use goat_core::state::change::ChangeSet;
use goat_core::state::{Client, Settings, State};

/// An immutable copy of these facts.
#[derive(Debug)]
pub struct Directory {
    managers: BTreeMap<u64, ManagerEntry>,
    /// The next free id; all smaller ids have been assigned.
    next_manager: u64,
    revoked: HashSet<NodeId>,
    clients: HashMap<String, Client>,
    settings: Settings,
    format: u8,
    key_ring: Option<KeyRing>,
}

#[derive(Debug)]
struct ManagerEntry {
    name: String,
    address: String,
    is_member: bool,
}

impl Directory {
    /// Copies the facts from the state. O(managers + revoked nodes + clients).
    pub fn of(state: &State) -> Self {
        let known = state.managers().map(|manager| {
            let (name, address) = (manager.name.clone(), manager.address.clone());
            (manager.id, ManagerEntry { name, address, is_member: manager.is_member() })
        });
        Self {
            managers: known.collect(),
            next_manager: state.next_manager_id(),
            revoked: state.revoked_nodes().collect(),
            clients: state.clients().map(|client| (client.name.clone(), client.clone())).collect(),
            settings: state.settings(),
            format: state.format(),
            key_ring: state.key_ring().cloned(),
        }
    }

    /// Whether a command may have changed one of the facts. `format`: the format in use after the command.
    pub(crate) fn is_affected_by(&self, changes: &ChangeSet, format: u8) -> bool {
        format != self.format
            || changes.security
            || !changes.managers.is_empty()
            || changes.nodes.iter().any(|node| node.to.is_none())
    }

    /// Equivalent to `State::is_removed_manager`.
    pub fn is_removed_manager(&self, id: u64) -> bool {
        self.managers.get(&id).map_or(id < self.next_manager, |known| !known.is_member)
    }

    /// Whether the node was removed and its certificate may still be valid.
    pub fn is_revoked(&self, id: NodeId) -> bool {
        self.revoked.contains(&id)
    }

    /// Equivalent to `State::is_client_revoked`.
    pub fn is_client_revoked(&self, name: &str) -> bool {
        self.client(name).is_some_and(|client| client.revoked_at_ms.is_some())
    }

    pub fn client(&self, name: &str) -> Option<&Client> {
        self.clients.get(name)
    }

    /// The settings; only those of the Docker API are always current.
    pub const fn settings(&self) -> Settings {
        self.settings
    }

    /// A manager's name; `None` if the state does not know the manager.
    pub fn name(&self, id: u64) -> Option<&str> {
        self.managers.get(&id).map(|known| known.name.as_str())
    }

    /// A manager's address; `None` if the state does not know the manager.
    pub fn address(&self, id: u64) -> Option<&str> {
        self.managers.get(&id).map(|known| known.address.as_str())
    }

    /// The data keys, so that a manager can report with its progress whether it is locked.
    pub const fn key_ring(&self) -> Option<&KeyRing> {
        self.key_ring.as_ref()
    }

    /// The newest format that commands and rows may have.
    pub const fn format(&self) -> u8 {
        self.format
    }
}
