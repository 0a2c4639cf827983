//! Statistics of the log and the database, for metrics: the ends of the log and properties of RocksDB. Cheap: nothing
//! is read from disk, and sizes are RocksDB's estimates.

use std::ffi::CStr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rocksdb::properties;

use crate::db::Db;
use crate::engine::Family;
use crate::types::EntryId;

use super::LogStore;

/// The two ends of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogEnds {
    /// The last entry that was purged because a snapshot includes it.
    pub purged: Option<EntryId>,
    /// The last entry, acknowledged or not; the same as `purged` if the log is empty.
    pub last: Option<EntryId>,
}

/// Statistics of one column family; `db` lists the families.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FamilyStats {
    pub name: &'static str,
    pub files_bytes: u64,
    pub live_bytes: u64,
    pub memtables_bytes: u64,
    pub pending_compaction_bytes: u64,
}

/// Statistics of a manager's store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreStats {
    pub families: Vec<FamilyStats>,
    pub block_cache_bytes: u64,
    pub running_compactions: u64,
    pub background_errors: u64,
    /// Whether RocksDB rejects writes until a compaction finishes.
    pub is_write_stopped: bool,
    /// Size of the newest snapshot; 0 if there is none.
    pub snapshot_bytes: u64,
}

/// The duration of the writer's writes. Only the writer changes it.
#[derive(Debug, Default)]
pub(super) struct SyncTime {
    /// Moving average of synced writes. Each new value has a weight of 1/8.
    average_us: AtomicU64,
    /// Start of the running write.
    running_since: Mutex<Option<Instant>>,
}

impl SyncTime {
    pub(super) fn begin(&self) {
        *self.running_since.lock() = Some(Instant::now());
    }

    /// Ends the running write. `counts`: whether it was synced successfully.
    pub(super) fn end(&self, counts: bool) {
        let began = self.running_since.lock().take();
        let Some(began) = began.filter(|_| counts) else { return };
        let (average_us, took_us) = (self.average_us.load(Ordering::Relaxed), began.elapsed().as_micros() as u64);
        let average_us = if average_us == 0 { took_us } else { (average_us * 7 + took_us) / 8 };
        self.average_us.store(average_us, Ordering::Relaxed);
    }
}

impl LogStore {
    /// The recent average time to make a write of the log durable; zero if nothing was written yet.
    pub fn sync_time(&self) -> Duration {
        Duration::from_micros(self.inner.sync_time.average_us.load(Ordering::Relaxed))
    }

    /// The time since the running write to the log began; zero if there is none. It keeps growing if the disk hangs.
    pub fn running_write_time(&self) -> Duration {
        self.inner.sync_time.running_since.lock().map_or(Duration::ZERO, |began| began.elapsed())
    }

    /// The approximate size of the log's entries.
    pub fn size_bytes(&self) -> u64 {
        self.inner.tail.lock().size.bytes()
    }

    /// The index of the first of the last entries that take at most `bytes` together. `None` if there are none.
    pub fn start_of_last(&self, bytes: u64) -> Option<u64> {
        self.inner.tail.lock().size.start_of_last(bytes)
    }

    /// The term of the last vote; 0 if there was none yet.
    pub fn vote_term(&self) -> u64 {
        self.inner.tail.lock().vote.as_ref().map_or(0, |vote| vote.leader_id.term)
    }

    /// The two ends of the log.
    pub fn ends(&self) -> LogEnds {
        let tail = self.inner.tail.lock();
        LogEnds { purged: tail.purged.as_ref().map(EntryId::of), last: tail.last.as_ref().map(EntryId::of) }
    }

    /// The size of the current snapshot; 0 if there is none. Unlike [`Self::stats`], it does not wait for the database's lock.
    pub fn snapshot_bytes(&self) -> u64 {
        self.inner.snapshots.current().map_or(0, |file| file.len_bytes())
    }

    /// Returns the current statistics.
    pub fn stats(&self) -> StoreStats {
        let db = &*self.inner.db;
        let family = |family: Family| FamilyStats {
            name: family.name(),
            files_bytes: family_property(db, family, properties::TOTAL_SST_FILES_SIZE),
            live_bytes: family_property(db, family, properties::ESTIMATE_LIVE_DATA_SIZE),
            memtables_bytes: family_property(db, family, properties::CUR_SIZE_ALL_MEM_TABLES),
            pending_compaction_bytes: family_property(db, family, properties::ESTIMATE_PENDING_COMPACTION_BYTES),
        };
        StoreStats {
            families: Family::ALL.map(family).into(),
            // All families share one block cache.
            block_cache_bytes: family_property(db, Family::Rows, properties::BLOCK_CACHE_USAGE),
            running_compactions: family_property(db, Family::Rows, properties::NUM_RUNNING_COMPACTIONS),
            background_errors: family_property(db, Family::Rows, properties::BACKGROUND_ERRORS),
            is_write_stopped: family_property(db, Family::Rows, properties::IS_WRITE_STOPPED) > 0,
            snapshot_bytes: self.snapshot_bytes(),
        }
    }
}

/// Returns a property of RocksDB, or 0 if it is unknown.
fn family_property(db: &Db, family: Family, property: &CStr) -> u64 {
    db.engine().property(family, property).unwrap_or(0)
}
