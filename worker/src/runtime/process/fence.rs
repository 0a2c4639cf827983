//! Examines and ends tasks without their runtime, for the watchdog.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use goat_core::model::TaskId;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::Signal;

use super::state::{LaunchSpec, Process, ProcessState};
use crate::persistence::durable;

/// Interval of checks whether a process has ended after its stop signal.
const GONE_POLL: Duration = Duration::from_millis(50);

fn task_dir(root: &Path, task: TaskId) -> PathBuf {
    root.join("process").join(task.to_string())
}

/// The tasks that were launched and not removed yet, ended or not. `root` is the data directory.
pub fn launched_tasks(root: &Path) -> BTreeSet<TaskId> {
    let entries = std::fs::read_dir(root.join("process")).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// Kills a task's processes. `root` is the data directory. Returns whether the task does not run.
pub fn kill_task(root: &Path, task: TaskId) -> bool {
    let dir = task_dir(root, task);
    match durable::read::<ProcessState>(&dir.join("state.json")) {
        Ok(Some(state)) if state.exit.is_none() => kill(&state.process),
        Ok(Some(_)) => true,
        // The task was launched, but nothing was recorded yet: its supervisor may be about to start it.
        Ok(None) => !has_supervisor(&dir),
        Err(_) => false,
    }
}

/// Whether a supervisor runs the task, or is about to start it. `root` is the data directory.
pub fn is_supervised(root: &Path, task: TaskId) -> bool {
    has_supervisor(&task_dir(root, task))
}

/// Kills a process and its group. Returns whether it is gone.
fn kill(process: &Process) -> bool {
    process.signal_group(Signal::SIGKILL);
    !process.exists()
}

/// Whether a supervisor has locked the task. It may not have recorded anything yet, if the agent that started it died
/// before it received the startup message.
pub(super) fn has_supervisor(dir: &Path) -> bool {
    match File::open(dir.join("lock")) {
        Ok(file) => Flock::lock(file, FlockArg::LockExclusiveNonblock).is_err(),
        Err(_) => false,
    }
}

/// A task's process and how to stop it, for when the task's files are gone.
#[derive(Debug)]
pub struct TaskProcess {
    process: Process,
    /// Zero for a leased task, which has to end immediately.
    stop_grace: Duration,
}

impl TaskProcess {
    /// Reads the task's files. `None` if no process was recorded yet. `root` is the data directory.
    pub fn read(root: &Path, task: TaskId) -> Option<Self> {
        let dir = task_dir(root, task);
        let process = durable::read::<ProcessState>(&dir.join("state.json")).ok()??.process;
        let launch = durable::read::<LaunchSpec>(&dir.join("spec.json")).ok().flatten();
        let unleased = launch.map(|launch| launch.meta).filter(|meta| !meta.on_disconnect.is_leased());
        let stop_grace = unleased.map_or(Duration::ZERO, |meta| Duration::from_millis(meta.stop_grace_ms));
        Some(Self { process, stop_grace })
    }

    pub fn exists(&self) -> bool {
        self.process.exists()
    }

    /// Kills the process and its group. Returns whether it is gone.
    pub fn kill(&self) -> bool {
        kill(&self.process)
    }

    /// Sends SIGTERM, and SIGKILL at the end of the task's grace period. Returns whether the process was running.
    pub async fn stop(&self) -> bool {
        if !self.exists() {
            return false;
        }
        if !self.stop_grace.is_zero() {
            self.process.signal_group(Signal::SIGTERM);
            let ended = async {
                while self.exists() {
                    tokio::time::sleep(GONE_POLL).await;
                }
            };
            // At the end of the grace period the process is killed.
            let _ = tokio::time::timeout(self.stop_grace, ended).await;
        }
        self.kill();
        true
    }
}
