//! The states of the lease protocol and the actions that change them.
//!
//! Time is represented by ages in ticks. Ages stop growing once they make no difference, so the number of states is
//! finite although runs are endless. Some events are not modelled, because another one has the same or a worse effect:
//! - Lost messages: the worker's next heartbeat replaces the previous one. A partition means that no message arrives; a
//!   one-way partition, that no grant arrives. There is one heartbeat in flight at a time. The worker counts from the
//!   latest granted one, and a grant of an earlier one only makes the leader wait longer.
//! - Delays on the leader: a heartbeat arrives, the quorum is asked, and the grant is recorded and sent in one action.
//!   A delay before the quorum responds is like a delay in the network. A delay after that makes the leader record a
//!   later time and wait longer, or another leader is elected in between and begins to wait even later.
//! - Frozen leaders: the model never forces a leader to act, and another one may be elected at any time. Only the
//!   current leader can commit, as Raft guarantees. A defect covers managers that wrongly believe to be the leader.
//! - Messages that are too old to renew a lease are dropped.

use super::arithmetic::{EVIDENCE_TICKS, FRESH_TICKS, SLOW};
use super::exemption::{Exemption, ExemptionAction};

/// The message in flight between a worker and the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Message {
    Nothing,
    Heartbeat {
        age: u8,
    },
    /// `mine`: whether the slot is assigned to the worker; `None` if the sender is not the leader any more.
    Grant {
        age: u8,
        mine: Option<bool>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Worker {
    /// Time since the last granted heartbeat was sent.
    pub lease: u8,
    /// Time since another worker was probed that had no fresh grant.
    pub evidence: u8,
    /// Whether the slot's task runs on this worker.
    pub runs: bool,
    pub is_frozen: bool,
    pub message: Message,
}

/// The isolation of the first worker. The second is never isolated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Isolation {
    None,
    FromManagers,
    FromAll,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct World {
    /// Clock rates in ms per tick. They are constant during a run.
    pub workers_pace: [u8; 2],
    pub managers_pace: [u8; 2],
    /// The manager that can commit.
    pub leader: Option<u8>,
    /// Whether a former leader still believes to be the leader.
    pub has_stale_leader: bool,
    /// By the leader's clock: time since the last grant, since its election, or since the other worker responds.
    pub silent: [u8; 2],
    /// Replicated: nodes that are down, and the slot's current worker.
    pub down: [bool; 2],
    pub owner: Option<u8>,
    pub isolation: Isolation,
    /// Workers to which this leader has granted a heartbeat. Only used with `stop-if-isolated`.
    pub found: [bool; 2],
    pub workers: [Worker; 2],
    pub exemption: Exemption,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Tick,
    /// Elects a manager, or the same leader for a new term.
    Elect(u8),
    /// There is no leader until the next election.
    LoseLeader,
    Freeze(u8),
    Thaw(u8),
    Isolate(Isolation),
    Send(u8),
    /// The leader confirms its leadership, records the grant and sends it.
    Grant(u8),
    /// A former leader sends a grant without confirming its leadership.
    GrantStale(u8),
    Deliver(u8),
    /// Heartbeat, grant and delivery in one action, for the worker that always reaches the leader.
    Exchange,
    /// The worker probes the other one.
    Probe(u8),
    /// The leader marks the node as down, and its task is lost.
    MarkDown(u8),
    Assign(u8),
    Exemption(ExemptionAction),
}

impl Worker {
    pub const fn new(over: u8) -> Self {
        Self { lease: over, evidence: EVIDENCE_TICKS + 1, runs: false, is_frozen: false, message: Message::Nothing }
    }

    /// Whether evidence from the other worker is still valid by a clock with this rate. It expires as late as with the
    /// slowest clock.
    pub const fn has_valid_evidence(&self, pace: u8) -> bool {
        self.evidence * pace < EVIDENCE_TICKS * SLOW
    }

    /// Whether the last grant proves to others that managers are running.
    pub const fn has_fresh_grant(&self, pace: u8) -> bool {
        self.lease * pace < FRESH_TICKS * SLOW
    }
}
