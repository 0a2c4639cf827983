//! Adds the mount points that running tasks need to the new files of a restore or an import. Docker cannot create one in a read-only
//! volume. Replaces no file, and refuses those that are in the way. Also finds those that a present volume has lost.

mod mount_point;

use std::fs::{self, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use goat_proto::v1::LeftCopy;

use self::mount_point::MountPoint;
use super::file_search::has_entries;
use super::job::{Error, Job, Machine, blocking};
use super::left_copy;
use crate::runtime::{ContainerMount, MountSource, VolumeUser, is_project_directory};

pub(super) async fn add_mount_points(job: &Job<'_>, name: &str, dir: &Path, left: &LeftCopy) -> Result<(), Error> {
    // With any entry, Docker would not fill the volume from an image, and a database may refuse to start in it.
    if !has_entries(dir) {
        return Ok(());
    }
    let volumes = job.machine.volumes();
    // The mounts of each container, and the files that it has now. Those of another node are out of sight.
    let mut containers = Vec::new();
    if let Some(present) = volumes.find_volume(name).await?.and_then(|volume| volume.dir) {
        for user in volumes.users_of(name).await? {
            containers.push((volumes.mounts_of(&user.container_id, name, &present).await?, Some(present.clone())));
        }
    }
    containers.extend(left.tasks.iter().map(|task| (left_copy::mounts_of(task), None)));
    for (mounts, present) in containers {
        let (volume, dir) = (name.to_owned(), dir.to_owned());
        // Other mounts may be on a server that hangs.
        let added = tokio::task::spawn_blocking(move || add_all(&volume, &mounts, present.as_deref(), &dir));
        for path in added.await.map_err(io::Error::other)?? {
            job.warn(&format!(
                "the new files of {name} get an empty {}, since a task has a mount or its working directory there",
                path.display()
            ));
        }
    }
    Ok(())
}

/// Fails if a task could not start again, since another one has deleted a mount point in a volume that it only reads.
pub(super) async fn check_are_present(machine: &Machine, name: &str, users: &[VolumeUser]) -> Result<(), Error> {
    // The start of a task adds them there.
    if is_project_directory(name) {
        return Ok(());
    }
    let Some(dir) = machine.files_of(name).await? else { return Ok(()) };
    // Docker 20.10 can deadlock over the inspection of a paused container.
    for user in users.iter().filter(|user| user.task.is_some() && !user.is_paused) {
        let mounts = machine.volumes().mounts_of(&user.container_id, name, &dir).await?;
        let dir = dir.clone();
        if let Some((path, target)) = blocking(move || Ok(find_missing(&mounts, &dir))).await? {
            return Err(Error::permanent(format!(
                "{name} lacks {path:?}, where {} has a mount or its working directory at {target:?}; Docker cannot create that in a \
                 read-only volume, so the task could not start again; let a writer of {name} create it, or remove that mount",
                user.name
            )));
        }
    }
    Ok(())
}

/// Returns a missing mount point in the read-only parts of `dir`, and the target of its mount. Blocks.
fn find_missing(mounts: &[ContainerMount], dir: &Path) -> Option<(PathBuf, PathBuf)> {
    // Other mounts may be on a server that hangs.
    mounts.iter().find(|it| it.is_read_only && matches!(it.source, MountSource::Own(_)))?;
    mounts.iter().find_map(|mount| {
        let point = MountPoint::of(mount, mounts, dir).ok()?.filter(|it| it.root == dir && it.is_read_only)?;
        metadata(&dir.join(&point.path)).ok()?.is_none().then(|| (point.path, mount.target.clone()))
    })
}

/// Returns the mount points that were added to `dir`. Blocks.
fn add_all(name: &str, mounts: &[ContainerMount], present: Option<&Path>, dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let refusal = |problem: String, mount: &ContainerMount, remedy: &str| {
        let target = mount.target.display();
        let what = if mount.source == MountSource::WorkingDirectory { "working directory" } else { "mount" };
        Error::permanent(format!(
            "{problem}, so no task could start with its {what} at {target}; remove that {what} first, or {remedy}"
        ))
    };
    let mut added = Vec::new();
    for mount in mounts {
        let Ok(new) = MountPoint::of(mount, mounts, dir) else {
            let problem = format!("a link in the new files of {name} leads in a circle, or into /proc");
            return Err(refusal(problem, mount, "correct the link"));
        };
        let Some(new) = new else { continue };
        let old = present.and_then(|present| MountPoint::of(mount, mounts, present).ok()?);
        if old.as_ref() == Some(&new) {
            continue;
        }
        let original = old.map(|old| old.root.join(old.path)).filter(|path| path.symlink_metadata().is_ok());
        let is_dir = match (&original, &mount.source) {
            (Some(path), _) | (None, MountSource::OnNode(path)) => !path.is_file(),
            (None, MountSource::Own(part)) => !present.is_some_and(|present| present.join(part).is_file()),
            (None, MountSource::OnOtherNode { is_file }) => !is_file,
            (None, MountSource::Memory | MountSource::WorkingDirectory) => true,
        };
        let in_the_way = obstacle(&new.root, &new.path, is_dir)?;
        if new.root != dir {
            if in_the_way.is_some() || (new.is_read_only && metadata(&new.root.join(&new.path))?.is_none()) {
                let problem = format!(
                    "a link in the new files of {name} leads to {}, which another mount lacks",
                    new.path.display()
                );
                return Err(refusal(problem, mount, "correct the link"));
            }
        } else if let Some((part, kind)) = in_the_way {
            let problem = format!("{} is a {kind} in the new files of {name}", part.display());
            return Err(refusal(problem, mount, &format!("move the {kind} away")));
        } else if new.is_read_only && add_mount_point(original.as_deref(), dir, &new.path, is_dir)? {
            added.push(new.path);
        }
    }
    Ok(added)
}

/// Returns the part of a mount point that has the wrong type, and that type.
fn obstacle(dir: &Path, mount_point: &Path, is_dir: bool) -> io::Result<Option<(PathBuf, &'static str)>> {
    let mut path = PathBuf::new();
    for part in mount_point {
        path.push(part);
        let Some(found) = metadata(&dir.join(&path))? else { break };
        if found.is_dir() != (is_dir || path != mount_point) {
            return Ok(Some((path, if found.is_dir() { "directory" } else { "file" })));
        }
    }
    Ok(None)
}

/// Creates the missing parts of a mount point, with the owners and modes of `original` and of its parents.
///
/// Returns whether the mount point was created.
fn add_mount_point(original: Option<&Path>, dir: &Path, mount_point: &Path, is_dir: bool) -> io::Result<bool> {
    let mut models = original.into_iter().flat_map(Path::ancestors);
    let mut missing = Vec::new();
    for path in mount_point.ancestors() {
        if metadata(&dir.join(path))?.is_some() {
            break;
        }
        missing.push((path, models.next().unwrap_or(dir).metadata()?));
    }
    for (path, model) in missing.iter().rev() {
        let new = dir.join(path);
        if is_dir || *path != mount_point {
            fs::create_dir(&new)?;
        } else {
            fs::write(&new, "")?;
        }
        std::os::unix::fs::chown(&new, Some(model.uid()), Some(model.gid()))?;
        fs::set_permissions(&new, Permissions::from_mode(model.mode() & 0o1777))?;
    }
    Ok(!missing.is_empty())
}

/// `None` if the path does not exist.
fn metadata(path: &Path) -> io::Result<Option<Metadata>> {
    match path.symlink_metadata() {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        found => found.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_mount_points_are_added_empty() {
        let root = tempfile::tempdir().expect("a directory");
        for path in ["old/a/cache", "new"] {
            fs::create_dir_all(root.path().join(path)).expect("created");
        }
        for path in ["old/a/file", "old/kept", "new/kept"] {
            fs::write(root.path().join(path), path).expect("written");
        }
        let [old, new] = ["old", "new"].map(|name| root.path().join(name));
        let add = |path: &str| {
            add_mount_point(Some(&old.join(path)), &new, Path::new(path), old.join(path).is_dir()).expect(path)
        };
        assert_eq!(["a/cache", "a/file", "a/cache", "kept"].map(add), [true, true, false, false]);
        assert!(new.join("a/cache").is_dir());
        assert_eq!(["a/file", "kept"].map(|path| fs::read_to_string(new.join(path)).expect(path)), ["", "new/kept"]);
    }
}
