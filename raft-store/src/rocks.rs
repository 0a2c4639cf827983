//! RocksDB as the store's engine: one column family per [`Family`], and the options.

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, DBRecoveryMode, Direction,
    ErrorKind, IteratorMode, LogLevel, ReadOptions, WriteBatch,
};

use crate::engine::{Batch, Change, Engine, Family, KeyValue, KeyValues, Manifest, Read};
use crate::error::Error;

const MIB: usize = 1 << 20;
const BLOCK_CACHE_BYTES: usize = 4 * MIB;
/// Approximate maximum size of the write-ahead log, which is replayed at every start.
const MAX_WAL_BYTES: u64 = 64 << 20;

/// An open RocksDB.
pub(crate) struct RocksEngine {
    db: DB,
    path: PathBuf,
    // Declared last, so that the lock is released after the database is closed.
    _lock: Option<DirLock>,
}

impl std::fmt::Debug for RocksEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Rocks").field("path", &self.path).finish_non_exhaustive()
    }
}

impl RocksEngine {
    pub(crate) fn open(path: &Path, lock: DirLock) -> Result<Self, Error> {
        Self::open_with(&db_options(), path, lock)
    }

    fn open_with(options: &rocksdb::Options, path: &Path, lock: DirLock) -> Result<Self, Error> {
        let db = DB::open_cf_descriptors(options, path, family_descriptors(path)?);
        let db = db.map_err(|error| classify(path, error))?;
        Ok(Self { db, path: path.to_path_buf(), _lock: Some(lock) })
    }

    /// Opens the database for reading; see [`crate::db::Db::open_read_only`].
    pub(crate) fn open_read_only(path: &Path, lock: Option<DirLock>) -> Result<Self, Error> {
        let mut options = db_options();
        options.create_if_missing(false);
        options.create_missing_column_families(false);
        options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
        let db = DB::open_cf_descriptors_read_only(&options, path, family_descriptors(path)?, false);
        let db = db.map_err(|error| classify(path, error))?;
        Ok(Self { db, path: path.to_path_buf(), _lock: lock })
    }

    fn family(&self, family: Family) -> &ColumnFamily {
        self.db.cf_handle(family.name()).expect("all column families are opened with the database")
    }

    fn error(&self, error: rocksdb::Error) -> Error {
        classify(&self.path, error)
    }
}

impl Read for RocksEngine {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.db.get_cf(self.family(family), key).map_err(|error| self.error(error))
    }

    fn scan<'a>(&'a self, family: Family, from: &[u8], until: Option<&[u8]>) -> KeyValues<'a> {
        let mode = IteratorMode::From(from, Direction::Forward);
        let pairs = self.db.iterator_cf_opt(self.family(family), read_options_until(until), mode);
        Box::new(pairs.map(|pair| pair.map_err(|error| self.error(error))))
    }

    fn last(&self, family: Family) -> Result<Option<KeyValue>, Error> {
        let last = self.db.iterator_cf(self.family(family), IteratorMode::End).next();
        last.transpose().map_err(|error| self.error(error))
    }
}

impl Engine for RocksEngine {
    fn write(&self, batch: Batch, needs_sync: bool) -> Result<(), Error> {
        let mut all = WriteBatch::default();
        for change in batch.changes() {
            match change {
                Change::Put(family, key, value) => all.put_cf(self.family(*family), key, value),
                Change::Delete(family, key) => all.delete_cf(self.family(*family), key),
                Change::DeleteRange(family, from, until) => all.delete_range_cf(self.family(*family), from, until),
            }
        }
        // A write that RocksDB itself syncs blocks all other writes until its sync ends. On a slow disk, a leader then applies
        // entries more slowly than they are committed.
        self.db.write(all).map_err(|error| self.error(error))?;
        if needs_sync { self.db.flush_wal(true).map_err(|error| self.error(error)) } else { Ok(()) }
    }

    fn property(&self, family: Family, name: &CStr) -> Option<u64> {
        self.db.property_int_value_cf(self.family(family), name).ok().flatten()
    }

    fn manifest(&self) -> Option<Manifest> {
        manifest(&self.path)
    }

    fn view(&self, show: &mut dyn FnMut(&dyn Read)) {
        show(&RocksView { rocks: self, view: self.db.snapshot() });
    }
}

/// A point-in-time view of RocksDB.
struct RocksView<'a> {
    rocks: &'a RocksEngine,
    view: rocksdb::Snapshot<'a>,
}

impl Read for RocksView<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        self.view.get_cf(self.rocks.family(family), key).map_err(|error| self.rocks.error(error))
    }

    fn scan<'a>(&'a self, family: Family, from: &[u8], until: Option<&[u8]>) -> KeyValues<'a> {
        let mode = IteratorMode::From(from, Direction::Forward);
        let pairs = self.view.iterator_cf_opt(self.rocks.family(family), read_options_until(until), mode);
        Box::new(pairs.map(|pair| pair.map_err(|error| self.rocks.error(error))))
    }

    fn last(&self, family: Family) -> Result<Option<KeyValue>, Error> {
        let last = self.view.iterator_cf(self.rocks.family(family), IteratorMode::End).next();
        last.transpose().map_err(|error| self.rocks.error(error))
    }
}

/// Returns the manifest of the database in the directory `path`, or `None` if there is none; opening the database then
/// reports the reason.
pub(crate) fn manifest(path: &Path) -> Option<Manifest> {
    let current = std::fs::read_to_string(path.join("CURRENT")).ok()?;
    let name = current.trim_end();
    let number = name.strip_prefix("MANIFEST-")?.parse().ok()?;
    let bytes = std::fs::metadata(path.join(name)).ok()?.len();
    Some(Manifest { number, bytes })
}

