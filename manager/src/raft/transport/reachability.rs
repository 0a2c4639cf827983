//! Tracks which peers answer Raft messages, and how fast. Logs each change, not each call.
//!
//! Only heartbeats and votes decide whether a peer is reachable: entries may take as long as a slow disk or link needs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use goat_raft_store::TypeConfig;
use goat_system::clock;
use openraft::errors::RPCError;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::Status;
use tracing::{info, warn};

use crate::raft::timing::{PEER_LOST_AFTER, append_timeout};

/// Length of a window of remembered times.
const WINDOW_MS: u64 = 30_000;
/// The round trips that describe a link now: a follower measures three a second, so this many take two seconds.
const LATEST_ROUND_TRIPS: usize = 6;

/// The state of the links to all peers. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct PeerReachability(Arc<Mutex<BTreeMap<u64, Peer>>>);

#[derive(Debug, Default)]
struct Peer {
    answered_at_ms: Option<u64>,
    failing_since_ms: Option<u64>,
    /// Why the peer refuses this manager's messages.
    refusal: Option<String>,
    round_trip_us: MovingAverage,
    /// Only the shortest round trip describes the link: a longer one includes waiting behind other traffic.
    round_trips: RecentTimes,
    latest_round_trips: VecDeque<Duration>,
    /// The durations of appends, with the peer's fsync.
    appends: RecentTimes,
    /// Notifies calls in flight when the peer is lost.
    lost: Arc<Notify>,
}

impl Peer {
    fn add_round_trip(&mut self, now_ms: u64, round_trip: Duration) {
        self.round_trips.add(now_ms, round_trip);
        self.latest_round_trips.push_front(round_trip);
        self.latest_round_trips.truncate(LATEST_ROUND_TRIPS);
    }
}

/// A moving average in which each new value has a weight of one eighth.
#[derive(Debug, Default, Clone, Copy)]
struct MovingAverage(Option<u64>);

impl MovingAverage {
    fn add(&mut self, value: u64) {
        self.0 = Some(self.0.map_or(value, |average| (average * 7 + value) / 8));
    }
}

/// The shortest and the longest time in the current and the previous window.
#[derive(Debug, Default)]
pub(crate) struct RecentTimes {
    since_ms: u64,
    now: Option<(Duration, Duration)>,
    before: Option<(Duration, Duration)>,
}

impl RecentTimes {
    pub(crate) fn add(&mut self, now_ms: u64, time: Duration) {
        if now_ms.saturating_sub(self.since_ms) > WINDOW_MS {
            self.before = self.now.take();
            self.since_ms = now_ms;
        }
        self.now = Some(self.now.map_or((time, time), |(shortest, longest)| (shortest.min(time), longest.max(time))));
    }

    fn shortest(&self) -> Option<Duration> {
        self.now.into_iter().chain(self.before).map(|(shortest, _)| shortest).min()
    }

    pub(crate) fn longest(&self) -> Option<Duration> {
        self.now.into_iter().chain(self.before).map(|(_, longest)| longest).max()
    }
}

/// The recent state of a link.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkStats {
    pub is_reached: bool,
    /// Time since the last reply; `None` if there was none yet.
    pub silent_ms: Option<u64>,
    /// Average round trip of a heartbeat; 0 if none was answered yet.
    pub round_trip_us: u64,
    /// Timeout of an append, without the time for its bytes; 0 if nothing was sent to the peer yet.
    pub append_timeout_ms: u64,
}

impl PeerReachability {
    /// Whether the peer did not answer Raft's last heartbeat or vote.
    pub fn is_unreachable(&self, peer: u64) -> bool {
        self.0.lock().get(&peer).is_some_and(|peer| peer.failing_since_ms.is_some())
    }

    /// The state of the link to a peer.
    pub fn stats(&self, peer: u64) -> LinkStats {
        let peers = self.0.lock();
        let Some(peer) = peers.get(&peer) else { return LinkStats::default() };
        LinkStats {
            is_reached: peer.failing_since_ms.is_none() && peer.answered_at_ms.is_some(),
            silent_ms: peer.answered_at_ms.map(|at_ms| clock::boot_ms().saturating_sub(at_ms)),
            round_trip_us: peer.round_trip_us.0.unwrap_or(0),
            append_timeout_ms: append_timeout(peer.appends.longest()).as_millis() as u64,
        }
    }

    /// The shortest recent round trip to a peer.
    pub(crate) fn shortest_round_trip(&self, peer: u64) -> Duration {
        let peers = self.0.lock();
        peers.get(&peer).and_then(|peer| peer.round_trips.shortest()).unwrap_or_default()
    }

    /// The longest of all peers' round trips, each the shortest of the latest ones. Elections must follow a link that becomes
    /// slow at once: candidates whose turns are too short split the votes.
    pub(crate) fn longest_round_trip(&self) -> Duration {
        let peers = self.0.lock();
        peers.values().filter_map(|peer| peer.latest_round_trips.iter().copied().min()).max().unwrap_or_default()
    }

    /// Records the round trip of a call that does not decide whether the peer is reachable.
    pub(crate) fn record_round_trip(&self, peer: u64, round_trip: Duration) {
        self.0.lock().entry(peer).or_default().add_round_trip(clock::boot_ms(), round_trip);
    }

    /// Timeout of the next append to a peer, without the time for its bytes.
    pub(crate) fn append_timeout(&self, peer: u64) -> Duration {
        append_timeout(self.0.lock().get(&peer).and_then(|peer| peer.appends.longest()))
    }

