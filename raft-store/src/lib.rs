//! The durable part of a manager: Raft log, vote, applied rows and snapshots on RocksDB, for openraft. This crate does
//! not know tasks or services: commands, replies and rows are bytes, and a [`StateMachine`] interprets them.
//!
//! ```text
//! DIR/IDENTITY     the manager and the cluster that own this directory (see `identity`)
//! DIR/LOCK         locked while a process uses the directory
//! DIR/PROMISED     lower bound of what was acknowledged (see `durability_mark`)
//! DIR/db/          RocksDB: log, metadata, rows (key layout in `db`)
//! DIR/snapshots/   the newest snapshot, and snapshots being written or received (see `snapshot`)
//! ```
//!
//! Guarantee: a vote or an entry is acknowledged only after it is synced to disk. Applied rows are not synced: rows
//! that a crash loses are applied again from the log. Every file is verified before its content is used.

#![forbid(unsafe_code)]

mod db;
mod durability_mark;
pub mod engine;
mod error;
mod identity;
mod log;
mod machine;
mod offline;
mod recovery;
mod restore;
mod rocks;
mod snapshot;
mod types;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use db::Db;
use identity::IdentityFile;
use rocks::DirLock;
use snapshot::SnapshotDir;

pub use db::Storage;
pub use durability_mark::AckedPosition;
pub use error::Error;
pub use identity::Identity;
pub use log::{FamilyStats, LogEnds, LogStore, StoreStats};
pub use machine::StateMachineStore;
pub use offline::{LogSummary, Members, Meta, OfflineStore, RowsView, SnapshotSummary, VoteInfo};
pub use recovery::{SingleNodeRecovery, force_single_node};
pub use restore::{StoreRestore, has_log, restore};
pub use snapshot::{IncomingSnapshot, SnapshotBuilder, SnapshotFile, SnapshotReader};
pub use types::{EntryId, Member, Payload, Reply, TypeConfig};
pub use types::{RestoreError, RestoreResult, RowChanges, StateMachine};

const DB_DIR: &str = "db";
const SNAPSHOTS_DIR: &str = "snapshots";

/// The file's name in the data directory.
pub(crate) const IDENTITY_FILE: &str = "IDENTITY";

/// Options for opening a store.
#[derive(Debug, Clone)]
pub struct Options {
    /// The data directory, created if it does not exist. Must not be shared with anything else.
    pub dir: PathBuf,
    /// The identity that the directory must have.
    pub identity: Identity,
    /// Number of recent log entries to cache, for followers that are nearly up to date.
    pub cached_entries: usize,
    /// Size limit of the cache in bytes. Entries that are not written yet are cached in addition.
    pub cached_bytes: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            dir: PathBuf::from("data"),
            identity: Identity { cluster_id: None, node_id: 0 },
            cached_entries: 8_192,
            cached_bytes: 8 << 20,
        }
    }
}

/// Whether `dir` is a data directory, that is, has an identity file.
pub fn exists(dir: impl AsRef<Path>) -> bool {
    dir.as_ref().join(IDENTITY_FILE).exists()
}

/// Returns the identity of the data directory `dir`, or `None` if `dir` was never used.
///
/// # Errors
/// See [`Error`].
pub fn identity(dir: impl AsRef<Path>) -> Result<Option<Identity>, Error> {
    identity::read(&dir.as_ref().join(IDENTITY_FILE))
}

/// Initializes `dir`, which must be empty or not exist, as the data directory of a manager that has its id but has not
/// run yet.
///
/// # Errors
/// See [`Error`]. Fails if the directory contains anything.
pub fn init_data_dir(dir: &Path, identity: &Identity) -> Result<(), Error> {
    check_uninitialized(dir)?;
    fs::create_dir_all(dir).map_err(Error::io("create", dir))?;
    let _lock = DirLock::take(dir)?;
    IdentityFile::open(dir, identity).map(|_| ())
}

/// Checks that [`init_data_dir`] would accept `dir`.
///
/// # Errors
/// As [`init_data_dir`].
pub fn check_uninitialized(dir: &Path) -> Result<(), Error> {
    if let Some(found) = identity(dir)? {
        return Err(Error::AlreadyInitialized {
            dir: dir.to_path_buf(),
            node_id: found.node_id,
            cluster_id: found.cluster_id,
        });
    }
    if dir.exists() { refuse_foreign_files(dir) } else { Ok(()) }
}

/// Opens the store in a directory, or creates one, and restores `state` from its rows. Blocks: RocksDB replays the end
/// of its write-ahead log, and all rows are read once.
///
/// The store closes when the last handle to either part is dropped. Only then can the directory be opened again.
///
/// # Errors
/// See [`Error`]. A directory with foreign files, or of another manager or cluster, is refused before anything is
/// written to it.
pub fn open<S: StateMachine>(options: Options, state: S) -> Result<(LogStore, StateMachineStore<S>), Error> {
    open_on(options, state, Db::open)
}

/// Like [`open`], but on the given storage instead of RocksDB. The directory still holds the identity and the
/// snapshots.
///
/// # Errors
/// As [`open`].
pub fn open_with_storage<S: StateMachine>(
    options: Options,
    state: S,
    storage: Storage,
) -> Result<(LogStore, StateMachineStore<S>), Error> {
    open_on(options, state, |path, lock| Ok(Db::with_storage(storage, path, lock)))
}

fn open_on<S: StateMachine>(
    options: Options,
    state: S,
    open: impl FnOnce(PathBuf, DirLock) -> Result<Db, Error>,
) -> Result<(LogStore, StateMachineStore<S>), Error> {
    let dir = &options.dir;
    fs::create_dir_all(dir).map_err(Error::io("create", dir))?;
    refuse_foreign_files(dir)?;
    let lock = DirLock::take(dir)?;
    let identity = Arc::new(IdentityFile::open(dir, &options.identity)?);
    durability_mark::verify_manifest_covers(dir, rocks::manifest(&dir.join(DB_DIR)))?;
    let db = Arc::new(open(dir.join(DB_DIR), lock)?);
    durability_mark::verify_log_covers(&db, dir)?;
    let snapshots = Arc::new(SnapshotDir::open(dir.join(SNAPSHOTS_DIR), db.executor().clone())?);
    let machine = StateMachineStore::open(Arc::clone(&db), Arc::clone(&identity), Arc::clone(&snapshots), state)?;
    let log = LogStore::open(&options, db, identity, snapshots)?;
    Ok((log, machine))
}

/// Refuses a directory that has files but no identity file. It belongs to another program, or it is a data directory
/// that lost its identity file, which is worse.
fn refuse_foreign_files(dir: &Path) -> Result<(), Error> {
    if exists(dir) {
        return Ok(());
    }
    for entry in fs::read_dir(dir).map_err(Error::io("list", dir))? {
        let name = entry.map_err(Error::io("list", dir))?.file_name();
        // Both are created before the identity file, so an interrupted first start may leave them.
        let is_ours =
            name == DirLock::FILE_NAME || identity::TEMP_FILE_NAMES.iter().any(|temporary| name == *temporary);
        // New file systems contain this directory.
        if !is_ours && name != "lost+found" {
            let found = name.to_string_lossy().into_owned();
            return Err(Error::ForeignFiles { dir: dir.to_path_buf(), found });
        }
    }
    Ok(())
}
