//! The in-memory part of the log: its ends, the vote, and the most recent entries. An entry stays in memory at least
//! until it is written, so that it can be read as soon as it is appended. Does no I/O after loading.

use std::collections::VecDeque;
use std::ops::Range;

use super::disk::check_contiguous;
use super::size::{LogSize, ReadLimit, size_bytes};
use crate::db::{self, Db};
use crate::error::Error;
use crate::types::{Entry, LogId, Vote};

/// The maximum number and size of cached entries.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CacheLimit {
    pub(super) entries: usize,
    pub(super) bytes: usize,
}

/// A plan for reading a range: first the entries on disk, then the cached ones.
#[derive(Debug)]
pub(super) struct ReadPlan {
    pub(super) on_disk: Range<u64>,
    pub(super) cached: Vec<Entry>,
    /// The value of [`TailCache::truncations`] when the read was planned.
    pub(super) truncations: u64,
}

#[derive(Debug, Default)]
pub(super) struct TailCache {
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    /// The last entry that was purged from the front of the log.
    pub(super) purged: Option<LogId>,
    /// The last entry of the log, or `purged` if the log is empty.
    pub(super) last: Option<LogId>,
    /// Number of truncations. A reader compares it before and after reading from disk.
    pub(super) truncations: u64,
    pub(super) size: LogSize,
    limit: CacheLimit,
    cache: VecDeque<Entry>,
    cache_bytes: usize,
}

impl TailCache {
    pub(super) fn load(db: &Db, limit: CacheLimit) -> Result<Self, Error> {
        let purged: Option<LogId> = db.meta(db::PURGED)?;
        let (last, size) = check_contiguous(db, purged.map_or(0, |id| id.index() + 1))?;
        let last = last.map(|entry| entry.log_id).or(purged);
        let vote = db.meta(db::VOTE)?;
        let committed = db.meta(db::COMMITTED)?;
        Ok(Self { vote, committed, purged, last, size, limit, ..Self::default() })
    }

    /// Adds entries, which can be read from then on.
    pub(super) fn append(&mut self, entries: &[Entry]) -> Result<(), String> {
        let mut expected = self.last.map(|id| id.index() + 1);
        for entry in entries {
            let index = entry.log_id.index();
            if let Some(expected) = expected.filter(|expected| *expected != index) {
                return Err(format!("entry {} does not follow the log: expected index {expected}", entry.log_id));
            }
            expected = Some(index + 1);
        }
        for entry in entries {
            let bytes = size_bytes(entry);
            self.size.add(entry.log_id.index(), bytes);
            self.cache_bytes += bytes;
            self.cache.push_back(entry.clone());
            self.last = Some(entry.log_id);
        }
        Ok(())
    }

    /// Removes the entries from `from` on. `last` is the new last entry.
    pub(super) fn truncate(&mut self, from: u64, last: Option<LogId>) {
        self.truncations += 1;
        self.last = last.max(self.purged);
        self.size.truncate(from);
        while self.cache.back().is_some_and(|entry| entry.log_id.index() >= from) {
            let dropped = self.cache.pop_back();
            self.subtract_size(dropped);
        }
    }

    /// Removes the entries up to `upto`, which may be beyond the last entry.
    pub(super) fn purge(&mut self, upto: LogId) {
        self.purged = self.purged.max(Some(upto));
        self.last = self.last.max(Some(upto));
        self.size.purge(upto.index());
        while self.cache.front().is_some_and(|entry| entry.log_id.index() <= upto.index()) {
            let dropped = self.cache.pop_front();
            self.subtract_size(dropped);
        }
    }

    /// Records that all entries before `index` are on disk, and evicts such entries while the cache exceeds its limit.
    pub(super) fn mark_written(&mut self, index: u64) {
        while (self.cache.len() > self.limit.entries || self.cache_bytes > self.limit.bytes)
            && self.cache.front().is_some_and(|entry| entry.log_id.index() < index)
        {
            let dropped = self.cache.pop_front();
            self.subtract_size(dropped);
        }
    }

