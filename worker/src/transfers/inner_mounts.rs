//! Adds the mount points that running tasks need to the new files of a restore or an import. Docker cannot create one in a read-only
//! volume. Replaces no file, and refuses those that are in the way.

use std::fs::{self, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::file_search::has_entries;
use super::job::{Error, Job};

pub(super) async fn add_mount_points(job: &Job<'_>, name: &str, dir: &Path) -> Result<(), Error> {
    // With any entry, Docker would not fill the volume from an image, and a database may refuse to start in it.
    if !has_entries(dir) {
        return Ok(());
    }
    let volumes = job.machine.volumes();
    let Some(present) = volumes.find_volume(name).await?.and_then(|volume| volume.dir) else { return Ok(()) };
    for (path, is_read_only) in volumes.users_of(name).await?.iter().flat_map(|user| &user.inner_mounts) {
        if let Some((part, kind)) = obstacle(&present, dir, path)? {
            return Err(Error::permanent(format!(
                "{} is a {kind} in the new files of {name}, so no task could start with its mount at {}; remove that mount first, \
                 or move the {kind} away",
                part.display(),
                path.display()
            )));
        }
        if *is_read_only && add_mount_point(&present, dir, path)? {
            job.warn(&format!(
                "the new files of {name} get an empty {}, since a task has a mount there",
                path.display()
            ));
        }
    }
    Ok(())
}

/// Returns the part of a path that is a file where `present` has a directory, or the reverse, and which of the two. Docker follows links.
fn obstacle(present: &Path, dir: &Path, mount_point: &Path) -> io::Result<Option<(PathBuf, &'static str)>> {
    let mut path = PathBuf::new();
    for part in mount_point {
        path.push(part);
        let is_dir = |root: &Path| {
            metadata(&root.join(&path)).map(|found| found.filter(|it| !it.is_symlink()).map(|it| it.is_dir()))
        };
        match (is_dir(present)?, is_dir(dir)?) {
            (Some(true), Some(true)) => {}
            (Some(true), Some(false)) => return Ok(Some((path, "file"))),
            (Some(false), Some(true)) => return Ok(Some((path, "directory"))),
            _ => break,
        }
    }
    Ok(None)
}

/// Creates the missing parts of a path with the type, owner and mode that they have in `present`. Follows no link.
///
/// Returns whether the mount point was created.
fn add_mount_point(present: &Path, dir: &Path, mount_point: &Path) -> io::Result<bool> {
    let mut path = PathBuf::new();
    let mut is_created = false;
    for part in mount_point {
        path.push(part);
        let Some(original) = metadata(&present.join(&path))?.filter(|found| !found.is_symlink()) else {
            return Ok(false);
        };
        let new = dir.join(&path);
        match metadata(&new)? {
            Some(found) if found.is_dir() => continue,
            Some(_) => return Ok(false),
            None if original.is_dir() => fs::create_dir(&new)?,
            None => fs::write(&new, "")?,
        }
        std::os::unix::fs::chown(&new, Some(original.uid()), Some(original.gid()))?;
        fs::set_permissions(&new, Permissions::from_mode(original.mode() & 0o1777))?;
        is_created = true;
    }
    Ok(is_created)
}

/// `None` if the path does not exist.
fn metadata(path: &Path) -> io::Result<Option<Metadata>> {
    match path.symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        found => found.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_mount_points_are_added_empty_and_not_behind_a_link() {
        let root = tempfile::tempdir().expect("a directory");
        for path in ["old/a/cache", "old/link/inner", "new"] {
            fs::create_dir_all(root.path().join(path)).expect("created");
        }
        for path in ["old/a/file", "old/kept", "new/kept"] {
            fs::write(root.path().join(path), path).expect("written");
        }
        let [old, new] = ["old", "new"].map(|name| root.path().join(name));
        std::os::unix::fs::symlink("..", new.join("link")).expect("linked");
        let add = |path: &str| add_mount_point(&old, &new, Path::new(path)).expect(path);
        assert_eq!(["a/cache", "a/file", "a/cache", "kept", "link/inner"].map(add), [true, true, false, false, false]);
        assert!(new.join("a/cache").is_dir() && !root.path().join("inner").exists());
        assert_eq!(["a/file", "kept"].map(|path| fs::read_to_string(new.join(path)).expect(path)), ["", "new/kept"]);
    }
}