    /// Records the duration of an append. A failed one counts as well, so that a peer that has become slow gets more time.
    pub(crate) fn record_append(&self, peer: u64, elapsed: Duration) {
        self.0.lock().entry(peer).or_default().appends.add(clock::boot_ms(), elapsed);
    }

    /// Records that a reachable peer refuses this manager's messages, which an operator has to fix.
    pub(crate) fn record_refusal(&self, peer: u64, address: &str, status: &Status) {
        let why = status.message();
        if self.0.lock().entry(peer).or_default().refusal.replace(why.to_owned()).as_deref() != Some(why) {
            warn!(manager_id = peer, address, error = why, "a manager refuses this manager's messages");
        }
    }

    /// Records a reply to a heartbeat or a vote. `round_trip` excludes the time that the peer took to handle it.
    pub(crate) fn record_answer(&self, peer: u64, address: &str, round_trip: Duration) {
        let now_ms = clock::boot_ms();
        let was_failing = {
            let mut peers = self.0.lock();
            let peer = peers.entry(peer).or_default();
            peer.answered_at_ms = Some(now_ms);
            peer.refusal = None;
            peer.round_trip_us.add(round_trip.as_micros() as u64);
            peer.add_round_trip(now_ms, round_trip);
            peer.failing_since_ms.take().is_some()
        };
        if was_failing {
            info!(manager_id = peer, address, "a manager is reachable again");
        }
    }

    /// Records a heartbeat or vote without a reply. After [`PEER_LOST_AFTER`] this ends the calls that wait in
    /// [`PeerReachability::wait_until_lost`].
    pub(crate) fn record_failure(&self, peer: u64, address: &str, error: &RPCError<TypeConfig>) {
        let now_ms = clock::boot_ms();
        let is_news = {
            let mut peers = self.0.lock();
            let peer = peers.entry(peer).or_default();
            let is_news = peer.failing_since_ms.is_none();
            let since_ms = *peer.failing_since_ms.get_or_insert(now_ms);
            let silent_since_ms = peer.answered_at_ms.unwrap_or(since_ms).min(since_ms);
            if now_ms.saturating_sub(silent_since_ms) >= PEER_LOST_AFTER.as_millis() as u64 {
                peer.lost.notify_waiters();
            }
            is_news
        };
        if is_news {
            warn!(manager_id = peer, address, %error, "a manager cannot be reached");
        }
    }

    /// Returns when the peer has not answered for [`PEER_LOST_AFTER`].
    pub(crate) async fn wait_until_lost(&self, peer: u64) {
        let lost = self.0.lock().entry(peer).or_default().lost.clone();
        lost.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use openraft::errors::Unreachable;

    use super::*;

    fn unreachable() -> RPCError<TypeConfig> {
        Unreachable::new(&std::io::Error::other("refused")).into()
    }

    #[test]
    fn a_peer_is_unreachable_from_its_first_failure_to_its_next_reply() {
        let reachability = PeerReachability::default();
        assert!(!reachability.is_unreachable(2));
        reachability.record_failure(2, "b:1", &unreachable());
        assert!(reachability.is_unreachable(2) && !reachability.is_unreachable(3));
        reachability.record_answer(2, "b:1", Duration::from_millis(3));
        assert!(!reachability.is_unreachable(2));
        let stats = reachability.stats(2);
        assert!(stats.is_reached);
        assert_eq!(stats.round_trip_us, 3_000);
    }

    #[test]
    fn one_failure_does_not_end_the_calls_in_progress() {
        let reachability = PeerReachability::default();
        reachability.record_answer(2, "b:1", Duration::from_millis(3));
        let mut lost = Box::pin(reachability.wait_until_lost(2));
        assert!(lost.as_mut().now_or_never().is_none());
        reachability.record_failure(2, "b:1", &unreachable());
        assert!(lost.as_mut().now_or_never().is_none());
        reachability.0.lock().get_mut(&2).expect("the peer is known").answered_at_ms = Some(0);
        reachability.record_failure(2, "b:1", &unreachable());
        assert!(clock::boot_ms() < 5_000 || lost.now_or_never().is_some());
    }

    #[test]
    fn recent_times_cover_the_last_two_windows() {
        let mut times = RecentTimes::default();
        for (now_ms, time, shortest, longest) in [(1, 3, 3, 3), (2, 9, 3, 9), (40_000, 7, 3, 9), (80_000, 8, 7, 8)] {
            times.add(now_ms, Duration::from_secs(time));
            assert_eq!([times.shortest(), times.longest()], [shortest, longest].map(Duration::from_secs).map(Some));
        }
    }

    #[test]
    fn the_timeout_of_an_append_follows_the_slowest_recent_one() {
        let reachability = PeerReachability::default();
        assert_eq!(reachability.append_timeout(2), Duration::from_secs(10));
        for (elapsed_ms, timeout_ms) in [(3, 2_500), (900, 3_600), (3, 3_600), (3_600, 10_000)] {
            reachability.record_append(2, Duration::from_millis(elapsed_ms));
            assert_eq!(reachability.append_timeout(2), Duration::from_millis(timeout_ms));
        }
    }

    #[test]
    fn the_round_trip_for_elections_follows_a_slow_link_but_no_single_late_answer() {
        let links = PeerReachability::default();
        let [near, far] = [1, 300].map(Duration::from_millis);
        links.record_round_trip(2, near);
        links.record_round_trip(2, far);
        assert_eq!(links.longest_round_trip(), near);
        (1..LATEST_ROUND_TRIPS).for_each(|_| links.record_round_trip(2, far));
        assert_eq!((links.longest_round_trip(), links.shortest_round_trip(2)), (far, near));
    }
}
