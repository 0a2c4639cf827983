//! Decides which assignments the leader sends to a worker.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::codec::SAFETY_FORMAT;
use crate::model::{Desired, NodeId, OnDisconnect, ServiceSpec, Task, TaskId, TaskState, Version};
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
    pub lease: AssignedLease,
    /// See [`State::is_held`].
    pub is_held: bool,
}

/// The [lease](crate::model::task_lease) of a task, as its worker learns it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AssignedLease {
    /// Replaces the policy of the spec. `None` before [`SAFETY_FORMAT`].
    pub policy: Option<OnDisconnect>,
    /// The version that the worker's confirmation must name; `None` if no confirmation is needed.
    pub unconfirmed_version: Option<Version>,
}

impl AssignedLease {
    fn of(state: &State, task: &Task) -> Self {
        Self {
            policy: (state.format() >= SAFETY_FORMAT).then_some(task.lease.policy),
            unconfirmed_version: (task.holds_resources() && task.lease.is_unconfirmed()).then_some(task.version),
        }
    }
}

impl<'a> NodeTask<'a> {
    /// `None` if the task does not belong to the node (any more).
    fn of(state: &'a State, task: &'a Task, node: NodeId) -> Option<Self> {
        if task.node != Some(node) {
            return None;
        }
        let spec = state.spec_of(task)?;
        let service = state.service(task.service)?;
        // A session may outlive the `down` of its node, and must not stop a task that can be readopted. The node's next
        // registration readopts the task or fences it.
        let is_down = || state.node(node).is_some_and(|node| node.lost_since_ms().is_some());
        let may_return = task.state == TaskState::Lost && !task.fenced && is_down();
        let has_ended = task.state.is_terminal() && !may_return;
        let desired = if has_ended { task.desired.max(Desired::Stopped) } else { task.desired };
        Some(Self { task, service, spec, desired, lease: AssignedLease::of(state, task), is_held: state.is_held(task) })
    }
}

/// The assignments that a worker has received in one session.
#[derive(Debug)]
pub struct SentAssignments {
    node: NodeId,
    /// The parts of each assignment that may change later. The last one is whether the task is held.
    sent: BTreeMap<TaskId, (Desired, OnDisconnect, AssignedLease, bool)>,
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
                    let sent = (node_task.desired, node_task.spec.on_disconnect(), node_task.lease, node_task.is_held);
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
