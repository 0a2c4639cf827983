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
//! The leader may change the policy of a running task (`goat_core::model::task_lease`). The entry then has that policy. A
//! task that it exempts from its lease has `fence/TASK.exempt` instead, which the watchdog does not read.
//!
//! When the agent has ended and its directory is removed, the watchdog stops all tasks, leased or not.

mod directory;
mod kill;
pub mod watchdog;
mod watchdog_lock;
mod watchdog_supervisor;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use goat_core::model::{Driver, OnDisconnect, TaskId};
use goat_system::disk_wait;
use parking_lot::{Mutex, MutexGuard};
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

/// The extensions of the files of leased and of exempt tasks.
const LEASED: &str = "json";
const EXEMPT: &str = "exempt";

/// The list of leased tasks, one file per task. Not synced, since no task survives a crash of its machine.
#[derive(Debug, Clone)]
pub struct FenceList {
    dir: PathBuf,
    /// Never locked while a file is written, since the control loop reads the policies.
    entries: Arc<Mutex<BTreeMap<TaskId, Entry>>>,
}

#[derive(Debug, Clone)]
struct Entry {
    policy: OnDisconnect,
    /// `None` until the task is about to start.
    container_id: Option<String>,
    /// Keeps the writes of the task's actor and of the control loop in order.
    file_lock: Arc<Mutex<()>>,
}

impl Entry {
    fn new(policy: OnDisconnect, container_id: Option<String>) -> Self {
        Self { policy, container_id, file_lock: Arc::default() }
    }
}

impl FenceList {
    /// Opens or creates the list. `root` is the data directory.
    pub fn open(root: &Path) -> Result<Self, durable::Error> {
        let list = Self::open_existing(root);
        durable::make_dir(&list.dir)?;
        // An agent that ended during a change may have left both files. The lease counts then.
        let exempt = list.read(EXEMPT).into_iter().map(|task| (OnDisconnect::Keep, task));
        let leased = list.all().into_iter().map(|task| (task.meta.on_disconnect, task));
        for (policy, task) in exempt.chain(leased) {
            list.entries.lock().insert(task.meta.task, Entry::new(policy, Some(task.container_id)));
        }
        Ok(list)
    }

    /// The list in a directory that may be gone: nothing is created.
    fn open_existing(root: &Path) -> Self {
        Self { dir: root.join("fence"), entries: Arc::default() }
    }

    /// When an entry was last added or removed.
    fn changed(&self) -> Option<SystemTime> {
        std::fs::metadata(&self.dir).and_then(|metadata| metadata.modified()).ok()
    }

    fn path(&self, task: TaskId, extension: &str) -> PathBuf {
        self.dir.join(format!("{task}.{extension}"))
    }

    /// Returns the policy that a task follows now.
    pub fn policy_of(&self, meta: &TaskMeta) -> OnDisconnect {
        self.entries.lock().get(&meta.task).map_or(meta.on_disconnect, |entry| entry.policy)
    }

    /// Adds a task before it is started, or after it was found running. Writes nothing for tasks that never had a lease.
    pub fn add(&self, meta: &TaskMeta, container_id: &str) -> Result<(), durable::Error> {
        self.change(meta, |entry| {
            if entry.policy.is_leased() || meta.on_disconnect.is_leased() {
                self.write(meta, entry.policy, container_id)?;
            }
            entry.container_id = Some(container_id.into());
            Ok(())
        })
    }

    /// Lets `work` write the files of a task, and change a copy of its entry. That replaces the entry if `work` succeeds.
    fn change(
        &self,
        meta: &TaskMeta,
        work: impl FnOnce(&mut Entry) -> Result<(), durable::Error>,
    ) -> Result<(), durable::Error> {
        let current =
            || self.entries.lock().entry(meta.task).or_insert_with(|| Entry::new(meta.on_disconnect, None)).clone();
        let file_lock = current().file_lock;
        let _turn = lock_files(&file_lock);
        let mut entry = current();
        work(&mut entry)?;
        self.entries.lock().insert(meta.task, entry);
        Ok(())
    }

    /// Changes the policy of a task, also for the watchdog and the next agent. `container_id` is given if the task has started.
    pub fn set_policy(
        &self,
        meta: &TaskMeta,
        policy: OnDisconnect,
        container_id: Option<&str>,
    ) -> Result<(), durable::Error> {
        if self.policy_of(meta) == policy {
            return Ok(());
        }
        self.change(meta, |entry| {
            entry.policy = policy;
            entry.container_id = entry.container_id.take().or_else(|| container_id.map(str::to_owned));
            if let Some(container_id) = &entry.container_id {
                self.write(meta, policy, container_id)?;
                self.remove_file(meta.task, if policy.is_leased() { EXEMPT } else { LEASED });
            }
            Ok(())
        })
    }

