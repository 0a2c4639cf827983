//! Raft snapshots as files: stored, sent to other managers, and received from them.
//!
//! ```text
//! DIR/snapshots/
//!   building-N    being written; deleted at the next start
//!   incoming-N    being received; deleted at the next start, or when its last handle is dropped
//!   snapshot-INDEX-TERM    complete, synced, verified; only the newest is kept
//! ```
//! A file gets its final name only after it is complete and synced, and the directory is synced before anything relies
//! on the file. Only the state machine interprets the rows.

mod dir;
mod format;
mod incoming;

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::db::{self, Db};
use crate::engine::{self, BlockingExecutor, Family, Read};
use crate::error::Error;
use crate::types::SnapshotMeta;
use format::{Header, Writer};

pub(crate) use dir::{SnapshotDir, file_names};
pub use incoming::IncomingSnapshot;

/// A complete, verified snapshot. Cheap to clone. It stays readable after a newer snapshot replaces it in the
/// directory.
#[derive(Debug, Clone)]
pub struct SnapshotFile {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    file: File,
    header: Header,
    len_bytes: u64,
    location: Mutex<SnapshotLocation>,
    executor: Arc<dyn BlockingExecutor>,
}

#[derive(Debug)]
struct SnapshotLocation {
    path: PathBuf,
    /// The snapshot was received but not installed; the file is deleted with the last handle.
    is_temporary: bool,
}

impl Drop for Inner {
    fn drop(&mut self) {
        let location = self.location.get_mut();
        if location.is_temporary {
            dir::remove_leftover(&location.path);
        }
    }
}

impl SnapshotFile {
    /// Opens a file and verifies all of it. Blocks.
    ///
    /// # Errors
    /// [`Error::Snapshot`] if the file is truncated or damaged, [`Error::NewerFormat`] if a newer build wrote it.
    pub(crate) fn open_checked(
        path: PathBuf,
        is_temporary: bool,
        executor: Arc<dyn BlockingExecutor>,
    ) -> Result<Self, Error> {
        let file = File::open(&path).map_err(Error::io("open", &path))?;
        let (header, len_bytes) = format::verify(&file, &path)?;
        let location = Mutex::new(SnapshotLocation { path, is_temporary });
        Ok(Self { inner: Arc::new(Inner { file, header, len_bytes, location, executor }) })
    }

    /// The position that the snapshot covers: the last log id, and the membership at that entry.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.inner.header.meta
    }

    /// The cluster of the snapshot, or `None` if the cluster id was not known when it was written.
    pub fn cluster_id(&self) -> Option<&str> {
        self.inner.header.cluster_id.as_deref()
    }

    /// The size of the file.
    pub fn len_bytes(&self) -> u64 {
        self.inner.len_bytes
    }

    /// The path of the file. The file may have been deleted since, if a newer snapshot exists.
    pub fn path(&self) -> PathBuf {
        self.inner.location.lock().path.clone()
    }

    /// Returns a reader that starts at the beginning of the file.
    ///
    /// # Errors
    /// None at present, since the file is already open.
    pub async fn open(&self) -> Result<SnapshotReader, Error> {
        Ok(SnapshotReader { file: self.clone(), offset: 0 })
    }

    /// Calls `visit` for each row, in key order. Blocks.
    pub(crate) fn visit_rows<F>(&self, visit: F) -> Result<(), Error>
    where
        F: FnMut(&[u8], &[u8]) -> Result<(), Error>,
    {
        format::read(&self.inner.file, &self.path(), visit).map(drop)
    }

    fn chunk_at(&self, offset: u64, max_bytes: usize) -> Result<Bytes, Error> {
        let left = usize::try_from(self.inner.len_bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut chunk = vec![0; left.min(max_bytes)];
        let read = self.inner.file.read_exact_at(&mut chunk, offset);
        read.map_err(|error| Error::Io { action: "read", path: self.path(), source: error })?;
        Ok(chunk.into())
    }
}

/// Reads a snapshot in chunks, to send it. Several readers can read one file at the same time.
#[derive(Debug)]
pub struct SnapshotReader {
    file: SnapshotFile,
    offset: u64,
}

