//! Lists running containers of other nodes of the cluster whose agent does not run on this machine. Workers may share a
//! daemon: a node with an agent manages its containers itself. An agent is recognized by its watchdog in `/proc`, which
//! names the node. A watchdog may outlive its agent; then the agent's lock is free.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use goat_core::model::{ClusterId, NodeId};

use super::labels;
use crate::persistence::identity;
use crate::runtime::docker::daemon::list_containers;
use crate::runtime::docker::{DockerRuntime, container_processes};
use crate::runtime::{Error, ForeignContainer};

/// Implements `Runtime::foreign_containers`.
pub(crate) async fn list_foreign(runtime: &DockerRuntime, cluster: ClusterId) -> Result<Vec<ForeignContainer>, Error> {
    let running = list_containers(runtime, vec![labels::cluster_filter(cluster)], false).await?;
    let foreign = running.into_iter().filter_map(|container| {
        let labels = container.labels?;
        // A container without a node does not belong to GOAT: `docker run --label io.goat.node=` makes that explicit.
        let node = labels::read_node(&labels).filter(|node| *node != runtime.node)?;
        Some(ForeignContainer { container_id: container.id?, node, meta: labels::read(&labels)?, is_unattended: false })
    });
    let mut foreign: Vec<_> = foreign.collect();
    if !foreign.is_empty() {
        let processes = visible_processes().await;
        foreign.retain(|container| !processes.attended_nodes.contains(&container.node.to_string()));
        for container in &mut foreign {
            container.is_unattended = processes.containers.contains(&container.container_id);
        }
    }
    Ok(foreign)
}

/// Whether the agent of a node may be running on this machine.
pub(crate) async fn is_attended(node: NodeId) -> bool {
    visible_processes().await.attended_nodes.contains(&node.to_string())
}

async fn visible_processes() -> VisibleProcesses {
    let scan = tokio::task::spawn_blocking(|| VisibleProcesses::scan(Path::new("/proc"))).await;
    scan.expect("scanning does not panic and is not aborted")
}

/// The nodes and containers that have processes which this worker can see.
#[derive(Debug, Default, PartialEq, Eq)]
struct VisibleProcesses {
    /// Nodes whose agent may be running.
    attended_nodes: BTreeSet<String>,
    /// Containers that have a visible process. If the container's node had an agent on this machine, its watchdog would
    /// be visible too.
    containers: BTreeSet<String>,
}

impl VisibleProcesses {
    fn scan(proc: &Path) -> Self {
        let mut visible = Self::default();
        let processes = std::fs::read_dir(proc).into_iter().flatten().flatten();
        visible.attended_nodes.extend(processes.filter_map(|process| attended_node(&process.path())));
        // If the processes cannot be listed, no container counts as unattended.
        let _ = container_processes(proc, |_, id| {
            visible.containers.insert(id.to_owned());
        });
        visible
    }
}

/// The node of a watchdog whose agent may be running. `process` is the process's directory in `/proc`.
fn attended_node(process: &Path) -> Option<String> {
    let cmdline = std::fs::read(process.join("cmdline")).ok()?;
    let mut words = cmdline.split(|byte| *byte == 0).skip(1).map(String::from_utf8_lossy);
    words.next().filter(|word| word == "watchdog")?;
    words.find(|word| word == "--node")?;
    let node = words.next()?;
    may_have_agent(process).then(|| node.into_owned())
}

/// A watchdog has its agent's lock file open, wherever the data directory is now.
fn may_have_agent(watchdog: &Path) -> bool {
    let files = std::fs::read_dir(watchdog.join("fd")).into_iter().flatten().flatten();
    let is_lock = |file: &PathBuf| std::fs::read_link(file).is_ok_and(|target| target.ends_with("lock"));
    files.map(|file| file.path()).find(is_lock).is_none_or(|lock| identity::may_be_in_use(&lock))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::identity::Identity;

    #[test]
    fn agents_are_recognized_by_their_watchdog_and_containers_by_control_group() {
        let proc = tempfile::tempdir().expect("a directory");
        let process = |pid: &str, cmdline: &[u8], cgroup: &str| {
            let dir = proc.path().join(pid);
            std::fs::create_dir(&dir).expect("made");
            std::fs::write(dir.join("cmdline"), cmdline).expect("written");
            std::fs::write(dir.join("cgroup"), cgroup).expect("written");
        };
        let watchdog = |node: &str| format!("goat-worker\0watchdog\0/data/w\0--node\0{node}\0--docker-host\0/run/d\0");
        let agent = |pid: &str, data_dir: &Path| {
            let files = proc.path().join(pid).join("fd");
            std::fs::create_dir(&files).expect("made");
            std::os::unix::fs::symlink(data_dir.join("watchdog.lock"), files.join("3")).expect("made");
            std::os::unix::fs::symlink(data_dir.join("lock"), files.join("7")).expect("made");
            Identity::open(data_dir).expect("opened")
        };
        let data_dirs = tempfile::tempdir().expect("a directory");
        process("1", watchdog("abc").as_bytes(), "0::/\n");
        let _agent = agent("1", &data_dirs.path().join("a"));
        process("2", b"/usr/bin/goat-worker\0run\0--node\0def\0", "0::/\n");
        process("4", watchdog("without-agent").as_bytes(), "0::/\n");
        drop(agent("4", &data_dirs.path().join("b")));
        process("5", watchdog("of-another-user").as_bytes(), "0::/\n");
        let container = "a".repeat(64);
        process("3", b"", &format!("0::/docker/{container}\n"));
        let attended_nodes = ["abc".to_owned(), "of-another-user".to_owned()].into();
        let expected = VisibleProcesses { attended_nodes, containers: [container].into() };
        assert_eq!(VisibleProcesses::scan(proc.path()), expected);
        assert_eq!(VisibleProcesses::scan(&proc.path().join("missing")), VisibleProcesses::default());
    }
}
