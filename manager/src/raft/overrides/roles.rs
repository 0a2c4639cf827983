//! Watches the vote, the leader and the membership. openraft's channel for them also changes with each message of the leader.

use goat_raft_store::TypeConfig;
use openraft::alias::WatchReceiverOf;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::async_runtime::watch::{RecvError, WatchReceiver as _};

use crate::raft::Raft;

pub(crate) type Roles = RaftServerMetrics<TypeConfig>;
type Receiver = WatchReceiverOf<TypeConfig, Roles>;

pub(crate) struct RoleWatch {
    receiver: Receiver,
    seen: Roles,
}

fn read(receiver: &mut Receiver) -> Roles {
    Roles { last_leader_contact: None, ..receiver.borrow_and_update().clone() }
}

impl RoleWatch {
    pub(crate) fn new(raft: &Raft) -> Self {
        let mut receiver = raft.server_metrics();
        Self { seen: read(&mut receiver), receiver }
    }

    pub(crate) fn current(&mut self) -> &Roles {
        self.seen = read(&mut self.receiver);
        &self.seen
    }

    /// Waits until the roles differ from those of the last call. Fails if Raft has stopped. Cancel-safe.
    pub(crate) async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            self.receiver.changed().await?;
            if std::mem::replace(&mut self.seen, read(&mut self.receiver)) != self.seen {
                return Ok(());
            }
        }
    }
}
