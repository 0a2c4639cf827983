//! The election timer: starts an election when one is due, and makes Raft accept it.
//!
//! openraft protects a leader by a lease of fixed length, during which nobody starts an election or gets a vote.
//! [`LeaderContact`] knows better when a leader is lost. [`end_lease`] therefore ends openraft's lease before an election
//! and before a vote, as openraft itself does for a leadership transfer, and [`refuse_vote`] protects a leader that
//! is alive.

use std::time::Duration;

use goat_raft_store::TypeConfig;
use goat_system::clock;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft::vote::RaftLeaderId as _;
use openraft::{RaftState, ServerState};
use rand::RngExt;
use tokio::sync::oneshot;
use tracing::debug;

use super::network::Network;
use super::roles::RoleWatch;
use crate::raft::transport::leader_contact::{LeaderContact, LeaderVote, Turn};
use crate::raft::{Group, Raft};

/// No manager has this id.
const NOBODY: u64 = 0;
/// Limits of the time that one election is expected to take (ms).
const ELECTION_MS: std::ops::RangeInclusive<u64> = 60..=1_500;

/// A manager's role in elections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// The manager leads, or is not a voter.
    None,
    /// `position`: the number of other candidates with a smaller id. The ended leader is not a candidate.
    Voter { position: u32, candidates: u32 },
    /// The only voter, which needs no other manager's vote.
    SingleVoter,
}

impl Role {
    fn of(id: u64, leader: Option<u64>, state: ServerState, voters: impl Iterator<Item = u64>) -> Self {
        let (mut is_voter, mut has_others, mut position, mut candidates) = (false, false, 0, 0);
        for voter in voters {
            is_voter |= voter == id;
            has_others |= voter != id;
            candidates += u32::from(Some(voter) != leader);
            position += u32::from(Some(voter) != leader && voter < id);
        }
        match (state, is_voter) {
            (ServerState::Leader, _) | (_, false) => Self::None,
            (_, true) if has_others => Self::Voter { position, candidates },
            (_, true) => Self::SingleVoter,
        }
    }

    /// When this manager should start an election (CLOCK_BOOTTIME, ms); `u64::MAX` if it should not.
    fn election_due_ms(self, contact: &LeaderContact, since_ms: u64, random: f64, election_ms: u64) -> u64 {
        match self {
            Self::None => u64::MAX,
            Self::SingleVoter if contact.attempts() == 0 => 0,
            Self::SingleVoter => contact.election_due_ms(since_ms, Turn::SINGLE, random),
            Self::Voter { position, candidates } => {
                contact.election_due_ms(since_ms, Turn { position, candidates, election_ms }, random)
            }
        }
    }
}

/// Starts an election whenever one is due, until it is cancelled or Raft stops.
pub(crate) async fn run(raft: Raft, network: Network) {
    let contact = network.contact.clone();
    let mut roles = RoleWatch::new(&raft);
    let mut turns = contact.turns();
    // Start of the silence: this function's start, the end of this manager's own term as leader, or its last attempt.
    let mut since_ms = clock::boot_ms();
    let (mut random, mut previous_role) = (rand::rng().random::<f64>(), Role::None);
    loop {
        let vote_lock = contact.lock_vote().await;
        let role = {
            let metrics = roles.current();
            let leader = contact.leader_vote().map(|vote| *vote.leader_id().node_id());
            Role::of(network.id, leader, metrics.state, metrics.membership_config.membership().voter_ids())
        };
        let now_ms = clock::boot_ms();
        // A leader sleeps here for most of its term, so the end of that term counts as well.
        if std::mem::replace(&mut previous_role, role) == Role::None || role == Role::None {
            since_ms = now_ms;
            contact.reset_attempts();
        }
        let due_ms = role.election_due_ms(&contact, since_ms, random, election_ms(&network));
        if due_ms > now_ms {
            drop(vote_lock);
            let wait = Duration::from_millis((due_ms - now_ms).min(60_000));
            tokio::select! {
                changed = roles.changed() => if changed.is_err() { return },
                _ = turns.changed() => {}
                () = tokio::time::sleep(wait) => {}
            }
            continue;
        }
        debug!(longest_gap_ms = contact.longest_gap_ms(), silence_limit = ?contact.silence_limit(), "starting an election");
        contact.begin_attempt();
        let needs_consent = role != Role::SingleVoter;
        if !end_lease(&raft, &contact).await || raft.trigger().elect(needs_consent).await.is_err() {
            return;
        }
        since_ms = clock::boot_ms();
        random = rand::rng().random::<f64>();
    }
}

/// The time from the start of an election to the new leader's first message: the question whether the others would vote,
/// the vote with its fsync, and the message, with the same time again as a margin.
fn election_ms(network: &Network) -> u64 {
    let one = 3 * network.reachability.longest_round_trip() + 2 * network.store.sync_time();
    (2 * one.as_millis() as u64).clamp(*ELECTION_MS.start(), *ELECTION_MS.end())
}

