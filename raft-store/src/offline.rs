//! Reads a complete data directory while no manager runs on it, without writing to it.
//!
//! RocksDB verifies the checksums of blocks as it reads them, so reading all blocks verifies them all.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::EntryPayload;

use crate::SNAPSHOTS_DIR;
use crate::db::{self, Db};
use crate::durability_mark::{self, AckedPosition};
use crate::engine::{Family, KeyValue, Read, TokioBlocking};
use crate::error::Error;
use crate::identity::{self, Identity};
use crate::log::disk;
use crate::rocks::{self, DirLock};
use crate::snapshot::{SnapshotFile, file_names};
use crate::types::{Entry, EntryId, LogId, Member, StoredMembership};

/// The key and the value of a row.
pub type Row = KeyValue;
/// The name of a snapshot file, and its content or the error found in it.
pub type NamedSnapshot = (String, Result<SnapshotSummary, Error>);

/// A data directory without a running manager. No manager can start on it while this value exists.
#[derive(Debug)]
pub struct OfflineStore {
    dir: PathBuf,
    identity: Identity,
    db: Db,
}

/// A vote for a candidate, or the acceptance of an elected leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VoteInfo {
    pub term: u64,
    /// The id of the candidate.
    pub voted_for: u64,
    /// Whether the candidate was elected.
    pub is_committed: bool,
}

/// The members of the Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// The entry with this membership; `None` if the group was never initialized.
    pub since: Option<EntryId>,
    /// The ids of all voters. During a joint membership change, the voters of both configurations.
    pub voters: Vec<u64>,
    /// Voters and learners, by id.
    pub all: Vec<(u64, Member)>,
}

/// The metadata of a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Meta {
    pub vote: Option<VoteInfo>,
    /// The last entry that was purged from the log because a snapshot includes it.
    pub purged: Option<EntryId>,
    /// The last entry known to be committed; may lag.
    pub committed: Option<EntryId>,
    /// The last entry whose rows are written.
    pub applied: Option<EntryId>,
    /// The membership at `applied`.
    pub members: Members,
    /// The snapshot whose installation was interrupted; the next start finishes it.
    pub installing: Option<String>,
}

/// The result of reading the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogSummary {
    pub first: Option<EntryId>,
    pub last: Option<EntryId>,
    pub entries: u64,
    /// The last membership in the log, if the log contains one.
    pub members: Option<Members>,
}

/// A complete snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotSummary {
    pub last: Option<EntryId>,
    pub rows: u64,
    pub len_bytes: u64,
}

impl OfflineStore {
    /// Locks the directory and opens the database for reading. Blocks.
    ///
    /// # Errors
    /// [`Error::MissingIdentity`]; [`Error::Locked`] if a manager runs on the directory; any damage found when opening
    /// it.
    pub fn open(dir: &Path) -> Result<Self, Error> {
        let identity = read_identity(dir)?;
        let lock = DirLock::take_existing(dir)?;
        let path = dir.join(crate::DB_DIR);
        if !path.join("CURRENT").exists() {
            return Err(if path.exists() {
                Error::Corrupt { path, reason: "its file CURRENT is missing".into() }
            } else {
                Error::NeverRun { dir: dir.to_path_buf() }
            });
        }
        durability_mark::verify_manifest_covers(dir, rocks::manifest(&path))?;
        Ok(Self { dir: dir.to_path_buf(), identity, db: Db::open_read_only(path, lock)? })
    }

