//! The managers through which a worker tries to reach a leader that they have named. Pure.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

/// The relays of one round of attempts.
#[derive(Debug)]
pub(super) struct Relays {
    /// The time that one way to the leader has before the next one is tried as well.
    patience: Duration,
    /// Each manager is tried once, so that the round ends.
    offered: BTreeSet<String>,
    /// The managers that this worker reaches itself.
    reached: BTreeSet<String>,
    waiting: VecDeque<Relay>,
}

#[derive(Debug)]
struct Relay {
    manager: String,
    leader: String,
    due: Instant,
}

impl Relays {
    pub(super) fn new(patience: Duration) -> Self {
        Self { patience, offered: BTreeSet::new(), reached: BTreeSet::new(), waiting: VecDeque::new() }
    }

    /// Records that `manager` has named `leader`. `is_lost`: whether this worker has just lost its session with that one.
    pub(super) fn offer(&mut self, manager: &str, leader: &str, is_lost: bool, now: Instant) {
        if !self.reached.contains(leader) && self.offered.insert(manager.to_owned()) {
            let is_first = is_lost && self.offered.len() == 1;
            let due = if is_first { now } else { now + self.patience };
            self.waiting.push_back(Relay { manager: manager.to_owned(), leader: leader.to_owned(), due });
        }
    }

    /// Records that this worker reaches a manager, and needs no relay to it.
    pub(super) fn record_answer(&mut self, manager: &str) {
        self.reached.insert(manager.to_owned());
        self.waiting.retain(|relay| relay.leader != manager);
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.waiting.front().map(|relay| relay.due)
    }

    /// Returns the manager to try now.
    pub(super) fn take(&mut self, now: Instant) -> Option<String> {
        let taken = self.waiting.pop_front()?;
        if let Some(next) = self.waiting.front_mut() {
            next.due = now + self.patience;
        }
        Some(taken.manager)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_secs(1);

    #[test]
    fn each_manager_that_names_the_leader_is_tried_once_and_in_turn() {
        let mut relays = Relays::new(PATIENCE);
        let now = Instant::now();
        for manager in ["m2", "m3", "m2"] {
            relays.offer(manager, "m1", false, now);
        }
        assert_eq!(relays.due(), Some(now + PATIENCE));
        assert_eq!(relays.take(now + PATIENCE).as_deref(), Some("m2"));
        assert_eq!(relays.due(), Some(now + 2 * PATIENCE));
        assert_eq!(relays.take(now + 2 * PATIENCE).as_deref(), Some("m3"));
        assert_eq!(relays.due(), None);
    }

    #[test]
    fn a_lost_leader_is_tried_through_a_relay_at_once_and_one_that_answers_through_none() {
        let mut relays = Relays::new(PATIENCE);
        let now = Instant::now();
        relays.offer("m2", "m1", true, now);
        assert_eq!(relays.due(), Some(now));
        relays.record_answer("m1");
        relays.offer("m3", "m1", true, now);
        assert_eq!(relays.due(), None);
    }
}
