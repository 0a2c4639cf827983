//! Confirms in one round trip that this manager still leads.
//!
//! openraft's own check waits for the heartbeat in flight to each follower and then for another one: two round trips,
//! one check at a time. The check here asks each voter what a heartbeat asks: whether its vote is for this leader. If a
//! majority confirms after the check began, no other leader can have committed anything before that.
//!
//! ```text
//! confirm_leadership ─► the next round, shared by all callers that wait for it ─► one call to each other voter,
//!                       at most one per ROUND_INTERVAL                            which runs to its end even if
//!                                                                                 the majority has answered before
//! ```
//! A call is never dropped. Dropping it resets its stream, and a peer that was stopped for a while finds all these
//! resets at once: HTTP/2 servers treat many resets as an attack and close the connection, here the one with Raft's
//! heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use goat_raft_store::{Member, TypeConfig};
use openraft::alias::VoteOf;
use openraft::errors::RPCError;
use openraft::network::RaftNetworkFactory as _;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use openraft::{RaftState, ServerState};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::raft::Group;
use crate::raft::proposer::Error;

/// Bounds the calls in flight to a peer that does not answer: 400 in the 2 s after which a call fails.
const ROUND_INTERVAL: Duration = Duration::from_millis(5);

/// Replies that wait to be read; larger than any group of voters.
const MAX_ANSWERS: usize = 16;

type VoterReply = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;
type Round = watch::Receiver<Option<Result<(), Error>>>;

/// The round that has not begun yet.
#[derive(Debug, Default)]
pub(crate) struct Rounds(Mutex<Next>);

#[derive(Debug, Default)]
struct Next {
    waiting: Option<Round>,
    began: Option<Instant>,
}

impl Rounds {
    /// The next round. Calls `start` if no other caller is waiting for that round yet.
    fn join(&self, start: impl FnOnce(watch::Sender<Option<Result<(), Error>>>)) -> Round {
        let mut next = self.0.lock();
        let round = next.waiting.get_or_insert_with(|| {
            let (outcome, round) = watch::channel(None);
            start(outcome);
            round
        });
        round.clone()
    }

    /// Returns when the next round may begin. Later calls of [`Rounds::join`] get the round after it.
    async fn begin(&self) {
        let began = self.0.lock().began;
        if let Some(began) = began {
            tokio::time::sleep_until(began + ROUND_INTERVAL).await;
        }
        *self.0.lock() = Next { waiting: None, began: Some(Instant::now()) };
    }
}

/// The voters that must confirm: a majority of each set. There are two sets while the membership changes.
#[derive(Debug)]
struct Quorums {
    sets: Vec<BTreeSet<u64>>,
    confirmed: BTreeSet<u64>,
}

impl Quorums {
    fn are_reached(&self) -> bool {
        self.sets.iter().all(|set| {
            let confirmed = set.iter().filter(|id| self.confirmed.contains(id)).count();
            goat_core::membership::is_quorum(confirmed, set.len())
        })
    }
}

/// Returns once a majority has confirmed, after the call began, that this manager leads.
pub async fn confirm_leadership(group: &Group) -> Result<(), Error> {
    let mut round = group.shared_calls().rounds.join(|outcome| {
        let (tasks, group) = (group.tasks(), group.clone());
        tasks.spawn("leadership confirmation", async move {
            group.shared_calls().rounds.begin().await;
            let confirmed = confirm_once(&group).await;
            // The callers may have stopped waiting.
            let _ = outcome.send(Some(confirmed));
        });
    });
    let outcome = round.wait_for(Option::is_some).await.map(|outcome| outcome.clone());
    // If this manager stops, the task ends without an outcome.
    outcome.ok().flatten().unwrap_or(Err(Error::NotLeader))
}

