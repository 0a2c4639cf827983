//! Proposes the lease tracker's decisions on a separate task, so that the tracker never waits for a commit.
//!
//! ```text
//! leases ── proposals (newest per key) ──► run ── concurrent commands ──► log
//!        ◄────────────── results ─────────┘
//! ```
//! A proposal that is replaced before it is taken is never written. One that was written may take effect long after its
//! proposer has stopped waiting, and then ends as [`ProposalOutcome::Unknown`]; [`goat_core::lease::tracker`] explains what that
//! means for grants.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use goat_core::lease::proposals::{Proposal, ProposalKey, ProposalOutcome, ProposalResult, QueuedProposals};
use goat_core::state::command::{Outcome, Refusal};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tracing::debug;

use crate::leader::dispatcher::LeaderSessions;
use crate::raft::reads;

/// Commands in flight at the same time: as many as Raft takes into one batch.
const MAX_PROPOSALS: usize = 512;
/// Results queued for the lease tracker, which never waits before it takes them.
const RESULT_QUEUE: usize = 64;

/// Proposals that wait to be written.
#[derive(Debug, Default)]
pub(crate) struct ProposalQueue {
    newest: Mutex<QueuedProposals>,
    has_proposals: Notify,
}

impl ProposalQueue {
    /// Lets `submit` add and replace proposals. None is taken in the meantime.
    pub fn update<T>(&self, submit: impl FnOnce(&mut QueuedProposals) -> T) -> T {
        let mut newest = self.newest.lock();
        let result = submit(&mut newest);
        if !newest.is_empty() {
            self.has_proposals.notify_one();
        }
        result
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
pub(crate) fn channel() -> (mpsc::Sender<ProposalResult>, mpsc::Receiver<ProposalResult>) {
    mpsc::channel(RESULT_QUEUE)
}

/// Writes proposals until it is cancelled.
pub(crate) async fn run(active: Arc<LeaderSessions>, results: mpsc::Sender<ProposalResult>) {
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
    let outcome = match active.propose(proposal.action(key)).await {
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
    use goat_core::model::NodeId;
    use goat_core::model::NodeState;

    use goat_core::model::Version;

    use super::*;

    fn proposal(seen_version: u64, state: NodeState) -> Proposal {
        Proposal { seen_version: Version(seen_version), state, previous_state: NodeState::Ready }
    }

    #[tokio::test]
    async fn a_replaced_proposal_is_not_written() {
        let (queue, node) = (ProposalQueue::default(), ProposalKey::Node(NodeId::from_bits(1)));
        let put = |key, proposal| queue.update(|queued| queued.insert(key, proposal));
        assert_eq!(put(node, proposal(3, NodeState::Down)), None);
        assert_eq!(put(ProposalKey::EndFreeze, proposal(9, NodeState::Ready)), None);
        assert_eq!(put(node, proposal(3, NodeState::Ready)), Some(proposal(3, NodeState::Down)));
        assert_eq!(queue.next().await, (node, proposal(3, NodeState::Ready)));
        assert_eq!(queue.next().await, (ProposalKey::EndFreeze, proposal(9, NodeState::Ready)));
        assert_eq!(queue.pop(), None);
    }
}
