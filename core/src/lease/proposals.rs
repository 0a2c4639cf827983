//! Tracks the lease tracker's proposals in flight, and the nodes that a `Down` may still affect.
//!
//! A `Down` is based on a version of the node's row and takes effect only if the row still has it. One that timed out
//! may be in the log, and so may several with the same version. They are counted until it is known that none of them
//! can take effect any more ([`super::tracker`] has the argument).

use std::collections::BTreeMap;

use crate::model::{Node, NodeId, NodeState, Version};
use crate::state::command::Action;

/// Proposals that wait to be written. One that is replaced before it is taken is never written.
pub type QueuedProposals = BTreeMap<ProposalKey, Proposal>;

/// Proposals of `Down` for a node that may still commit.
#[derive(Debug, Clone, Copy)]
struct UndecidedDowns {
    /// The version of the row that they are based on.
    version: Version,
    count: usize,
}

/// The proposals in flight.
#[derive(Debug, Default)]
pub struct InFlightProposals {
    /// The newest proposal of each key, until its result is known.
    outstanding: BTreeMap<ProposalKey, Proposal>,
    undecided: BTreeMap<NodeId, UndecidedDowns>,
}

impl InFlightProposals {
    /// Submits a proposal, unless the same one is in flight.
    pub fn submit(&mut self, queue: &mut QueuedProposals, key: ProposalKey, proposal: Proposal) {
        if self.outstanding.insert(key, proposal) == Some(proposal) {
            return;
        }
        let replaced = queue.insert(key, proposal);
        let ProposalKey::Node(node) = key else { return };
        if let Some(replaced) = replaced.filter(|replaced| replaced.state == NodeState::Down) {
            // It was not written, and will not be; an earlier one may have been.
            self.withdraw(node, replaced.seen_version);
        }
        if proposal.state == NodeState::Down {
            let version = proposal.seen_version;
            let known = self.undecided.get(&node).filter(|undecided| undecided.version == version);
            let count = known.map_or(0, |undecided| undecided.count) + 1;
            self.undecided.insert(node, UndecidedDowns { version, count });
        }
    }

    /// Submits a change of a node's state.
    pub fn submit_node_state(&mut self, queue: &mut QueuedProposals, node: &Node, state: NodeState) {
        let proposal = Proposal { seen_version: node.version, state, previous_state: node.state };
        self.submit(queue, ProposalKey::Node(node.id), proposal);
    }

    /// Whether a `Down` of the node may still take effect.
    pub fn may_still_go_down(&self, node: &Node) -> bool {
        self.undecided.get(&node.id).is_some_and(|undecided| undecided.version == node.version)
    }

    /// Records the result of a proposal, or that it timed out.
    pub fn record_result(&mut self, ProposalResult { key, proposal, outcome }: ProposalResult) {
        if self.outstanding.get(&key) == Some(&proposal) {
            self.outstanding.remove(&key);
        }
        // Whether applied or refused, the row has another version by now, so no other `Down` with this version takes
        // effect.
        let is_over = !matches!(outcome, ProposalOutcome::Unknown { .. }) && proposal.state == NodeState::Down;
        if let ProposalKey::Node(node) = key
            && is_over
            && self.undecided.get(&node).is_some_and(|undecided| undecided.version == proposal.seen_version)
        {
            self.undecided.remove(&node);
        }
    }

    /// Forgets a node whose row was deleted.
    pub fn forget(&mut self, node: NodeId) {
        self.undecided.remove(&node);
    }

    fn withdraw(&mut self, node: NodeId, version: Version) {
        if let Some(undecided) = self.undecided.get_mut(&node).filter(|undecided| undecided.version == version) {
            undecided.count -= 1;
            if undecided.count == 0 {
                self.undecided.remove(&node);
            }
        }
    }
}

/// The subject of a proposal. A newer proposal replaces an older one with the same key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProposalKey {
    Node(NodeId),
    GiveUpUnleased(NodeId),
    EndFreeze,
    FinishRestore,
    SettleLeaseScale,
}

/// The change that is proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Proposal {
    /// The version of the row that the decision was based on: if the row has changed since, the command is refused.
    pub seen_version: Version,
    /// The node's new state; unused for other keys.
    pub state: NodeState,
    /// The state in the row when the decision was made.
    pub previous_state: NodeState,
}

impl Proposal {
    /// A proposal that does not change a node's state.
    pub const fn at_version(seen_version: Version) -> Self {
        Self { seen_version, state: NodeState::Ready, previous_state: NodeState::Ready }
    }