    fn write(&self, meta: &TaskMeta, policy: OnDisconnect, container_id: &str) -> Result<(), durable::Error> {
        let container_id = if meta.driver == Driver::Docker { container_id } else { "" };
        let mut task = FencedTask { meta: meta.clone(), container_id: container_id.into() };
        if policy.is_leased() {
            task.meta.on_disconnect = policy;
        }
        durable::write_unsynced(&self.path(meta.task, if policy.is_leased() { LEASED } else { EXEMPT }), &task)
    }

    /// Lists all exempt tasks as leased, for the watchdog of a node that managers have given up.
    pub fn end_exemptions(&self) {
        for FencedTask { meta, .. } in self.read(EXEMPT).into_iter().filter(|task| task.meta.on_disconnect.is_leased())
        {
            if let Err(error) = std::fs::rename(self.path(meta.task, EXEMPT), self.path(meta.task, LEASED)) {
                tracing::warn!(task_id = %meta.task, %error, "a task could not be added to the watchdog's fence list");
            }
            self.entries.lock().remove(&meta.task);
        }
    }

    /// Removes a task that does not run any more. Succeeds if it is not listed.
    pub fn remove(&self, task: TaskId) {
        let file_lock = self.entries.lock().get(&task).map(|entry| entry.file_lock.clone()).unwrap_or_default();
        let _turn = lock_files(&file_lock);
        self.entries.lock().remove(&task);
        self.remove_file(task, LEASED);
        self.remove_file(task, EXEMPT);
    }

    fn remove_file(&self, task: TaskId, extension: &str) {
        if let Err(error) = durable::remove_all(&[self.path(task, extension)]) {
            tracing::warn!(task_id = %task, %error, "a task could not be removed from the watchdog's fence list");
        }
    }

    /// All leased tasks. Unreadable entries are logged and skipped.
    pub fn all(&self) -> Vec<FencedTask> {
        self.read(LEASED)
    }

    fn read(&self, extension: &str) -> Vec<FencedTask> {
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
        paths.filter(|path| path.extension().is_some_and(|found| found == extension)).filter_map(read).collect()
    }
}

/// The holder of the lock may be waiting for the disk.
fn lock_files(lock: &Mutex<()>) -> MutexGuard<'_, ()> {
    lock.try_lock().unwrap_or_else(|| disk_wait::in_place(|| lock.lock()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::samples::meta;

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

    #[test]
    fn a_changed_policy_reaches_the_watchdog_and_the_next_agent() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = || FenceList::open(dir.path()).expect("opened");
        let listed = || open().all().iter().map(|task| task.meta.on_disconnect).collect::<Vec<_>>();
        let single = TaskMeta { on_disconnect: OnDisconnect::StopIfIsolated, ..meta(1) };
        let list = open();
        list.set_policy(&single, OnDisconnect::Keep, None).expect("nothing is written before the start");
        list.add(&single, "abc").expect("written");
        assert_eq!((listed(), open().policy_of(&single)), (vec![], OnDisconnect::Keep));
        open().set_policy(&single, OnDisconnect::Stop, None).expect("written");
        assert_eq!((listed(), open().policy_of(&single)), (vec![OnDisconnect::Stop], OnDisconnect::Stop));
        open().set_policy(&single, OnDisconnect::Keep, None).expect("written");
        assert_eq!(listed(), []);
        open().end_exemptions();
        assert_eq!(open().all(), [FencedTask { meta: single, container_id: "abc".into() }]);
    }

    #[test]
    fn a_task_that_is_being_started_is_listed_when_it_gets_a_lease() {
        let dir = tempfile::tempdir().expect("a directory");
        let list = FenceList::open(dir.path()).expect("opened");
        list.add(&meta(1), "abc").expect("tasks without a lease are skipped");
        list.set_policy(&meta(1), OnDisconnect::Stop, None).expect("written");
        let leased = TaskMeta { on_disconnect: OnDisconnect::Stop, ..meta(1) };
        assert_eq!(list.all(), [FencedTask { meta: leased, container_id: "abc".into() }]);
    }
}