fn read_options_until(until: Option<&[u8]>) -> ReadOptions {
    let mut options = ReadOptions::default();
    if let Some(until) = until {
        options.set_iterate_upper_bound(until.to_vec());
    }
    options
}

fn family_descriptors(path: &Path) -> Result<[ColumnFamilyDescriptor; 3], Error> {
    let cache = Cache::new_lru_cache(BLOCK_CACHE_BYTES).map_err(|error| classify(path, error))?;
    Ok(Family::ALL.map(|family| {
        let write_buffer_bytes = match family {
            // Log entries are written once, rarely read back, and soon deleted.
            Family::Log => 8 * MIB,
            Family::Meta => MIB,
            Family::Rows => 8 * MIB,
        };
        let mut options = family_options(&cache, write_buffer_bytes);
        if matches!(family, Family::Rows) {
            // Rows have random keys, so that each compaction rewrites nearly all of them. They are only ever read in one pass, which
            // many overlapping files hardly slow down.
            options.set_level_zero_file_num_compaction_trigger(32);
            options.set_level_zero_slowdown_writes_trigger(80);
            options.set_level_zero_stop_writes_trigger(100);
            options.set_max_bytes_for_level_base(1 << 30);
        }
        ColumnFamilyDescriptor::new(family.name(), options)
    }))
}

fn db_options() -> rocksdb::Options {
    let mut options = rocksdb::Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // A crash leaves a torn end of the write-ahead log: keep everything before it. Acknowledged data was synced and is
    // therefore before it.
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_max_total_wal_size(MAX_WAL_BYTES);
    options.set_max_background_jobs(2);
    options.set_max_open_files(128);
    options.set_bytes_per_sync(MIB as u64);
    // RocksDB's own log file is only useful for debugging RocksDB.
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(MIB);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options
}

fn family_options(cache: &Cache, write_buffer_bytes: usize) -> rocksdb::Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_format_version(5);
    let mut options = rocksdb::Options::default();
    options.set_block_based_table_factory(&blocks);
    options.set_write_buffer_size(write_buffer_bytes);
    options.set_max_write_buffer_number(3);
    options.set_target_file_size_base(8 << 20);
    // Every build of the library can read uncompressed tables, and the data is small.
    options.set_compression_type(DBCompressionType::None);
    options
}

fn classify(path: &Path, error: rocksdb::Error) -> Error {
    let path = path.to_path_buf();
    match error.kind() {
        // A missing or unknown column family is reported as "Invalid argument".
        ErrorKind::Corruption | ErrorKind::InvalidArgument => Error::Corrupt { path, reason: error.into_string() },
        ErrorKind::IOError if error.as_ref().contains("No space left") => Error::Io {
            action: "write the database in",
            path,
            source: io::Error::new(io::ErrorKind::StorageFull, error.into_string()),
        },
        _ => Error::Database { path, source: error },
    }
}

/// The lock on a data directory. Held while any part of the store exists.
#[derive(Debug)]
pub(crate) struct DirLock(#[allow(dead_code, reason = "unlocks when dropped")] Flock<File>);

impl DirLock {
    pub(crate) const FILE_NAME: &str = "LOCK";

    pub(crate) fn take(dir: &Path) -> Result<Self, Error> {
        let path = dir.join(Self::FILE_NAME);
        let file =
            File::options().create(true).truncate(false).write(true).open(&path).map_err(Error::io("open", &path))?;
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => Ok(Self(lock)),
            Err((_, Errno::EWOULDBLOCK)) => Err(Error::Locked { dir: dir.to_path_buf() }),
            Err((_, errno)) => Err(Error::io("lock", &path)(io::Error::from(errno))),
        }
    }

    /// Like [`Self::take`], but does not create the lock file. Returns `None` if the file does not exist: then no
    /// process has ever used the directory.
    pub(crate) fn take_existing(dir: &Path) -> Result<Option<Self>, Error> {
        if dir.join(Self::FILE_NAME).exists() { Self::take(dir).map(Some) } else { Ok(None) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Number of syncs of the write-ahead log, as counted by RocksDB.
    fn syncs(options: &rocksdb::Options) -> u64 {
        let statistics = options.get_statistics().expect("statistics are enabled");
        let line = statistics.lines().find_map(|line| line.strip_prefix("rocksdb.wal.synced COUNT : "));
        line.and_then(|count| count.trim().parse().ok()).expect("RocksDB counts syncs")
    }

    #[test]
    fn what_has_to_be_synced_is_and_nothing_else() {
        let dir = tempfile::TempDir::new().expect("a temporary directory");
        let mut options = db_options();
        options.enable_statistics();
        let lock = DirLock::take(dir.path()).expect("the directory is not locked");
        let rocks = RocksEngine::open_with(&options, &dir.path().join("db"), lock).expect("an empty directory opens");
        let before = syncs(&options);
        for (count, needs_sync) in [(1, true), (1, false), (2, true), (2, false)] {
            let mut batch = Batch::default();
            batch.put(Family::Log, *b"key", *b"value");
            rocks.write(batch, needs_sync).expect("a healthy disk");
            assert_eq!(syncs(&options) - before, count, "needs_sync: {needs_sync}");
        }
        // These statistics count only the syncs within a write, which block all other writes.
        let of_writes = rocks.db.property_value("rocksdb.dbstats").expect("readable").expect("RocksDB has them");
        assert!(of_writes.contains("Cumulative WAL: 4 writes, 0 syncs"), "{of_writes}");
    }
}
