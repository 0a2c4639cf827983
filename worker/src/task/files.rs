//! The directories of tasks' secrets and configs.
//!
//! ```text
//! /dev/shm/goat-NODE/TASK/0, 1, ...     in the order of the spec; mounted read-only into the container
//! /dev/shm/goat-NODE/TASK/permit        without it, the container of a leased task cannot start
//! /dev/shm/goat-NODE/TASK/resolv.conf   for a task whose networks are all internal
//! /dev/shm/goat-NODE/api/docker.sock    the cluster's Docker API
//! /dev/shm/goat-NODE/proxy/             the files of the HTTP proxy
//! ```

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use goat_core::model::{NodeId, TaskId};

/// A file system in memory that every Linux has.
pub(crate) const MEMORY: &str = "/dev/shm";

/// The name of the directory with the socket of the cluster's Docker API.
pub(crate) const API_DIR: &str = "api";
/// The name of the directory of the HTTP proxy.
pub(crate) const PROXY_DIR: &str = "proxy";

/// Held from the check of the node's directory until the end of its use. If the agent removed the directory in between, another
/// user could create it.
pub(crate) static NODE_DIR: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

/// Checks that only this user can use the node's directory. Every user can create that name in [`MEMORY`], also as a link.
pub(crate) fn check_private(dir: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(dir)?;
    if metadata.is_dir() && metadata.uid() == nix::unistd::geteuid().as_raw() && metadata.mode() & 0o077 == 0 {
        return Ok(());
    }
    Err(io::Error::other(format!("{} is not a private directory of the agent's user: remove it", dir.display())))
}

/// Creates a directory in the node's, unless it exists, and calls `fill`.
pub(crate) fn with_private_dir<T>(dir: &Path, fill: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let root = dir.parent().expect("it is in the node's directory");
    let _guard = NODE_DIR.lock();
    DirBuilder::new().recursive(true).mode(0o700).create(root)?;
    check_private(root)?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    fill()
}

/// The sockets with the cluster's Docker API. A task keeps the one with which it has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiSocket {
    /// Also leads to this machine's daemon, and so to root.
    Admin,
    Viewer,
}

impl ApiSocket {
    pub(crate) const ALL: [Self; 2] = [Self::Admin, Self::Viewer];

    pub(crate) fn path(self, node: NodeId) -> PathBuf {
        node_dir(node).join(API_DIR).join(if self == Self::Admin { "docker.sock" } else { "viewer.sock" })
    }
}

/// The directory of a task's files.
pub fn dir_of(node: NodeId, task: TaskId) -> PathBuf {
    node_dir(node).join(task.to_string())
}

pub(crate) fn node_dir(node: NodeId) -> PathBuf {
    Path::new(MEMORY).join(format!("goat-{node}"))
}
