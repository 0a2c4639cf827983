//! Adds the mount points that running tasks need to the new files of a restore or an import. Docker cannot create one in a read-only
//! volume. Replaces no file, and refuses those that are in the way.

use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::file_search::has_entries;
use super::job::{Error, Job};
use crate::runtime::InnerMount;

/// As in Linux, see path_resolution(7).
const MAX_LINKS: usize = 40;

pub(super) async fn add_mount_points(job: &Job<'_>, name: &str, dir: &Path) -> Result<(), Error> {
    // With any entry, Docker would not fill the volume from an image, and a database may refuse to start in it.
    if !has_entries(dir) {
        return Ok(());
    }
    let volumes = job.machine.volumes();
    let Some(present) = volumes.find_volume(name).await?.and_then(|volume| volume.dir) else { return Ok(()) };
    for mount in volumes.users_of(name).await?.iter().flat_map(|user| &user.inner_mounts) {
        let (Some(old), Some(new)) = (mount_point(&present, mount)?, mount_point(dir, mount)?) else { continue };
        let Some(original) = metadata(&present.join(&old))? else { continue };
        if let Some((part, kind)) = obstacle(dir, &new, original.is_dir())? {
            return Err(Error::permanent(format!(
                "{} is a {kind} in the new files of {name}, so no task could start with its mount at {}; remove that mount first, \
                 or move the {kind} away",
                part.display(),
                mount.outer_source.join(&mount.path).display()
            )));
        }
        if mount.is_read_only && add_mount_point(&present.join(&old), dir, &new)? {
            job.warn(&format!(
                "the new files of {name} get an empty {}, since a task has a mount there",
                new.display()
            ));
        }
    }
    Ok(())
}

/// Returns the path without links at which Docker would mount, if the volume had the files of `root`. It need not exist.
///
/// `None` if a link leads out of the outer mount, or in a circle. No link is followed on the node itself.
fn mount_point(root: &Path, mount: &InnerMount) -> io::Result<Option<PathBuf>> {
    let in_volume = |seen: &Path| Some(mount.outer_source.join(seen.strip_prefix(&mount.outer_target).ok()?));
    for part in mount.outer_source.ancestors() {
        if !part.as_os_str().is_empty() && metadata(&root.join(part))?.is_some_and(|it| it.is_symlink()) {
            return Ok(None);
        }
    }
    // The path as the container sees it.
    let mut seen = mount.outer_target.clone();
    let mut rest: Vec<OsString> = mount.path.iter().rev().map(OsStr::to_owned).collect();
    let mut links = 0;
    while let Some(part) = rest.pop() {
        if part == ".." {
            seen.pop();
            continue;
        }
        seen.push(part);
        let Some(path) = in_volume(&seen).map(|path| root.join(path)) else { continue };
        if metadata(&path)?.is_some_and(|it| it.is_symlink()) {
            links += 1;
            if links > MAX_LINKS {
                return Ok(None);
            }
            seen.pop();
            rest.extend(fs::read_link(path)?.iter().rev().map(OsStr::to_owned));
        }
    }
    Ok(in_volume(&seen))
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

/// Creates the missing parts of a mount point with the type, owner and mode of `original` and of its parents.
///
/// Returns whether the mount point was created.
fn add_mount_point(original: &Path, dir: &Path, mount_point: &Path) -> io::Result<bool> {
    let mut missing = Vec::new();
    for (path, model) in mount_point.ancestors().zip(original.ancestors()) {
        if metadata(&dir.join(path))?.is_some() {
            break;
        }
        missing.push((dir.join(path), model.symlink_metadata()?));
    }
    for (new, model) in missing.iter().rev() {
        if model.is_dir() {
            fs::create_dir(new)?;
        } else {
            fs::write(new, "")?;
        }
        std::os::unix::fs::chown(new, Some(model.uid()), Some(model.gid()))?;
        fs::set_permissions(new, Permissions::from_mode(model.mode() & 0o1777))?;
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
        let add = |path: &str| add_mount_point(&old.join(path), &new, Path::new(path)).expect(path);
        assert_eq!(["a/cache", "a/file", "a/cache", "kept"].map(add), [true, true, false, false]);
        assert!(new.join("a/cache").is_dir());
        assert_eq!(["a/file", "kept"].map(|path| fs::read_to_string(new.join(path)).expect(path)), ["", "new/kept"]);
    }

    #[test]
    fn links_are_followed_as_the_container_sees_them_and_never_out_of_its_mount() {
        let root = tempfile::tempdir().expect("a directory");
        fs::create_dir(root.path().join("part")).expect("created");
        let behind = |(at, target): (usize, &str)| {
            std::os::unix::fs::symlink(target, root.path().join(format!("part/{at}"))).expect("linked");
            let path = format!("{at}/inner").into();
            let mount =
                InnerMount { outer_source: "part".into(), outer_target: "/app".into(), path, is_read_only: true };
            mount_point(root.path(), &mount).expect(target)
        };
        let targets = ["a/b", "/app/a", "../app/./a", "0", "..", "/etc", "6"];
        let expected = ["a/b", "a", "a", "a/b"].map(|path| Some(Path::new("part").join(path).join("inner")));
        assert_eq!(
            Vec::from_iter(targets.into_iter().enumerate().map(behind)),
            [&expected[..], &[None, None, None]].concat()
        );
    }
}
