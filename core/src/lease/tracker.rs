//! The leader's decisions about leases: which heartbeats are granted, which nodes are probed, and which changes are proposed.
//! The manager's lease loop and the simulator call it. Times are in ms by a monotonic clock of the leader.
//!
//! # Grants and a `Down` that may still commit
//! A node may be granted a lease only if no `Down` of it can commit afterwards, other than one that is proposed `L_m`
//! after this grant. A `Down` takes effect only if the node's row still has the version that the leader saw when it
//! decided, and:
//! - Proposals of earlier leaders are decided. A grant needs a session with this leader, which begins only after an
//!   entry of this term was applied, and with it everything before it in the log.
//! - For this leader's own proposals, `in_flight` keeps the seen version of each `Down` whose result is unknown. One
//!   that timed out stays there: it may be in the log.
//! - If the row has another version, the `Down` has taken effect already (then the row shows it) or never will.
//! - Otherwise the heartbeat is not granted. `Ready` is proposed with the same seen version: whichever of the two comes
//!   first in the log changes the version and invalidates the other. The next heartbeat finds either `down`, or a new
//!   version and is granted.
//!
//! A node that is `disconnected` without such a `Down` is granted at once; its `Ready` is proposed in the meantime.
//!
//! # Probes before a `Down`
//! A node is declared down only if other members probed it less than `PROBE_VALID_MS` ago. If
//! one of them reached it, it gets the policy's additional time. A node whose time is over and that was not probed is
//! probed first.

use std::collections::{BTreeMap, BTreeSet};

use super::proposals::{InFlightProposals, Proposal, ProposalKey, ProposalOutcome, ProposalResult, QueuedProposals};
use super::scale::LeaseScale;
use super::{LeaderLeases, LeasePolicy};
use crate::codec::SAFETY_FORMAT;
use crate::model::{NodeId, NodeState};
use crate::state::change::NodeChange;
use crate::state::{Freeze, State};

/// Longest wait between two turns of the lease loop.
pub const MAX_WAIT_MS: u64 = 250;
/// If a turn starts later than this after the previous one, the leader was stalled, and must [`LeaseTracker::reset`].
pub const STALL_AFTER_MS: u64 = MAX_WAIT_MS + 1_000;
/// Time for which a probe of a node counts, from its start. Longer than the 2 s until a result plus the next probe, so
/// that a node that is probed continuously always has a result that counts.
const PROBE_VALID_MS: u64 = 4_500;

/// Whether another member reached the node, in a probe that began at `started_ms`.
#[derive(Debug, Clone, Copy)]
pub struct ProbeResult {
    pub node: NodeId,
    pub started_ms: u64,
    pub is_reached: bool,
}

/// The decision about one heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantDecision {
    /// The worker gets a lease of this duration.
    Grant { ttl_ms: u64 },
    /// A `Ready` is proposed first; the next heartbeat tries again.
    Defer,
    /// The worker must register again.
    EndSession,
}

/// The lease state of all nodes, with the proposals and probes in flight.
#[derive(Debug)]
pub struct LeaseTracker {
    policy: LeasePolicy,
    pub leases: LeaderLeases,
    /// The announced outage and its end, timed from when this leader began to lead or learned of the freeze. So no grant of
    /// this leader or an earlier one lasts longer, whatever the managers' clocks say.
    freeze: Option<(Freeze, u64)>,
    /// The lease scale that `leases` follows, and since when.
    scale: (LeaseScale, u64),
    in_flight: InFlightProposals,
    /// The last probe of each silent node.
    probes: BTreeMap<NodeId, ProbeResult>,
}

impl LeaseTracker {
    /// Creates the tracker of a new leader.
    pub fn new(policy: LeasePolicy, state: &State, now_ms: u64) -> Self {
        let leases = new_leases(policy, state, now_ms);
        Self {
            policy,
            leases,
            freeze: None,
            scale: (state.lease_scale(), now_ms),
            in_flight: InFlightProposals::default(),
            probes: BTreeMap::new(),
        }
    }

    /// Gives every worker its full time from now on, because the leader itself may be the cause of their silence.
    pub fn reset(&mut self, state: &State, now_ms: u64) {
        self.leases = new_leases(self.policy, state, now_ms);
        self.scale = (state.lease_scale(), now_ms);
        self.probes.clear();
    }

    /// Returns when a decision is due if nothing happens until then.
    pub fn next_deadline_ms(&self, now_ms: u64) -> Option<u64> {
        let freeze_ends_ms = self.freeze.map(|(_, until_ms)| until_ms.max(now_ms + MAX_WAIT_MS));
        self.leases.next_deadline_ms(now_ms).into_iter().chain(freeze_ends_ms).min()
    }

