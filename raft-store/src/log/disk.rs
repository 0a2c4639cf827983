//! Reads log entries from RocksDB. All functions block and are called from blocking threads only.

use std::ops::Range;

use super::size::{LogSize, ReadLimit, size_bytes};
use crate::db::{self, Db};
use crate::engine::{Family, KeyValue};
use crate::error::Error;
use crate::types::{Entry, EntryId, LogId};

pub(crate) fn key(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

/// Decodes one entry of the log and checks that its index matches its key.
pub(crate) fn decode(db: &Db, key: &[u8], value: &[u8]) -> Result<Entry, Error> {
    let corrupt = |reason: String| Error::corrupt(db.path(), reason);
    let index = <[u8; 8]>::try_from(key)
        .map(u64::from_be_bytes)
        .map_err(|_| corrupt(format!("a log key has {} bytes instead of 8", key.len())))?;
    let entry: Entry = db::decode("log entry", db.path(), value)?;
    if entry.log_id.index() != index {
        return Err(corrupt(format!("log entry {} is stored at index {index}", entry.log_id)));
    }
    Ok(entry)
}

/// Returns the id of the last entry, or of the last purged one if the log is empty.
pub(crate) fn last_id(db: &Db) -> Result<Option<LogId>, Error> {
    let purged = db.meta(db::PURGED)?;
    Ok(decode_pair(db, db.engine().last(Family::Log)?)?.map(|entry| entry.log_id).or(purged))
}

pub(super) fn decode_pair(db: &Db, pair: Option<KeyValue>) -> Result<Option<Entry>, Error> {
    pair.map(|(key, value)| decode(db, &key, &value)).transpose()
}

/// Returns the entries of `range`, up to the first one that would exceed `limit`. Entries at the start of the range may
/// be missing; a gap after that is an error.
pub(super) fn read(db: &Db, range: Range<u64>, limit: ReadLimit) -> Result<Vec<Entry>, Error> {
    let mut entries: Vec<Entry> = Vec::new();
    let mut bytes = 0;
    for pair in db.engine().scan(Family::Log, &key(range.start), Some(&key(range.end))) {
        let (key, value) = pair?;
        let entry = decode(db, &key, &value)?;
        bytes += size_bytes(&entry);
        if !entries.is_empty() && (entries.len() >= limit.entries || bytes > limit.bytes) {
            break;
        }
        if let Some(before) = entries.last().filter(|before| before.log_id.index() + 1 != entry.log_id.index()) {
            let reason = format!("the log has no entries between {} and {}", before.log_id, entry.log_id);
            return Err(Error::corrupt(db.path(), reason));
        }
        entries.push(entry);
    }
    Ok(entries)
}

/// Returns the last entry and the size of a log that starts at `first`, and fails if the log has a gap. A database that
/// lost data in the middle still has its first and last entry, so all keys are checked.
pub(super) fn check_contiguous(db: &Db, first: u64) -> Result<(Option<Entry>, LogSize), Error> {
    let (mut next, mut last, mut size) = (first, None, LogSize::default());
    for pair in db.engine().scan(Family::Log, &[], None) {
        let pair = pair?;
        if *pair.0 != key(next) {
            let found = EntryId::of(&decode(db, &pair.0, &pair.1)?.log_id);
            let reason = format!("the log has no entries from {next} to {found}");
            return Err(Error::corrupt(db.path(), reason));
        }
        size.add(next, pair.1.len());
        (next, last) = (next + 1, Some(pair));
    }
    Ok((decode_pair(db, last)?, size))
}
