//! A manager's knowledge of its leader: when it last received a message, how regular the messages are, and whether the
//! leader's process has ended. This decides when the next election is due, and whether other candidates get a vote.
//!
//! ```text
//! the process has ended   the voters take turns in the order of their ids, until one of them leads
//! silence on a LAN        3 x the longest recent gap between messages: at least 300 ms, at most the lease (700 ms)
//! silence, irregular      2 x the longest recent gap, if that is later; at most 3 s
//!                         then a random time, so that two managers rarely start at once
//! still no leader         a random time from 1/2 to 1x, 2x, 4x ... of the silence; at most 4 s
//! ```
//! A needless election costs tens of milliseconds, a late one costs as much as it is late. Retries are random in a
//! growing interval: two candidates that start within half a round trip split the votes, and must not do so again.

use std::time::Duration;

use goat_raft_store::TypeConfig;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::reachability::RecentTimes;
use crate::raft::timing::{ElectionTiming, MAX_SILENCE_MS};

/// Length of the period of regular messages after which a leader's silence is judged by them.
const KNOWN_AFTER_MS: u64 = 10_000;
/// The limit for a silence is a multiple of this, so that managers with similar gaps agree on it.
const LIMIT_STEP_MS: u64 = 50;
/// Longest time between two election attempts of one manager.
const MAX_RETRY_MS: u64 = 4_000;
/// Raft handles a message shortly after it was received.
const HANDLING_MARGIN_MS: u64 = 20;
/// Elections that each manager starts because the leader's process has ended. If none succeeds, the silence decides.
const MAX_TURNS: u32 = 3;

pub(crate) type LeaderVote = openraft::alias::VoteOf<TypeConfig>;

/// Shared by the Raft service, the election timer and the watcher of the leader's process.
#[derive(Debug)]
pub(crate) struct LeaderContact {
    timing: ElectionTiming,
    inner: Mutex<Contact>,
    /// Changes when the turns of the candidates begin or move up.
    turns: watch::Sender<()>,
    /// Held while this manager answers a request for its vote, which includes an fsync.
    voting: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Contact {
    at_ms: Option<u64>,
    vote: Option<LeaderVote>,
    /// When this leader's first message arrived.
    since_ms: u64,
    gaps: RecentTimes,
    /// Elections that this manager started since the last message.
    attempts: u32,
    /// Whether a voter has a longer log than this candidate, which then lets other managers start the next election.
    has_shorter_log: bool,
    ended: Option<EndedProcess>,
}

/// A leader whose process has ended.
#[derive(Debug, Clone, Copy)]
struct EndedProcess {
    vote: LeaderVote,
    noticed_at_ms: u64,
    /// Elections that this manager started for this reason.
    attempts: u32,
    /// Whether this manager has refused a candidate because of its shorter log.
    has_longer_log: bool,
}

/// This manager's position among the candidates that take turns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Turn {
    pub position: u32,
    pub candidates: u32,
    /// Time that one election takes (ms).
    pub election_ms: u64,
}

impl Turn {
    /// The turn of a manager without other voters.
    pub const SINGLE: Self = Self { position: 0, candidates: 1, election_ms: 0 };
}

impl Contact {
    fn longest_gap_ms(&self) -> u64 {
        self.gaps.longest().unwrap_or_default().as_millis() as u64
    }

    /// The silence after which the leader counts as lost. It is shorter than the lease only if this leader's messages
    /// have arrived for [`KNOWN_AFTER_MS`].
    fn silence_limit_ms(&self, timing: ElectionTiming) -> u64 {
        let gap_ms = self.longest_gap_ms();
        let is_known = self.at_ms.unwrap_or(0).saturating_sub(self.since_ms) >= KNOWN_AFTER_MS;
        let regular_ms = match is_known {
            true => (3 * gap_ms).next_multiple_of(LIMIT_STEP_MS).clamp(timing.shortest_ms, timing.lease_ms),
            false => timing.lease_ms,
        };
        regular_ms.max((2 * gap_ms).min(MAX_SILENCE_MS))
    }
}

impl LeaderContact {
    pub(crate) fn new(timing: ElectionTiming) -> Self {
        Self { timing, inner: Mutex::default(), turns: watch::Sender::new(()), voting: tokio::sync::Mutex::default() }
    }

    /// Records a message of the leader with this vote (CLOCK_BOOTTIME, ms).
    pub(crate) fn record(&self, vote: LeaderVote, now_ms: u64) {
        let mut contact = self.inner.lock();
        if contact.vote != Some(vote) {
            contact.since_ms = now_ms;
        } else if let Some(at_ms) = contact.at_ms
            && contact.attempts == 0
        {
            // A gap that was ended by an election or by another leader does not describe the link.
            contact.gaps.add(now_ms, Duration::from_millis(now_ms.saturating_sub(at_ms)));
        }
        contact.at_ms = Some(now_ms);
        contact.vote = Some(vote);
        contact.attempts = 0;
        contact.has_shorter_log = false;
        // Messages that an ended process had sent may still be handled afterwards.
        if contact.ended.is_some_and(|ended| ended.vote != vote) {
            contact.ended = None;
        }
    }

    /// Waits until no request for this manager's vote is being answered, and delays further ones until the result is
    /// dropped. An election that starts while a vote is given would depose the new leader immediately.
    pub(crate) async fn lock_vote(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.voting.lock().await
    }

