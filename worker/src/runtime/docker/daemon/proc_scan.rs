//! Determines whether containers run while their daemon cannot be asked: by their processes in `/proc`, whose control
//! group contains the container's id.
//!
//! A visible process proves that its container runs. The absence of processes proves the opposite only if this process
//! would see them: in its own pid namespace, or under `hidepid`, it sees none and must not conclude anything. So
//! absence only counts after processes of a running container have been seen in this boot of the machine and from this
//! pid namespace. `sight.json` stores that for an agent that starts while the daemon is down.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use goat_system::clock;
use nix::errno::Errno;
use serde::{Deserialize, Serialize};
use tracing::{debug, warn};

use crate::persistence::durable;
use crate::runtime::{ObservedState, ObservedTask};

/// Length of a container's id in a control group's path.
const ID_CHARS: usize = 64;

/// The boot and the pid namespace in which processes of containers were visible.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PidNamespace {
    boot_id: String,
    pid_namespace: String,
}

impl PidNamespace {
    /// `None` if the kernel does not tell.
    fn current() -> Option<Self> {
        let pid_namespace = std::fs::read_link("/proc/self/ns/pid").ok()?.to_str()?.to_owned();
        Some(Self { boot_id: clock::boot_id(), pid_namespace }).filter(|namespace| !namespace.boot_id.is_empty())
    }
}

/// Whether processes of containers are visible to this process.
#[derive(Debug)]
pub(crate) struct ProcVisibility {
    path: PathBuf,
    is_confirmed: AtomicBool,
}

impl ProcVisibility {
    /// Blocks.
    pub(crate) fn open(path: PathBuf) -> Self {
        let confirmed = durable::read::<PidNamespace>(&path).unwrap_or_else(|error| {
            warn!(%error, "the visibility of containers' processes has to be determined again");
            None
        });
        let is_confirmed = AtomicBool::new(confirmed.is_some() && confirmed == PidNamespace::current());
        Self { path, is_confirmed }
    }

    /// Checks whether the processes of running containers are visible. One success is enough.
    pub(crate) async fn confirm_visible(&self, running: Vec<String>) {
        if running.is_empty() || self.is_confirmed.load(Ordering::Relaxed) {
            return;
        }
        let visible = blocking(move || {
            let seen = containers_with_process(Path::new("/proc"))
                .is_some_and(|seen| running.iter().any(|id| seen.contains(id)));
            PidNamespace::current().filter(|_| seen)
        });
        // Of concurrent callers, only one writes the file.
        if let Some(namespace) = visible.await
            && !self.is_confirmed.swap(true, Ordering::Relaxed)
        {
            debug!("processes of containers are visible");
            let path = self.path.clone();
            if let Err(error) = blocking(move || durable::write(&path, &namespace)).await {
                warn!(%error, "the visibility of containers' processes could not be saved");
            }
        }
    }

    /// Returns those of the containers that certainly have no process.
    pub(crate) async fn without_process(&self, containers: Vec<String>) -> Vec<String> {
        if containers.is_empty() || !self.is_confirmed.load(Ordering::Relaxed) {
            return Vec::new();
        }
        blocking(move || match containers_with_process(Path::new("/proc")) {
            Some(seen) => containers.into_iter().filter(|id| id.len() == ID_CHARS && !seen.contains(id)).collect(),
            None => Vec::new(),
        })
        .await
    }

    /// Returns the containers whose listed state contradicts their processes. As long as the visibility is not
    /// confirmed, containers for which the absence of processes would matter are included.
    pub(crate) async fn suspects(&self, listed: &[ObservedTask]) -> BTreeSet<String> {
        if listed.is_empty() {
            return BTreeSet::new();
        }
        let is_confirmed = self.is_confirmed.load(Ordering::Relaxed);
        let seen = blocking(|| containers_with_process(Path::new("/proc"))).await.unwrap_or_default();
        let is_suspect = |found: &&ObservedTask| {
            let is_seen = seen.contains(&found.container_id);
            match found.state {
                ObservedState::Created => is_seen || !is_confirmed,
                ObservedState::Running { .. } => !is_seen,
                ObservedState::Ended(_) => is_seen,
            }
        };
        listed.iter().filter(is_suspect).map(|found| found.container_id.clone()).collect()
    }
}

async fn blocking<T: Send + 'static>(look: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(look).await.expect("scanning does not panic and is not aborted")
}

/// The containers that have a process; `None` if processes cannot be listed.
fn containers_with_process(proc: &Path) -> Option<BTreeSet<String>> {
    let mut seen = BTreeSet::new();
    let listing = container_processes(proc, |_, id| {
        if !seen.contains(id) {
            seen.insert(id.to_owned());
        }
    });
    listing.ok().map(|()| seen)
}

