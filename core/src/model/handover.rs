//! Handovers: replacing a task without stopping it for a successor that cannot start.
//!
//! The *incumbent* of a slot is its newest task without a [`Handover`]. A *successor* is created in the same slot while the
//! incumbent is live. It loses the mark, and becomes the incumbent, in the command that records the incumbent's end.
//!
//! ```text
//! stop-first    incumbent  running ─────────────────────────────────────► stopping ─► ended
//!               successor  pending ─► image, secrets, networks, container ─► held ───────┴─► running
//!
//! start-first   incumbent  running ─────────────────────────────────────► stopping ─► ended
//!               successor  pending ─► ... ─► running ─► monitored ───────────────────────────────────►
//! ```
//! A successor that fails or is cancelled keeps the mark and stays in the history. The incumbent is not affected.

use serde::{Deserialize, Serialize};

use super::{Desired, Task, UpdateOrder};
use crate::codec::is_default;

/// The mark of a task that replaces its slot's incumbent and has not taken over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    pub order: UpdateOrder,
    /// Whether a restart or a move was requested, so that neither an update nor an eviction has to justify the successor.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_requested: bool,
}

impl Task {
    /// Whether the task's worker may prepare it, but must not start it. Such a task is `starting` once it is prepared.
    pub fn is_held(&self) -> bool {
        self.handover.is_some_and(|handover| handover.order == UpdateOrder::StopFirst)
    }

    /// Whether the task has not ended and was not asked to stop.
    pub fn is_wanted(&self) -> bool {
        self.desired == Desired::Running && !self.state.is_terminal()
    }
}