impl SnapshotReader {
    /// Returns the next chunk, of at most `max_bytes`; empty at the end. After a cancelled call, the next call returns
    /// the same chunk.
    pub async fn read_chunk(&mut self, max_bytes: usize) -> Result<Bytes, Error> {
        let (file, offset) = (self.file.clone(), self.offset);
        let chunk = engine::offload(&*self.file.inner.executor, move || file.chunk_at(offset, max_bytes)).await?;
        self.offset += chunk.len() as u64;
        Ok(chunk)
    }
}

/// A point-in-time view of the applied state, to be written to a file later. Entries can be applied meanwhile.
///
/// The engine holds the view, because it borrows the database. Dropping this builder releases it.
#[derive(Debug)]
pub struct SnapshotBuilder {
    go: Option<oneshot::Sender<()>>,
    built: Option<oneshot::Receiver<Result<SnapshotFile, Error>>>,
}

impl SnapshotBuilder {
    /// Takes the view and returns when it is taken.
    pub(crate) async fn take(db: Arc<Db>, snapshots: Arc<SnapshotDir>, cluster_id: Option<String>) -> Self {
        let (go, wait) = oneshot::channel();
        let (taken, is_taken) = oneshot::channel();
        let (answer, built) = oneshot::channel();
        let engine = Arc::clone(db.engine());
        let work = Box::new(move |view: &dyn Read| drop(answer.send(build(&db, view, &snapshots, cluster_id))));
        engine.offload_view(taken, wait, work);
        // An error means that the runtime is shutting down; `build` then returns an error.
        let _ = is_taken.await;
        Self { go: Some(go), built: Some(built) }
    }

    /// Writes the file. Can be called only once.
    pub(crate) async fn build(&mut self) -> Result<SnapshotFile, Error> {
        let twice = || Error::Background("a snapshot builder was used twice".into());
        let go = self.go.take().ok_or_else(twice)?;
        let built = self.built.take().ok_or_else(twice)?;
        let _ = go.send(());
        built.await.map_err(|_| Error::Background("the snapshot was not written".into()))?
    }
}

fn build(db: &Db, view: &dyn Read, snapshots: &SnapshotDir, cluster_id: Option<String>) -> Result<SnapshotFile, Error> {
    let header = Header { cluster_id, meta: applied_meta(db, view)? };
    let temporary = snapshots.create("building")?;
    let mut writer = Writer::begin(temporary.file(), temporary.path(), &header);
    for row in view.scan(Family::Rows, &[], None) {
        let (key, value) = row?;
        writer.row(&key, &value)?;
    }
    writer.finish()?;
    // The file is read back and verified, because the log is purged once the snapshot exists.
    let built = SnapshotFile::open_checked(temporary.into_path(), true, snapshots.executor().clone())?;
    snapshots.finalize(&built)
}

/// Writes a snapshot of rows that do not come from a database.
pub(crate) fn write_rows<'a>(
    snapshots: &SnapshotDir,
    cluster_id: Option<String>,
    meta: SnapshotMeta,
    rows: impl Iterator<Item = (&'a [u8], &'a [u8])>,
) -> Result<SnapshotFile, Error> {
    let temporary = snapshots.create("building")?;
    let mut writer = Writer::begin(temporary.file(), temporary.path(), &Header { cluster_id, meta });
    for (key, value) in rows {
        writer.row(key, value)?;
    }
    writer.finish()?;
    let written = SnapshotFile::open_checked(temporary.into_path(), true, snapshots.executor().clone())?;
    snapshots.finalize(&written)
}

/// The position of the view. It is read from the view itself, so that it matches the rows even if entries are applied
/// meanwhile.
fn applied_meta(db: &Db, view: &dyn Read) -> Result<SnapshotMeta, Error> {
    let last_log_id = db.meta_in(view, db::APPLIED)?;
    let last_membership = db.meta_in(view, db::MEMBERSHIP)?.unwrap_or_default();
    Ok(SnapshotMeta { last_log_id, last_membership })
}