    /// The owner of the directory.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Reads the metadata: the vote and the positions of the log and the rows.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub fn meta(&self) -> Result<Meta, Error> {
        let id = |key| -> Result<Option<EntryId>, Error> { Ok(self.db.meta::<LogId>(key)?.as_ref().map(EntryId::of)) };
        let installing = self.db.installing()?;
        let members: Option<StoredMembership> = self.db.meta(db::MEMBERSHIP)?;
        let vote: Option<crate::types::Vote> = self.db.meta(db::VOTE)?;
        Ok(Meta {
            vote: vote.map(|vote| VoteInfo {
                term: vote.leader_id.term,
                voted_for: vote.leader_id.voted_for,
                is_committed: vote.is_committed(),
            }),
            purged: id(db::PURGED)?,
            committed: id(db::COMMITTED)?,
            applied: id(db::APPLIED)?,
            members: members.as_ref().map(Members::of).unwrap_or_default(),
            installing,
        })
    }

    /// Returns the position recorded in `PROMISED`, if any, and the position that the database holds.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub fn acked_positions(&self) -> Result<(Option<AckedPosition>, AckedPosition), Error> {
        Ok((durability_mark::read(&self.dir)?, AckedPosition::read_from(&self.db)?))
    }

    /// Calls `visit` for each entry in order, with its command if it has one.
    ///
    /// # Errors
    /// If an entry cannot be read, the log has a gap, or terms decrease.
    pub fn visit_log(&self, visit: &mut dyn FnMut(EntryId, Option<&[u8]>)) -> Result<LogSummary, Error> {
        let mut seen = LogSummary::default();
        let purged: Option<LogId> = self.db.meta(db::PURGED)?;
        let mut before = purged.as_ref().map(EntryId::of);
        for item in self.db.engine().scan(Family::Log, &[], None) {
            let (key, value) = item?;
            let entry = disk::decode(&self.db, &key, &value)?;
            let id = EntryId::of(&entry.log_id);
            self.check_follows(before, id)?;
            visit(id, command(&entry));
            if let EntryPayload::Membership(members) = &entry.payload {
                seen.members = Some(Members::of(&StoredMembership::new(Some(entry.log_id), members.clone())));
            }
            seen.first.get_or_insert(id);
            seen.entries += 1;
            before = Some(id);
        }
        seen.last = before;
        Ok(seen)
    }

    fn check_follows(&self, before: Option<EntryId>, id: EntryId) -> Result<(), Error> {
        let expected = before.map_or(0, |before| before.index + 1);
        let reason = if id.index != expected {
            format!("the log has no entries from {expected} to {}", id.index)
        } else if before.is_some_and(|before| before.term > id.term) {
            format!("log entry {id} has an older term than the entry before it")
        } else {
            return Ok(());
        };
        Err(Error::corrupt(self.db.path(), reason))
    }

    /// Returns all applied rows, in key order.
    pub fn rows(&self) -> impl Iterator<Item = Result<Row, Error>> + '_ {
        self.db.engine().scan(Family::Rows, &[], None)
    }

    /// Reads every snapshot completely. Returns them by file name.
    ///
    /// # Errors
    /// If the directory cannot be listed. The error of a damaged snapshot is returned in its place.
    pub fn snapshots(&self) -> Result<Vec<NamedSnapshot>, Error> {
        let dir = self.dir.join(SNAPSHOTS_DIR);
        if !dir.exists() {
            return Ok(Vec::new());
        }
        let mut names = file_names(&dir)?;
        names.retain(|name| name.starts_with("snapshot-"));
        names.sort_unstable();
        let look = |name: String| {
            let seen = summarize_snapshot(dir.join(&name));
            (name, seen)
        };
        Ok(names.into_iter().map(look).collect())
    }
}

pub(crate) fn read_identity(dir: &Path) -> Result<Identity, Error> {
    let found = if dir.is_dir() { identity::read(&dir.join(crate::IDENTITY_FILE))? } else { None };
    found.ok_or_else(|| Error::MissingIdentity { dir: dir.to_path_buf() })
}

fn summarize_snapshot(path: PathBuf) -> Result<SnapshotSummary, Error> {
    let file = SnapshotFile::open_checked(path, false, Arc::new(TokioBlocking))?;
    let mut rows = 0;
    file.visit_rows(|_, _| {
        rows += 1;
        Ok(())
    })?;
    let last = file.meta().last_log_id.as_ref().map(EntryId::of);
    Ok(SnapshotSummary { last, rows, len_bytes: file.len_bytes() })
}

fn command(entry: &Entry) -> Option<&[u8]> {
    match &entry.payload {
        EntryPayload::Normal(command) => Some(&command.0),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

impl Members {
    fn of(stored: &StoredMembership) -> Self {
        let membership = stored.membership();
        Self {
            since: stored.log_id().as_ref().map(EntryId::of),
            voters: membership.voter_ids().collect(),
            all: membership.nodes().map(|(id, member)| (*id, member.clone())).collect(),
        }
    }
}

/// All rows at one moment, and the last entry that they include. The rows can be read several times.
pub struct RowsView<'a> {
    db: &'a Db,
    view: &'a dyn Read,
}

impl std::fmt::Debug for RowsView<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RowsView").field("db", self.db).finish_non_exhaustive()
    }
}

impl<'a> RowsView<'a> {
    pub(crate) fn new(db: &'a Db, view: &'a dyn Read) -> Self {
        Self { db, view }
    }

    /// The last entry whose rows are in the view.
    ///
    /// # Errors
    /// If the record cannot be read.
    pub fn applied(&self) -> Result<Option<EntryId>, Error> {
        Ok(self.db.meta_in::<LogId>(self.view, db::APPLIED)?.as_ref().map(EntryId::of))
    }

    /// Every row, in key order.
    pub fn rows(&self) -> impl Iterator<Item = Result<Row, Error>> + '_ {
        self.view.scan(Family::Rows, &[], None)
    }
}