    /// Extends grants during a freeze, and proposes its end when its time is over or no worker relies on it.
    /// `now_ms` must be read after the state.
    pub fn follow_freeze(&mut self, state: &State, now_ms: u64, queue: &mut QueuedProposals) {
        let current = state.freeze();
        let is_new = current.map(|freeze| freeze.version) != self.freeze.map(|(freeze, _)| freeze.version);
        if is_new {
            self.freeze = current.map(|freeze| (freeze, now_ms.saturating_add(freeze.duration_ms)));
            if current.is_none() {
                self.leases.shorten();
            }
        }
        let Some((freeze, until_ms)) = self.freeze else { return };
        let left_ms = until_ms.saturating_sub(now_ms);
        // The earlier grants are already part of each node's lease, except at the beginning of the freeze.
        // The worker's clock may have been slow during the whole freeze.
        let drift_ms = freeze.duration_ms * 2 * self.policy.rate_error_ppm / 1_000_000;
        let longest_ms = if is_new { freeze.duration_ms } else { left_ms.saturating_add(drift_ms) };
        let is_stopped = current.is_some_and(|freeze| freeze.stopped);
        match is_stopped {
            false => self.leases.extend(longest_ms),
            true => self.leases.shorten_from(longest_ms),
        }
        // Only this leader knows the confirmations. The next one would wait for the whole freeze again.
        let is_replaced = is_stopped && self.leases.are_all_short() && state.pending_restore().is_none();
        if left_ms == 0 || is_replaced {
            self.in_flight.submit(queue, ProposalKey::EndFreeze, Proposal::at_version(freeze.version));
        }
    }

    /// Returns the timing of new grants.
    pub fn granted_policy(&self) -> LeasePolicy {
        self.policy.scaled(self.scale.0.granted)
    }

    fn follow_scale(&mut self, state: &State, now_ms: u64) {
        if self.scale.0 != state.lease_scale() {
            self.scale = (state.lease_scale(), now_ms);
            self.leases.set_policy(self.policy.scaled(self.scale.0.awaited));
        }
    }

    /// Proposes shorter waits once the leases of a larger scale, and their extensions by peers, have ended.
    fn settle_scale(&mut self, now_ms: u64, queue: &mut QueuedProposals) {
        let (scale, since_ms) = self.scale;
        let have_ended = now_ms.saturating_sub(since_ms) >= self.policy.scaled(scale.awaited).manager_wait_ms();
        if scale.awaited > scale.granted && have_ended && self.leases.are_all_nodes_accounted_for(now_ms) {
            self.in_flight.submit(queue, ProposalKey::SettleLeaseScale, Proposal::at_version(scale.version));
        }
    }

    /// Submits the changes that are due: the states of silent nodes, and the end of a restore once every worker has reported
    /// or timed out. Returns the nodes that have to be probed first.
    pub fn submit_due(&mut self, state: &State, now_ms: u64, queue: &mut QueuedProposals) -> BTreeSet<NodeId> {
        self.follow_scale(state, now_ms);
        self.settle_scale(now_ms, queue);
        if let Some(restore) = state.pending_restore()
            && self.leases.are_all_nodes_accounted_for(now_ms)
            && !self.leases.has_name_claim(now_ms)
        {
            self.in_flight.submit(queue, ProposalKey::FinishRestore, Proposal::at_version(restore.version));
        }
        let mut urgent = BTreeSet::new();
        self.probes.retain(|_, probe| now_ms.saturating_sub(probe.started_ms) < PROBE_VALID_MS);
        let probes = &self.probes;
        let may_be_down = |node: NodeId, is_extension_over: bool| match probes.get(&node) {
            Some(probe) => !probe.is_reached || is_extension_over,
            None => {
                urgent.insert(node);
                false
            }
        };
        // A node without a probe stays up in any case, and the tasks of thousands of silent nodes would take seconds to examine.
        let due = self.leases.state_changes_if(
            now_ms,
            |node| probes.contains_key(&node) && is_leased(state, node),
            may_be_down,
        );
        for (id, to) in due {
            match state.node(id) {
                // An earlier proposal has taken effect. Only a registration, which readopts tasks, ends this state.
                Some(node) if node.state == NodeState::Down => self.leases.revert_reported_state(id, node.state),
                Some(node) => self.in_flight.submit_node_state(queue, node, to),
                None => self.leases.remove_node(id, now_ms),
            }
        }
        self.give_up_unleased(state, now_ms, queue);
        urgent
    }

