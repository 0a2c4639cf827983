//! Compares the trust configuration behind the workers' certificates with the desired one.

use std::collections::HashMap;

use goat_core::model::NodeId;
use goat_proto::v1::{self, manager_message};

use super::SessionManager;
use super::session::{Session, SessionEnd};
use crate::raft::machine::wait_for_change;
use crate::security::issue::desired_trust_digest;

impl Session<'_> {
    /// Sends the worker the desired trust digest now and whenever it changes.
    pub(super) async fn send_trust_digest(&self) -> SessionEnd {
        let view = self.active.group.view();
        let mut changes = view.changes();
        loop {
            let security = view.read().security().cloned();
            if let Some(wanted) = security.and_then(|security| desired_trust_digest(&security).ok())
                && let Err(end) = self.send(manager_message::Message::Stance(v1::Stance { wanted })).await
            {
                return end;
            }
            if wait_for_change(&mut changes, |change| change.security).await.is_none() {
                return SessionEnd::Lost("the state was closed".into());
            }
        }
    }
}

impl SessionManager {
    /// The trust digest that each worker last reported; empty if this manager does not lead.
    pub fn trust_digests(&self) -> HashMap<NodeId, String> {
        let Some(active) = self.active() else { return HashMap::new() };
        active.sessions().into_iter().map(|entry| (entry.node, entry.stance.lock().clone())).collect()
    }
}
