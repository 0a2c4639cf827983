//! The database of one manager: its column families and keys. `log` and `machine` define what the records mean.
//!
//! | family | key | value |
//! | --- | --- | --- |
//! | `log` | index, 8 bytes big-endian | record: entry |
//! | `meta` | `vote` | record: the last vote, synced before it is acknowledged |
//! | `meta` | `purged` | record: the id of the last entry removed from the front of `log` |
//! | `meta` | `committed` | record: the last id known to be committed; may lag |
//! | `meta` | `applied` | record: the id of the last entry whose rows are in `rows` |
//! | `meta` | `membership` | record: the last applied membership |
//! | `meta` | `installing` | file name of the snapshot that is replacing `rows` |
//! | `rows` | defined by the state machine | defined by the state machine |
//!
//! All families share one write-ahead log, and recovery keeps a
//! prefix of it: if a write is lost in a crash, all later writes are lost too. Therefore only votes and entries are
//! synced. If rows are lost, `applied` is lost with them; the entries that produced the rows are in the log, synced by
//! a majority, and are applied again.
//!
//! Encoding of the values of `log` and `meta`: a format version, then MessagePack with fields by position. The state
//! machine's rows are stored unchanged.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::engine::{self, Batch, BlockingExecutor, Engine, Family, Read, TokioBlocking};
use crate::error::Error;
use crate::rocks::{DirLock, RocksEngine};

pub(crate) const VOTE: &str = "vote";
pub(crate) const PURGED: &str = "purged";
pub(crate) const COMMITTED: &str = "committed";
pub(crate) const APPLIED: &str = "applied";
pub(crate) const MEMBERSHIP: &str = "membership";
pub(crate) const INSTALLING: &str = "installing";

const VERSION: u8 = 1;

/// An open database, and the executor for blocking work on it.
#[derive(Debug, Clone)]
pub struct Storage {
    pub engine: Arc<dyn Engine>,
    pub executor: Arc<dyn BlockingExecutor>,
}

/// The open database. Dropping the last handle closes it and then unlocks the directory.
#[derive(Debug)]
pub(crate) struct Db {
    engine: Arc<dyn Engine>,
    executor: Arc<dyn BlockingExecutor>,
    path: PathBuf,
    /// Set if the engine does not hold the lock itself.
    _lock: Option<DirLock>,
}

impl Db {
    pub(crate) fn open(path: PathBuf, lock: DirLock) -> Result<Self, Error> {
        let engine = Arc::new(RocksEngine::open(&path, lock)?);
        Ok(Self { engine, executor: Arc::new(TokioBlocking), path, _lock: None })
    }

    /// Uses a database that is already open.
    pub(crate) fn with_storage(storage: Storage, path: PathBuf, lock: DirLock) -> Self {
        Self { engine: storage.engine, executor: storage.executor, path, _lock: Some(lock) }
    }

    /// Opens the database for reading; changes no file. It ignores only a torn end of the write-ahead log, as a crash
    /// leaves it. Damage before the end is an error here, whereas [`Self::open`] keeps what precedes the damage.
    pub(crate) fn open_read_only(path: PathBuf, lock: Option<DirLock>) -> Result<Self, Error> {
        let engine = Arc::new(RocksEngine::open_read_only(&path, lock)?);
        Ok(Self { engine, executor: Arc::new(TokioBlocking), path, _lock: None })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn engine(&self) -> &Arc<dyn Engine> {
        &self.engine
    }

    pub(crate) fn meta<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, Error> {
        self.meta_in(&*self.engine, key)
    }

    /// Like [`Self::meta`], but reads from a view of this database.
    pub(crate) fn meta_in<T: DeserializeOwned>(&self, view: &dyn Read, key: &str) -> Result<Option<T>, Error> {
        let bytes = view.get(Family::Meta, key.as_bytes())?;
        bytes.map(|bytes| decode(key, &self.path, &bytes)).transpose()
    }

    /// The file name of the snapshot whose installation has begun and not ended.
    pub(crate) fn installing(&self) -> Result<Option<String>, Error> {
        let name = self.engine.get(Family::Meta, INSTALLING.as_bytes())?;
        Ok(name.map(|name| String::from_utf8_lossy(&name).into_owned()))
    }

    /// The executor for blocking work on this database.
    pub(crate) fn executor(&self) -> &Arc<dyn BlockingExecutor> {
        &self.executor
    }

    /// Runs blocking work on that executor.
    pub(crate) async fn offload<T, F>(&self, work: F) -> Result<T, Error>
    where
        T: Send + 'static,
        F: FnOnce() -> Result<T, Error> + Send + 'static,
    {
        engine::offload(&*self.executor, work).await
    }
}

/// Adds a record of the family `meta` to `batch`.
pub(crate) fn put_meta<T: Serialize>(batch: &mut Batch, key: &str, value: &T) {
    batch.put(Family::Meta, key, encode(value));
}

/// Encodes a record.
pub(crate) fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    let mut out = vec![VERSION];
    rmp_serde::encode::write(&mut out, value).expect("openraft's types can be serialized to memory");
    out
}

/// Decodes a record that [`encode`] wrote. `what` and `path` are for the error message.
pub(crate) fn decode<T: DeserializeOwned>(what: &str, path: &Path, bytes: &[u8]) -> Result<T, Error> {
    match bytes.split_first() {
        Some((&VERSION, body)) => {
            rmp_serde::from_slice(body).map_err(|error| Error::corrupt(path, format!("{what}: {error}")))
        }
        Some((&version, _)) if version > VERSION => {
            Err(Error::NewerFormat { path: path.to_path_buf(), found: version.into(), supported: VERSION.into() })
        }
        _ => Err(Error::corrupt(path, format!("{what}: no format version"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_of_a_newer_format_is_refused() {
        let mut bytes = encode(&5_u64);
        assert_eq!(decode::<u64>("x", Path::new("db"), &bytes).unwrap(), 5);
        bytes[0] = VERSION + 1;
        assert!(matches!(decode::<u64>("x", Path::new("db"), &bytes), Err(Error::NewerFormat { found: 2, .. })));
        assert!(matches!(decode::<u64>("x", Path::new("db"), &[]), Err(Error::Corrupt { .. })));
    }
}
