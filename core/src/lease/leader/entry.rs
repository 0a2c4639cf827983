//! The leader's knowledge of one node's lease. All times are in ms by the leader's monotonic clock.

use std::collections::BTreeSet;

use super::super::{LeasePolicy, MASS_FAILURE_WINDOW_MS};
use crate::model::{NodeId, NodeState};

/// How long a successful contact by a peer counts.
pub(super) const PEER_CONTACT_TTL_MS: u64 = 1_000;

/// Workers count as still reconnecting for this long after the last one has reached a new leader: the time limit of a handshake.
const RECONNECT_GAP_MS: u64 = 5_000;

/// The longest pause between two registration attempts under a silent node's name that still belong to one claim. A
/// refused worker tries again about twice a second; one attempt takes up to 10 s on a slow link.
const CLAIM_GAP_MS: u64 = 15_000;

/// Registration attempts of an unknown worker under the name of a silent node.
#[derive(Debug, Clone, Copy)]
pub(super) struct NameClaim {
    first_ms: u64,
    last_ms: u64,
}

/// The state of one node's lease.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    /// Time of the last grant, or when this leader began: its predecessor's grants are not later.
    pub granted_ms: u64,
    /// The longest duration of a grant that the worker may still rely on.
    pub ttl_ms: u64,
    pub reported_state: NodeState,
    /// Start of the current period of granted heartbeats without a gap; `None` before this leader's first grant.
    pub responsive_since_ms: Option<u64>,
    /// When a peer last reached the node.
    pub peer_contact_ms: Option<u64>,
    /// When this leader marked the node as down.
    pub down_ms: Option<u64>,
    /// The current claim to the node's name by an unknown worker. Cleared when the node responds.
    pub name_claim: Option<NameClaim>,
    /// The number of the first heartbeat that got a grant of the policy's duration after the last longer one.
    pub short_since: Option<u64>,
    /// Whether the worker has confirmed that its lease is based on such a heartbeat, so that no longer grant is in use.
    pub is_short: bool,
}

impl Entry {
    pub const fn new(granted_ms: u64, ttl_ms: u64, reported_state: NodeState) -> Self {
        Self {
            granted_ms,
            ttl_ms,
            reported_state,
            responsive_since_ms: None,
            peer_contact_ms: None,
            down_ms: None,
            name_claim: None,
            short_since: None,
            is_short: false,
        }
    }

    /// Makes the node ready and restarts its timeout.
    pub fn renew(&mut self, now_ms: u64, ttl_ms: u64, policy: &LeasePolicy) {
        // The shorter grant may not have arrived, so the remaining time of the longer one counts.
        let left_ms = self.ttl_ms.saturating_sub(self.silent_ms(now_ms));
        let has_gap = self.silent_ms(now_ms) >= policy.disconnected_after_ms;
        let responsive_since_ms = self.responsive_since_ms.filter(|_| !has_gap);
        let granted = Self::new(self.granted_ms.max(now_ms), ttl_ms.max(left_ms), NodeState::Ready);
        let (short_since, is_short) = (self.short_since, self.is_short);
        *self = Self { responsive_since_ms, short_since, is_short, ..granted };
    }

    /// The part of the node's silence in which other nodes were responsive, which they are since `peers_ms`.
    pub fn waited_ms(&self, now_ms: u64, peers_ms: Option<u64>) -> u64 {
        now_ms.saturating_sub(self.granted_ms.max(peers_ms.unwrap_or(now_ms)))
    }

    pub fn is_reached_by_peer(&self, now_ms: u64) -> bool {
        self.peer_contact_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) < PEER_CONTACT_TTL_MS)
    }

    pub const fn silent_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.granted_ms)
    }

    /// Whether the node is silent, but not down.
    pub fn is_suspect(&self, now_ms: u64, policy: &LeasePolicy) -> bool {
        self.reported_state != NodeState::Down && self.silent_ms(now_ms) >= policy.disconnected_after_ms
    }

    /// Returns since when an unknown worker has been claiming the node's name; `None` if the attempts have stopped.
    pub fn claimed_since_ms(&self, now_ms: u64) -> Option<u64> {
        self.name_claim.filter(|claim| now_ms.saturating_sub(claim.last_ms) < CLAIM_GAP_MS).map(|claim| claim.first_ms)
    }

    /// Records an attempt of an unknown worker to register under the node's name.
    pub fn record_name_claim(&mut self, now_ms: u64) {
        let first_ms = self.claimed_since_ms(now_ms).unwrap_or(now_ms);
        self.name_claim = Some(NameClaim { first_ms, last_ms: now_ms });
    }

    /// Whether the node counts as part of a mass failure.
    pub fn is_missing(&self, now_ms: u64, policy: &LeasePolicy) -> bool {
        match self.reported_state {
            NodeState::Down => {
                self.down_ms.is_some_and(|down_ms| now_ms.saturating_sub(down_ms) < MASS_FAILURE_WINDOW_MS)
            }
            _ => self.silent_ms(now_ms) >= policy.disconnected_after_ms,
        }
    }
}

/// The workers that have not reached a new leader yet. A leader that is busy with the others may be the cause of their silence,
/// and moving their tasks would make it busier. Each worker reconnects once, so the wait for them ends.
#[derive(Debug, Clone)]
pub(super) struct Reconnects {
    missing: BTreeSet<NodeId>,
    last_ms: Option<u64>,
}

impl Reconnects {
    pub fn new(nodes: impl Iterator<Item = NodeId>) -> Self {
        Self { missing: nodes.collect(), last_ms: None }
    }

    /// Records a grant. Only a node's first one counts.
    pub fn record(&mut self, node: NodeId, now_ms: u64) {
        if self.missing.remove(&node) {
            self.last_ms = Some(now_ms);
        }
    }

    /// Whether the node has not reconnected, and other nodes of a large cluster still do.
    pub fn is_awaited(&self, node: NodeId, now_ms: u64, policy: &LeasePolicy) -> bool {
        policy.scale > 1
            && self.last_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) < RECONNECT_GAP_MS)
            && self.missing.contains(&node)
    }
}
