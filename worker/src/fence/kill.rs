//! Kills fenced tasks in two ways: by signalling their processes directly, and through Docker.
//!
//! Signalling needs no daemon and takes milliseconds. A container's processes are those whose control group contains
//! its id, for every driver and version of control groups. Docker is needed if the watchdog may not signal the
//! processes, and for a container that was created but not started yet: it is removed, so that nobody can start it.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use goat_core::model::{Driver, TaskId};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::FencedTask;
use super::directory::AgentDirectory;
use crate::runtime::docker::container::fence;
use crate::runtime::docker::{DockerRuntime, container_processes_among};

/// Time limit of a call to the daemon, which may be as dead as the agent.
pub(super) const DOCKER_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval of scans for processes while Docker does not answer: a daemon that was asked to start a container before
/// the lease expired, and was frozen since, may do so at any moment.
const SCAN_INTERVAL: Duration = Duration::from_millis(25);

/// Tries once to kill all tasks concurrently, so that none waits for Docker's answer about another. Takes about a
/// second, however many tasks there are. Returns those that certainly do not run and cannot be started.
pub(super) async fn kill_all(
    due: &[FencedTask],
    directory: &AgentDirectory,
    docker: &DockerRuntime,
) -> BTreeSet<TaskId> {
    let is_stopped =
        |fenced: &&FencedTask| fenced.meta.driver == Driver::Process && directory.kill_process(fenced.meta.task);
    let mut stopped: BTreeSet<_> = due.iter().filter(is_stopped).map(|fenced| fenced.meta.task).collect();
    let containers: Vec<_> = due.iter().filter(|fenced| fenced.meta.driver == Driver::Docker).collect();
    if !containers.is_empty() {
        stopped.extend(kill_containers(&containers, docker).await);
    }
    stopped
}

async fn kill_containers(due: &[&FencedTask], docker: &DockerRuntime) -> Vec<TaskId> {
    let ids: BTreeSet<_> = due.iter().map(|fenced| fenced.container_id.as_str()).collect();
    let kill_repeatedly = async {
        let mut scan = ProcessScan::default();
        loop {
            // A process may have ended, or this process may not signal it; then Docker has to kill it.
            scan.each_process(Path::new("/proc"), &ids, |pid| _ = kill(Pid::from_raw(pid), Signal::SIGKILL));
            tokio::time::sleep(SCAN_INTERVAL).await;
        }
    };
    // Without an answer of Docker the processes are killed, but the container could still be started.
    let removals = join_all(due.iter().map(|fenced| async {
        let removed = tokio::time::timeout(DOCKER_TIMEOUT, fence::fence(docker, &fenced.container_id)).await;
        matches!(removed, Ok(Ok(()))).then_some(fenced.meta.task)
    }));
    tokio::select! {
        biased;
        never = kill_repeatedly => never,
        removed = removals => removed.into_iter().flatten().collect(),
    }
}

/// The scans of one attempt. Only the first reads all processes: to do that in each would take the processor from the daemon whose
/// answer ends the scans. runc forks a container's program inside its control group, so a late start shows as a new process.
#[derive(Debug, Default)]
struct ProcessScan {
    /// The processes that the first complete scan has found outside of the containers.
    others: BTreeSet<i32>,
}

impl ProcessScan {
    /// Calls `each` for every process in the containers' control groups. If processes cannot be listed, only Docker can kill them.
    fn each_process(&mut self, proc: &Path, ids: &BTreeSet<&str>, mut each: impl FnMut(i32)) {
        let (mut read, mut found) = (BTreeSet::new(), BTreeSet::new());
        let is_read = |pid| !self.others.contains(&pid) && read.insert(pid);
        let listing = container_processes_among(proc, is_read, |pid, id| {
            if ids.contains(id) && found.insert(pid) {
                each(pid);
            }
        });
        if listing.is_ok() && self.others.is_empty() {
            self.others = &read - &found;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_scans_read_only_the_containers_processes_and_new_ones() {
        let (proc, id) = (tempfile::tempdir().expect("a directory"), "a".repeat(64));
        let put = |pid: i32, group: &str| {
            std::fs::create_dir_all(proc.path().join(pid.to_string())).expect("created");
            std::fs::write(proc.path().join(format!("{pid}/cgroup")), format!("0::/docker/{group}")).expect("written");
        };
        let found = |scan: &mut ProcessScan| {
            let mut pids = BTreeSet::new();
            scan.each_process(proc.path(), &[id.as_str()].into(), |pid| assert!(pids.insert(pid)));
            Vec::from_iter(pids)
        };
        let mut scan = ProcessScan::default();
        put(1, "other");
        put(2, &id);
        assert_eq!(found(&mut scan), [2]);
        put(3, "other");
        assert_eq!(found(&mut scan), [2]);
        put(1, &id);
        put(3, &id);
        assert_eq!(found(&mut scan), [2, 3], "a new process is read until it has joined");
        assert_eq!(found(&mut ProcessScan::default()), [1, 2, 3], "the next attempt reads all");
    }
}
