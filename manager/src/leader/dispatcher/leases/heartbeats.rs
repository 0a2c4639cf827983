//! Heartbeats that wait for their grants: only the newest of each node. A newer heartbeat replaces an older one, since
//! it renews everything that the older one would. So no queue can fill up, and no fresh heartbeat is lost because of a
//! stale one.

use std::collections::HashMap;
use std::sync::Arc;

use goat_core::model::NodeId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::leader::dispatcher::session_handle::SessionHandle;

/// A heartbeat that waits for its grant.
#[derive(Debug)]
pub(crate) struct Heartbeat {
    pub entry: Arc<SessionHandle>,
    pub sequence: u64,
    /// The sequence of the heartbeat whose grant started the worker's current lease; 0 if there is none.
    pub lease_sequence: u64,
}

impl Heartbeat {
    /// Sorts a node's heartbeats by session, then by sequence.
    fn order(&self) -> (u64, u64) {
        (self.entry.number, self.sequence)
    }
}

/// The pending heartbeats; at most one per session.
#[derive(Debug, Default)]
pub(crate) struct PendingHeartbeats {
    newest: Mutex<HashMap<NodeId, Heartbeat>>,
    has_arrived: Notify,
}

impl PendingHeartbeats {
    /// Adds a heartbeat. Returns whether another one of the same node was still waiting.
    pub fn put(&self, heartbeat: Heartbeat) -> bool {
        let mut newest = self.newest.lock();
        let waiting = newest.get(&heartbeat.entry.node).map(Heartbeat::order);
        if waiting.is_none_or(|waiting| waiting < heartbeat.order()) {
            newest.insert(heartbeat.entry.node, heartbeat);
        }
        drop(newest);
        self.has_arrived.notify_one();
        waiting.is_some()
    }

    /// Waits until a heartbeat is pending.
    pub async fn arrived(&self) {
        while self.newest.lock().is_empty() {
            self.has_arrived.notified().await;
        }
    }

    /// Takes all pending heartbeats.
    pub fn take(&self) -> Vec<Heartbeat> {
        std::mem::take(&mut *self.newest.lock()).into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;
    use crate::leader::dispatcher::session_handle::Agent;

    fn heartbeat(node: u64, session: u64, sequence: u64) -> Heartbeat {
        let (to_worker, _) = mpsc::channel(1);
        let (node, text) = (NodeId::from_bits(node), String::new);
        let agent = Agent { node, instance: text(), address: text(), answers_image_queries: false };
        let entry = SessionHandle::new(session, agent, to_worker.clone(), to_worker);
        Heartbeat { entry: Arc::new(entry), sequence, lease_sequence: 0 }
    }

    fn orders(heartbeats: &PendingHeartbeats) -> Vec<(NodeId, (u64, u64))> {
        let mut orders: Vec<_> = heartbeats.take().iter().map(|beat| (beat.entry.node, beat.order())).collect();
        orders.sort_unstable();
        orders
    }

    #[tokio::test]
    async fn only_the_newest_heartbeat_of_each_node_is_kept() {
        let heartbeats = PendingHeartbeats::default();
        // More than any queue would hold.
        for sequence in 1..=10_000 {
            assert_eq!(heartbeats.put(heartbeat(1, 7, sequence)), sequence > 1);
        }
        // A late heartbeat of an older session.
        assert!(heartbeats.put(heartbeat(1, 6, 20_000)));
        assert!(!heartbeats.put(heartbeat(2, 1, 5)));
        heartbeats.arrived().await;
        let mut wanted = [(NodeId::from_bits(1), (7, 10_000)), (NodeId::from_bits(2), (1, 5))];
        wanted.sort_unstable();
        assert_eq!(orders(&heartbeats), wanted);
        assert!(heartbeats.take().is_empty());
    }
}
