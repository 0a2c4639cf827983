//! The table of local volumes. A row is written when a task that mounts the volume is assigned to a node.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::State;
use super::change::RowChange;
use super::keys::volume_key;
use crate::codec::{self, SETTINGS_FORMAT};
use crate::model::{NodeId, ServiceSpec, Task, TaskState, Volume, volume};

/// All local volumes, by name and node.
#[derive(Debug, Default)]
pub struct Volumes(pub(super) BTreeMap<(String, NodeId), Volume>);

/// The nodes on which a task finds the data of one of its volumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeHome {
    pub volume: String,
    pub nodes: BTreeSet<NodeId>,
    /// The name of one of the nodes, for messages.
    pub node_name: String,
}

impl Volumes {
    /// Returns the volumes after a key, in order; all for `None`.
    pub fn after(&self, key: Option<(String, NodeId)>) -> impl Iterator<Item = &Volume> {
        self.0.range((key.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)).map(|(_, row)| row)
    }

    pub fn get(&self, name: &str, node: NodeId) -> Option<&Volume> {
        self.0.get(&(name.to_owned(), node))
    }

    /// Returns the homes of those volumes of a task that exist. If several nodes have a volume, the slot keeps the one that it had.
    pub fn homes(&self, state: &State, task: &Task, spec: &ServiceSpec) -> Vec<VolumeHome> {
        let home = |name: String| {
            let own = earlier_nodes(state, task).find_map(|node| self.get(&name, node));
            let all = self
                .0
                .range((name.clone(), NodeId::from_bits(0))..)
                .map(|(_, row)| row)
                .take_while(|row| row.name == name);
            let rows = own.map_or_else(|| all.collect(), |own| vec![own]);
            Some(VolumeHome {
                node_name: rows.first()?.node_name.clone(),
                nodes: rows.iter().map(|row| row.node).collect(),
                volume: name,
            })
        };
        volume::binding_mounts(spec).filter_map(|mount| home(volume::name_of(mount, spec, task, None))).collect()
    }
}

/// Returns the nodes of the tasks of a task's slot, newest first.
pub(crate) fn earlier_nodes(state: &State, task: &Task) -> impl Iterator<Item = NodeId> {
    state.slot(task.service, task.slot).iter().rev().filter_map(|id| state.task(*id)?.node)
}

/// Returns the names of the local volumes of a task that has a node.
pub fn volumes_of(state: &State, task: &Task) -> Vec<String> {
    let Some(spec) = state.spec_of(task) else { return Vec::new() };
    volume::local_mounts(spec)
        .map(|mount| volume::name_of(mount, spec, task, task.node.and_then(|id| state.node(id))))
        .collect()
}

/// Records the volumes of a task on its node. `is_new`: the node has not begun to start the task.
pub(super) fn record(state: &mut State, rows: &mut Vec<RowChange>, task: &Task, is_new: bool) {
    if state.format() < SETTINGS_FORMAT {
        return;
    }
    for name in volumes_of(state, task) {
        let Some(node) = task.node.and_then(|id| state.node(id)) else { return };
        let row = match state.volumes.get(&name, node.id) {
            Some(row) if row.claimed_by.is_none() => continue,
            Some(row) => Volume { claimed_by: None, ..row.clone() },
            None => Volume {
                name,
                node: node.id,
                node_name: node.name.clone(),
                created_at_ms: state.clock_ms(),
                claimed_by: is_new.then_some(task.id),
            },
        };
        rows.push(RowChange { key: volume_key(&row.name, row.node), value: Some(codec::encode(&row)) });
        state.volumes.0.insert(row.key(), row);
    }
}

/// Deletes the rows of volumes that an ended task has certainly not created, so that its slot can try another node.
pub(super) fn release_unused(state: &mut State, rows: &mut Vec<RowChange>, task: &Task) {
    let may_have_run = task.state == TaskState::Lost
        || task.container_id.is_some()
        || task.started_at_ms.is_some()
        || task.exit_code.is_some();
    let Some(node) = task.node.filter(|_| !may_have_run) else { return };
    for name in volumes_of(state, task) {
        if state.volumes.get(&name, node).is_some_and(|row| row.claimed_by == Some(task.id)) {
            delete(state, rows, name, node);
        }
    }
}

pub(super) fn delete(state: &mut State, rows: &mut Vec<RowChange>, name: String, node: NodeId) {
    rows.push(RowChange { key: volume_key(&name, node), value: None });
    state.volumes.0.remove(&(name, node));
}

/// Records the volumes of the last placed task of each slot, when the cluster begins to use this table.
pub(super) fn record_existing(state: &mut State, rows: &mut Vec<RowChange>) {
    let services = state.services().filter(|service| volume::local_mounts(&service.spec).next().is_some());
    let slots = services.flat_map(|service| state.slots(service.id));
    let placed =
        slots.filter_map(|(_, ids)| ids.iter().rev().filter_map(|id| state.task(*id)).find(|task| task.node.is_some()));
    for task in placed.cloned().collect::<Vec<_>>() {
        record(state, rows, &task, false);
    }
}
