//! The registration of a worker, with defaults for the fields that a test does not care about.

use std::collections::BTreeMap;

use goat_core::model::node::FORMAT_LABEL;
use goat_core::model::{Inventory, NodeId, TaskId};
use goat_core::state::command::Action;

use super::roomy;

/// The fields of [`Action::RegisterNode`].
pub struct Registration {
    pub node: NodeId,
    pub name: String,
    pub address: String,
    pub labels: BTreeMap<String, String>,
    pub inventory: Inventory,
    pub running: Vec<TaskId>,
    pub unverified: Vec<TaskId>,
}

impl Registration {
    /// Returns the registration of a worker without labels and tasks.
    pub fn named(node: NodeId, name: &str) -> Self {
        Self {
            node,
            name: name.into(),
            address: "127.0.0.1".into(),
            labels: BTreeMap::new(),
            inventory: roomy(),
            running: Vec::new(),
            unverified: Vec::new(),
        }
    }

    /// Returns the registration of a worker whose id, name and address contain the number.
    pub fn numbered(number: u64) -> Self {
        Self { address: format!("127.0.0.{number}"), ..Self::named(NodeId::from_bits(number), &format!("w{number}")) }
    }

    /// Like `numbered`, for an agent of this version.
    pub fn current(number: u64) -> Self {
        Self::numbered(number).labelled(FORMAT_LABEL, &goat_core::codec::FORMAT.to_string())
    }

    pub fn labelled(mut self, key: &str, value: &str) -> Self {
        self.labels.insert(key.into(), value.into());
        self
    }

    pub fn action(self) -> Action {
        let Self { node, name, address, labels, inventory, running, unverified } = self;
        Action::RegisterNode { node, name, address, labels, inventory, running, unverified }
    }
}
