//! The directories of tasks' secrets and configs.
//!
//! ```text
//! /dev/shm/goat-NODE/TASK/0, 1, ...     in the order of the spec; mounted read-only into the container
//! ```

use std::path::{Path, PathBuf};

use goat_core::model::{NodeId, TaskId};

/// A file system in memory that every Linux has.
pub(crate) const MEMORY: &str = "/dev/shm";

/// The directory of a task's files.
pub fn dir_of(node: NodeId, task: TaskId) -> PathBuf {
    node_dir(node).join(task.to_string())
}

pub(crate) fn node_dir(node: NodeId) -> PathBuf {
    Path::new(MEMORY).join(format!("goat-{node}"))
}
