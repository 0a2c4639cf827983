//! Tracks how many bytes the entries of the log take, so that the log can be cut by its size.

use std::collections::VecDeque;

use crate::types::Entry;

/// Size of a part, which is the accuracy of the results.
const PART_BYTES: u64 = 64 << 10;

/// Approximate size of an entry without its payload.
const ENTRY_OVERHEAD_BYTES: usize = 96;

/// The sizes of consecutive parts of the log. A part that a truncation or a purge has cut keeps its size.
#[derive(Debug, Default)]
pub(in crate::log) struct LogSize {
    parts: VecDeque<Part>,
}

#[derive(Debug)]
struct Part {
    /// Index of the first entry.
    first: u64,
    bytes: u64,
}

impl LogSize {
    /// Adds the entry that follows the log.
    pub(in crate::log) fn add(&mut self, index: u64, bytes: usize) {
        let bytes = bytes as u64;
        match self.parts.back_mut().filter(|part| part.bytes < PART_BYTES) {
            Some(part) => part.bytes += bytes,
            None => self.parts.push_back(Part { first: index, bytes }),
        }
    }

    /// Removes the entries from `from` on.
    pub(super) fn truncate(&mut self, from: u64) {
        while self.parts.back().is_some_and(|part| part.first >= from) {
            self.parts.pop_back();
        }
    }

    /// Removes the entries up to `upto`.
    pub(super) fn purge(&mut self, upto: u64) {
        while self.parts.get(1).is_some_and(|next| next.first <= upto.saturating_add(1)) {
            self.parts.pop_front();
        }
    }

    /// The size of all entries.
    pub(in crate::log) fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.bytes).sum()
    }

    /// The index from which on the entries take at most `bytes`. `None` if even the last part takes more.
    pub(in crate::log) fn start_of_last(&self, bytes: u64) -> Option<u64> {
        let mut total = 0;
        let last = self.parts.iter().rev().take_while(|part| {
            total += part.bytes;
            total <= bytes
        });
        last.last().map(|part| part.first)
    }
}

/// The size of an entry for the purpose of limits.
pub(super) fn size_bytes(entry: &Entry) -> usize {
    let payload_bytes = match &entry.payload {
        openraft::EntryPayload::Normal(payload) => payload.0.len(),
        openraft::EntryPayload::Blank => 0,
        openraft::EntryPayload::Membership(_) => 1_024,
    };
    payload_bytes + ENTRY_OVERHEAD_BYTES
}

/// The maximum number and size of entries that one read returns. A read returns at least one entry.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadLimit {
    pub(super) entries: usize,
    pub(super) bytes: usize,
}

impl ReadLimit {
    pub(super) const NONE: Self = Self { entries: usize::MAX, bytes: usize::MAX };
}

#[cfg(test)]
mod tests {
    use super::*;

    const HALF_PART: usize = PART_BYTES as usize / 2;

    /// Entries 0 to 9, two in each part.
    fn ten_entries() -> LogSize {
        let mut size = LogSize::default();
        (0..10).for_each(|index| size.add(index, HALF_PART));
        size
    }

    #[test]
    fn the_last_entries_of_a_size_are_found() {
        let size = ten_entries();
        assert_eq!(size.bytes(), 5 * PART_BYTES);
        assert_eq!(size.start_of_last(2 * PART_BYTES), Some(6));
        assert_eq!(size.start_of_last(3 * PART_BYTES - 1), Some(6));
        assert_eq!(size.start_of_last(u64::MAX), Some(0));
        assert_eq!(size.start_of_last(PART_BYTES - 1), None);
    }

    #[test]
    fn removed_entries_do_not_count() {
        let mut size = ten_entries();
        size.purge(5);
        assert_eq!((size.bytes(), size.start_of_last(u64::MAX)), (2 * PART_BYTES, Some(6)));
        size.truncate(8);
        assert_eq!(size.bytes(), PART_BYTES);
        size.add(8, HALF_PART);
        assert_eq!(size.start_of_last(PART_BYTES), Some(8));
        size.truncate(0);
        assert_eq!((size.bytes(), size.start_of_last(u64::MAX)), (0, None));
    }
}
