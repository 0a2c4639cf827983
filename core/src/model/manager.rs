//! The replicated record of a manager. Raft's own membership follows these rows (see [`crate::membership`]).

use serde::{Deserialize, Serialize};

use crate::model::Version;
use crate::named_enum;

/// Ids skipped by a recovery. The lost managers may have added managers that the survivor does not know.
pub(crate) const SKIPPED_MANAGER_IDS: u64 = 100;

named_enum! {
    /// The role that a manager should have in the Raft group.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    pub enum ManagerRole {
        /// Votes once it has caught up with the log.
        Voter = "voter",
        /// Receives the log and does not vote.
        Learner = "learner",
        /// Not a member any more. The row stays so that a removed manager that reconnects can be rejected, and so that its
        /// id is not reused.
        Removed = "removed",
    }
}

/// A manager's row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manager {
    /// The manager's Raft id. Ids start at 1 and are never reused.
    pub id: u64,
    pub name: String,
    /// `HOST:PORT` where managers, workers and clients reach it.
    pub address: String,
    #[serde(rename = "standing")]
    pub role: ManagerRole,
    /// Unix ms, by the replicated clock.
    pub joined_at_ms: u64,
    /// The version of the last change.
    pub version: Version,
}

impl Manager {
    /// Whether the manager should be a member of the Raft group.
    pub fn is_member(&self) -> bool {
        self.role != ManagerRole::Removed
    }
}
