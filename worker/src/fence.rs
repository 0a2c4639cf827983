//! Fencing on the worker: tasks that must not outlive the lease are killed when it expires, even if the agent is dead
//! or frozen.
//!
//! ```text
//! agent ── grants ─────────► lease.json ──► watchdog (a separate process): when the lease expires, kills the
//!   │  └── before a start ─► fence/TASK.json ──►  listed tasks that still run
//!   └─ watchdog_supervisor: starts the watchdog and restarts it if necessary
//! ```
//! The agent itself stops leased tasks when the lease expires, with a grace period (`reconciler`). The watchdog acts a
//! moment later and kills (`goat_core::lease` has the times). Leased tasks are only started while a watchdog is
//! running. `docs/fencing.md` explains what the guarantee depends on.
//!
//! When the agent has ended and its directory is removed, the watchdog stops all tasks, leased or not.

mod directory;
mod kill;
pub mod watchdog;
mod watchdog_lock;
mod watchdog_supervisor;

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use goat_core::model::{Driver, OnDisconnect, TaskId};
use serde::{Deserialize, Serialize};

use crate::persistence::durable;
use crate::task::TaskMeta;

pub use watchdog_lock::DockerDaemon;
pub use watchdog_supervisor::WatchdogSupervisor;

/// A task that must not outlive the lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencedTask {
    pub meta: TaskMeta,
    /// The container's id; empty for a process.
    pub container_id: String,
}

impl FencedTask {
    /// Whether other workers can extend the task's time beyond the lease.
    pub fn may_be_extended(&self) -> bool {
        self.meta.on_disconnect == OnDisconnect::StopIfIsolated
    }
}

/// The list of leased tasks, one file per task. Not synced, since no task survives a crash of its machine.
#[derive(Debug, Clone)]
pub struct FenceList {
    dir: PathBuf,
}

impl FenceList {
    /// Opens or creates the list. `root` is the data directory.
    pub fn open(root: &Path) -> Result<Self, durable::Error> {
        let dir = root.join("fence");
        durable::make_dir(&dir)?;
        Ok(Self { dir })
    }

    /// The list in a directory that may be gone: nothing is created.
    fn open_existing(root: &Path) -> Self {
        Self { dir: root.join("fence") }
    }

    /// When an entry was last added or removed.
    fn changed(&self) -> Option<SystemTime> {
        std::fs::metadata(&self.dir).and_then(|metadata| metadata.modified()).ok()
    }

    fn path(&self, task: TaskId) -> PathBuf {
        self.dir.join(format!("{task}.json"))
    }

    /// Adds a task before it is started, or after it was found running. Does nothing for tasks without a lease.
    pub fn add(&self, meta: &TaskMeta, container_id: &str) -> Result<(), durable::Error> {
        if !meta.on_disconnect.is_leased() {
            return Ok(());
        }
        let container_id = if meta.driver == Driver::Docker { container_id } else { "" };
        durable::write_unsynced(
            &self.path(meta.task),
            &FencedTask { meta: meta.clone(), container_id: container_id.into() },
        )
    }

    /// Removes a task that does not run any more. Succeeds if it is not listed.
    pub fn remove(&self, task: TaskId) {
        let path = self.path(task);
        if let Err(error) = std::fs::remove_file(&path)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(
                task_id = %task,
                %error,
                "an ended task could not be removed from the watchdog's fence list",
            );
        }
    }

    /// All listed tasks. Unreadable entries are logged and skipped.
    pub fn all(&self) -> Vec<FencedTask> {
        let Ok(entries) = std::fs::read_dir(&self.dir) else {
            return Vec::new();
        };
        let paths = entries.filter_map(|entry| Some(entry.ok()?.path()));
        let read = |path: PathBuf| match durable::read::<FencedTask>(&path) {
            Ok(fenced) => fenced,
            Err(error) => {
                tracing::warn!(%error, "skipped an unreadable entry of the fence list");
                None
            }
        };
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "json")).filter_map(read).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::tests::meta;

    #[test]
    fn leased_tasks_are_listed_until_they_end() {
        let dir = tempfile::tempdir().expect("a directory");
        let list = FenceList::open(dir.path()).expect("opened");
        let leased = TaskMeta { on_disconnect: OnDisconnect::Stop, ..meta(1) };
        list.add(&leased, "abc").expect("written");
        list.add(&meta(2), "def").expect("tasks without a lease are skipped");
        assert_eq!(list.all(), [FencedTask { meta: leased.clone(), container_id: "abc".into() }]);
        list.remove(leased.task);
        list.remove(leased.task);
        assert_eq!(list.all(), []);
    }
}
