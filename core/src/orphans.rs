//! Decides which containers are orphans: they have a task's labels, but no agent will ever stop them, as after a worker
//! was reinstalled with an empty data directory. Another worker finds them on its machine and asks a manager.
//!
//! | replicated state | container |
//! | --- | --- |
//! | restored from a snapshot, and not all workers have reported yet | kept: the task may be newer than the snapshot |
//! | its node was removed | orphan |
//! | it has a volume or a network, and a worker on its machine has replaced its node | orphan: that worker takes them over |
//! | its task is unknown, has ended, or was fenced | orphan |
//! | its task runs in another container | orphan: it is a copy |
//! | its task was lost without a lease that its service promised | orphan if another worker has taken the node's name |
//! | its task was lost with its node and can be readopted | orphan if the node will not return and the slot does not need it |
//! | its task is live | kept |

use crate::model::{Node, NodeId, NodeState, Task, TaskId, TaskState};
use crate::state::State;

/// Time for which a node without a process on the machine of its containers must be down before it counts as abandoned.
const ABANDONED_AFTER_MS: u64 = 600_000;

/// A running container, described by its labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabeledContainer {
    pub container_id: String,
    pub node: NodeId,
    pub task: TaskId,
    /// Whether a worker has proved that the node's agent does not run on the container's machine.
    pub is_unattended: bool,
}

/// Whether no agent will ever stop the container, so that another worker may. `now_ms` is Unix time.
pub fn is_orphaned(state: &State, container: &LabeledContainer, now_ms: u64) -> bool {
    if state.pending_restore().is_some() {
        return false;
    }
    let (Some(node), Some(task)) = (state.node(container.node), state.task(container.task)) else { return true };
    match task.state {
        TaskState::Lost if task.lease.is_awaited && node.has_lost_its_name() => true,
        TaskState::Lost if !task.fenced => {
            container.is_unattended && is_abandoned(node, now_ms) && !is_needed(state, task)
        }
        TaskState::Running => task.container_id.as_deref().is_some_and(|own_id| own_id != container.container_id),
        other => other.is_terminal(),
    }
}

/// Whether a node without a process on its machine will not return: another worker has registered under its name, or it
/// has been down for a long time.
fn is_abandoned(node: &Node, now_ms: u64) -> bool {
    let down_for_ms = now_ms.saturating_sub(node.state_since_ms);
    node.state == NodeState::Down && (node.has_lost_its_name() || down_for_ms >= ABANDONED_AFTER_MS)
}

/// Whether the task's slot is part of its service and no other task fills it.
fn is_needed(state: &State, task: &Task) -> bool {
    if blocks_volume(state, task) || blocks_networks(state, task) {
        return false;
    }
    let service = state.service(task.service).filter(|service| !service.removed);
    let is_wanted = service.is_some_and(|service| state.requires_slot(service, task.slot));
    let mut others = state.tasks_of_slot(task.service, task.slot);
    is_wanted && !others.any(|other| matches!(other.state, TaskState::Running | TaskState::Complete))
}

/// Whether the task keeps the worker that has replaced its node from taking over a volume.
fn blocks_volume(state: &State, task: &Task) -> bool {
    state.format() >= crate::codec::SAFETY_FORMAT
        && task.node.is_some_and(|node| state.is_node_gone(node))
        && !crate::state::volumes_of(state, task).is_empty()
}

/// Whether the task keeps the networks of its node on the machine, where the worker that has replaced the node needs its own.
fn blocks_networks(state: &State, task: &Task) -> bool {
    !task.addresses.is_empty() && task.node.is_some_and(|node| state.is_node_gone(node))
}
