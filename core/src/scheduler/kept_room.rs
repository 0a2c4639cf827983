//! The room of the tasks that can start again only on the node with their data.
//!
//! Such a task holds nothing while it waits for its restart, or for its node. If a task that could run anywhere took that room, the
//! first one would stay pending permanently. Tasks that have data on a node themselves ignore the kept room, so two of them never
//! block each other.

use std::collections::BTreeMap;

use super::companions;
use crate::model::{Availability, Cause, NodeId, NodeState, ServiceId, ServiceSpec, Task, Version, volume};
use crate::state::command::NewTask;
use crate::state::{State, allows_node};

/// The ended tasks whose room is kept, by their nodes.
#[derive(Debug, Default)]
pub struct KeptRoom<'a>(BTreeMap<NodeId, Vec<&'a Task>>);

impl<'a> KeptRoom<'a> {
    /// Keeps the room of the pending tasks.
    pub(super) fn new(state: &'a State) -> Self {
        let mut kept = Self::default();
        for (service, pending) in state.pending_retries() {
            if state.service(service).is_some_and(|row| !row.removed && is_tied(&row.spec)) {
                for task in pending.iter().filter_map(|id| state.task(*id)).filter(|task| task.handover.is_none()) {
                    kept.add(state, service, task.slot, task.spec_version);
                }
            }
        }
        kept
    }

    /// Keeps the room of a task that the present plan creates.
    pub(super) fn add_new(&mut self, state: &'a State, new: &NewTask) {
        let service = state.service(new.service).filter(|row| new.handover.is_none() && is_tied(&row.spec));
        if let Some(service) = service {
            self.add(state, service.id, new.slot, new.spec_version.unwrap_or(service.spec_version));
        }
    }

    fn add(&mut self, state: &'a State, service: ServiceId, slot: u32, spec_version: Version) {
        let last = state.tasks_of_slot(service, slot).rev().find(|task| task.node.is_some() && task.handover.is_none());
        let Some(last) = last.filter(|last| last.spec_version == spec_version) else { return };
        let Some(node) = node_of_restart(state, last) else { return };
        let tasks = self.0.entry(node).or_default();
        if tasks.iter().all(|other| other.id != last.id) {
            tasks.push(last);
        }
    }

    /// Gives up the room of a slot whose task now holds its own.
    pub(super) fn release(&mut self, task: &Task, node: NodeId) {
        if let Some(tasks) = self.0.get_mut(&node) {
            tasks.retain(|other| (other.service, other.slot) != (task.service, task.slot));
        }
    }

    pub(super) fn on(&self, node: NodeId) -> &[&'a Task] {
        self.0.get(&node).map_or(&[], Vec::as_slice)
    }
}

fn is_tied(spec: &ServiceSpec) -> bool {
    volume::binding_mounts(spec).next().is_some()
}

/// Returns the node of an ended task, if the next one must run there, and could. Room that it cannot use is not kept.
fn node_of_restart(state: &State, last: &Task) -> Option<NodeId> {
    // A transfer keeps the room of the tasks that it has stopped by its own rules.
    if !last.state.is_terminal() || last.stop_cause == Some(Cause::Transfer) {
        return None;
    }
    let node = state.node(last.node?)?;
    let spec = state.spec_of(last)?;
    let is_open =
        node.state == NodeState::Ready && node.availability == Availability::Active && allows_node(spec, node);
    if !is_open || companions::awaited(state, last, spec).is_some() {
        return None;
    }

    let homes = state.volumes().homes(state, last, spec);
    let has_data = !homes.is_empty() && homes.iter().all(|home| home.nodes.contains(&node.id));
    let used = state.node_use(node.id);
    let has_room = last.reservations.fits_into(node.inventory.total.minus(used.reserved))
        && last.ports.iter().all(|port| !used.ports.contains_key(&(port.host_port, port.protocol)));
    (has_data && has_room).then_some(node.id)
}
