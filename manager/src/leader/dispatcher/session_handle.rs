//! The handle of a worker's session, for the other parts of the dispatcher.

use std::collections::{BTreeSet, HashSet};
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::atomic::AtomicU64;

use goat_core::model::{NodeId, TaskId};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::ToWorker;
use crate::raft::proposer::Error as ProposeError;

/// The agent on the other end of a session, as it describes itself.
#[derive(Debug, Clone)]
pub(super) struct Agent {
    pub node: NodeId,
    /// The agent's process.
    pub instance: String,
    pub address: String,
    pub answers_image_queries: bool,
}

/// The tasks that a session has to compare with the state again.
#[derive(Debug, Default)]
pub(super) struct PendingChanges {
    pub tasks: HashSet<TaskId>,
    /// Set if changes were missed: all tasks have to be compared.
    pub all: bool,
}

/// The entries of the worker's endpoint table that a session has to send again.
#[derive(Debug, Default)]
pub(super) struct PendingEndpoints {
    pub addresses: BTreeSet<Ipv4Addr>,
    /// Set if changes were missed, or if the node got or lost a network.
    pub all: bool,
}

#[derive(Debug, Default)]
pub(super) struct EndpointChanges {
    pending: Mutex<PendingEndpoints>,
    pub has_changes: Notify,
}

impl EndpointChanges {
    pub fn mark_changed(&self, addresses: &[Ipv4Addr]) {
        self.pending.lock().addresses.extend(addresses);
        self.has_changes.notify_one();
    }

    pub fn mark_all_changed(&self) {
        self.pending.lock().all = true;
        self.has_changes.notify_one();
    }

    pub fn take(&self) -> PendingEndpoints {
        std::mem::take(&mut *self.pending.lock())
    }
}

#[derive(Debug)]
pub(super) struct SessionHandle {
    /// Increases with each session; the newest session of a node counts.
    pub number: u64,
    pub node: NodeId,
    pub to_worker: ToWorker,
    /// Only for assignments and endpoints, which may be many: all other messages are sent first.
    pub assignments: ToWorker,
    pub pending: Mutex<PendingChanges>,
    pub has_changes: Notify,
    pub endpoints: EndpointChanges,
    /// Notified when a transfer of the node, or a report about one, may have changed.
    pub transfers_changed: Notify,
    pub end: CancellationToken,
    /// The trust digest that the worker last reported for its certificate.
    pub stance: Mutex<String>,
    pub agent: Agent,
    /// Number of heartbeats received in this session.
    pub heartbeats: watch::Sender<u64>,
    /// The version of the site table that the worker's proxy serves.
    pub served_sites_version: AtomicU64,
}

impl SessionHandle {
    pub fn new(number: u64, agent: Agent, to_worker: ToWorker, assignments: ToWorker) -> Self {
        Self {
            number,
            node: agent.node,
            agent,
            heartbeats: watch::Sender::new(0),
            served_sites_version: AtomicU64::new(0),
            to_worker,
            assignments,
            pending: Mutex::default(),
            has_changes: Notify::new(),
            endpoints: EndpointChanges::default(),
            transfers_changed: Notify::new(),
            end: CancellationToken::new(),
            stance: Mutex::default(),
        }
    }

    pub fn mark_changed(&self, tasks: impl IntoIterator<Item = TaskId>) {
        let mut pending = self.pending.lock();
        // A second notification would cost the session another turn, without changes.
        if pending.tasks.is_empty() {
            self.has_changes.notify_one();
        }
        pending.tasks.extend(tasks);
    }

    pub fn mark_all_changed(&self) {
        self.pending.lock().all = true;
        self.has_changes.notify_one();
    }
}

pub(super) enum SessionEnd {
    Refused(Status),
    Lost(String),
    Replaced,
}

impl SessionEnd {
    pub(super) fn closed() -> Self {
        Self::Lost("the worker closed it".into())
    }
}

/// The result of a part of a session that runs until the session ends.
pub(super) type UntilEnd = Result<Infallible, SessionEnd>;

impl From<ProposeError> for SessionEnd {
    fn from(error: ProposeError) -> Self {
        Self::Lost(error.to_string())
    }
}
