//! Tasks. A task is one attempt to run one slot on one node.
//!
//! ```text
//! pending -> assigned -> preparing -> starting -> running -> complete | failed | stopped
//!                                                            rejected (by the node) | lost (set by managers)
//! ```
//! The observed state only moves forward. It is set by the worker, except for `lost` and the first two states. The
//! desired state is set by managers and only moves forward, too.
//!
//! There is one exception. A task of a `keep` service is not fenced when its node goes down, so it may still be running
//! although it is `lost`. If the same node registers again and still runs the task, the task is readopted: it changes
//! from `lost` to `running`, and its replacement is stopped. It is then the newest attempt of its slot again and keeps
//! its old fencing token. A task that nothing has replaced also returns with its node if its slot waits for it or for its
//! result. Other leased tasks stay lost.

use serde::{Deserialize, Serialize};

use super::{FailureReason, NodeId, Port, Resources, ServiceId, TaskId};
use crate::codec::is_default;
use crate::model::Version;
use crate::named_enum;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    pub id: TaskId,
    pub service: ServiceId,
    /// Starts at 1.
    pub slot: u32,
    /// The version of the service's spec that the task runs.
    pub spec_version: Version,
    /// The number of the job's run that the task belongs to; 0 if the service is not a job.
    #[serde(default, skip_serializing_if = "is_default")]
    pub run: u32,
    pub node: Option<NodeId>,
    pub desired: Desired,
    pub state: TaskState,
    /// The number of this attempt over the slot's whole life, starting at 1. A readopted task gets a new number.
    pub attempt: u32,
    /// Number of consecutive restarts without a stable run, including this one. Determines the restart delay.
    pub failures: u32,
    /// The task must not be assigned before this time (Unix ms). Stored here so that the restart delay survives a
    /// change of leader.
    pub not_before_ms: u64,
    /// Why the task was created.
    pub cause: Cause,
    /// The previous task of the slot.
    pub previous: Option<TaskId>,
    pub created_at_ms: u64,
    pub started_at_ms: Option<u64>,
    pub finished_at_ms: Option<u64>,
    /// When managers learned that the task runs, by the replicated clock (Unix ms). Unlike `started_at_ms`, it does not
    /// depend on the worker's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running_since_ms: Option<u64>,
    pub exit_code: Option<i32>,
    /// A constant for the reason why the task ended, such as `oom-killed`, `exit` or `image-not-found`.
    pub reason: Option<String>,
    /// The runtime's error message, or the reason why the task cannot be placed.
    pub error: Option<String>,
    pub container_id: Option<Box<str>>,
    /// Resources reserved on the node until the task has ended. Copied from the spec, so that accounting needs only
    /// this row.
    pub reservations: Resources,
    pub ports: Box<[Port]>,
    /// The generic resources that the task got with its node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub units: Box<[super::node::ResourceUnit]>,
    /// The task's address in each of its networks. The task got them with its node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub addresses: Box<[std::net::Ipv4Addr]>,
    /// The version at which the task was assigned. Increases with each task of a slot.
    pub fencing_token: Version,
    /// Why the task should not run any more; `None` while it should run.
    #[serde(default)]
    pub stop_cause: Option<Cause>,
    /// Whether the lost task cannot run on: it was leased, so it had stopped when it was marked as lost, or it was not
    /// readopted when its node returned, which then stops it. Later reports do not change this.
    #[serde(default)]
    pub fenced: bool,
    /// The policy that the task's worker follows while it reaches no manager.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lease: super::TaskLease,
    /// Set while the task is the successor of another one, and permanently if it ends as such.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover: Option<super::Handover>,
    /// The version at which the task was last readopted; 0 for never.
    #[serde(rename = "returned", default)]
    pub readopted_version: Version,
    /// The version of the last change. A command that is based on another version is refused.
    pub version: Version,
}

// A manager has up to a million tasks in memory, and its allocator's next size is 384 bytes.
const _: () = assert!(size_of::<Task>() <= 320);

impl Task {
    /// Whether the task holds its node's resources and ports: it is assigned and has not ended.
    pub fn holds_resources(&self) -> bool {
        self.node.is_some() && !self.state.is_terminal()
    }

    /// Whether the task may get new connections. A task with a health check is `running` only after the check has passed.
    pub fn is_ready(&self) -> bool {
        self.state == TaskState::Running && self.desired == Desired::Running
    }

    /// Returns for how long a task that has ended was running, by its worker's clock.
    pub(crate) fn ran_ms(&self) -> Option<u64> {
        Some(self.finished_at_ms?.saturating_sub(self.started_at_ms?))
    }

    /// Returns the reason if it is one that workers report and this version knows.
    pub fn failure_reason(&self) -> Option<FailureReason> {
        self.reason.as_deref().and_then(FailureReason::parse)
    }

    /// Whether the task ended because its health check failed.
    pub fn was_unhealthy(&self) -> bool {
        matches!(self.failure_reason(), Some(FailureReason::NeverReady | FailureReason::Unhealthy))
    }
}

/// The state that managers want a task to reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Desired {
    Running,
    /// Stop the task and keep it in the history.
    Stopped,
    /// Stop the task and delete it once it has ended.
    Removed,
}

named_enum! {
    /// The observed state of a task.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum TaskState {
        Pending = "pending",
        Assigned = "assigned",
        /// The node is pulling the image.
        Preparing = "preparing",
        Starting = "starting",
        Running = "running",
        /// Exited with code 0.
        Complete = "complete",
        /// Exited with another code, or could not be started.
        Failed = "failed",
        /// Stopped at the request of managers.
        Stopped = "stopped",
        /// Rejected by the node without an attempt to start it.
        Rejected = "rejected",
        /// The node is down. Leased tasks have stopped; others may still be running.
        Lost = "lost",
    }
}

impl TaskState {
    /// Whether the task has ended.
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Complete | Self::Failed | Self::Stopped | Self::Rejected | Self::Lost)
    }
}

/// Reasons that managers set themselves.
pub mod reason {
    /// The node went down.
    pub const NODE_LOST: &str = "node-lost";
    /// The node did not know the task when managers were restored from a snapshot.
    pub const NOT_ON_NODE: &str = "not-there";
}

named_enum! {
    /// The cause of a task's creation or change.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    pub enum Cause {
        /// A user's request.
        #[default]
        User = "user",
        /// The previous task ended.
        Exit = "exit",
        /// The previous task was unhealthy.
        Health = "health",
        NodeLost = "node-lost",
        Drain = "drain",
        Update = "update",
        /// The replica count changed.
        Scale = "scale",
        /// A node that was down has returned with its task.
        NodeBack = "node-back",
        /// A volume of the task is moved, saved or restored.
        Transfer = "transfer",
    }
}
