//! Limits an append to the entries that the link transmits in a fraction of a heartbeat's deadline. Pure.
//!
//! A heartbeat waits behind the bytes that are already queued on the link, whatever connection they belong to. At 1
//! Mbit/s the largest batch takes eight seconds, and no heartbeat gets through in that time.

use std::time::Duration;

use goat_raft_store::TypeConfig;
use openraft::EntryPayload;
use openraft::alias::EntryOf;
use openraft::entry::RaftEntry as _;
use openraft::raft::AppendEntriesRequest;

type Entry = EntryOf<TypeConfig>;
type Request = AppendEntriesRequest<TypeConfig>;

/// A batch has at least one entry, whatever its size.
const MIN_BYTES: u64 = 16 << 10;
pub(crate) const MAX_BYTES: u64 = 1 << 20;
/// Overhead of an entry in addition to its command.
const ENTRY_BYTES: u64 = 64;
/// A batch that takes longer to transmit halves the batch size; one that takes less than half of this doubles it.
const TARGET: Duration = Duration::from_millis(200);

/// The size of the next batch to one peer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchSize {
    bytes: u64,
}

impl Default for BatchSize {
    fn default() -> Self {
        Self { bytes: 4 * MIN_BYTES }
    }
}

impl BatchSize {
    pub(crate) const fn bytes(self) -> u64 {
        self.bytes
    }

    /// Adjusts to a batch of `sent` bytes whose transmission on the link took `transmission`.
    pub(crate) fn record_success(&mut self, sent: u64, transmission: Duration) {
        if transmission > TARGET {
            self.bytes = (self.bytes / 2).max(MIN_BYTES);
        } else if transmission < TARGET / 2 && sent * 2 > self.bytes {
            self.bytes = (self.bytes * 2).min(MAX_BYTES);
        }
    }

    /// Adjusts to a batch that was not acknowledged in time.
    pub(crate) fn record_failure(&mut self) {
        self.bytes = MIN_BYTES;
    }
}

/// The approximate size of an entry on the wire.
pub(crate) fn entry_bytes(entry: &Entry) -> u64 {
    let command = match &entry.payload {
        EntryPayload::Normal(payload) => payload.0.len() as u64,
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    ENTRY_BYTES + command
}

/// The approximate size of a request's entries on the wire.
pub(crate) fn request_bytes(request: &Request) -> u64 {
    request.entries.iter().map(entry_bytes).sum()
}

/// Splits a request after as many entries as fit into `limit` bytes, but at least one. The second part is `None` if all
/// entries fit.
pub(crate) fn split(mut request: Request, limit: u64) -> (Request, Option<Request>) {
    let mut bytes = 0;
    let fitting = request.entries.iter().take_while(|entry| {
        bytes += entry_bytes(entry);
        bytes <= limit
    });
    let count = fitting.count().max(1);
    if count >= request.entries.len() {
        return (request, None);
    }
    let entries = request.entries.split_off(count);
    let last = request.entries.last().map(|entry| entry.log_id());
    let rest =
        AppendEntriesRequest { vote: request.vote, prev_log_id: last, entries, leader_commit: request.leader_commit };
    // The follower must not commit beyond the entries that it has received.
    request.leader_commit = request.leader_commit.min(last);
    (request, Some(rest))
}

#[cfg(test)]
mod tests {
    use goat_raft_store::Payload;
    use openraft::alias::{LogIdOf, VoteOf};
    use openraft::impls::leader_id_std::LeaderId;
    use openraft::vote::RaftLeaderId as _;

    use super::*;

    fn id(index: u64) -> LogIdOf<TypeConfig> {
        LogIdOf::<TypeConfig>::new(LeaderId::new(1, 1).to_committed(), index)
    }

    fn request(sizes: &[usize]) -> Request {
        let entry = |(at, size): (usize, &usize)| {
            let command = EntryPayload::Normal(Payload(vec![0; *size].into()));
            Entry::new(id(11 + at as u64), command)
        };
        Request {
            vote: VoteOf::<TypeConfig>::new_committed(1, 1),
            prev_log_id: Some(id(10)),
            leader_commit: Some(id(13)),
            entries: sizes.iter().enumerate().map(entry).collect(),
        }
    }

    fn cut(request: Request, limit: u64) -> Vec<(u64, usize, u64)> {
        let index = |id: Option<LogIdOf<TypeConfig>>| id.map_or(0, |id| id.index());
        let mut parts = Vec::new();
        let mut rest = Some(request);
        while let Some(request) = rest {
            let (part, after) = split(request, limit);
            parts.push((index(part.prev_log_id), part.entries.len(), index(part.leader_commit)));
            rest = after;
        }
        parts
    }

    #[test]
    fn a_request_is_split_at_the_limit_into_consecutive_parts() {
        let limit = 2 * (100 + ENTRY_BYTES);
        assert_eq!(cut(request(&[100; 5]), limit), [(10, 2, 12), (12, 2, 13), (14, 1, 13)]);
        assert_eq!(cut(request(&[100; 2]), limit), [(10, 2, 13)]);
        assert_eq!(cut(request(&[]), limit), [(10, 0, 13)]);
    }

    #[test]
    fn an_entry_over_the_limit_is_sent_alone() {
        assert_eq!(cut(request(&[5_000, 5_000, 10]), 1_000), [(10, 1, 11), (11, 1, 12), (12, 1, 13)]);
    }

    #[test]
    fn a_slow_link_gets_small_batches_and_a_fast_link_large_ones() {
        let mut size = BatchSize::default();
        for _ in 0..10 {
            let bytes = size.bytes();
            size.record_success(bytes, Duration::from_millis(bytes * 1_000 / 125_000));
        }
        assert!((MIN_BYTES..=2 * MIN_BYTES).contains(&size.bytes()), "{size:?}");
        for _ in 0..10 {
            size.record_success(size.bytes(), Duration::from_millis(1));
        }
        assert_eq!(size.bytes(), MAX_BYTES);
        size.record_failure();
        assert_eq!(size.bytes(), MIN_BYTES);
    }

    #[test]
    fn a_small_append_does_not_change_the_batch_size() {
        let mut size = BatchSize::default();
        for _ in 0..10 {
            size.record_success(200, Duration::from_micros(300));
        }
        assert_eq!(size.bytes(), BatchSize::default().bytes());
    }
}
