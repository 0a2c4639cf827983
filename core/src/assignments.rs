//! Decides which assignments the leader sends to a worker.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::model::{Desired, NodeId, OnDisconnect, ServiceSpec, Task, TaskId, TaskState};
use crate::state::{Service, State};

/// A task of a node, with its rows in the state.
#[derive(Debug, Clone, Copy)]
pub struct NodeTask<'a> {
    pub task: &'a Task,
    pub service: &'a Service,
    pub spec: &'a Arc<ServiceSpec>,
    /// The desired state for the worker. A task that has ended must not start again, whatever its row's desired state is:
    /// its worker only keeps what is left of it, for its logs.
    pub desired: Desired,
}

impl<'a> NodeTask<'a> {
    /// `None` if the task does not belong to the node (any more).
    fn of(state: &'a State, task: &'a Task, node: NodeId) -> Option<Self> {
        if task.node != Some(node) || task.state == TaskState::Lost {
            return None;
        }
        let spec = state.spec_of(task)?;
        let service = state.service(task.service)?;
        let desired = if task.state.is_terminal() { task.desired.max(Desired::Stopped) } else { task.desired };
        Some(Self { task, service, spec, desired })
    }
}

/// The assignments that a worker has received in one session.
#[derive(Debug)]
pub struct SentAssignments {
    node: NodeId,
    /// The parts of each assignment that may change later.
    sent: BTreeMap<TaskId, (Desired, OnDisconnect)>,
}

impl SentAssignments {
    pub const fn new(node: NodeId) -> Self {
        Self { node, sent: BTreeMap::new() }
    }

    /// Returns the full set, which replaces everything that was sent before.
    pub fn full<'a>(&mut self, state: &'a State) -> Vec<NodeTask<'a>> {
        self.sent.clear();
        self.changes(state, state.tasks_of_node(self.node).map(|task| task.id)).0
    }

    /// Returns the new or changed assignments among these tasks, and the removed ones.
    pub fn changes<'a>(
        &mut self,
        state: &'a State,
        changed: impl IntoIterator<Item = TaskId>,
    ) -> (Vec<NodeTask<'a>>, Vec<TaskId>) {
        let (mut set, mut removed) = (Vec::new(), Vec::new());
        for id in changed {
            match state.task(id).and_then(|task| NodeTask::of(state, task, self.node)) {
                Some(node_task) => {
                    let sent = (node_task.desired, node_task.spec.on_disconnect());
                    if self.sent.insert(id, sent) != Some(sent) {
                        set.push(node_task);
                    }
                }
                None => removed.extend(self.sent.remove(&id).map(|_| id)),
            }
        }
        (set, removed)
    }
}