/// Makes Raft accept candidates although the leader's lease has not expired. Returns `false` if Raft has stopped.
async fn end_lease(raft: &Raft, contact: &LeaderContact) -> bool {
    let Some(vote) = contact.leader_vote() else { return true };
    end_lease_of(raft, vote).await.is_ok()
}

/// Ends the lease that Raft gives the stored leader at a start. It protects reads by lease, which GOAT does not use.
pub(crate) async fn end_restored_lease(raft: &Raft) -> Result<(), Fatal<TypeConfig>> {
    end_lease_of(raft, raft.with_raft_state(|state| *state.vote_ref()).await?).await
}

async fn end_lease_of(raft: &Raft, leader: LeaderVote) -> Result<(), Fatal<TypeConfig>> {
    raft.handle_transfer_leader(TransferLeaderRequest::new(leader, NOBODY, None)).await.map(drop)
}

/// Answers a candidate. A vote gives the candidate time to become the leader.
pub(crate) async fn vote(
    group: &Group,
    request: VoteRequest<TypeConfig>,
) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
    let contact = &group.network().contact;
    let _vote_lock = contact.lock_vote().await;
    if let Some(refusal) = refuse_vote(group, &request).await {
        return Ok(refusal);
    }
    let reply = group.raft().vote(request).await?;
    if reply.vote_granted {
        contact.record_vote(clock::boot_ms());
    }
    Ok(reply)
}

/// The time for which the answer to a candidate waits for this manager to miss the leader too: an election without its margin,
/// but at most half of what the round trip leaves of the candidate's deadline.
fn hesitation(network: &Network) -> Duration {
    let spare = network.contact.vote_deadline().saturating_sub(network.reachability.longest_round_trip());
    Duration::from_millis(election_ms(network)).min(spare) / 2
}

/// Tells a candidate whether it would get this manager's vote. The first candidate asks as soon as the leader's process has
/// ended, which this manager may notice a moment later.
pub(crate) async fn pre_vote(
    group: &Group,
    request: VoteRequest<TypeConfig>,
) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
    let contact = &group.network().contact;
    let mut turns = contact.turns();
    let missed = async { while contact.is_leader_alive(clock::boot_ms()) && turns.changed().await.is_ok() {} };
    // After the timeout, the leader still counts as alive.
    let _ = tokio::time::timeout(hesitation(group.network()), missed).await;
    if let Some(refusal) = refuse_vote(group, &request).await {
        return Ok(refusal);
    }
    let offered = request.last_log_id;
    let reply = group.raft().pre_vote(request).await?;
    if reply.last_log_id > offered {
        contact.record_shorter_candidate();
    }
    Ok(reply)
}

/// Returns a refusal if the leader is alive, so that no candidate can disturb it. Otherwise makes Raft accept
/// candidates. A candidate to which the leader transfers its leadership is never refused.
async fn refuse_vote(group: &Group, request: &VoteRequest<TypeConfig>) -> Option<VoteResponse<TypeConfig>> {
    let contact = &group.network().contact;
    if request.leadership_transfer_from.is_some() {
        return None;
    }
    if !contact.is_leader_alive(clock::boot_ms()) {
        end_lease(group.raft(), contact).await;
        return None;
    }
    let (answer, refusal) = oneshot::channel();
    let question = move |state: &RaftState<TypeConfig>| {
        // The caller may have stopped waiting.
        let _ = answer.send(VoteResponse::new(state.vote_ref(), None, false));
    };
    group.raft().external_request(question).await.ok()?;
    refusal.await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_learners_and_non_members_start_no_election() {
        let of = |state, voters: &[u64]| Role::of(1, None, state, voters.iter().copied());
        assert_eq!(of(ServerState::Leader, &[1, 2, 3]), Role::None);
        assert_eq!(of(ServerState::Learner, &[2, 3]), Role::None);
        assert_eq!(of(ServerState::Learner, &[]), Role::None);
        assert_eq!(of(ServerState::Follower, &[1, 2, 3]), Role::Voter { position: 0, candidates: 3 });
        assert_eq!(of(ServerState::Candidate, &[1, 2]), Role::Voter { position: 0, candidates: 2 });
        assert_eq!(of(ServerState::Follower, &[1]), Role::SingleVoter);
    }

    #[test]
    fn voters_take_turns_in_the_order_of_their_ids_without_the_lost_leader() {
        let position = |id, leader| match Role::of(id, Some(leader), ServerState::Follower, [9, 4, 7].into_iter()) {
            Role::Voter { position, candidates: 2 } => position,
            role => panic!("{role:?}"),
        };
        assert_eq!([position(7, 4), position(9, 4)], [0, 1]);
        assert_eq!([position(4, 7), position(9, 7)], [0, 1]);
        assert_eq!([position(4, 9), position(7, 9)], [0, 1]);
    }
}