    /// Gives up the unleased tasks of nodes that would be down if they had no others.
    fn give_up_unleased(&mut self, state: &State, now_ms: u64, queue: &mut QueuedProposals) {
        if self.probes.is_empty() || state.format() < SAFETY_FORMAT {
            return;
        }
        let dead = self.leases.silent_beyond_down_after(now_ms).into_iter().filter_map(|id| state.node(id));
        for node in dead.filter(|node| node.state == NodeState::Disconnected && node.given_up_at_ms.is_none()) {
            let is_unreached = self.probes.get(&node.id).is_some_and(|probe| !probe.is_reached);
            if is_unreached && state.movable_without_fence(node.id).next().is_some() {
                self.in_flight.submit(queue, ProposalKey::GiveUpUnleased(node.id), Proposal::at_version(node.version));
            }
        }
    }

    /// Decides about a heartbeat that arrived before a quorum confirmed this leader. `sequence` is the heartbeat's number, and
    /// `lease_sequence` that of the heartbeat whose grant the worker's lease is based on.
    pub fn decide_grant(
        &mut self,
        state: &State,
        id: NodeId,
        (sequence, lease_sequence): (u64, u64),
        now_ms: u64,
        queue: &mut QueuedProposals,
    ) -> GrantDecision {
        self.follow_scale(state, now_ms);
        // The next silence needs a probe of its own.
        self.probes.remove(&id);
        let Some(node) = state.node(id).filter(|node| node.lost_since_ms().is_none()) else {
            // Tasks of the node may run elsewhere.
            return GrantDecision::EndSession;
        };
        if self.in_flight.may_still_go_down(node) || node.state == NodeState::Disconnected {
            self.in_flight.submit_node_state(queue, node, NodeState::Ready);
        }
        // The proposal of `Ready` may have replaced the one of `Down`.
        if self.in_flight.may_still_go_down(node) {
            // Restarts the node's timeout while the grant is deferred.
            self.leases.record_registration(id, now_ms);
            return GrantDecision::Defer;
        }
        self.leases.record_grant_confirmed(id, lease_sequence);
        self.leases.record_grant(id, now_ms);
        self.leases.record_grant_sent(id, sequence);
        GrantDecision::Grant { ttl_ms: self.leases.extended_ttl_ms().unwrap_or(self.granted_policy().lease_ttl_ms) }
    }

    pub fn record_probe(&mut self, probe: ProbeResult, now_ms: u64) {
        // The node may have responded in the meantime.
        if !self.leases.is_suspect(probe.node, now_ms) {
            return;
        }
        if probe.is_reached {
            self.leases.record_peer_contact(probe.node, probe.started_ms);
        }
        self.probes.insert(probe.node, probe);
    }

    /// Records the result of a proposal. Returns a node that is down now, whose session must end.
    pub fn record_result(&mut self, state: &State, result: ProposalResult, now_ms: u64) -> Option<NodeId> {
        self.in_flight.record_result(result);
        let ProposalResult { key, proposal, outcome } = result;
        match (key, outcome) {
            // Without a quorum, the cause of the silence may be this manager itself.
            (_, ProposalOutcome::Unknown { has_quorum: false }) => self.reset(state, now_ms),
            (ProposalKey::Node(node), ProposalOutcome::Done) => {
                return (proposal.state == NodeState::Down).then_some(node);
            }
            // The change becomes due again, unless the worker has responded. The next heartbeat repeats a `Ready`.
            (ProposalKey::Node(node), _) if proposal.state != NodeState::Ready => {
                self.leases.revert_reported_state_if(node, proposal.state, proposal.previous_state);
            }
            _ => {}
        }
        None
    }

    /// Records an applied change of a node's row.
    pub fn observe(&mut self, change: &NodeChange, now_ms: u64) {
        match change.to {
            None => {
                self.leases.remove_node(change.node, now_ms);
                self.in_flight.forget(change.node);
            }
            // Also applies to a registration with an earlier leader: more time than necessary does no harm.
            Some(NodeState::Ready) if change.from != Some(NodeState::Ready) => {
                self.leases.record_registration(change.node, now_ms)
            }
            Some(_) => {}
        }
    }
}

fn new_leases(policy: LeasePolicy, state: &State, now_ms: u64) -> LeaderLeases {
    let policy = policy.scaled(state.lease_scale().awaited);
    LeaderLeases::new(policy, now_ms, state.nodes().map(|node| (node.id, node.state)))
}

/// Whether the node has a task that must be fenced before its slot may be given to another node.
fn is_leased(state: &State, node: NodeId) -> bool {
    state.tasks_of_node(node).any(|task| !task.state.is_terminal() && state.is_leased(task))
}
