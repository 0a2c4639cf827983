//! Tasks that were removed recently, by this agent or the previous one. An older listing may still show them. Also, a
//! leader that receives an old report of this worker late may assign an ended task again; it must not be started again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use goat_core::model::TaskId;
use goat_system::task_set::TaskSet;
use tracing::warn;

use crate::persistence::journal::Journal;
use crate::reconciler::ReconcilerDeps;

/// Longer than any listing takes, and longer than a report can be on its way to a leader.
const RETENTION: Duration = Duration::from_secs(600);

#[derive(Debug)]
pub(super) struct Tombstones {
    /// When the task was removed, or its tombstone was loaded.
    added_at: BTreeMap<TaskId, Instant>,
    journal: Journal,
    tasks: TaskSet,
}

impl Tombstones {
    /// `removed`: the tombstones that a previous agent left.
    pub(super) fn new(removed: Vec<TaskId>, deps: &ReconcilerDeps) -> Self {
        let now = Instant::now();
        let added_at = removed.into_iter().map(|task| (task, now)).collect();
        Self { added_at, journal: deps.journal.clone(), tasks: deps.tasks.clone() }
    }

    pub(super) fn add(&mut self, task: TaskId) {
        self.added_at.insert(task, Instant::now());
    }

    pub(super) fn contains(&self, task: TaskId) -> bool {
        self.added_at.contains_key(&task)
    }

    /// Whether the task was removed after a listing was requested, so that the listing may still contain it.
    pub(super) fn was_added_since(&self, task: TaskId, requested_at: Instant) -> bool {
        self.added_at.get(&task).is_some_and(|added_at| *added_at >= requested_at)
    }

    /// Drops the tombstones that are no longer needed. `requested_at`: when the latest listing was requested.
    pub(super) fn expire(&mut self, requested_at: Instant) {
        let is_old = |(_, added_at): &(&TaskId, &Instant)| **added_at < requested_at && added_at.elapsed() >= RETENTION;
        let old: BTreeSet<TaskId> = self.added_at.iter().filter(is_old).map(|(task, _)| *task).collect();
        if old.is_empty() {
            return;
        }
        self.added_at.retain(|task, _| !old.contains(task));
        let journal = self.journal.clone();
        self.tasks.spawn("delete-tombstones", async move {
            if let Err(error) = journal.delete_tombstones(old).await {
                // The next agent deletes them.
                warn!(%error, "expired tombstones could not be deleted");
            }
        });
    }
}
