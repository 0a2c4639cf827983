//! `goat-worker watchdog`: a separate process that reads the lease's deadline and kills the leased tasks when it has
//! passed. It has its own session, so it outlives the agent; it must stay small and must not fail.
//!
//! ```text
//! wait until shortly after the deadline ─► renewed: wait again
//!                                       └► not renewed: kill the listed tasks until none of them runs
//! the agent is gone and no task runs, leased or not: exit
//! the agent is gone and its directory was removed: kill the leased tasks now, stop the node's other tasks, exit
//! ```
//! All times are CLOCK_BOOTTIME, including waits: a machine that resumes from suspend too late kills immediately.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::time::Duration;

use goat_core::lease::WATCHDOG_AFTER_MS;
use goat_core::model::{NodeId, TaskId};
use goat_system::clock;
use nix::fcntl::Flock;
use nix::sys::time::TimeSpec;
use nix::time::{ClockId, ClockNanosleepFlags, clock_nanosleep};
use tracing::{info, warn};

use super::directory::{AgentDirectory, AgentLock, DirectoryState};
use super::watchdog_lock::{DockerDaemon, Error, acquire_lock};
use super::{FencedTask, kill};
use crate::lease::LeaseFile;
use crate::persistence::durable;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::container::fence;

/// Interval of checks while no task has to be killed.
const CHECK_INTERVAL_MS: u64 = 500;
/// Interval of attempts while tasks have to be killed.
const KILL_INTERVAL_MS: u64 = 100;
/// Interval of checks whether a task still runs while there is no agent.
const TASKS_INTERVAL_MS: u64 = 10_000;

/// Runs the watchdog. `root` is the agent's data directory.
pub fn run(root: &Path, node: NodeId, docker: &DockerDaemon) -> Result<(), Error> {
    // Only fails for the leader of a process group, which is already detached.
    let _ = nix::unistd::setsid();
    lower_oom_score();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|source| Error::Io { path: root.to_owned(), source })?;
    let (mut watchdog, lock) = start_watching(root, node, docker)?;
    while let Some(wake_ms) = runtime.block_on(watchdog.tick(clock::boot_ms())) {
        sleep_until(wake_ms);
    }
    info!("the watchdog exits: the agent is gone and none of its tasks runs");
    // In this order: an agent that starts now must find that no watchdog is running.
    drop(lock);
    drop(watchdog.agent_lock);
    Ok(())
}

/// The lock says that this process watches, so the directory is opened first: somebody may remove it at any time.
fn start_watching(root: &Path, node: NodeId, docker: &DockerDaemon) -> Result<(Watchdog, Flock<File>), Error> {
    let watchdog = Watchdog::open(root, node, docker)?;
    Ok((watchdog, acquire_lock(root, docker)?))
}

/// Makes the OOM killer prefer other processes. Needs a privilege; without it nothing changes.
fn lower_oom_score() {
    let _ = std::fs::write("/proc/self/oom_score_adj", "-900");
}

fn sleep_until(wake_ms: u64) {
    let time = TimeSpec::from_duration(Duration::from_millis(wake_ms));
    // A signal ends the wait early, which is harmless.
    let _ = clock_nanosleep(ClockId::CLOCK_BOOTTIME, ClockNanosleepFlags::TIMER_ABSTIME, &time);
}

struct Watchdog {
    directory: AgentDirectory,
    docker: DockerRuntime,
    uses_docker: bool,
    /// When the lease ends (ms), without and with an extension by other workers. A change of it resets `stopped` and
    /// `is_idle`: an agent may have started tasks since.
    lease_ends_ms: Option<(u64, u64)>,
    /// Leased tasks that were found not to run.
    stopped: BTreeSet<TaskId>,
    /// Whether no task at all was found running.
    is_idle: bool,
    next_exit_check_ms: u64,
    /// Set before the watchdog exits, so that no agent starts in between and relies on it.
    agent_lock: Option<AgentLock>,
}

impl Watchdog {
    fn open(root: &Path, node: NodeId, docker: &DockerDaemon) -> Result<Self, durable::Error> {
        Ok(Self {
            directory: AgentDirectory::open(root)?,
            docker: DockerRuntime::new(node, &docker.socket, root),
            uses_docker: docker.is_used,
            lease_ends_ms: None,
            stopped: BTreeSet::new(),
            is_idle: false,
            next_exit_check_ms: 0,
            agent_lock: None,
        })
    }

