//! The permit of a leased task: an empty file that is mounted into its container. Docker does not start a container if the
//! source of such a mount is missing, so deleting the file seals the container, with or without a daemon.

use std::path::PathBuf;
use std::{fs, io};

use bollard::models::Mount;
use goat_core::model::{NodeId, TaskId};

use crate::runtime::docker::options::file_mount;
use crate::task::files::{check_private, dir_of, node_dir, with_private_dir};

const TARGET: &str = "/.goat-permit";

fn path(node: NodeId, task: TaskId) -> PathBuf {
    dir_of(node, task).join("permit")
}

/// Creates the file, and returns its mount.
pub(super) fn issue(node: NodeId, task: TaskId) -> io::Result<Mount> {
    with_private_dir(&dir_of(node, task), || fs::write(path(node, task), ""))?;
    Ok(file_mount(&path(node, task), TARGET))
}

/// Deletes the file. Returns whether it existed.
pub(super) fn revoke(node: NodeId, task: TaskId) -> bool {
    check_private(&node_dir(node)).and_then(|()| fs::remove_file(path(node, task))).is_ok()
}
