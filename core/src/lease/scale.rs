//! The lease scale: the factor by which heartbeat intervals, leases and the waits that follow from them grow with the
//! number of nodes. It bounds the heartbeats per second, and gives all workers time to reach a new leader.
//!
//! ```text
//! nodes        1..=200   ..=400   ...   10,000
//! factor       1         2              50
//! heartbeat    0.5 s     1 s            25 s
//! lease        2.5 s     5 s            125 s
//! ```
//! The scale is replicated, because a new leader must wait for the longest lease that an earlier one may have granted.
//! After nodes were removed, grants become shorter at once, and waits only when the longer leases have ended.

use serde::{Deserialize, Serialize};

use super::LeasePolicy;
use crate::model::Version;

/// Nodes for each unit of the factor. With the default interval, they send 400 heartbeats per second, and 200 per second
/// connect to a new leader.
pub const NODES_PER_FACTOR: usize = 200;
/// Covers more workers than a manager accepts connections from.
pub const MAX_FACTOR: u32 = 100;

/// The replicated lease scale.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseScale {
    /// The factor of new grants.
    pub granted: u32,
    /// The largest factor of a lease that a worker may still hold.
    pub awaited: u32,
    /// The version at which `granted` last changed.
    pub version: Version,
}

impl Default for LeaseScale {
    fn default() -> Self {
        Self { granted: 1, awaited: 1, version: Version(0) }
    }
}

impl LeaseScale {
    /// Returns the scale after the command with this version has left the cluster with `nodes` nodes.
    pub(crate) fn for_nodes(self, nodes: usize, version: Version) -> Self {
        let granted = nodes.div_ceil(NODES_PER_FACTOR).clamp(1, MAX_FACTOR as usize) as u32;
        if granted == self.granted { self } else { Self { granted, awaited: self.awaited.max(granted), version } }
    }
}

impl LeasePolicy {
    /// Returns this configured policy for a factor of the lease scale. An interval that was configured to be longer than
    /// the default grows by less, or not at all.
    pub fn scaled(self, factor: u32) -> Self {
        let factor = u64::from(factor.clamp(1, MAX_FACTOR));
        let scale = factor.min((factor * Self::default().heartbeat_ms).div_ceil(self.heartbeat_ms.max(1)));
        Self {
            scale,
            heartbeat_ms: self.heartbeat_ms * scale,
            lease_ttl_ms: self.lease_ttl_ms * scale,
            disconnected_after_ms: self.disconnected_after_ms * scale,
            down_after_ms: self.down_after_ms * scale,
            ..self
        }
    }
}
