//! Sends workers the addresses that they may need: the leader, the other managers in case this one is lost, and other
//! workers in case no manager answers. Also sends the digest of the authorities by which they recognise those members.

use std::time::Duration;

use goat_core::model::{Node, NodeState};
use goat_proto::v1::{self, manager_message};

use super::Session;
use crate::leader::dispatcher::session_handle::{SessionEnd, UntilEnd};
use crate::security::issue::desired_trust_digest;

/// Number of other workers that a worker knows.
const PEER_WORKERS: usize = 5;
/// Number of nodes to examine for those; nodes that are down are skipped.
const MAX_NODES_EXAMINED: usize = 50;
/// Interval at which the other workers are checked again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// Sends the managers' addresses now and whenever they change: a session may outlive all managers but one.
pub(super) async fn send_manager_addresses(session: &Session<'_>) -> UntilEnd {
    let view = session.active.group.view();
    let mut changes = session.active.managers_changed.subscribe();
    loop {
        let addresses = {
            let state = view.read();
            let members = state.managers().filter(|manager| manager.is_member());
            members.map(|manager| manager.address.clone()).collect()
        };
        let sent = manager_message::Message::Managers(v1::ManagerAddresses { addresses });
        session.send(sent).await?;
        changes.changed().await.map_err(|_| SessionEnd::Lost("the state was closed".into()))?;
    }
}

/// Sends a few other workers' addresses now and whenever they change. A worker that knows too few gets a newly
/// registered one at once, since the managers may be lost at any moment.
pub(super) async fn send_peer_workers(session: &Session<'_>) -> UntilEnd {
    let mut registrations = session.active.registrations.subscribe();
    let mut sent = None;
    loop {
        registrations.mark_unchanged();
        let workers = {
            let state = session.active.group.view().read();
            let others = state.nodes_after(session.entry.node).take(MAX_NODES_EXAMINED);
            let others =
                others.filter(|node| node.state != NodeState::Down && !node.inventory.agent_address.is_empty());
            let worker = |node: &Node| v1::PeerWorker {
                node_id: node.id.to_string(),
                address: node.inventory.agent_address.clone(),
            };
            others.take(PEER_WORKERS).map(worker).collect::<Vec<_>>()
        };
        let has_enough = workers.len() == PEER_WORKERS;
        if sent.as_ref() != Some(&workers) {
            let peers = v1::Peers { workers: workers.clone() };
            session.send(manager_message::Message::Peers(peers)).await?;
            sent = Some(workers);
        }
        // If each registration woke all sessions, the return of n workers would cost n² steps.
        tokio::select! {
            () = tokio::time::sleep(REFRESH_INTERVAL * session.active.lease_scale()) => {}
            _ = registrations.changed(), if !has_enough => {}
        }
    }
}

/// Sends the worker the desired trust digest now and whenever it changes.
pub(super) async fn send_trust_digest(session: &Session<'_>) -> UntilEnd {
    let view = session.active.group.view();
    let mut changes = session.active.security_changed.subscribe();
    loop {
        let security = view.read().security().cloned();
        if let Some(wanted) = security.and_then(|security| desired_trust_digest(&security).ok()) {
            session.send(manager_message::Message::Stance(v1::Stance { wanted })).await?;
        }
        changes.changed().await.map_err(|_| SessionEnd::Lost("the state was closed".into()))?;
    }
}
