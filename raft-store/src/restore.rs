//! Creates a group with a single member from saved rows, in a data directory that was initialized and is still empty.
//! The result is the same as if the manager had received a snapshot and then the commands.
//!
//! ```text
//! rows ─► snapshot file, complete and synced ─► one synced batch: vote, start of the log, commands, `installing`
//!                                                └─► the next start installs the rows (see `machine`)
//! ```
//! After an interruption before the batch, the restore can be repeated; after the batch, it is complete.

use std::path::Path;

use bytes::Bytes;
use openraft::EntryPayload;

use crate::SNAPSHOTS_DIR;
use crate::db::{self, Db};
use crate::engine::{Batch, Family};
use crate::error::Error;
use crate::offline::read_identity;
use crate::recovery::{append_committed, log_id, single_member};
use crate::rocks::DirLock;
use crate::snapshot::{SnapshotDir, write_rows};
use crate::types::{EntryId, Member, Payload, SnapshotMeta, StoredMembership, Vote};

/// Describes the store to create.
#[derive(Debug, Clone)]
pub struct StoreRestore {
    /// The last entry that the rows include.
    pub last: EntryId,
    /// The term of the following entries. It must be higher than any term that the lost managers can have reached.
    pub term: u64,
    /// This manager.
    pub member: Member,
    /// Commands to append after the rows.
    pub commands: Vec<Bytes>,
}

/// Whether the directory has a log, because [`restore`] was called or a manager has run. Blocks.
///
/// # Errors
/// As when a store is opened.
pub fn has_log(dir: &Path) -> Result<bool, Error> {
    let lock = DirLock::take(dir)?;
    if !dir.join(crate::DB_DIR).join("CURRENT").exists() {
        return Ok(false);
    }
    let db = Db::open(dir.join(crate::DB_DIR), lock)?;
    Ok(db.meta::<Vote>(db::VOTE)?.is_some())
}

/// Writes `rows`, which must be in key order, and the commands. Returns the last entry. Blocks.
///
/// # Errors
/// As when a store is opened; [`Error::DirChanged`] if the directory already has a log.
pub fn restore<'a>(
    dir: &Path,
    rows: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    store_restore: StoreRestore,
) -> Result<EntryId, Error> {
    let StoreRestore { last, term, member, commands } = store_restore;
    let identity = read_identity(dir)?;
    let own = identity.node_id;
    let lock = DirLock::take(dir)?;
    let db = Db::open(dir.join(crate::DB_DIR), lock)?;
    if db.meta::<Vote>(db::VOTE)?.is_some() {
        return Err(Error::DirChanged { dir: dir.to_path_buf() });
    }
    let id = log_id(last, own);
    let meta = SnapshotMeta {
        last_log_id: Some(id),
        last_membership: StoredMembership::new(Some(id), single_member(own, member)?),
    };
    let snapshots = SnapshotDir::open(dir.join(SNAPSHOTS_DIR), db.executor().clone())?;
    write_rows(&snapshots, identity.cluster_id, meta.clone(), rows)?;
    let mut batch = Batch::default();
    let payloads = commands.into_iter().map(|command| EntryPayload::Normal(Payload(command)));
    let end = append_committed(&mut batch, (term, own), payloads.zip(last.index + 1..))?;
    db::put_meta(&mut batch, db::PURGED, &id);
    batch.put(Family::Meta, db::INSTALLING, SnapshotDir::name_of(&meta));
    db.engine().write(batch, true)?;
    Ok(end)
}
