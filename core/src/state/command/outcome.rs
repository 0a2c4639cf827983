//! The outcomes of commands: answers and refusals.

use serde::{Deserialize, Serialize};

use super::ReportCounts;
use crate::model::validate::Invalid;
use crate::model::{ClusterId, NodeId, NodeState, ServiceId, Version};

/// The result of a command, the same on every manager.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    Done(Answer),
    Refused(Refusal),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    Nothing,
    Cluster {
        id: ClusterId,
    },
    Service {
        id: ServiceId,
        version: Version,
    },
    Node {
        id: NodeId,
        version: Version,
    },
    Manager {
        id: u64,
        version: Version,
    },
    /// Number of steps that took effect, and of stale steps.
    Counted {
        applied: u32,
        stale: u32,
    },
    Reported(ReportCounts),
}

/// The reason why a command changed nothing.
///
/// Refusals are stored with cached responses. The texts in `Invalid` and `Impossible` are therefore part of the
/// replicated state: while managers of several versions run, a changed text in `apply` makes their state hashes differ.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error("the cluster already has the id {id}")]
    ClusterExists { id: ClusterId },
    #[error("a service named {name:?} exists already; choose another name, or change it with `goatctl service update`")]
    NameTaken { name: String },
    #[error(
        "a service named {name:?} is being removed: wait until `goatctl service ls` does not list it any more, or choose \
         another name"
    )]
    NameInRemoval { name: String },
    #[error("no service {id}")]
    NoSuchService { id: ServiceId },
    #[error("service {name:?} is being removed")]
    ServiceRemoved { name: String },
    #[error("no node {id}")]
    NoSuchNode { id: NodeId },
    #[error("node {id} was removed from the cluster: empty its data directory before it joins again")]
    NodeRemoved { id: NodeId },
    #[error(
        "node {name:?} is {state}; only a node that is down, or drained and empty, can be removed{hint}",
        state = .state.as_str(), hint = removal_hint(*.state)
    )]
    NodeNotDown { name: String, state: NodeState },
    #[error("a node named {name:?} exists already with another id and is not down; give this worker another name")]
    NodeNameTaken { name: String },
    #[error("no manager {id}")]
    NoSuchManager { id: u64 },
    #[error(
        "a manager named {name:?} exists already, with the id {id}; choose another name, or run `goatctl manager rm {name}` \
         first if that manager is lost permanently"
    )]
    ManagerNameTaken { name: String, id: u64 },
    #[error("manager {name:?} already has the address {address}; each manager needs its own")]
    ManagerAddressTaken { address: String, name: String },
    #[error("manager {name:?} was removed from the cluster; to join again, it needs an empty data directory")]
    ManagerRemoved { name: String },
    #[error("{name} is the last voting manager, and the cluster needs at least one; add another manager first")]
    LastManager { name: String },
    #[error("the object has changed (expected version {seen}, found {found}); read it again and repeat the request")]
    Stale { seen: Version, found: Version },
    #[error("{field}: {problem}")]
    Invalid { field: String, problem: String },
    #[error("permission denied for {client}: {reason}")]
    Denied { client: String, reason: String },
    #[error("{what}")]
    Impossible { what: String },
}

impl From<Invalid> for Refusal {
    fn from(Invalid { field, problem }: Invalid) -> Self {
        Self::Invalid { field: field.into(), problem }
    }
}

/// Returns a hint on how a silent node goes down.
const fn removal_hint(state: NodeState) -> &'static str {
    match state {
        NodeState::Disconnected => {
            " (a silent node goes down within seconds while another worker responds; if there is no other, start one)"
        }
        NodeState::Ready | NodeState::Down => "",
    }
}
