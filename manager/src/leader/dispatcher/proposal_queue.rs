//! Proposes the lease tracker's decisions on a separate task, so that the tracker never waits for a commit.
//!
//! ```text
//! leases ── proposals (newest per key) ──► run ── concurrent commands ──► log
//!        ◄────────────── results ─────────┘
//! ```
//! A proposal that is replaced before it is taken is never written. One that was written may take effect long after its
//! proposer has stopped waiting, and then ends as [`ProposalOutcome::Unknown`]; [`super::leases`] explains what that
//! means for grants.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use goat_core::model::{NodeId, NodeState};
use goat_core::state::command::{Action, Outcome, Refusal};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tracing::debug;

use super::LeaderSessions;
use crate::raft::reads;

/// Commands in flight at the same time: as many as Raft takes into one batch.
const MAX_PROPOSALS: usize = 512;
/// Results queued for the lease tracker, which never waits before it takes them.
const RESULT_QUEUE: usize = 64;

/// The subject of a proposal. A newer proposal replaces an older one with the same key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum ProposalKey {
    Node(NodeId),
    EndFreeze,
    FinishRestore,
}

/// The change that is proposed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Proposal {
    /// The version of the row that the decision was based on: if the row has changed since, the command is refused.
    pub seen_version: u64,
    /// The node's new state; unused for other keys.
    pub state: NodeState,
    /// The state in the row when the decision was made.
    pub previous_state: NodeState,
}

impl Proposal {
    /// A proposal that does not concern a node.
    pub const fn for_cluster(seen_version: u64) -> Self {
        Self { seen_version, state: NodeState::Ready, previous_state: NodeState::Ready }
    }
}

/// The outcome of a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProposalOutcome {
    /// The change took effect.
    Done,
    /// The change will never take effect.
    Refused,
    /// The change may take effect later. `has_quorum`: whether a majority still answers this manager.
    Unknown { has_quorum: bool },
}

#[derive(Debug, Clone, Copy)]
pub(super) struct ProposalResult {
    pub key: ProposalKey,
    pub proposal: Proposal,
    pub outcome: ProposalOutcome,
}

/// Proposals that wait to be written.
#[derive(Debug, Default)]
pub(super) struct ProposalQueue {
    newest: Mutex<BTreeMap<ProposalKey, Proposal>>,
    has_proposals: Notify,
}

impl ProposalQueue {
    /// Adds a proposal. Returns the one that it replaces, which will not be written.
    pub fn put(&self, key: ProposalKey, proposal: Proposal) -> Option<Proposal> {
        let replaced = self.newest.lock().insert(key, proposal);
        self.has_proposals.notify_one();
        replaced
    }

    /// Takes a proposal.
    pub fn pop(&self) -> Option<(ProposalKey, Proposal)> {
        self.newest.lock().pop_first()
    }

    async fn next(&self) -> (ProposalKey, Proposal) {
        loop {
            if let Some(proposal) = self.pop() {
                return proposal;
            }
            self.has_proposals.notified().await;
        }
    }
}

/// The channel for results, from [`run`] to the lease tracker.
pub(super) fn channel() -> (mpsc::Sender<ProposalResult>, mpsc::Receiver<ProposalResult>) {
    mpsc::channel(RESULT_QUEUE)
}

/// Writes proposals until it is cancelled.
pub(super) async fn run(active: Arc<LeaderSessions>, results: mpsc::Sender<ProposalResult>) {
    let mut proposals = FuturesUnordered::new();
    loop {
        tokio::select! {
            (key, proposal) = active.proposals.next(), if proposals.len() < MAX_PROPOSALS => {
                proposals.push(propose_queued(&active, key, proposal));
            }
            Some(result) = proposals.next() => {
                // The receiver lives as long as this manager leads.
                let _ = results.send(result).await;
            }
        }
    }
}

async fn propose_queued(active: &LeaderSessions, key: ProposalKey, proposal: Proposal) -> ProposalResult {
    let Proposal { seen_version, state, .. } = proposal;
    let action = match key {
        ProposalKey::Node(node) => Action::SetNodeState { node, seen_version, state },
        ProposalKey::EndFreeze => Action::EndFreeze { seen_version },
        ProposalKey::FinishRestore => Action::FinishRestore { seen_version },
    };
    let outcome = match active.propose(action).await {
        Ok(applied) => match applied.outcome {
            Outcome::Done(_) => ProposalOutcome::Done,
            // The node's row has changed in the meantime; the next deadline checks it again.
            Outcome::Refused(Refusal::Stale { .. }) => ProposalOutcome::Refused,
            Outcome::Refused(refusal) => {
                debug!(?key, error = %refusal, "a decision of the lease tracker was refused");
                ProposalOutcome::Refused
            }
        },
        Err(error) => {
            debug!(?key, %error, "cannot propose a decision of the lease tracker");
            ProposalOutcome::Unknown { has_quorum: reads::local_read_index(&active.group).await.is_ok() }
        }
    };
    ProposalResult { key, proposal, outcome }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposal(seen_version: u64, state: NodeState) -> Proposal {
        Proposal { seen_version, state, previous_state: NodeState::Ready }
    }

    #[tokio::test]
    async fn a_replaced_proposal_is_not_written() {
        let (queue, node) = (ProposalQueue::default(), ProposalKey::Node(NodeId::from_bits(1)));
        assert_eq!(queue.put(node, proposal(3, NodeState::Down)), None);
        assert_eq!(queue.put(ProposalKey::EndFreeze, proposal(9, NodeState::Ready)), None);
        assert_eq!(queue.put(node, proposal(3, NodeState::Ready)), Some(proposal(3, NodeState::Down)));
        assert_eq!(queue.next().await, (node, proposal(3, NodeState::Ready)));
        assert_eq!(queue.next().await, (ProposalKey::EndFreeze, proposal(9, NodeState::Ready)));
        assert_eq!(queue.pop(), None);
    }
}