    fn subtract_size(&mut self, dropped: Option<Entry>) {
        self.cache_bytes -= dropped.as_ref().map_or(0, size_bytes);
    }

    /// Plans a read of the entries of `range` that exist.
    pub(super) fn plan(&self, range: Range<u64>, limit: ReadLimit) -> ReadPlan {
        let start = range.start.max(self.purged.map_or(0, |id| id.index() + 1));
        let end = range.end.min(next_index(self.last));
        let cached_from = self.cache.front().map_or(u64::MAX, |entry| entry.log_id.index());
        let on_disk = start..end.min(cached_from);
        let mut cached = Vec::new();
        let mut bytes = 0;
        let skip = start.saturating_sub(cached_from);
        for entry in self.cache.iter().skip(usize::try_from(skip).unwrap_or(usize::MAX)) {
            bytes += size_bytes(entry);
            let is_full = !cached.is_empty() && (cached.len() >= limit.entries || bytes > limit.bytes);
            if entry.log_id.index() >= end || is_full {
                break;
            }
            cached.push(entry.clone());
        }
        ReadPlan { on_disk, cached, truncations: self.truncations }
    }
}

pub(super) fn next_index(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index() + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Payload;

    fn small_tail() -> TailCache {
        TailCache { limit: CacheLimit { entries: 4, bytes: 10_000 }, ..TailCache::default() }
    }

    fn entries(range: Range<u64>, payload_bytes: usize) -> Vec<Entry> {
        range
            .map(|index| Entry {
                log_id: openraft::testing::log_id::<crate::TypeConfig>(1, 1, index),
                payload: openraft::EntryPayload::Normal(Payload(vec![0; payload_bytes].into())),
            })
            .collect()
    }

    #[test]
    fn unwritten_entries_stay_cached_beyond_the_limit() {
        let mut tail = small_tail();
        tail.append(&entries(0..10, 1)).unwrap();
        tail.mark_written(3);
        assert_eq!(tail.cache.len(), 7, "only entries 0, 1 and 2 are on disk and may be evicted");
        tail.mark_written(10);
        assert_eq!(tail.cache.len(), 4);
    }

    #[test]
    fn the_byte_limit_evicts_large_entries() {
        let mut tail = small_tail();
        tail.append(&entries(0..3, 6_000)).unwrap();
        tail.mark_written(3);
        assert_eq!(tail.cache.len(), 1);
    }

    #[test]
    fn an_append_with_a_gap_or_an_overlap_is_refused_and_changes_nothing() {
        let mut tail = small_tail();
        tail.append(&entries(0..2, 1)).unwrap();
        tail.append(&entries(3..4, 1)).unwrap_err();
        tail.append(&entries(1..2, 1)).unwrap_err();
        assert_eq!(next_index(tail.last), 2);
    }

    #[test]
    fn a_plan_reads_uncached_entries_from_disk() {
        let mut tail = small_tail();
        tail.append(&entries(0..10, 1)).unwrap();
        tail.mark_written(10);
        let plan = tail.plan(2..8, ReadLimit::NONE);
        assert_eq!((plan.on_disk, plan.cached.len()), (2..6, 2));
        let plan = tail.plan(7..100, ReadLimit::NONE);
        assert!(plan.on_disk.is_empty());
        assert_eq!(plan.cached.len(), 3);
        tail.purge(entries(20..21, 1)[0].log_id);
        assert!(tail.plan(0..100, ReadLimit::NONE).cached.is_empty());
        assert_eq!(next_index(tail.last), 21);
    }

    #[test]
    fn a_limited_plan_returns_at_least_one_entry() {
        let mut tail = small_tail();
        tail.append(&entries(0..4, 1_000)).unwrap();
        assert_eq!(tail.plan(0..4, ReadLimit { entries: 3, bytes: 1 }).cached.len(), 1);
        assert_eq!(tail.plan(0..4, ReadLimit { entries: 3, bytes: 1 << 20 }).cached.len(), 3);
    }
}
