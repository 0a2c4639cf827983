//! `PROMISED`: a file next to the database that records what this manager acknowledged, so that a database that lost
//! acknowledged data is detected.
//!
//! RocksDB cannot distinguish a write-ahead log that was damaged in the middle from one whose end was torn off by a
//! crash; it keeps what precedes the damage. A manager that continued with that could help to elect a leader that lacks
//! entries which the manager had acknowledged. Nor does RocksDB detect that the end of its `MANIFEST`, the list of its
//! files, is missing: it opens without the files listed there, with a gap in the data or without a whole column family.
//! Therefore this file also records the length of the `MANIFEST`.
//!
//! | bytes | |
//! | --- | --- |
//! | 8 | `GOATPRM2`; `GOATPROM` if the fields in brackets are absent |
//! | 8 | term of the last vote |
//! | 16 | term of the last entry, and its index + 1; zeros if there is none |
//! | 16 | [number of the `MANIFEST`, and its minimum length; zeros if there is none] |
//! | 4 | CRC32 of all of the above |
//!
//! Numbers are little-endian. The record is a lower bound and never exceeds what is synced: it is raised in place,
//! without a sync of its own, after the log is synced, and it is lowered and synced before entries are truncated. A
//! crash may therefore leave it behind, so that less is detected, but never ahead. For the `MANIFEST` it records the
//! length observed some time ago, which RocksDB has synced since.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use goat_system::atomic_file;
use openraft::EntryPayload;

use crate::db::{self, Db};
use crate::engine::{Family, Manifest};
use crate::error::Error;
use crate::log::disk;
use crate::types::{EntryId, LogId, Vote};

const FILE_NAME: &str = "PROMISED";
const MAGIC: [u8; 8] = *b"GOATPRM2";
const LEN: usize = 52;
const OLD_MAGIC: [u8; 8] = *b"GOATPROM";
const OLD_LEN: usize = 36;
/// Time between two observations of the `MANIFEST`. RocksDB syncs its changes immediately, which takes far less time.
const MANIFEST_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A lower bound of the acknowledged votes and entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AckedPosition {
    /// The term of the last vote; 0 if there was none.
    pub term: u64,
    /// The last entry of the log.
    pub last: Option<EntryId>,
}

impl AckedPosition {
    /// Whether a database at the position `self` lacks data that `acked` says was acknowledged.
    pub fn is_behind(&self, acked: &Self) -> bool {
        self.term < acked.term || self.last < acked.last
    }

    /// Returns the position of the database itself.
    pub(crate) fn read_from(db: &Db) -> Result<Self, Error> {
        let vote: Option<Vote> = db.meta(db::VOTE)?;
        let last = disk::last_id(db)?;
        Ok(Self { term: vote.map_or(0, |vote| vote.leader_id.term), last: last.as_ref().map(EntryId::of) })
    }
}

/// The content of the file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Mark {
    acked: AckedPosition,
    manifest: Option<Manifest>,
}

