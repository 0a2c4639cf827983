//! Finds the members of the cluster that are lost together.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::{MANAGER_LABEL, Manager, Node, NodeId, NodeState, OPERATOR_LABEL_PREFIX};
use crate::state::State;

/// The workers and managers of one machine or of several.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Loss {
    pub name: String,
    pub nodes: BTreeSet<NodeId>,
    pub managers: BTreeSet<u64>,
}

impl Loss {
    pub fn add(&mut self, other: &Self) {
        self.nodes.extend(&other.nodes);
        self.managers.extend(&other.managers);
    }
}

/// Returns the worker on a manager's machine: by its label, its host, or its name.
fn worker_of<'a>(state: &'a State, manager: &Manager) -> Option<&'a Node> {
    let host = manager.address.rsplit_once(':').map(|(host, _)| host.trim_matches(['[', ']']));
    let live = || state.nodes().filter(|node| node.state != NodeState::Down);
    let unlabelled = || live().filter(|node| !node.labels.contains_key(MANAGER_LABEL));
    live()
        .find(|node| node.labels.get(MANAGER_LABEL) == Some(&manager.name))
        .or_else(|| unlabelled().find(|node| Some(&*node.address) == host))
        .or_else(|| unlabelled().find(|node| node.name == manager.name))
}

/// Returns each machine that is not down, ordered by name. A machine is named after its worker, if it has one.
pub fn machines(state: &State) -> Vec<Loss> {
    let mut machines: BTreeMap<&str, Loss> = BTreeMap::new();
    for node in state.nodes().filter(|node| node.state != NodeState::Down) {
        machines.entry(&node.name).or_default().nodes.insert(node.id);
    }
    for manager in state.managers().filter(|manager| manager.is_member()) {
        let name = worker_of(state, manager).map_or(&manager.name, |node| &node.name);
        machines.entry(name).or_default().managers.insert(manager.id);
    }
    machines.into_iter().map(|(name, loss)| Loss { name: name.to_owned(), ..loss }).collect()
}

/// Returns the machines with each value of a label. A machine without the label is a loss of its own.
/// `None` if no node has the label.
pub fn losses_by_label(state: &State, label: &str) -> Option<Vec<Loss>> {
    let of_operators = format!("{OPERATOR_LABEL_PREFIX}{}", label.strip_prefix("node.labels.").unwrap_or(label));
    let mut groups: BTreeMap<String, Loss> = BTreeMap::new();
    let mut others = Vec::new();
    for machine in machines(state) {
        let node = machine.nodes.first().and_then(|id| state.node(*id));
        match node.and_then(|node| node.attribute(&of_operators).or_else(|| node.attribute(label))) {
            Some(value) => groups.entry(format!("{label}={value}")).or_default().add(&machine),
            None => others.push(machine),
        }
    }
    let groups: Vec<Loss> = groups.into_iter().map(|(name, loss)| Loss { name, ..loss }).collect();
    (!groups.is_empty()).then(|| [groups, others].concat())
}
