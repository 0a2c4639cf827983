//! Pauses containers for backups.
//!
//! A pause that meets a starting command freezes `runc init`. Docker waits for that process, and no longer answers about the
//! container. So a pause waits for the agent's own commands to start, and ends through the kernel if Docker does not end it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bollard::models::{ContainerSummary, ContainerSummaryStateEnum};
use goat_core::model::{FailureReason, TaskId};
use tracing::warn;

use super::DockerRuntime;
use super::daemon::error::DockerError;
use super::daemon::proc_scan::container_processes;
use super::daemon::timeouts::{self, call_if_exists, with_timeout};
use crate::runtime::Error;

const POLL: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(super) struct Pauses {
    tasks: BTreeSet<TaskId>,
    commands: Vec<(TaskId, Weak<str>)>,
}

impl Pauses {
    pub(super) fn contains(&self, task: TaskId) -> bool {
        self.tasks.contains(&task)
    }

    /// Allows a command to start. While the returned id is kept, a pause waits for that start.
    pub(super) fn admit(&mut self, task: TaskId, id: &str) -> Result<Arc<str>, Error> {
        if self.contains(task) {
            return Err(Error::failed(FailureReason::ExecFailed, "a backup has paused the task"));
        }
        let id: Arc<str> = id.into();
        self.commands.retain(|(_, id)| id.strong_count() > 0);
        self.commands.push((task, Arc::downgrade(&id)));
        Ok(id)
    }

    /// Admits no more commands, and returns the admitted ones.
    fn close(&mut self, task: TaskId) -> Vec<Weak<str>> {
        self.tasks.insert(task);
        self.commands.iter().filter(|(owner, _)| *owner == task).map(|(_, id)| id.clone()).collect()
    }
}

pub(super) async fn begin(runtime: &DockerRuntime, task: TaskId, container_id: &str) -> Result<(), Error> {
    let client = runtime.client()?;
    let commands = runtime.pauses.lock().close(task);
    let deadline = tokio::time::Instant::now() + timeouts::INSPECT;
    for command in commands {
        while let Some(id) = command.upgrade() {
            let found = call_if_exists(timeouts::INSPECT, client.inspect_exec(&id)).await?;
            if found.is_none_or(|it| it.pid.is_some_and(|pid| pid > 0) || it.exit_code.is_some()) {
                break;
            }
            if tokio::time::Instant::now() > deadline {
                return Err(Error::Unreachable { problem: "the daemon does not start a command in the task".into() });
            }
            tokio::time::sleep(POLL).await;
        }
    }
    settled(with_timeout(timeouts::KILL, client.pause_container(container_id)).await)
        .map_err(DockerError::into_unreachable)
}

pub(super) async fn end(runtime: &DockerRuntime, task: TaskId, container_id: &str) -> Result<(), Error> {
    if let Err(error) = unpause(runtime, container_id, timeouts::PING).await {
        warn!(container_id, ?error, "Docker does not end a pause; thawing the container's control group");
        let id = container_id.to_owned();
        let freezer = tokio::task::spawn_blocking(move || Freezer::of(&id)).await.unwrap_or_default();
        freezer.set_frozen(false);
        let mut result = unpause(runtime, container_id, timeouts::KILL).await;
        if result.as_ref().is_err_and(|error| says(error, "not paused")) {
            // Docker answers again and still lists the container as paused, but runc resumes only a frozen one.
            freezer.set_frozen(true);
            tokio::time::sleep(POLL).await;
            result = unpause(runtime, container_id, timeouts::PING).await;
        }
        result.map_err(DockerError::into_unreachable)?;
    }
    runtime.pauses.lock().tasks.remove(&task);
    Ok(())
}

async fn unpause(runtime: &DockerRuntime, container_id: &str, limit: Duration) -> Result<(), DockerError> {
    let client = runtime.client().map_err(DockerError::Classified)?;
    settled(with_timeout(limit, client.unpause_container(container_id)).await)
}

/// It is no error if the container has ended, or has the wanted state.
fn settled(result: Result<(), DockerError>) -> Result<(), DockerError> {
    match result {
        Err(error) if error.is_not_found() || error.status() == Some(409) || says(&error, "is not paused") => Ok(()),
        other => other,
    }
}

fn says(error: &DockerError, phrase: &str) -> bool {
    matches!(error, DockerError::Response { message, .. } if message.contains(phrase))
}

/// Whether the container of a process is paused, also by a user's `docker pause`.
pub(super) fn is_frozen(container_id: &str, pid: i32) -> bool {
    frozen_state(container_id, pid) == Some(true)
}

