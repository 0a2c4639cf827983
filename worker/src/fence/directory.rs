//! The agent's data directory as the watchdog sees it: the lease, the list of leased tasks and all processes. It stays
//! usable after somebody has moved the directory (`mv`), or removed or emptied it (`rm -rf`, `apt-get purge`).
//! Another directory at the same path, and new files in an emptied one, belong to another worker and are ignored.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use goat_core::model::TaskId;
use nix::fcntl::{Flock, FlockArg};
use tracing::warn;

use super::{FenceList, FencedTask};
use crate::lease::LeaseFile;
use crate::persistence::durable;
use crate::runtime::process::{self, TaskProcess};

/// Longer than the resolution of a file system's timestamps: two changes within it may have the same time.
const SETTLED: Duration = Duration::from_secs(2);

/// The state of the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DirectoryState {
    InPlace,
    /// The directory exists at another path.
    Moved,
    /// It was removed or emptied.
    Removed,
}

#[derive(Debug)]
pub(super) struct AgentDirectory {
    path: PathBuf,
    /// A handle of the directory itself, independent of its path.
    handle: File,
    /// Handles of the agent's lock and lease files, once these exist. The lease is overwritten in place.
    lock: Option<File>,
    lease: Option<File>,
    /// The last known list of leased tasks, for when the directory is gone.
    fenced_tasks: Vec<FencedTask>,
    /// The modification time of the list when it was last read.
    fenced_changed: Option<SystemTime>,
    /// The processes of all tasks of the process runtime, leased or not.
    processes: BTreeMap<TaskId, TaskProcess>,
}

/// The agent's lock while no agent runs: none can start until this is dropped.
#[derive(Debug)]
pub(super) struct AgentLock {
    /// `None` if no agent has ever used the directory.
    _file: Option<Flock<File>>,
}

impl AgentDirectory {
    pub(super) fn open(path: &Path) -> Result<Self, durable::Error> {
        let handle = File::open(path).map_err(|source| durable::Error::Io { path: path.to_owned(), source })?;
        FenceList::open(path)?;
        let mut directory = Self {
            path: path.to_owned(),
            handle,
            lock: None,
            lease: None,
            fenced_tasks: Vec::new(),
            fenced_changed: None,
            processes: BTreeMap::new(),
        };
        directory.refresh();
        Ok(directory)
    }

    /// A path to the directory, wherever it is now.
    pub(super) fn current_path(&self) -> PathBuf {
        path_of(&self.handle)
    }

    pub(super) fn state(&self) -> DirectoryState {
        let Ok(own) = self.handle.metadata() else { return DirectoryState::Removed };
        let is_own = |other: Metadata| is_same_file(&own, &other);
        if self.is_emptied() {
            return DirectoryState::Removed;
        }
        if std::fs::metadata(&self.path).is_ok_and(is_own) {
            return DirectoryState::InPlace;
        }
        // For a removed directory the kernel returns its former path, where this directory no longer exists.
        let is_there = std::fs::read_link(self.current_path()).and_then(std::fs::metadata).is_ok_and(is_own);
        if is_there { DirectoryState::Moved } else { DirectoryState::Removed }
    }

    /// Whether the agent's lock file is gone or was replaced. It stays in place as long as the directory belongs to this
    /// worker. A purge of the package removes it first.
    fn is_emptied(&self) -> bool {
        let Some(Ok(own)) = self.lock.as_ref().map(File::metadata) else { return false };
        !std::fs::metadata(self.current_path().join("lock")).is_ok_and(|there| is_same_file(&own, &there))
    }

    /// Reads what may have changed. Does nothing if the directory was removed.
    pub(super) fn refresh(&mut self) {
        if self.state() == DirectoryState::Removed {
            return;
        }
        let at = self.current_path();
        self.lock = self.lock.take().or_else(|| File::open(at.join("lock")).ok());
        self.lease = self.lease.take().or_else(|| File::open(at.join(LeaseFile::NAME)).ok());
        let list = FenceList::open_existing(&at);
        // The worker in the new directory may take the node's name, and then starts the node's tasks again.
        if self.state() == DirectoryState::Moved && self.path.join("lock").exists() && self.is_agent_gone() {
            list.end_exemptions();
        }
        let changed = list.changed();
        let is_settled = changed.is_some_and(|changed| changed.elapsed().is_ok_and(|age| age > SETTLED));
        if !is_settled || changed != self.fenced_changed {
            self.fenced_tasks = list.all();
            self.fenced_changed = changed;
        }
        let tasks = process::launched_tasks(&at);
        // Somebody may be removing the directory, file by file: a process without files is only forgotten when it has
        // ended.
        self.processes.retain(|task, process| tasks.contains(task) || process.exists());
        for task in tasks {
            if !self.processes.contains_key(&task) {
                self.processes.extend(TaskProcess::read(&at, task).map(|process| (task, process)));
            }
        }
    }

    pub(super) fn fenced_tasks(&self) -> Vec<FencedTask> {
        self.fenced_tasks.clone()
    }

    /// Removes all tasks from the list of leased tasks. None of them may run, and the agent must be locked out.
    pub(super) fn clear_fence_list(&self) {
        let list = FenceList::open_existing(&self.current_path());
        self.fenced_tasks.iter().for_each(|fenced| list.remove(fenced.meta.task));
    }

