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
use crate::runtime::docker::{DockerRuntime, container_processes};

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
        loop {
            kill_container_processes(&ids);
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

/// Kills every process in the containers' control groups that may be signalled. If processes cannot be listed, only
/// Docker can kill them.
fn kill_container_processes(ids: &BTreeSet<&str>) {
    let _ = container_processes(Path::new("/proc"), |pid, id| {
        if ids.contains(id) {
            // The process may have ended, or this process may not signal it; then Docker has to kill it.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    });
}
