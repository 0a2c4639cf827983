//! Sends workers the addresses that they may need: the leader, the other managers in case this one is lost, and other
//! workers in case no manager answers.

use std::time::Duration;

use goat_core::model::{Node, NodeState};
use goat_proto::v1::{self, manager_message};

use super::session::{Session, SessionEnd};
use crate::raft::Group;
use crate::raft::machine::wait_for_change;

/// Number of other workers that a worker knows.
const PEER_WORKERS: usize = 5;
/// Number of nodes to examine for those; nodes that are down are skipped.
const MAX_NODES_EXAMINED: usize = 50;
/// Interval at which the other workers are checked again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// The address of the leader, and those of all managers.
pub(super) fn redirect(group: &Group) -> v1::ManagerMessage {
    let leader = group.leader();
    // Sent even if no leader is known: the term shows that the message is not outdated.
    let term = group.with_metrics(|metrics| metrics.current_term);
    v1::ManagerMessage {
        term,
        message: Some(manager_message::Message::Redirect(v1::Redirect {
            // A manager that has just stepped down may still consider itself the leader.
            leader_address: leader.filter(|leader| !leader.is_self).map(|leader| leader.address).unwrap_or_default(),
            managers: group.member_addresses(),
        })),
    }
}

impl Session<'_> {
    /// Sends the managers' addresses now and whenever they change: a session may outlive all managers but one.
    pub(super) async fn send_manager_addresses(&self) -> SessionEnd {
        let view = self.active.group.view();
        let mut changes = view.changes();
        loop {
            let addresses = {
                let state = view.read();
                let members = state.managers().filter(|manager| manager.is_member());
                members.map(|manager| manager.address.clone()).collect()
            };
            let sent = manager_message::Message::Managers(v1::ManagerAddresses { addresses });
            if let Err(end) = self.send(sent).await {
                return end;
            }
            if wait_for_change(&mut changes, |change| !change.managers.is_empty()).await.is_none() {
                return SessionEnd::Lost("the state was closed".into());
            }
        }
    }

    /// Sends a few other workers' addresses now and whenever they change. A newly registered worker is announced at
    /// once, since the managers may be lost at any moment.
    pub(super) async fn send_peer_workers(&self) -> SessionEnd {
        let mut registrations = self.active.registrations.subscribe();
        let mut sent = None;
        loop {
            registrations.mark_unchanged();
            let workers = {
                let state = self.active.group.view().read();
                let others = state.nodes_after(self.entry.node).take(MAX_NODES_EXAMINED);
                let others =
                    others.filter(|node| node.state != NodeState::Down && !node.inventory.agent_address.is_empty());
                let worker = |node: &Node| v1::PeerWorker {
                    node_id: node.id.to_string(),
                    address: node.inventory.agent_address.clone(),
                };
                others.take(PEER_WORKERS).map(worker).collect::<Vec<_>>()
            };
            if sent.as_ref() != Some(&workers) {
                let peers = v1::Peers { workers: workers.clone() };
                if let Err(end) = self.send(manager_message::Message::Peers(peers)).await {
                    return end;
                }
                sent = Some(workers);
            }
            // Checks again after the timeout, even if no worker has registered.
            let _ = tokio::time::timeout(REFRESH_INTERVAL, registrations.changed()).await;
        }
    }
}