impl Mark {
    fn encode(&self) -> [u8; LEN] {
        let last = self.acked.last.unwrap_or(EntryId { term: 0, index: 0 });
        // Indexes start at 0. Storing index + 1 distinguishes a log with one entry from an empty log.
        let count = self.acked.last.map_or(0, |last| last.index + 1);
        let manifest = self.manifest.unwrap_or_default();
        let mut bytes = [0; LEN];
        bytes[..8].copy_from_slice(&MAGIC);
        let numbers = [self.acked.term, last.term, count, manifest.number, manifest.bytes];
        for (at, number) in numbers.into_iter().enumerate() {
            bytes[8 + 8 * at..16 + 8 * at].copy_from_slice(&number.to_le_bytes());
        }
        let crc = crc32fast::hash(&bytes[..LEN - 4]);
        bytes[LEN - 4..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Returns `None` if the record is damaged; it is then ignored.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let length = match *bytes.first_chunk()? {
            MAGIC => LEN,
            OLD_MAGIC => OLD_LEN,
            _ => return None,
        };
        // After a record of an older build, the file may still contain the end of a newer, longer record.
        let (body, crc) = bytes.get(..length)?.split_at(length - 4);
        if crc != crc32fast::hash(body).to_le_bytes() {
            return None;
        }
        let mut numbers = body[8..].as_chunks().0.iter().copied().map(u64::from_le_bytes);
        let mut number = || numbers.next();
        let (term, last_term, count) = (number()?, number()?, number()?);
        let last = count.checked_sub(1).map(|index| EntryId { term: last_term, index });
        let manifest = Manifest { number: number().unwrap_or(0), bytes: number().unwrap_or(0) };
        let manifest = Some(manifest).filter(|manifest| manifest.number > 0);
        Some(Self { acked: AckedPosition { term, last }, manifest })
    }
}

/// Returns the position recorded in a data directory, or `None` if the file is missing or damaged.
pub(crate) fn read(dir: &Path) -> Result<Option<AckedPosition>, Error> {
    Ok(read_mark(dir)?.map(|mark| mark.acked))
}

fn read_mark(dir: &Path) -> Result<Option<Mark>, Error> {
    let path = dir.join(FILE_NAME);
    match std::fs::read(&path) {
        Ok(bytes) => Ok(Mark::decode(&bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::io("read", &path)(error)),
    }
}

/// Refuses a database that lacks acknowledged data.
///
/// # Errors
/// [`Error::LostAcknowledged`].
pub(crate) fn verify_log_covers(db: &Db, dir: &Path) -> Result<(), Error> {
    let Some(acked) = read(dir)? else { return Ok(()) };
    let held = AckedPosition::read_from(db)?;
    if held.is_behind(&acked) {
        return Err(Error::LostAcknowledged {
            path: db.path().to_path_buf(),
            held: describe(&held),
            acked: describe(&acked),
        });
    }
    Ok(())
}

/// Refuses a database whose `MANIFEST` has lost its end. Must be called before the database is opened, since opening it
/// creates a new `MANIFEST`.
///
/// # Errors
/// [`Error::Corrupt`].
pub(crate) fn verify_manifest_covers(dir: &Path, found: Option<Manifest>) -> Result<(), Error> {
    let (Some(acked), Some(found)) = (read_mark(dir)?.and_then(|mark| mark.manifest), found) else { return Ok(()) };
    if found >= acked {
        return Ok(());
    }
    let reason = format!(
        "MANIFEST-{:06} has {} bytes, and MANIFEST-{:06} had at least {}",
        found.number, found.bytes, acked.number, acked.bytes
    );
    Err(Error::Corrupt { path: dir.join(crate::DB_DIR), reason })
}

fn describe(acked: &AckedPosition) -> String {
    let last = acked.last.map_or_else(|| "nothing".into(), |last| format!("everything up to {last}"));
    format!("{last} and term {}", acked.term)
}

/// The open file. It must have only one writer.
#[derive(Debug)]
pub(crate) struct MarkFile {
    file: File,
    path: PathBuf,
    mark: Mark,
    /// The last observation, which is not recorded in the file yet, and its time.
    observed_manifest: Option<Manifest>,
    observed_at: Instant,
}

impl MarkFile {
    /// Opens the file, or creates it with the current position of the database.
    pub(crate) fn open(db: &Db) -> Result<Self, Error> {
        let dir = db.path().parent().unwrap_or(Path::new("."));
        let path = dir.join(FILE_NAME);
        let known = read(dir)?;
        let acked = match known {
            Some(acked) => acked,
            None => AckedPosition::read_from(db)?,
        };
        // Opening the database has just synced its manifest.
        let manifest = db.engine().manifest();
        let file = File::options().create(true).truncate(false).write(true).open(&path);
        let file = file.map_err(Error::io("open", &path))?;
        let mark = Mark { acked, manifest };
        let witness = Self { file, path, mark, observed_manifest: manifest, observed_at: Instant::now() };
        witness.write()?;
        if known.is_none() {
            witness.file.sync_all().map_err(Error::io("sync", &witness.path))?;
            atomic_file::sync_dir(dir).map_err(Error::io("sync", dir))?;
        }
        Ok(witness)
    }

    /// Records what was synced: the term of a vote, the last entry of the log.
    pub(crate) fn raise(&mut self, db: &Db, term: Option<u64>, last: Option<EntryId>) -> Result<(), Error> {
        let before = self.mark;
        let acked = &mut self.mark.acked;
        acked.term = acked.term.max(term.unwrap_or(0));
        acked.last = acked.last.max(last);
        if self.observed_at.elapsed() >= MANIFEST_CHECK_INTERVAL {
            self.mark.manifest = self.observed_manifest;
            (self.observed_manifest, self.observed_at) = (db.engine().manifest(), Instant::now());
        }
        if self.mark == before { Ok(()) } else { self.write() }
    }

    /// Lowers the recorded last entry to `last`. Must be called before entries after `last` are truncated.
    pub(crate) fn lower(&mut self, last: Option<EntryId>) -> Result<(), Error> {
        if self.mark.acked.last <= last {
            return Ok(());
        }
        self.mark.acked.last = last;
        self.write()?;
        self.file.sync_data().map_err(Error::io("sync", &self.path))
    }

    fn write(&self) -> Result<(), Error> {
        self.file.write_all_at(&self.mark.encode(), 0).map_err(Error::io("write", &self.path))
    }
}

/// Detects missing rows. RocksDB opens a database that has lost some of its tables, and the remaining rows may be older
/// than the record of the last applied entry. A manager that continued with them would differ from the others
/// permanently.
///
/// Refuses rows whose last command is `last` if the log has a later command that was applied. Does nothing if the rows
/// do not record their last command.
///
/// # Errors
/// [`Error::Corrupt`].
pub(crate) fn verify_rows_cover_log(db: &Db, last: Option<u64>, applied: Option<&LogId>) -> Result<(), Error> {
    let (Some(last), Some(applied)) = (last, applied) else { return Ok(()) };
    if last >= applied.index() {
        return Ok(());
    }
    let [after, end] = [last, applied.index()].map(|index| disk::key(index.saturating_add(1)));
    for pair in db.engine().scan(Family::Log, &after, Some(&end)) {
        let (key, value) = pair?;
        let entry = disk::decode(db, &key, &value)?;
        if matches!(entry.payload, EntryPayload::Normal(_)) {
            let lacking = EntryId::of(&entry.log_id);
            let reason = format!("its rows end with entry {last}, though {lacking} was applied to them");
            return Err(Error::corrupt(db.path(), reason));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const POSITION: AckedPosition = AckedPosition { term: 7, last: Some(EntryId { term: 6, index: 0 }) };

    #[test]
    fn what_is_written_is_read_back_and_every_flipped_bit_makes_it_silent() {
        let manifest = Some(Manifest { number: 5, bytes: 800 });
        for acked in [POSITION, AckedPosition::default(), AckedPosition { term: u64::MAX, last: None }] {
            for manifest in [None, manifest] {
                let mark = Mark { acked, manifest };
                assert_eq!(Mark::decode(&mark.encode()), Some(mark));
            }
        }
        let whole = Mark { acked: POSITION, manifest }.encode();
        for at in 0..LEN * 8 {
            let mut bytes = whole;
            bytes[at / 8] ^= 1 << (at % 8);
            assert_eq!(Mark::decode(&bytes), None, "bit {at}");
        }
        assert_eq!(Mark::decode(&whole[..LEN - 1]), None);
    }

    #[test]
    fn one_of_an_older_build_says_what_it_said() {
        let new = Mark { acked: POSITION, manifest: None }.encode();
        let mut old = [&OLD_MAGIC[..], &new[8..OLD_LEN - 4]].concat();
        old.extend(crc32fast::hash(&old).to_le_bytes());
        assert_eq!(Mark::decode(&old), Some(Mark { acked: POSITION, manifest: None }));
    }

    #[test]
    fn less_is_a_smaller_term_or_an_older_end() {
        let entry = |term, index| Some(EntryId { term, index });
        assert!(!POSITION.is_behind(&POSITION) && !POSITION.is_behind(&AckedPosition::default()));
        assert!(AckedPosition { term: 6, ..POSITION }.is_behind(&POSITION));
        assert!(AckedPosition { last: None, ..POSITION }.is_behind(&POSITION));
        // A shorter log of a later term is newer, as Raft has it.
        assert!(
            !AckedPosition { last: entry(7, 3), ..POSITION }
                .is_behind(&AckedPosition { last: entry(6, 9), ..POSITION })
        );
    }
}