/// `None` if the container's control groups cannot be read.
fn frozen_state(container_id: &str, pid: i32) -> Option<bool> {
    let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let states = groups.lines().filter_map(|line| std::fs::read_to_string(freezer_file(line, container_id)?).ok());
    states.map(|state| ["FREEZING", "FROZEN", "1"].contains(&state.trim())).max()
}

/// Marks the containers as running that only Docker's list takes for paused. On a full disk, it cannot record the end of a pause.
pub(super) async fn correct_states(listed: &mut [ContainerSummary]) {
    let is_paused = |container: &ContainerSummary| container.state == Some(ContainerSummaryStateEnum::PAUSED);
    let mut unseen: BTreeSet<String> =
        listed.iter().filter(|it| is_paused(it)).filter_map(|it| it.id.clone()).collect();
    if unseen.is_empty() {
        return;
    }
    let find_thawed = move || {
        let mut thawed = BTreeSet::new();
        let _ = container_processes(Path::new("/proc"), |pid, id| {
            if unseen.remove(id) && frozen_state(id, pid) == Some(false) {
                thawed.insert(id.to_owned());
            }
        });
        thawed
    };
    let thawed = tokio::task::spawn_blocking(find_thawed).await.unwrap_or_default();
    for container in listed.iter_mut().filter(|it| it.id.as_ref().is_some_and(|id| thawed.contains(id))) {
        container.state = Some(ContainerSummaryStateEnum::RUNNING);
    }
}

/// The file that freezes a container, if its processes are visible. Thaws it when dropped.
#[derive(Default)]
struct Freezer(Option<PathBuf>);

impl Freezer {
    fn of(container_id: &str) -> Self {
        let mut file = None;
        let _ = container_processes(Path::new("/proc"), |pid, id| {
            if file.is_none() && id == container_id {
                let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
                file = groups.lines().filter_map(|line| freezer_file(line, id)).find(|path| path.exists());
            }
        });
        Self(file)
    }

    fn set_frozen(&self, is_frozen: bool) {
        let Some(path) = &self.0 else { return };
        let values = if path.ends_with("freezer.state") { ["THAWED", "FROZEN"] } else { ["0", "1"] };
        if let Err(error) = std::fs::write(path, values[usize::from(is_frozen)]) {
            warn!(%error, path = %path.display(), "a control group cannot be written");
        }
    }
}

impl Drop for Freezer {
    fn drop(&mut self) {
        self.set_frozen(false);
    }
}

/// `line` is from `/proc/PID/cgroup`. The process may be in a group below the container's own.
fn freezer_file(line: &str, container_id: &str) -> Option<PathBuf> {
    let (controller, group) = line.split_once(':')?.1.split_once(":/")?;
    let file = match controller {
        "freezer" => "freezer.state",
        "" => "cgroup.freeze",
        _ => return None,
    };
    let own = Path::new(group).ancestors().take_while(|dir| dir.to_string_lossy().contains(container_id)).last()?;
    Some(Path::new("/sys/fs/cgroup").join(controller).join(own).join(file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_containers_own_group_is_thawed() {
        let file = |line: &str| freezer_file(line, "abc");
        assert_eq!(file("7:freezer:/docker/abc"), Some("/sys/fs/cgroup/freezer/docker/abc/freezer.state".into()));
        assert_eq!(file("0::/docker-abc.scope/init"), Some("/sys/fs/cgroup/docker-abc.scope/cgroup.freeze".into()));
        assert_eq!(file("0::/docker/def"), None);
        assert_eq!(file("3:cpu:/docker/abc"), None);
    }

    #[test]
    fn a_frozen_group_is_thawed_when_its_freezer_is_dropped() {
        let dir = tempfile::tempdir().expect("a directory");
        for (file, frozen, thawed) in [("freezer.state", "FROZEN", "THAWED"), ("cgroup.freeze", "1", "0")] {
            let path = dir.path().join(file);
            let freezer = Freezer(Some(path.clone()));
            freezer.set_frozen(true);
            assert_eq!(std::fs::read_to_string(&path).expect("read"), frozen);
            drop(freezer);
            assert_eq!(std::fs::read_to_string(&path).expect("read"), thawed);
        }
    }

    #[test]
    fn a_command_is_awaited_by_a_pause_or_refused() {
        let (mut pauses, task) = (Pauses::default(), TaskId::from_bits(1));
        let early = pauses.admit(task, "early").expect("admitted");
        assert_eq!(pauses.close(task)[0].upgrade(), Some(Arc::clone(&early)));
        assert!(pauses.admit(task, "late").is_err());
        assert!(pauses.admit(TaskId::from_bits(2), "other").is_ok());
    }
}
