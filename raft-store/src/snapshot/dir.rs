//! The snapshot directory: file names, the current snapshot, and the deletion of old files.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use goat_system::atomic_file;
use parking_lot::Mutex;
use tracing::warn;

use super::SnapshotFile;
use crate::engine::BlockingExecutor;
use crate::error::Error;
use crate::types::SnapshotMeta;

const FINAL_PREFIX: &str = "snapshot-";
const TEMP_PREFIXES: [&str; 2] = ["building-", "incoming-"];

/// The directory in which this manager stores its snapshots.
#[derive(Debug)]
pub(crate) struct SnapshotDir {
    path: PathBuf,
    executor: Arc<dyn BlockingExecutor>,
    next_temporary: AtomicU64,
    current: Mutex<Option<SnapshotFile>>,
    /// Serializes [`Self::finalize`], which deletes all other snapshots: without it, one call could delete a file that
    /// another call has just renamed.
    finalizing: Mutex<()>,
}

/// A file that is being written. Deleted on drop unless [`Self::into_path`] was called.
#[derive(Debug)]
pub(super) struct TempSnapshot {
    file: File,
    path: Option<PathBuf>,
}

impl SnapshotDir {
    /// Deletes temporary files that a crash left and opens the newest complete snapshot.
    pub(crate) fn open(path: PathBuf, executor: Arc<dyn BlockingExecutor>) -> Result<Self, Error> {
        fs::create_dir_all(&path).map_err(Error::io("create", &path))?;
        let dir = Self {
            path,
            executor,
            next_temporary: AtomicU64::new(0),
            current: Mutex::new(None),
            finalizing: Mutex::new(()),
        };
        let mut newest: Option<SnapshotFile> = None;
        for name in file_names(&dir.path)? {
            let path = dir.path.join(&name);
            if TEMP_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
                fs::remove_file(&path).map_err(Error::io("remove", &path))?;
            } else if name.starts_with(FINAL_PREFIX) {
                match SnapshotFile::open_checked(path, false, dir.executor.clone()) {
                    Ok(file) if newest.as_ref().is_none_or(|newest| is_newer(&file, newest)) => newest = Some(file),
                    Ok(_) => {}
                    // No data is lost: the rows are in the database as well, and a new snapshot is written when needed.
                    // But the damage may indicate a failing disk.
                    Err(error @ Error::Snapshot { .. }) => warn!(%error, "ignoring a damaged snapshot"),
                    Err(error) => return Err(error),
                }
            }
        }
        *dir.current.lock() = newest;
        Ok(dir)
    }

    pub(crate) fn current(&self) -> Option<SnapshotFile> {
        self.current.lock().clone()
    }

    /// Opens a complete snapshot by its file name.
    pub(crate) fn open_named(&self, name: &str) -> Result<SnapshotFile, Error> {
        SnapshotFile::open_checked(self.path.join(name), false, self.executor.clone())
    }

    /// Returns the file name of a snapshot at the given position.
    pub(crate) fn name_of(meta: &SnapshotMeta) -> String {
        match &meta.last_log_id {
            Some(id) => format!("{FINAL_PREFIX}{:020}-{}", id.index(), id.committed_leader_id()),
            None => format!("{FINAL_PREFIX}empty"),
        }
    }

    pub(super) fn executor(&self) -> &Arc<dyn BlockingExecutor> {
        &self.executor
    }

    pub(super) fn create(&self, kind: &str) -> Result<TempSnapshot, Error> {
        let number = self.next_temporary.fetch_add(1, Ordering::Relaxed);
        let path = self.path.join(format!("{kind}-{number}"));
        let file =
            File::options().create_new(true).read(true).write(true).open(&path).map_err(Error::io("create", &path))?;
        Ok(TempSnapshot { file, path: Some(path) })
    }

    /// Makes a complete snapshot durable under its final name: renames it if it was written in this directory, copies
    /// it if it belongs to another store. It becomes the current snapshot unless a newer one exists. All other
    /// snapshots are deleted.
    pub(crate) fn finalize(&self, snapshot: &SnapshotFile) -> Result<SnapshotFile, Error> {
        let _guard = self.finalizing.lock();
        let path = self.path.join(Self::name_of(snapshot.meta()));
        let from = snapshot.path();
        let mut kept = snapshot.clone();
        if from.parent() != Some(&self.path) {
            kept = self.copy(snapshot)?;
        }
        {
            let mut location = kept.inner.location.lock();
            if location.path != path {
                fs::rename(&location.path, &path).map_err(Error::io("rename to", &path))?;
                location.path.clone_from(&path);
            }
            location.is_temporary = false;
        }
        atomic_file::sync_dir(&self.path).map_err(Error::io("sync", &self.path))?;
        let mut current = self.current.lock();
        if current.as_ref().is_none_or(|current| !is_newer(current, &kept)) {
            *current = Some(kept.clone());
        }
        let keep = current.as_ref().map(|current| Self::name_of(current.meta()));
        drop(current);
        self.remove_others(keep.as_deref())?;
        Ok(kept)
    }

    fn copy(&self, snapshot: &SnapshotFile) -> Result<SnapshotFile, Error> {
        let temporary = self.create("incoming")?;
        let mut offset = 0;
        loop {
            let chunk = snapshot.chunk_at(offset, 1 << 20)?;
            if chunk.is_empty() {
                break;
            }
            offset += chunk.len() as u64;
            io::Write::write_all(&mut temporary.file(), &chunk).map_err(Error::io("write", temporary.path()))?;
        }
        temporary.file().sync_all().map_err(Error::io("sync", temporary.path()))?;
        SnapshotFile::open_checked(temporary.into_path(), true, self.executor.clone())
    }

    fn remove_others(&self, keep: Option<&str>) -> Result<(), Error> {
        for name in file_names(&self.path)? {
            if name.starts_with(FINAL_PREFIX) && Some(name.as_str()) != keep {
                remove_leftover(&self.path.join(name));
            }
        }
        Ok(())
    }
}

/// Returns the names of the files in a directory.
pub(crate) fn file_names(dir: &Path) -> Result<Vec<String>, Error> {
    let name = |entry: io::Result<fs::DirEntry>| entry.map(|entry| entry.file_name().to_string_lossy().into_owned());
    fs::read_dir(dir).and_then(|entries| entries.map(name).collect()).map_err(Error::io("list", dir))
}

fn is_newer(this: &SnapshotFile, that: &SnapshotFile) -> bool {
    this.meta().last_log_id > that.meta().last_log_id
}

/// Deletes a file that is no longer needed. If that fails, the file only uses disk space until the next start.
pub(super) fn remove_leftover(path: &Path) {
    match fs::remove_file(path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => warn!(path = %path.display(), %error, "cannot delete an old snapshot"),
    }
}

impl TempSnapshot {
    pub(super) fn file(&self) -> &File {
        &self.file
    }

    pub(super) fn path(&self) -> &Path {
        self.path.as_deref().expect("`into_path` consumes the value")
    }

    /// Returns the path. The caller is then responsible for deleting the file.
    pub(super) fn into_path(mut self) -> PathBuf {
        self.path.take().expect("`into_path` consumes the value")
    }
}

impl Drop for TempSnapshot {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            remove_leftover(path);
        }
    }
}