/// Calls `each` for every process in a container's control group, with the container's id. A process in several control
/// groups is reported several times. An error means that some processes may have been missed.
pub fn container_processes(proc: &Path, each: impl FnMut(i32, &str)) -> io::Result<()> {
    container_processes_among(proc, |_| true, each)
}

/// Like [`container_processes`], but reads the control groups only of the processes that `is_read` accepts.
pub fn container_processes_among(
    proc: &Path,
    mut is_read: impl FnMut(i32) -> bool,
    mut each: impl FnMut(i32, &str),
) -> io::Result<()> {
    let mut result = Ok(());
    for entry in std::fs::read_dir(proc)? {
        let entry = entry?;
        let pid = entry.file_name().to_str().and_then(|name| name.parse().ok());
        let Some(pid) = pid.filter(|pid| is_read(*pid)) else { continue };
        match std::fs::read(entry.path().join("cgroup")) {
            Ok(groups) => container_ids(&String::from_utf8_lossy(&groups)).for_each(|id| each(pid, id)),
            Err(error) if is_ended_or_hidden(&error) => {}
            // For instance, no file descriptor is left. A caller that kills processes still needs the others.
            Err(error) => result = Err(error),
        }
    }
    result
}

/// Returns the directories in `/proc` of a container's processes. Blocks.
pub fn processes_of(container_id: &str) -> io::Result<Vec<PathBuf>> {
    let mut processes = Vec::new();
    container_processes(Path::new("/proc"), |pid, container| {
        if container_id == container {
            processes.push(PathBuf::from(format!("/proc/{pid}")));
        }
    })?;
    processes.dedup();
    Ok(processes)
}

/// Whether a process has ended since it was listed, or belongs to another user under `hidepid`.
fn is_ended_or_hidden(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied)
        || error.raw_os_error() == Some(Errno::ESRCH as i32)
}

/// The parts that look like a container's id.
pub(super) fn container_ids(groups: &str) -> impl Iterator<Item = &str> {
    groups.split(|c: char| !c.is_ascii_hexdigit()).filter(|word| word.len() == ID_CHARS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::samples::meta;

    fn id(digit: char) -> String {
        digit.to_string().repeat(ID_CHARS)
    }

    #[test]
    fn containers_are_found_by_their_processes_under_both_versions_of_control_groups() {
        let proc = tempfile::tempdir().expect("a directory");
        let process = |pid: &str, groups: String| {
            let dir = proc.path().join(pid);
            std::fs::create_dir(&dir).expect("made");
            std::fs::write(dir.join("cgroup"), groups).expect("written");
        };
        process("1", "0::/init.scope\n".into());
        process("20", format!("9:memory:/docker/{}\n1:cpu:/docker/{}\n", id('a'), id('a')));
        process("21", format!("0::/system.slice/docker-{}.scope\n", id('b')));
        process("self", format!("0::/docker/{}\n", id('c')));
        std::fs::create_dir(proc.path().join("22")).expect("a process that has ended");
        assert_eq!(containers_with_process(proc.path()), Some([id('a'), id('b')].into()));
        assert_eq!(containers_with_process(&proc.path().join("nowhere")), None);
        std::fs::create_dir_all(proc.path().join("23/cgroup")).expect("made");
        assert_eq!(containers_with_process(proc.path()), None, "the unreadable process may be a container's");
    }

    #[tokio::test]
    async fn a_missing_process_proves_nothing_until_processes_were_visible() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("sight.json");
        let visibility = ProcVisibility::open(path.clone());
        assert!(visibility.without_process(vec![id('a')]).await.is_empty());
        visibility.confirm_visible(vec![id('a')]).await;
        assert!(visibility.without_process(vec![id('a')]).await.is_empty(), "no process was seen");
        let current = PidNamespace::current().expect("the kernel tells");
        durable::write(&path, &current).expect("written");
        let confirmed = ProcVisibility::open(path.clone());
        assert_eq!(confirmed.without_process(vec![id('a'), "short".into()]).await, [id('a')]);
        let found = |digit, state| ObservedTask { meta: meta(1), container_id: id(digit), state };
        let running = ObservedState::Running { started_at_ms: 1, is_paused: false };
        let ended = ObservedState::Ended(None);
        let listed = [found('a', running), found('b', ObservedState::Created), found('c', ended)];
        assert_eq!(confirmed.suspects(&listed).await, [id('a')].into(), "it should have a process");
        assert_eq!(visibility.suspects(&listed).await, [id('a'), id('b')].into(), "processes may be invisible");
        durable::write(&path, &PidNamespace { pid_namespace: "pid:[1]".into(), ..current }).expect("written");
        assert!(ProcVisibility::open(path).without_process(vec![id('a')]).await.is_empty(), "another namespace");
    }
}
