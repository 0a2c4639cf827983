//! Converts the assignments of a worker to simulated messages.

use goat_core::assignments::{NodeTask, SentAssignments};
use goat_core::model::{NodeId, TaskId};
use goat_core::state::State;

use crate::wire::{Assignment, ManagerMessage};

#[derive(Debug)]
pub(super) struct AssignmentTracker {
    sequence: u64,
    sent: SentAssignments,
}

impl AssignmentTracker {
    pub fn new(node: NodeId) -> Self {
        Self { sequence: 0, sent: SentAssignments::new(node) }
    }

    pub fn full_set(&mut self, state: &State) -> ManagerMessage {
        let tasks = self.sent.full(state).into_iter().map(|task| assignment(state, task)).collect();
        self.sequence += 1;
        ManagerMessage::Assignments { sequence: self.sequence, tasks }
    }

    /// An increment without changes. Its sequence number reveals to the worker that an earlier one is missing.
    pub fn empty_changes(&mut self) -> ManagerMessage {
        self.sequence += 1;
        ManagerMessage::Changes { sequence: self.sequence, set: Vec::new(), removed: Vec::new() }
    }

    /// The next increment. `None` if nothing has changed for the worker.
    pub fn changes(&mut self, state: &State, changed: impl IntoIterator<Item = TaskId>) -> Option<ManagerMessage> {
        let (set, removed) = self.sent.changes(state, changed);
        let set: Vec<_> = set.into_iter().map(|task| assignment(state, task)).collect();
        if set.is_empty() && removed.is_empty() {
            return None;
        }
        self.sequence += 1;
        Some(ManagerMessage::Changes { sequence: self.sequence, set, removed })
    }
}

fn assignment(state: &State, NodeTask { task, spec, desired, lease, is_held, .. }: NodeTask<'_>) -> Assignment {
    Assignment {
        task: task.id,
        service: task.service,
        slot: task.slot,
        desired,
        is_held,
        on_disconnect: spec.on_disconnect(),
        lease,
        has_health: spec.health.is_some(),
        data: super::task_data::task_data(state, task).unwrap_or_default(),
        stop_grace_ms: spec.stop_grace_ms,
    }
}
