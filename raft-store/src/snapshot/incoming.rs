//! A snapshot that is being received from another manager. The transport decides on the sender and the size of chunks.

use std::io::Write;
use std::sync::Arc;

use bytes::Bytes;

use super::SnapshotFile;
use super::dir::{SnapshotDir, TempSnapshot};
use crate::engine::{self, BlockingExecutor};
use crate::error::Error;
use crate::identity::IdentityFile;

/// Receives the bytes of a snapshot in order. If it is dropped before [`Self::finish`], its file is deleted.
#[derive(Debug)]
pub struct IncomingSnapshot {
    executor: Arc<dyn BlockingExecutor>,
    identity: Arc<IdentityFile>,
    /// `None` while a chunk is being written, and permanently if that call was cancelled.
    file: Option<TempSnapshot>,
}

impl IncomingSnapshot {
    pub(crate) fn create(snapshots: &SnapshotDir, identity: Arc<IdentityFile>) -> Result<Self, Error> {
        Ok(Self { executor: snapshots.executor().clone(), identity, file: Some(snapshots.create("incoming")?) })
    }

    /// Appends the next chunk.
    ///
    /// # Errors
    /// If the chunk cannot be written, or if an earlier call failed or was cancelled; the snapshot must then be
    /// received again.
    pub async fn append(&mut self, chunk: &[u8]) -> Result<(), Error> {
        let file = self.file.take().ok_or_else(interrupted)?;
        let chunk = Bytes::copy_from_slice(chunk);
        let writing = engine::offload(&*self.executor, move || {
            file.file().write_all(&chunk).map_err(Error::io("write", file.path()))?;
            Ok(file)
        });
        self.file = Some(writing.await?);
        Ok(())
    }

    /// Syncs and verifies the snapshot. If the snapshot is not installed, its file is deleted with the last handle.
    ///
    /// # Errors
    /// [`Error::Snapshot`] if bytes are missing or wrong, [`Error::WrongCluster`], [`Error::NewerFormat`].
    pub async fn finish(mut self) -> Result<SnapshotFile, Error> {
        let file = self.file.take().ok_or_else(interrupted)?;
        let identity = Arc::clone(&self.identity);
        let executor = self.executor.clone();
        let finishing = engine::offload(&*self.executor, move || {
            file.file().sync_all().map_err(Error::io("sync", file.path()))?;
            let snapshot = SnapshotFile::open_checked(file.path().to_path_buf(), false, executor)?;
            identity.check_cluster(file.path(), snapshot.cluster_id())?;
            snapshot.inner.location.lock().is_temporary = true;
            file.into_path();
            Ok(snapshot)
        });
        finishing.await
    }
}

fn interrupted() -> Error {
    Error::Background("an earlier write to this incoming snapshot was interrupted".into())
}
