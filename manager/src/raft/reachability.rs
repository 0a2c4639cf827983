//! Tracks which peers answer Raft messages, and how fast. Logs each change, not each call.
//!
//! Only heartbeats and votes decide whether a peer is reachable: entries may take as long as a slow disk or link needs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use goat_raft_store::TypeConfig;
use goat_system::clock;
use openraft::errors::RPCError;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::Status;
use tracing::{info, warn};

use super::timing::PEER_LOST_AFTER;

/// Round trips are compared with the shortest one in this time: a longer one includes waiting behind other traffic.
const ROUND_TRIP_WINDOW_MS: u64 = 30_000;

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
    shortest: WindowedMinimum,
    /// Notifies calls in flight when the peer is lost.
    lost: Arc<Notify>,
}

/// A moving average in which each new value has a weight of one eighth.
#[derive(Debug, Default, Clone, Copy)]
struct MovingAverage(Option<u64>);

impl MovingAverage {
    fn add(&mut self, value: u64) {
        self.0 = Some(self.0.map_or(value, |average| (average * 7 + value) / 8));
    }
}

/// The minimum over the current and the previous window.
#[derive(Debug, Default)]
struct WindowedMinimum {
    since_ms: u64,
    now_us: Option<u64>,
    before_us: Option<u64>,
}

impl WindowedMinimum {
    fn add(&mut self, now_ms: u64, value_us: u64) {
        if now_ms.saturating_sub(self.since_ms) > ROUND_TRIP_WINDOW_MS {
            self.before_us = self.now_us.take();
            self.since_ms = now_ms;
        }
        self.now_us = Some(self.now_us.map_or(value_us, |least| least.min(value_us)));
    }

    fn get(&self) -> Option<u64> {
        self.now_us.into_iter().chain(self.before_us).min()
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
        }
    }

    /// The shortest recent round trip to a peer.
    pub(super) fn shortest_round_trip(&self, peer: u64) -> Duration {
        let peers = self.0.lock();
        Duration::from_micros(peers.get(&peer).and_then(|peer| peer.shortest.get()).unwrap_or(0))
    }

    /// The longest of all peers' shortest recent round trips.
    pub(super) fn longest_round_trip(&self) -> Duration {
        let peers = self.0.lock();
        Duration::from_micros(peers.values().filter_map(|peer| peer.shortest.get()).max().unwrap_or(0))
    }

    /// Records the round trip of a call that does not decide whether the peer is reachable.
    pub(super) fn record_round_trip(&self, peer: u64, round_trip: Duration) {
        self.0.lock().entry(peer).or_default().shortest.add(clock::boot_ms(), round_trip.as_micros() as u64);
    }

    /// Records that a reachable peer refuses this manager's messages, which an operator has to fix.
    pub(super) fn record_refusal(&self, peer: u64, address: &str, status: &Status) {
        let why = status.message();
        if self.0.lock().entry(peer).or_default().refusal.replace(why.to_owned()).as_deref() != Some(why) {
            warn!(manager_id = peer, address, error = why, "a manager refuses this manager's messages");
        }
    }

    /// Records a reply to a heartbeat or a vote. `round_trip` excludes the time that the peer took to handle it.
    pub(super) fn record_answer(&self, peer: u64, address: &str, round_trip: Duration) {
        let now_ms = clock::boot_ms();
        let was_failing = {
            let mut peers = self.0.lock();
            let peer = peers.entry(peer).or_default();
            let round_trip_us = round_trip.as_micros() as u64;
            peer.answered_at_ms = Some(now_ms);
            peer.refusal = None;
            peer.round_trip_us.add(round_trip_us);
            peer.shortest.add(now_ms, round_trip_us);
            peer.failing_since_ms.take().is_some()
        };
        if was_failing {
            info!(manager_id = peer, address, "a manager is reachable again");
        }
    }

    /// Records a heartbeat or vote without a reply. After [`PEER_LOST_AFTER`] this ends the calls that wait in
    /// [`PeerReachability::wait_until_lost`].
    pub(super) fn record_failure(&self, peer: u64, address: &str, error: &RPCError<TypeConfig>) {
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
    pub(super) async fn wait_until_lost(&self, peer: u64) {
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
    fn the_shortest_round_trip_covers_the_last_two_windows() {
        let mut shortest = WindowedMinimum::default();
        shortest.add(1_000, 300);
        shortest.add(2_000, 900);
        assert_eq!(shortest.get(), Some(300));
        shortest.add(40_000, 800);
        assert_eq!(shortest.get(), Some(300));
        shortest.add(80_000, 850);
        assert_eq!(shortest.get(), Some(800));
    }
}