    pub(super) fn lease(&self) -> Option<LeaseFile> {
        let path = self.path.join(LeaseFile::NAME);
        LeaseFile::read_from(self.lease.as_ref()?, &path).unwrap_or_else(|error| {
            warn!(%error, "the lease cannot be read, so it counts as expired");
            None
        })
    }

    /// Kills a task of the process runtime. Returns whether the task does not run.
    pub(super) fn kill_process(&self, task: TaskId) -> bool {
        if self.state() != DirectoryState::Removed {
            return process::kill_task(&self.current_path(), task);
        }
        self.processes.get(&task).is_none_or(TaskProcess::kill)
    }

    /// Whether a task of the process runtime runs, or is about to start.
    pub(super) fn has_processes(&self) -> bool {
        let at = self.current_path();
        let is_supervised = |task: TaskId| process::is_supervised(&at, task);
        self.processes.values().any(TaskProcess::exists) || process::launched_tasks(&at).into_iter().any(is_supervised)
    }

    /// Stops all tasks of the process runtime, each with its grace period. Returns how many were running.
    pub(super) async fn stop_processes(&self) -> usize {
        let stopped = join_all(self.processes.values().map(TaskProcess::stop)).await;
        stopped.into_iter().filter(|was_running| *was_running).count()
    }

    /// Whether the agent has ended. Takes the agent's lock for a moment.
    pub(super) fn is_agent_gone(&self) -> bool {
        self.lock_out_agent().is_some()
    }

    /// Takes the agent's lock. `None` while an agent runs.
    pub(super) fn lock_out_agent(&self) -> Option<AgentLock> {
        match self.lock.as_ref().map(|lock| File::open(path_of(lock))) {
            Some(Ok(file)) => {
                let file = Flock::lock(file, FlockArg::LockExclusiveNonblock).ok()?;
                Some(AgentLock { _file: Some(file) })
            }
            None | Some(Err(_)) => Some(AgentLock { _file: None }),
        }
    }
}

fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

fn path_of(file: &File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

#[cfg(test)]
mod tests {
    use goat_core::model::OnDisconnect;

    use super::*;
    use crate::task::TaskMeta;
    use crate::task::samples::meta;

    #[test]
    fn a_moved_or_removed_directory_is_not_confused_with_its_successor() {
        let base = tempfile::tempdir().expect("a directory");
        let (place, elsewhere) = (base.path().join("w1"), base.path().join("w1.old"));
        std::fs::create_dir(&place).expect("made");
        let leased = TaskMeta { on_disconnect: OnDisconnect::Stop, ..meta(1) };
        FenceList::open(&place).expect("opened").add(&leased, "abc").expect("written");
        let mut directory = AgentDirectory::open(&place).expect("opened");
        assert_eq!((directory.state(), directory.fenced_tasks().len()), (DirectoryState::InPlace, 1));
        std::fs::rename(&place, &elsewhere).expect("moved");
        std::fs::create_dir(&place).expect("a successor");
        assert_eq!(directory.state(), DirectoryState::Moved);
        let second = TaskMeta { task: meta(2).task, ..leased };
        FenceList::open(&elsewhere).expect("opened").add(&second, "def").expect("written");
        directory.refresh();
        assert_eq!(directory.fenced_tasks().len(), 2, "the list is read from the new path");
        std::fs::remove_dir_all(&elsewhere).expect("removed");
        directory.refresh();
        assert_eq!((directory.state(), directory.fenced_tasks().len()), (DirectoryState::Removed, 2));
    }

    #[test]
    fn an_emptied_directory_counts_as_removed_and_new_files_in_it_are_ignored() {
        let root = tempfile::tempdir().expect("a directory");
        let leased = TaskMeta { on_disconnect: OnDisconnect::Stop, ..meta(1) };
        File::create(root.path().join("lock")).expect("made");
        FenceList::open(root.path()).expect("opened").add(&leased, "abc").expect("written");
        let mut directory = AgentDirectory::open(root.path()).expect("opened");
        for entry in std::fs::read_dir(root.path()).expect("listed") {
            let path = entry.expect("read").path();
            if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }.expect("removed");
        }
        directory.refresh();
        assert_eq!((directory.state(), directory.fenced_tasks().len()), (DirectoryState::Removed, 1));
        File::create(root.path().join("lock")).expect("another worker's");
        FenceList::open(root.path()).expect("another worker's");
        directory.refresh();
        assert_eq!((directory.state(), directory.fenced_tasks().len()), (DirectoryState::Removed, 1));
    }

    #[test]
    fn the_agent_of_a_removed_directory_can_still_be_checked() {
        let base = tempfile::tempdir().expect("a directory");
        let root = base.path().join("w1");
        std::fs::create_dir(&root).expect("made");
        let lock = File::create(root.join("lock")).expect("made");
        let agent = Flock::lock(lock, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| errno).expect("free");
        let directory = AgentDirectory::open(&root).expect("opened");
        std::fs::remove_dir_all(&root).expect("removed");
        assert!(!directory.is_agent_gone());
        drop(agent);
        assert!(directory.is_agent_gone());
    }
}
