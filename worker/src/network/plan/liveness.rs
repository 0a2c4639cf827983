//! The facts about endpoints that a node learns without managers, and the choice of endpoints that follows. Pure.

use std::collections::{BTreeMap, BTreeSet};

use goat_core::endpoints::{Endpoint, SliceEntry};
use goat_core::model::{NodeId, TaskId};
use serde::{Deserialize, Serialize};

/// A node's own observations. They only ever take endpoints out of use.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Liveness {
    /// The tasks of this node that are being stopped.
    pub withdrawn: BTreeSet<TaskId>,
    pub peers: BTreeMap<NodeId, Peer>,
}

/// The state of another node with ready endpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Peer {
    /// Whether its machine has stopped answering, and its agent has not answered since.
    pub is_unreachable: bool,
    /// Its tasks in this node's table that its last report did not contain.
    pub absent: BTreeSet<TaskId>,
}

/// The state of an endpoint, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EndpointState {
    Ready,
    /// The leader receives no heartbeats of its node.
    Disconnected,
    /// Its node does not answer this one.
    Unreachable,
    NotReady,
    /// Its node is stopping the task, or does not have it.
    Withdrawn,
}

impl EndpointState {
    pub const ALL: [Self; 5] = [Self::Ready, Self::Disconnected, Self::Unreachable, Self::NotReady, Self::Withdrawn];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Disconnected => "disconnected",
            Self::Unreachable => "unreachable",
            Self::NotReady => "not-ready",
            Self::Withdrawn => "withdrawn",
        }
    }

    /// Whether the endpoint gets connections if its service has no better one. The fault may be in the way of heartbeats
    /// or of probes only.
    pub fn may_serve(self) -> bool {
        self <= Self::Unreachable
    }
}

impl Liveness {
    /// Returns the state of an endpoint in a slice, as the node `own` sees it.
    pub fn state_of(&self, endpoint: &Endpoint, slice: &SliceEntry, own: NodeId) -> EndpointState {
        let peer = self.peers.get(&slice.node);
        if self.withdrawn.contains(&endpoint.task) || peer.is_some_and(|peer| peer.absent.contains(&endpoint.task)) {
            EndpointState::Withdrawn
        } else if !endpoint.is_ready {
            EndpointState::NotReady
        } else if peer.is_some_and(|peer| peer.is_unreachable) {
            EndpointState::Unreachable
        } else if slice.is_connected || slice.node == own {
            EndpointState::Ready
        } else {
            EndpointState::Disconnected
        }
    }
}
