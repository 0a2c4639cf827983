//! Holds the Raft group once it runs, and reports this manager's progress to the other managers.

use std::sync::Arc;

use goat_proto::v1::ProgressReply;
use parking_lot::RwLock;
use tonic::Status;

use super::diagnostics::build_info;
use super::{Group, reads};
use crate::problems::Problems;

const STARTING: &str = "starting";

/// A cell for the [`Group`], shared by all services: requests may arrive before Raft runs. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct GroupCell {
    group: Arc<RwLock<Option<Group>>>,
    /// Reported with the progress.
    pub problems: Arc<Problems>,
}

impl GroupCell {
    /// Stores the group, from when Raft runs.
    pub fn set(&self, group: Group) {
        *self.group.write() = Some(group);
    }

    /// The group, once Raft runs.
    pub fn group(&self) -> Option<Group> {
        self.group.read().clone()
    }

    /// Returns the group once this manager knows its members. Its state may be outdated.
    pub fn joined(&self) -> Result<Group, Status> {
        let group = self.group().filter(Group::has_members);
        group.ok_or_else(|| Status::unavailable("this manager has not received a message from a leader yet"))
    }

    /// Returns the group after a linearizable read.
    pub async fn linearized(&self) -> Result<Group, Status> {
        let group = self.joined()?;
        reads::linearize(&group).await.map_err(|error| error.into_status(&group))?;
        Ok(group)
    }

    /// This manager's progress for another manager. `asker`: the id of the manager that asks; 0 if the caller has none.
    pub fn progress(&self, asker: u64) -> ProgressReply {
        match self.group() {
            None => ProgressReply { phase: STARTING.into(), ..build_info() },
            Some(group) => ProgressReply {
                is_caller_removed: group.is_removed(asker),
                caller_matched_index: group.matched(asker).unwrap_or(0),
                backup_problem: self.problems.backup.lock().clone().unwrap_or_default(),
                worker_problems: self.problems.workers.current(),
                ..group.progress()
            },
        }
    }
}
