//! The mount points of mounts inside volumes. Docker creates them, but not in a read-only volume, and leaves them there. If a later
//! revision mounts a file in place of a directory, or the reverse, its container could not start.

use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use goat_core::model::volume::local_mounts;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags};
use tracing::{debug, info};

use super::volume_access::is_inside;
use crate::runtime::docker::{DockerRuntime, mounted_paths, volumes};
use crate::runtime::{Error, VolumeData, is_project_directory};
use crate::task::{StartRequest, files};

/// The depth of a directory that can have been made for one mount point.
const MAX_DEPTH: usize = 8;
const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::CLOEXEC).union(OFlags::DIRECTORY);

/// A path in a volume at which a task has a mount.
struct MountPoint {
    volume: String,
    path: PathBuf,
    is_dir: bool,
    /// Whether the task mounts the volume read-only.
    is_read_only: bool,
}

/// A mount point that cannot be mended is left to the start, whose error names the path.
pub(crate) async fn prepare(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    for MountPoint { volume, path, is_dir, is_read_only } in mount_points(request) {
        let Some(dir) = runtime.find_volume(&volume).await?.and_then(|found| found.dir) else { continue };
        if is_read_only {
            // Only the volume of a project's directory stands for files that Compose would have had.
            if is_project_directory(&volume)
                && let Err(error) = create(&dir, &path, is_dir)
            {
                debug!(volume, ?path, %error, "no mount point was created");
            }
            continue;
        }
        let has_other_type = |part: &&Path| {
            dir.join(part).symlink_metadata().is_ok_and(|found| found.is_dir() != (is_dir || *part != path))
        };
        let Some(stale) = path.ancestors().filter(|part| part.file_name().is_some()).find(has_other_type) else {
            continue;
        };
        // Linux would take the mount away from a task that still runs.
        let users = volumes::containers_with(runtime, &volume, &["running", "paused"]).await?;
        let mounts = users.iter().filter_map(|user| user.mounts.as_deref());
        if mounts.flat_map(|mounts| mounted_paths::all(mounts, &volume, Some(&dir))).any(|used| used.starts_with(stale))
        {
            continue;
        }
        match open_parent(&dir, stale).and_then(|(parent, name)| remove_if_empty(&parent, name, MAX_DEPTH)) {
            Ok(()) => info!(volume, path = ?stale, "removed an empty mount point of another type"),
            Err(error) => debug!(volume, path = ?stale, %error, "a mount point of another type stays"),
        }
    }
    Ok(())
}

/// Leaves out the mounts of the node's paths: only a look at those, which may hang, would tell their type.
fn mount_points(request: &StartRequest) -> Vec<MountPoint> {
    let spec = &request.spec;
    let dir = files::dir_of(request.node_id, request.meta.task);
    let sent = spec.files.iter().enumerate().filter(|(_, file)| !request.is_seed(file));
    let sent = sent.map(|(at, file)| (&file.target, file.is_archive && dir.join(at.to_string()).is_dir()));
    let volumes = spec.mounts.iter().filter(|mount| !mount.source.starts_with('/')).map(|mount| (&mount.target, true));
    let volumes = volumes.chain(spec.container.tmpfs_options.keys().map(|target| (target, true)));
    let targets = || spec.mounts.iter().map(|mount| &mount.target).chain(spec.files.iter().map(|file| &file.target));
    let point = |(target, is_dir): (&String, bool)| {
        let around =
            Path::new(target).ancestors().skip(1).find(|parent| targets().any(|it| Path::new(it) == *parent))?;
        let outer = local_mounts(spec).find(|mount| Path::new(&mount.target) == around)?;
        let path = Path::new(&outer.subpath).join(Path::new(target).strip_prefix(around).ok()?);
        is_inside(&path).then(|| MountPoint {
            volume: request.source_of(outer),
            path,
            is_dir,
            is_read_only: outer.read_only,
        })
    };
    sent.chain(volumes).filter_map(point).collect()
}

/// Follows no link below `dir`: tasks can change the volume at any time.
fn open_parent<'a>(dir: &Path, path: &'a Path) -> io::Result<(OwnedFd, &'a OsStr)> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let mut opened = rustix::fs::open(dir, DIRECTORY, Mode::empty())?;
    for part in parent {
        opened = rustix::fs::openat(&opened, part, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())?;
    }
    Ok((opened, name))
}

/// Leaves a volume without files to its first writer, who may bring that path.
fn create(dir: &Path, path: &Path, is_dir: bool) -> io::Result<()> {
    if dir.read_dir()?.next().is_none() {
        return Err(io::Error::other("the volume is empty"));
    }
    let (parent, name) = open_parent(dir, path)?;
    if is_dir {
        return Ok(rustix::fs::mkdirat(&parent, name, Mode::from_raw_mode(0o755))?);
    }
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(&parent, name, flags, Mode::from_raw_mode(0o644)).map(drop)?)
}

/// Removes an empty file, or a directory with no more than one such entry.
fn remove_if_empty(parent: &OwnedFd, name: &OsStr, depth: usize) -> io::Result<()> {
    let found = rustix::fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let flags = match FileType::from_raw_mode(found.st_mode) {
        FileType::RegularFile if found.st_size == 0 => AtFlags::empty(),
        FileType::Directory if depth > 0 => {
            let opened = rustix::fs::openat(parent, name, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())?;
            // Two of the entries are `.` and `..`.
            let mut entries = Dir::read_from(&opened)?.take(4).collect::<Result<Vec<_>, _>>()?;
            entries.retain(|entry| !matches!(entry.file_name().to_bytes(), b"." | b".."));
            if let [only] = &entries[..] {
                remove_if_empty(&opened, OsStr::from_bytes(only.file_name().to_bytes()), depth - 1)?;
            }
            AtFlags::REMOVEDIR
        }
        _ => return Err(io::Error::other("it is no empty file or directory")),
    };
    Ok(rustix::fs::unlinkat(parent, name, flags)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_empty_and_not_behind_a_link_is_removed() {
        let volume = tempfile::tempdir().expect("a directory");
        let dir = volume.path();
        for path in ["a/empty", "a/behind", "full", "old/deep", "marks"] {
            std::fs::create_dir_all(dir.join(path)).expect("created");
        }
        for (path, content) in
            [("a/point", ""), ("full/rows", "rows"), ("old/deep/point", ""), ("marks/1", ""), ("marks/2", "")]
        {
            std::fs::write(dir.join(path), content).expect("written");
        }
        std::os::unix::fs::symlink("a", dir.join("link")).expect("linked");
        let remove = |path: &str| {
            open_parent(dir, Path::new(path))
                .and_then(|(parent, name)| remove_if_empty(&parent, name, MAX_DEPTH))
                .is_ok()
        };
        assert_eq!(["a/empty", "a/point", "old"].map(remove), [true; 3]);
        assert_eq!(["full", "full/rows", "marks", "link", "link/behind"].map(remove), [false; 5]);
        assert!(dir.join("marks/1").exists());
    }

    #[test]
    fn a_mount_point_replaces_nothing_and_is_not_the_first_file_of_a_volume() {
        let volume = tempfile::tempdir().expect("a directory");
        let dir = volume.path();
        assert!(create(dir, Path::new("up"), true).is_err());
        std::fs::write(dir.join("code"), "text").expect("written");
        let created = [("up", true), ("up/env", false), ("code", false)]
            .map(|(path, is_dir)| create(dir, Path::new(path), is_dir).is_ok());
        assert_eq!(created, [true, true, false]);
        assert_eq!(std::fs::read_to_string(dir.join("code")).expect("read"), "text");
    }
}