    /// Kills tasks that are due, and returns when to check again. `None` if there is nothing left to watch.
    async fn tick(&mut self, now_ms: u64) -> Option<u64> {
        let lease = self.refresh();
        // The lease cannot be renewed any more: the agent is gone, and no other agent can open its directory.
        let is_orphaned = self.directory.state() == DirectoryState::Removed && self.directory.is_agent_gone();
        // Without a lease no leased task may run.
        let lease = lease.filter(|_| !is_orphaned);
        let end_ms = |may_be_extended: bool| {
            let end_ms = lease.as_ref().map_or(0, |lease| lease.end_ms(may_be_extended));
            end_ms + WATCHDOG_AFTER_MS
        };
        let first_ms = end_ms(false).min(end_ms(true));
        if now_ms < first_ms {
            // While the lease is valid, there is no need to check whether the agent is alive.
            return Some(first_ms.min(now_ms + CHECK_INTERVAL_MS));
        }
        let fenced_tasks = self.remaining_fenced_tasks();
        if fenced_tasks.is_empty() && is_orphaned {
            return self.stop_unleased_tasks(now_ms).await;
        }
        if fenced_tasks.is_empty() && self.is_finished(now_ms).await {
            return None;
        }
        let mut next_ms = now_ms + CHECK_INTERVAL_MS;
        let mut due = Vec::new();
        for fenced in fenced_tasks {
            let due_ms = end_ms(fenced.may_be_extended());
            if now_ms < due_ms {
                next_ms = next_ms.min(due_ms);
            } else {
                due.push(fenced);
            }
        }
        if !self.kill_due(&due).await {
            next_ms = next_ms.min(now_ms + KILL_INTERVAL_MS);
        }
        Some(next_ms)
    }

    /// Reads the directory while it exists, so that its contents are known when it is gone. Returns the lease.
    fn refresh(&mut self) -> Option<LeaseFile> {
        self.directory.refresh();
        let lease = self.directory.lease();
        let ends_ms = lease.as_ref().map(|lease| (lease.end_ms(false), lease.end_ms(true)));
        if std::mem::replace(&mut self.lease_ends_ms, ends_ms) != ends_ms {
            self.stopped.clear();
            self.is_idle = false;
        }
        lease
    }

    /// The listed tasks that may still run.
    fn remaining_fenced_tasks(&self) -> Vec<FencedTask> {
        let mut fenced_tasks = self.directory.fenced_tasks();
        fenced_tasks.retain(|fenced| !self.stopped.contains(&fenced.meta.task));
        fenced_tasks
    }

    /// Returns whether all of them have been stopped.
    async fn kill_due(&mut self, due: &[FencedTask]) -> bool {
        let stopped = kill::kill_all(due, &self.directory, &self.docker).await;
        for fenced in due.iter().filter(|fenced| stopped.contains(&fenced.meta.task)) {
            let (task, service) = (fenced.meta.task, &fenced.meta.service);
            warn!(task_id = %task, service, "the lease has expired: the watchdog made sure that a task does not run");
        }
        let are_all_stopped = stopped.len() == due.len();
        self.stopped.extend(stopped);
        are_all_stopped
    }

    /// Whether the agent is gone and two consecutive checks have found no running task. Then no agent can start before
    /// this process has exited.
    async fn is_finished(&mut self, now_ms: u64) -> bool {
        // Checked rarely, since each check takes the agent's lock for a moment.
        if now_ms < self.next_exit_check_ms {
            return false;
        }
        self.next_exit_check_ms = now_ms + 2 * CHECK_INTERVAL_MS;
        let Some(agent_lock) = self.directory.lock_out_agent() else {
            self.is_idle = false;
            return false;
        };
        // An agent may have started leased tasks until a moment ago.
        self.refresh();
        if !self.remaining_fenced_tasks().is_empty() {
            return false;
        }
        self.directory.clear_fence_list();
        if self.is_idle {
            self.agent_lock = Some(agent_lock);
            return true;
        }
        // Docker is asked without the lock, because an agent waits only briefly for it.
        drop(agent_lock);
        self.is_idle = !self.may_run_tasks().await;
        if !self.is_idle {
            self.next_exit_check_ms = now_ms + TASKS_INTERVAL_MS;
        }
        false
    }

    /// Whether a task of the node may be running, leased or not. Takes less time than any lease lasts, since an agent may
    /// start leased tasks in the meantime.
    async fn may_run_tasks(&self) -> bool {
        if self.directory.has_processes() {
            return true;
        }
        let containers = tokio::time::timeout(kill::DOCKER_TIMEOUT, fence::list_running(&self.docker));
        self.uses_docker && !matches!(containers.await, Ok(Ok(running)) if running.is_empty())
    }

    /// Stops the remaining tasks of a worker whose directory was removed: without its identity no agent can adopt them.
    async fn stop_unleased_tasks(&self, now_ms: u64) -> Option<u64> {
        let containers = async { if self.uses_docker { fence::stop_all(&self.docker).await } else { Ok(0) } };
        let (containers, processes) = tokio::join!(containers, self.directory.stop_processes());
        match containers {
            Ok(containers) => {
                if containers + processes > 0 {
                    warn!(containers, processes, "the data directory was removed: stopped the worker's tasks");
                }
                None
            }
            Err(error) => {
                warn!(%error, "containers of a removed worker could not be stopped yet");
                Some(now_ms + 2 * CHECK_INTERVAL_MS)
            }
        }
    }
}