/// Asks each other voter once.
async fn confirm_once(group: &Group) -> Result<(), Error> {
    let (is_leader, vote, sets, members) = group.with_metrics(|metrics| {
        let membership = metrics.membership_config.membership();
        let members: BTreeMap<_, _> = membership.nodes().map(|(id, member)| (*id, member.clone())).collect();
        // The followers take each question for a heartbeat, and would never replace a leader that takes no more writes.
        let is_leader = metrics.state == ServerState::Leader && !group.resignation().is_overdue(metrics.current_term);
        (is_leader, metrics.vote, membership.get_joint_config().clone(), members)
    });
    if !is_leader {
        return Err(Error::NotLeader);
    }
    let mut quorums = Quorums { sets, confirmed: BTreeSet::new() };
    let others: BTreeSet<u64> = quorums.sets.iter().flatten().copied().filter(|id| *id != group.id()).collect();
    let members = members.into_iter().filter(|(id, _)| others.contains(id));
    let mut answers = ask_voters(group, vote, members).await;
    // This manager must confirm as well: it may have given its vote to another candidate.
    if follows(group, vote).await {
        quorums.confirmed.insert(group.id());
    }
    while !quorums.are_reached() {
        match answers.recv().await {
            Some((id, Ok(Ok(_)))) => drop(quorums.confirmed.insert(id)),
            // openraft's own heartbeats handle the higher vote.
            Some((_, Ok(Err(AppendError::HigherVote(_))))) => return Err(Error::NotLeader),
            Some((_, Ok(_) | Err(_))) => {}
            None => return Err(Error::NoQuorum),
        }
    }
    Ok(())
}

/// Whether Raft's vote is for this leader, after Raft has handled everything that was sent to it before this call.
async fn follows(group: &Group, leader: VoteOf<TypeConfig>) -> bool {
    // `with_raft_state` logs an error if its caller has stopped waiting.
    let (answer, follows) = oneshot::channel();
    let question = move |state: &RaftState<TypeConfig>| {
        let _ = answer.send(*state.vote_ref() == leader);
    };
    group.raft().external_request(question).await.is_ok() && follows.await.unwrap_or(false)
}

/// Asks each of these managers whether its vote is `vote`. The channel closes when all calls have ended.
async fn ask_voters(
    group: &Group,
    vote: VoteOf<TypeConfig>,
    voters: impl Iterator<Item = (u64, Member)>,
) -> mpsc::Receiver<(u64, VoterReply)> {
    let (answers, answered) = mpsc::channel(MAX_ANSWERS);
    for (id, member) in voters {
        let mut link = group.network().clone().new_client(id, &member).await;
        let request =
            AppendEntriesRequest::<TypeConfig> { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        let answers = answers.clone();
        group.tasks().spawn("leadership question", async move {
            let answer = link.append_batch(&request).await;
            // The receiver is gone if a majority has confirmed before.
            let _ = answers.send((id, answer)).await;
        });
    }
    answered
}

#[cfg(test)]
mod tests {
    use super::*;

    fn are_reached(sets: &[&[u64]], confirmed: &[u64]) -> bool {
        let set = |ids: &&[u64]| ids.iter().copied().collect();
        Quorums { sets: sets.iter().map(set).collect(), confirmed: confirmed.iter().copied().collect() }.are_reached()
    }

    #[test]
    fn leadership_needs_a_majority_of_each_set_of_voters() {
        assert!(are_reached(&[&[1]], &[1]));
        assert!(!are_reached(&[&[1, 2]], &[1]));
        assert!(are_reached(&[&[1, 2, 3]], &[1, 3]));
        assert!(!are_reached(&[&[1, 2, 3], &[3, 4, 5]], &[1, 3, 9]));
        assert!(are_reached(&[&[1, 2, 3], &[3, 4, 5]], &[1, 3, 5]));
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_a_round_only_until_it_begins() {
        let rounds = Rounds::default();
        let mut outcomes = Vec::new();
        let mut first = rounds.join(|outcome| outcomes.push(outcome));
        let mut second = rounds.join(|outcome| outcomes.push(outcome));
        assert_eq!(outcomes.len(), 1);
        rounds.begin().await;
        let third = rounds.join(|outcome| outcomes.push(outcome));
        assert_eq!(outcomes.len(), 2);
        outcomes[0].send(Some(Ok(()))).expect("a caller is waiting");
        assert!(first.wait_for(Option::is_some).await.is_ok() && second.wait_for(Option::is_some).await.is_ok());
        assert!(third.borrow().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn rounds_begin_at_intervals() {
        let rounds = Rounds::default();
        let since = Instant::now();
        for _ in 0..=10 {
            rounds.begin().await;
        }
        assert_eq!(since.elapsed(), 10 * ROUND_INTERVAL);
    }
}
