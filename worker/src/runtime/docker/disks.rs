//! Keeps a task from starting on the empty directory below a disk or a share that is not mounted, as after a reboot.
//!
//! `disks.json` in the data directory has the mount point on which each path was when a task last started with it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bollard::models::Volume;
use goat_core::model::volume::bound_directory;
use goat_core::model::{FailureReason, volume};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::volume_records::has_data;
use crate::persistence::durable;
use crate::runtime::fstab::Fstab;
use crate::runtime::{Error, mount_points};
use crate::task::StartRequest;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Record {
    /// Has no path of the root file system.
    mount_points: BTreeMap<PathBuf, PathBuf>,
}

#[derive(Debug)]
pub(super) struct Disks {
    file: PathBuf,
    record: Mutex<Record>,
}

impl Disks {
    pub fn open(file: PathBuf) -> Self {
        let record = durable::read(&file).unwrap_or_else(|error| {
            warn!(%error, "the disks of paths are not known until their tasks start again");
            None
        });
        Self { file, record: Mutex::new(record.unwrap_or_default()) }
    }

    /// Returns the mount point of a path's disk, if that is not mounted and the path has no file without it. Blocks.
    pub fn missing_disk(&self, path: &Path) -> Option<PathBuf> {
        let disk = self.record.lock().mount_points.get(path)?.clone();
        // A bind mount also succeeds on the empty directory below a disk.
        let missing = if mount_points::is_mount_point(&disk) { Fstab::read().missing_mount(&disk)? } else { disk };
        (!has_files(path)).then_some(missing)
    }

    /// A task also starts if this fails. Blocks.
    fn remember(&self, path: PathBuf) {
        let disk = mount_points::mount_point_of(&path);
        let mut record = self.record.lock();
        if record.mount_points.get(&path) == disk.as_ref() {
            return;
        }
        match disk {
            Some(disk) => record.mount_points.insert(path, disk),
            None => record.mount_points.remove(&path),
        };
        if let Err(error) = durable::write(&self.file, &*record) {
            warn!(%error, "the disk of a path could not be recorded");
        }
    }

    /// Refuses a task that would start without a disk, and otherwise records its disks. `existing` are its volumes on this node.
    pub async fn check(self: &Arc<Self>, request: &StartRequest, existing: &[Volume]) -> Result<(), Error> {
        let paths = guarded_paths(request, existing);
        if paths.is_empty() {
            return Ok(());
        }
        let disks = self.clone();
        let may_start_empty = request.spec.placement.allow_empty_volumes;
        let missing = tokio::task::spawn_blocking(move || {
            for path in paths {
                match disks.missing_disk(&path) {
                    Some(disk) if !may_start_empty => return Some((path, disk)),
                    // Other services still wait for that disk.
                    Some(_) => {}
                    None => disks.remember(path),
                }
            }
            None
        });
        let Some((path, disk)) = missing.await.map_err(|panic| Error::agent(panic.to_string()))? else { return Ok(()) };
        let problem = format!(
            "the path {path:?} was on the file system at {disk:?}, which is not mounted; mount it, or start without its data: {}",
            way_to_empty_start(request)
        );
        Err(Error::failed(FailureReason::VolumeMissing, problem))
    }
}

/// Returns how a user lets a task start with an empty path.
pub(super) fn way_to_empty_start(request: &StartRequest) -> String {
    // The option would untie the service from its other data, too.
    if volume::binding_mounts(&request.spec).chain(volume::path_mounts(&request.spec)).count() > 1 {
        "create any file in that path".into()
    } else {
        format!("`goatctl service update {} --allow-empty-volumes`", request.meta.service)
    }
}

/// Like [`has_data`], for a path of the node.
pub(super) fn has_path_data(path: &Path) -> Option<bool> {
    has_data(path).map(|has_entries| has_entries && has_files(path))
}

/// Empty directories do not count: Docker and set-up scripts create them below a disk that is not mounted.
fn has_files(path: &Path) -> bool {
    let Ok(entries) = std::fs::read_dir(path) else { return has_data(path) == Some(true) };
    let mut entries = entries.flatten().filter(|entry| entry.file_name() != "lost+found");
    entries.any(|entry| !entry.file_type().is_ok_and(|kind| kind.is_dir()) || has_files(&entry.path()))
}

/// Returns the paths that a task writes, and the directories to which its volumes are bound.
/// A reader of such a volume counts, too: Docker mounts it once for all containers, and fills an empty one from the image.
fn guarded_paths(request: &StartRequest, existing: &[Volume]) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for mount in &request.spec.mounts {
        let source = request.source_of(mount);
        // Docker ignores the options of a mount whose volume exists.
        if let Some(found) = existing.iter().find(|found| found.name == source) {
            paths.extend(bound_directory(|key| found.options.get(key)).map(PathBuf::from));
        } else if let Some(new) = mount.volume.as_ref().filter(|_| !source.starts_with('/')) {
            paths.extend(bound_directory(|key| new.options.get(key)).map(PathBuf::from));
        } else if source.starts_with('/') && volume::holds_data(mount) {
            paths.push(source.into());
        }
    }
    paths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_directories_are_no_data() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir_all(dir.path().join("db/base")).expect("created");
        assert!(!has_files(dir.path()) && !has_files(&dir.path().join("missing")));
        std::fs::write(dir.path().join("db/base/1"), "").expect("written");
        assert!(has_files(dir.path()));
    }
}
