//! Raft's timeouts and sizes, each with the figure that it follows from. With the default settings the managers work at
//! any round trip up to 300 ms and any fsync up to 200 ms: slowly, but without interruption.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::config::Config;

/// Deadline of a heartbeat. A heartbeat takes one round trip (up to 300 ms), waits for no fsync, and may lose two TCP
/// segments in a row (retransmissions after about 550 and 1,100 ms at that round trip).
pub(super) const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(2_000);

/// Deadline of a call that opens its connection if necessary: TCP and TLS take three round trips (900 ms), the call one
/// more, and the kernel repeats a lost SYN after 1 s.
pub(super) const OPEN_CONNECTION_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Limits of the time for an append in addition to the transmission of its bytes. An append may have to open its connection.
/// At worst, the follower finishes one fsync and does another one (200 ms each), on a link that loses segments. A follower
/// that does not answer heartbeats is given up earlier.
const APPEND_TIMEOUT: RangeInclusive<Duration> = OPEN_CONNECTION_TIMEOUT..=Duration::from_secs(10);

/// An append may take this many times as long as the slowest recent one.
const APPEND_MARGIN: u32 = 4;

/// Slowest link that a command of the largest size (1 MiB) must get through, in bytes per second: a tenth of 1 Mbit/s,
/// since other traffic shares the link.
const MIN_BYTES_PER_SECOND: u64 = 12_500;

/// Time without a reply to any heartbeat after which calls in flight to a peer end: their connection may be dead.
pub(super) const PEER_LOST_AFTER: Duration = Duration::from_millis(4_000);

/// The peer must accept a snapshot chunk within this time: 256 KiB at a tenth of 1 Mbit/s take 21 s.
pub(super) const SNAPSHOT_CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// Time after which the next batch to a peer no longer waits for the answer to the previous one. On a LAN, waiting makes
/// batches larger and saves processor time; on a long link, it would add a round trip.
pub(super) const PIPELINE_AFTER: Duration = Duration::from_millis(30);

/// Batches that a follower forwards without waiting for an answer (docs/decisions/0027-batches-in-flight.md).
pub(super) const FORWARDED_BATCHES: usize = 4;

/// Time for which the report of a commit waits for entries that can carry it: one tick of tokio's timer.
pub(super) const COMMIT_DELAY: Duration = Duration::from_millis(1);

/// Longest silence of a leader before a follower starts an election, however irregular the leader's heartbeats were.
pub(super) const MAX_SILENCE_MS: u64 = 3_000;

/// The leader's silence before an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ElectionTiming {
    /// Shortest silence after which a leader counts as lost, however regular its messages were (ms).
    pub shortest_ms: u64,
    /// Silence after which a leader counts as lost if it is not known yet how regular its messages are (ms).
    pub lease_ms: u64,
    /// Managers start elections at a random time within this period after the lease (ms), so that they rarely collide.
    pub spread_ms: u64,
}

impl ElectionTiming {
    /// The silence before an election is `election_timeout_max_ms`, and then a random time from the minimum to the
    /// maximum.
    pub(super) const fn new(config: &Config) -> Self {
        let (min_ms, max_ms) = (config.election_timeout_min_ms, config.election_timeout_max_ms);
        // Three heartbeats in a row: one may be lost, and the next one late.
        let three_heartbeats_ms = 3 * config.heartbeat_interval_ms;
        let shortest_ms = if three_heartbeats_ms > min_ms { three_heartbeats_ms } else { min_ms };
        let lease_ms = max_ms + min_ms;
        Self {
            shortest_ms: if shortest_ms < lease_ms { shortest_ms } else { lease_ms },
            lease_ms,
            spread_ms: max_ms - min_ms,
        }
    }
}

/// The timeout of an append without bytes. `slowest`: the longest recent append to the same peer, if there was one.
pub(super) fn append_timeout(slowest: Option<Duration>) -> Duration {
    let (shortest, longest) = APPEND_TIMEOUT.into_inner();
    slowest.map_or(longest, |slowest| (APPEND_MARGIN * slowest).clamp(shortest, longest))
}

/// The time for `bytes` on the slowest link.
pub(super) const fn max_transmission_time(bytes: u64) -> Duration {
    Duration::from_millis(bytes * 1_000 / MIN_BYTES_PER_SECOND)
}
