//! The journal: the state of each task, on disk until the managers remove the task. Because of it a restarted agent
//! never runs an ended task again, even if the task's container is gone.
//!
//! There is one file per task, `tasks/ID.json`, written when the task runs, when its stop takes longer than a second, and
//! when it has ended; before that, the container or process is the record. A removed task leaves a tombstone,
//! `tasks/ID.gone`, for some minutes: if a leader that received a report late assigns the task again, it is not started
//! again.
//!
//! `tasks/ID.stop` is written before a stop signal is sent. A program may answer that signal with the exit code 0, which
//! the next agent must not take for success. The file is not synced, since no exit counts as success after a reboot.

use std::path::{Path, PathBuf};

use goat_core::model::TaskId;

use super::durable;
use crate::task::{StopIntent, TaskMeta, TaskRecord};

pub use super::durable::Error;

/// File extensions.
const RECORD: &str = "json";
const TOMBSTONE: &str = "gone";
const STOP_INTENT: &str = "stop";

/// The journal's directory, shared by clones. Each task must have only one writer at a time.
#[derive(Debug, Clone)]
pub struct Journal {
    dir: PathBuf,
    /// Whether files are written on the calling thread.
    is_inline: bool,
}

impl Journal {
    /// `root` is the data directory.
    pub fn new(root: &Path) -> Self {
        Self { dir: root.join("tasks"), is_inline: false }
    }

    /// A journal that writes on the calling thread, for agents that must not have a second thread.
    pub fn inline(root: &Path) -> Self {
        Self { is_inline: true, ..Self::new(root) }
    }

    fn path(&self, task: TaskId, extension: &str) -> PathBuf {
        self.dir.join(format!("{task}.{extension}"))
    }

    fn files(&self, extension: &str) -> Result<Vec<PathBuf>, Error> {
        durable::make_dir(&self.dir)?;
        let failed = |source| Error::Io { path: self.dir.clone(), source };
        let paths = std::fs::read_dir(&self.dir).map_err(failed)?.map(|entry| Ok(entry.map_err(failed)?.path()));
        let is_one = |path: &PathBuf| path.extension().is_some_and(|found| found == extension);
        paths.filter(|path| path.as_ref().map_or(true, is_one)).collect()
    }

    /// Reads all records. Blocks.
    pub fn load(&self) -> Result<Vec<TaskRecord>, Error> {
        let records = self.files(RECORD)?.into_iter().map(|path| durable::read::<TaskRecord>(&path));
        records.filter_map(Result::transpose).collect()
    }

    /// The tasks that were removed with [`Self::bury`] and whose tombstones still exist. Blocks.
    pub fn tombstones(&self) -> Result<Vec<TaskId>, Error> {
        let paths = self.files(TOMBSTONE)?;
        Ok(paths.iter().filter_map(|path| path.file_stem()?.to_str()?.parse().ok()).collect())
    }

    /// Saves a record; it is on disk when this returns.
    pub async fn save(&self, record: &TaskRecord) -> Result<(), Error> {
        let (path, record) = (self.path(record.meta.task, RECORD), record.clone());
        self.blocking(move || durable::write(&path, &record)).await
    }

    /// Saves that a task is about to get its stop signal. The file is written in place: a full disk leaves it empty, which
    /// still tells of the stop.
    pub async fn save_stop_intent(&self, task: TaskId, intent: &StopIntent) -> Result<(), Error> {
        let path = self.path(task, STOP_INTENT);
        let bytes = serde_json::to_vec(intent).expect("our own types are valid JSON");
        self.blocking(move || std::fs::write(&path, bytes).map_err(|source| Error::Io { path, source })).await
    }

    /// The stop that an earlier agent has decided on, if any.
    pub async fn stop_intent(&self, meta: &TaskMeta) -> Option<StopIntent> {
        let path = self.path(meta.task, STOP_INTENT);
        let bytes = self.blocking(move || std::fs::read(path)).await.ok()?;
        Some(serde_json::from_slice(&bytes).unwrap_or_else(|_| StopIntent::unexplained(meta)))
    }

    /// Replaces a task's record with a tombstone; it is on disk when this returns.
    pub async fn bury(&self, task: TaskId) -> Result<(), Error> {
        let [path, gone, intent] = [RECORD, TOMBSTONE, STOP_INTENT].map(|extension| self.path(task, extension));
        self.blocking(move || durable::rename(&path, &gone).and_then(|()| durable::remove_all(&[intent]))).await
    }

    /// Deletes the tombstones of these tasks.
    pub async fn delete_tombstones(&self, tasks: impl IntoIterator<Item = TaskId>) -> Result<(), Error> {
        let paths: Vec<PathBuf> = tasks.into_iter().map(|task| self.path(task, TOMBSTONE)).collect();
        self.blocking(move || durable::remove_all(&paths)).await
    }

    async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        if self.is_inline {
            return work();
        }
        tokio::task::spawn_blocking(work).await.expect("file operations do not panic and are not aborted")
    }
}

#[cfg(test)]
mod tests {
    use goat_core::model::FailureReason;

    use super::*;
    use crate::task::samples::meta;

    #[tokio::test]
    async fn records_are_loaded_until_they_are_buried() {
        let dir = tempfile::tempdir().expect("a directory");
        let journal = Journal::new(dir.path());
        assert_eq!(journal.load().expect("an empty journal"), []);
        let mut record = TaskRecord::new(meta(3), 1);
        record.mark_failed(FailureReason::Exit, "gone", 2);
        journal.save(&record).await.expect("saved");
        assert_eq!(journal.load().expect("loaded"), [record.clone()]);
        journal.bury(record.meta.task).await.expect("buried");
        journal.bury(record.meta.task).await.expect("buried again");
        assert_eq!(journal.load().expect("loaded"), []);
        assert_eq!(journal.tombstones().expect("listed"), [record.meta.task]);
        journal.delete_tombstones([record.meta.task, meta(4).task]).await.expect("a missing tombstone is fine");
        assert_eq!(journal.tombstones().expect("listed"), []);
    }

    #[tokio::test]
    async fn an_empty_stop_intent_tells_of_a_stop_until_the_task_is_buried() {
        let dir = tempfile::tempdir().expect("a directory");
        let (journal, meta) = (Journal::new(dir.path()), meta(3));
        journal.load().expect("created");
        assert_eq!(journal.stop_intent(&meta).await, None);
        std::fs::write(journal.path(meta.task, STOP_INTENT), "").expect("written");
        let intent = journal.stop_intent(&meta).await.expect("a stop");
        assert_eq!((intent.outcome.state.as_str(), intent.grace_ms), ("failed", meta.stop_grace_ms));
        journal.bury(meta.task).await.expect("buried");
        assert_eq!(journal.stop_intent(&meta).await, None);
    }
}
