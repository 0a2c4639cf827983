//! Notifies each session of its tasks that a command has changed. Nothing is scanned, except the tasks of a service
//! whose row has changed.

use std::collections::HashMap;
use std::sync::Arc;

use goat_core::endpoints;
use goat_core::model::{NodeId, TaskId};
use goat_core::state::change::ChangeSet;
use tokio::sync::broadcast::error::RecvError;

use super::LeaderSessions;
use super::left_copies::node_to_ask;

/// Routes changes until it is cancelled.
pub(super) async fn run(active: Arc<LeaderSessions>) {
    let mut changes = active.group.view().changes();
    let mut restored = active.group.view().replacements();
    // A session may have read the state before this subscription.
    mark_all_changed(&active);
    loop {
        tokio::select! {
            received = changes.recv() => match received {
                Ok(change) => route(&active, &change),
                Err(RecvError::Lagged(_)) => mark_all_changed(&active),
                Err(RecvError::Closed) => return,
            },
            changed = restored.changed() => match changed {
                Ok(()) => mark_all_changed(&active),
                Err(_) => return,
            },
        }
    }
}

fn mark_all_changed(active: &LeaderSessions) {
    active.managers_changed.send_replace(());
    active.security_changed.send_replace(());
    active.images_changed.send_replace(());
    for session in active.sessions() {
        session.mark_all_changed();
        session.transfers_changed.notify_one();
        session.endpoints.mark_all_changed();
    }
}

/// Notifies the sessions of the nodes that have a slice in a network whose entries have changed.
fn route_endpoints(active: &LeaderSessions, change: &ChangeSet) {
    if change.addresses.is_empty() {
        return;
    }
    for session in change.slice_owners.iter().filter_map(|node| active.session_of(*node)) {
        session.endpoints.mark_all_changed();
    }
    let groups = endpoints::receivers(&active.group.view().read(), &change.addresses);
    for (nodes, addresses) in groups {
        for session in nodes.into_iter().filter_map(|node| active.session_of(node)) {
            session.endpoints.mark_changed(&addresses);
        }
    }
}

/// Notifies the sessions of all nodes with transfers: one may have waited for the one that has changed.
fn route_transfers(active: &LeaderSessions, change: &ChangeSet) {
    if change.transfer_nodes.is_empty() {
        return;
    }
    let others: Vec<NodeId> = {
        let state = active.group.view().read();
        let asked = state.active_transfers().filter_map(|transfer| node_to_ask(&state, transfer));
        state.active_transfers().map(|transfer| transfer.node).chain(asked.map(|node| node.id)).collect()
    };
    for session in change.transfer_nodes.iter().chain(&others).filter_map(|node| active.session_of(*node)) {
        session.transfers_changed.notify_one();
    }
}

fn route(active: &LeaderSessions, change: &ChangeSet) {
    if !change.managers.is_empty() {
        active.managers_changed.send_replace(());
    }
    if change.security {
        active.security_changed.send_replace(());
    }
    if change.images {
        active.images_changed.send_replace(());
    }
    route_endpoints(active, change);
    route_transfers(active, change);
    let mut touched: HashMap<NodeId, Vec<TaskId>> = HashMap::new();
    for task in &change.tasks {
        if let Some(node) = task.node {
            touched.entry(node).or_default().push(task.task);
        }
    }
    for node in &change.nodes {
        if node.to.is_none() {
            active.sessions.lock().seen.remove(&node.node);
        }
        if active.group.view().read().is_revoked(node.node)
            && let Some(session) = active.session_of(node.node)
        {
            session.end.cancel();
        }
    }
    if !change.services.is_empty() {
        let state = active.group.view().read();
        for task in change.services.iter().flat_map(|service| state.tasks_of_service(*service)) {
            if let Some(node) = task.node {
                touched.entry(node).or_default().push(task.id);
            }
        }
    }
    for (node, tasks) in touched {
        if let Some(session) = active.session_of(node) {
            session.mark_changed(tasks);
        }
    }
}