    /// Records a vote for a candidate, which gives the candidate time to become the leader.
    pub(crate) fn record_vote(&self, now_ms: u64) {
        let mut contact = self.inner.lock();
        contact.at_ms = Some(now_ms);
        contact.vote = None;
        contact.ended = None;
    }

    /// Records that a voter has a longer log than this manager.
    pub(crate) fn record_longer_log(&self) {
        self.inner.lock().has_shorter_log = true;
    }

    /// Records that the process of the leader with this vote has ended. Has no effect if that leader was replaced.
    pub(crate) fn record_process_end(&self, vote: LeaderVote, now_ms: u64) {
        let mut contact = self.inner.lock();
        if contact.vote != Some(vote) {
            return;
        }
        contact.ended = Some(EndedProcess { vote, noticed_at_ms: now_ms, attempts: 0, has_longer_log: false });
        self.turns.send_replace(());
    }

    /// Records that this manager has refused a candidate because of its shorter log.
    pub(crate) fn record_shorter_candidate(&self) {
        let mut contact = self.inner.lock();
        if let Some(ended) = &mut contact.ended {
            ended.has_longer_log = true;
            self.turns.send_replace(());
        }
    }

    /// Reports when the leader's process has ended, and when a candidate's turn is over early.
    pub(crate) fn turns(&self) -> watch::Receiver<()> {
        self.turns.subscribe()
    }

    /// The vote of the leader that sent the last message; `None` after a vote for a candidate.
    pub(crate) fn leader_vote(&self) -> Option<LeaderVote> {
        self.inner.lock().vote
    }

    /// Whether the leader counts as alive, so that no other candidate gets this manager's vote.
    pub(crate) fn is_leader_alive(&self, now_ms: u64) -> bool {
        let contact = self.inner.lock();
        let Some(at_ms) = contact.at_ms.filter(|_| contact.vote.is_some()) else { return false };
        contact.ended.is_none() && now_ms.saturating_sub(at_ms) < contact.silence_limit_ms(self.timing)
    }

    /// The time for which a candidate with this manager's settings waits for an answer.
    pub(crate) const fn vote_deadline(&self) -> Duration {
        Duration::from_millis(self.timing.lease_ms)
    }

    /// The silence after which this manager considers its leader lost.
    pub(crate) fn silence_limit(&self) -> Duration {
        Duration::from_millis(self.inner.lock().silence_limit_ms(self.timing))
    }

    /// The longest recent gap between two messages of the leader (ms).
    pub(crate) fn longest_gap_ms(&self) -> u64 {
        self.inner.lock().longest_gap_ms()
    }

    /// The number of elections that this manager has started since the leader's last message.
    pub(crate) fn attempts(&self) -> u32 {
        self.inner.lock().attempts
    }

    pub(crate) fn begin_attempt(&self) {
        let mut contact = self.inner.lock();
        contact.has_shorter_log = false;
        match &mut contact.ended {
            Some(ended) if ended.attempts + 1 < MAX_TURNS => ended.attempts += 1,
            ended => {
                *ended = None;
                contact.attempts += 1;
            }
        }
    }

    /// Forgets what preceded this manager's own term as leader.
    pub(crate) fn reset_attempts(&self) {
        let mut contact = self.inner.lock();
        contact.attempts = 0;
        contact.ended = None;
    }

    /// When this manager should start an election (CLOCK_BOOTTIME, ms). `since_ms`: start of a silence that no message
    /// of a leader has ended. `random`: from 0 to 1.
    pub(crate) fn election_due_ms(&self, since_ms: u64, turn: Turn, random: f64) -> u64 {
        let contact = self.inner.lock();
        let silent_since_ms = contact.at_ms.unwrap_or(0).max(since_ms);
        let due_ms = silent_since_ms + patience_ms(&contact, self.timing, random);
        let Some(ended) = contact.ended else { return due_ms };
        // The only other candidate cannot win without this manager's vote.
        let position = if ended.has_longer_log && turn.candidates == 2 { 0 } else { turn.position };
        let turn_ms = ended.noticed_at_ms + u64::from(ended.attempts * turn.candidates + position) * turn.election_ms;
        // On a long link, the silence would run out during the first candidate's election, and split the votes.
        if ended.attempts == 0 { turn_ms } else { turn_ms.min(due_ms) }
    }
}

/// The silence after which this manager starts an election (ms).
fn patience_ms(contact: &Contact, timing: ElectionTiming, random: f64) -> u64 {
    let limit_ms = contact.silence_limit_ms(timing);
    let others_first_ms = if contact.has_shorter_log { 2 * limit_ms } else { 0 };
    let own_ms = match contact.attempts {
        0 => {
            let spread_ms = timing.spread_ms * limit_ms.min(timing.lease_ms) / timing.lease_ms;
            limit_ms + HANDLING_MARGIN_MS + (spread_ms as f64 * random) as u64
        }
        attempts => {
            let least_ms = limit_ms / 2;
            let most_ms = (limit_ms << (attempts - 1).min(10)).min(MAX_RETRY_MS).max(limit_ms);
            least_ms + ((most_ms - least_ms) as f64 * random) as u64
        }
    };
    own_ms + others_first_ms
}

#[cfg(test)]
mod tests;