    /// Returns the action for the log.
    pub const fn action(self, key: ProposalKey) -> Action {
        let Self { seen_version, state, .. } = self;
        match key {
            ProposalKey::Node(node) => Action::SetNodeState { node, seen_version, state },
            ProposalKey::GiveUpUnleased(node) => Action::GiveUpUnleased { node, seen_version },
            ProposalKey::SettleLeaseScale => Action::SettleLeaseScale { seen_version },
            ProposalKey::EndFreeze => Action::EndFreeze { seen_version },
            ProposalKey::FinishRestore => Action::FinishRestore { seen_version },
        }
    }
}

/// The outcome of a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProposalOutcome {
    /// The change took effect.
    Done,
    /// The change will never take effect.
    Refused,
    /// The change may take effect later. `has_quorum`: whether a majority still answers this manager.
    Unknown { has_quorum: bool },
}

#[derive(Debug, Clone, Copy)]
pub struct ProposalResult {
    pub key: ProposalKey,
    pub proposal: Proposal,
    pub outcome: ProposalOutcome,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(version: Version, state: NodeState) -> Node {
        let id = NodeId::from_bits(1);
        Node {
            id,
            name: "w1".into(),
            address: String::new(),
            labels: Default::default(),
            state,
            availability: Default::default(),
            drain_until_ms: None,
            inventory: Default::default(),
            registered_at_ms: 0,
            state_since_ms: 0,
            given_up_at_ms: None,
            reconciled_version: Version(0),
            number: 0,
            version,
        }
    }

    fn result(node: &Node, state: NodeState, outcome: ProposalOutcome) -> ProposalResult {
        let proposal = Proposal { seen_version: node.version, state, previous_state: node.state };
        ProposalResult { key: ProposalKey::Node(node.id), proposal, outcome }
    }

    const UNKNOWN: ProposalOutcome = ProposalOutcome::Unknown { has_quorum: true };

    #[test]
    fn a_down_that_timed_out_may_take_effect_until_the_row_has_changed() {
        let (mut in_flight, mut queue) = (InFlightProposals::default(), QueuedProposals::default());
        let silent = node(Version(7), NodeState::Disconnected);
        assert!(!in_flight.may_still_go_down(&silent));
        in_flight.submit_node_state(&mut queue, &silent, NodeState::Down);
        queue.pop_first().expect("a proposal is queued");
        assert!(in_flight.may_still_go_down(&silent));
        in_flight.record_result(result(&silent, NodeState::Down, UNKNOWN));
        assert!(in_flight.may_still_go_down(&silent));
        // The node's registration, or a `Ready`, came first in the log.
        assert!(!in_flight.may_still_go_down(&node(Version(8), NodeState::Ready)));
        in_flight.record_result(result(&silent, NodeState::Down, ProposalOutcome::Refused));
        assert!(!in_flight.may_still_go_down(&silent));
    }

    #[test]
    fn a_replaced_down_has_no_effect_but_an_earlier_one_may() {
        let (mut in_flight, mut queue) = (InFlightProposals::default(), QueuedProposals::default());
        let silent = node(Version(7), NodeState::Disconnected);
        in_flight.submit_node_state(&mut queue, &silent, NodeState::Down);
        in_flight.submit_node_state(&mut queue, &silent, NodeState::Ready);
        assert!(!in_flight.may_still_go_down(&silent), "it never was in the log");

        in_flight.submit_node_state(&mut queue, &silent, NodeState::Down);
        queue.pop_first().expect("a proposal is queued");
        in_flight.record_result(result(&silent, NodeState::Down, UNKNOWN));
        in_flight.submit_node_state(&mut queue, &silent, NodeState::Down);
        in_flight.submit_node_state(&mut queue, &silent, NodeState::Ready);
        assert!(in_flight.may_still_go_down(&silent), "the first may be in the log");
    }

    #[test]
    fn a_proposal_in_flight_is_not_repeated() {
        let (mut in_flight, mut queue) = (InFlightProposals::default(), QueuedProposals::default());
        let back = node(Version(7), NodeState::Disconnected);
        for _ in 0..3 {
            in_flight.submit_node_state(&mut queue, &back, NodeState::Ready);
        }
        assert!(queue.pop_first().is_some());
        in_flight.submit_node_state(&mut queue, &back, NodeState::Ready);
        assert!(queue.pop_first().is_none());
        in_flight.record_result(result(&back, NodeState::Ready, UNKNOWN));
        in_flight.submit_node_state(&mut queue, &back, NodeState::Ready);
        assert!(queue.pop_first().is_some());
    }
}
