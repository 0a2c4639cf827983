//! The policy that a task's worker follows while it reaches no manager, as far as managers know it.
//!
//! ```text
//!          no rival is possible                a rival is possible             the worker confirms
//! leased ───────────────────────► exempt ───────────────────────► unconfirmed ───────────────────► leased
//! policy = confirmed              both are `keep`                 confirmed < policy
//! ```
//! The row changes before the worker learns of a weaker policy, and after it has confirmed a stricter one. The worker
//! therefore never follows a weaker policy than `confirmed`, whichever manager leads.

use serde::{Deserialize, Serialize};

use super::{Node, OnDisconnect};
use crate::codec::is_default;

/// The label of a node whose agent changes the policy of running tasks, and confirms that.
pub const TASK_LEASES_LABEL: &str = "node.task-leases";

/// The lease of one task. Before [`SAFETY_FORMAT`](crate::codec::SAFETY_FORMAT) it has the default value and no meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskLease {
    /// The policy that the task's assignment contains.
    pub policy: OnDisconnect,
    /// The weakest policy that the worker may follow. Never stricter than `policy`.
    pub confirmed: OnDisconnect,
    /// Whether the task was lost while its service promised one instance and its worker had not confirmed that.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_awaited: bool,
}

impl Default for TaskLease {
    fn default() -> Self {
        Self::confirmed(OnDisconnect::Keep)
    }
}

impl TaskLease {
    /// Returns a lease whose policy the worker follows.
    pub const fn confirmed(policy: OnDisconnect) -> Self {
        Self { policy, confirmed: policy, is_awaited: false }
    }

    /// Whether the worker may still follow a weaker policy than that of its assignment.
    pub fn is_unconfirmed(self) -> bool {
        self.confirmed != self.policy
    }
}

impl OnDisconnect {
    /// Whether this policy stops a task in a situation in which `other` does not.
    pub const fn is_stricter_than(self, other: Self) -> bool {
        matches!((self, other), (Self::Stop, Self::Keep | Self::StopIfIsolated) | (Self::StopIfIsolated, Self::Keep))
    }

    /// Returns the stricter of two policies.
    pub const fn stricter(self, other: Self) -> Self {
        if self.is_stricter_than(other) { self } else { other }
    }

    /// Returns the weaker of two policies.
    pub const fn weaker(self, other: Self) -> Self {
        if self.is_stricter_than(other) { other } else { self }
    }
}

impl Node {
    /// Whether the node's agent follows [`TaskLease::policy`]. An older one follows the spec with which it started a task.
    pub fn has_task_leases(&self) -> bool {
        self.labels.contains_key(TASK_LEASES_LABEL)
    }
}
