//! Docker creates the mount point of a mount inside a volume, and leaves it there. If a later revision mounts a file in place of a
//! directory, or the reverse, its container cannot start. This removes such a mount point if it is empty.

use std::io;
use std::path::{Path, PathBuf};

use goat_core::model::volume::local_mounts;
use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use tracing::{debug, info};

use super::volume_access::is_inside;
use crate::runtime::docker::{DockerRuntime, mounted_paths, volumes};
use crate::runtime::{Error, VolumeData};
use crate::task::{StartRequest, files};

/// A path in a volume at which a task has a mount.
struct MountPoint {
    volume: String,
    path: PathBuf,
    is_dir: bool,
}

pub(crate) async fn remove(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    for MountPoint { volume, path, is_dir } in mount_points(request) {
        let Some(dir) = runtime.find_volume(&volume).await?.and_then(|found| found.dir) else { continue };
        if !dir.join(&path).symlink_metadata().is_ok_and(|found| found.is_dir() != is_dir) {
            continue;
        }
        // Linux would take the mount away from a task that still runs.
        let users = volumes::containers_with(runtime, &volume, &["running", "paused"]).await?;
        let mut mounts = users.iter().filter_map(|user| user.mounts.as_deref());
        if mounts.any(|mounts| mounted_paths::all(mounts, &volume, Some(&dir)).contains(&path)) {
            continue;
        }
        match remove_if_empty(&dir, &path) {
            Ok(()) => info!(volume, ?path, "removed an empty mount point of another type"),
            Err(error) => debug!(volume, ?path, %error, "a mount point of another type stays"),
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
    let targets = || spec.mounts.iter().map(|mount| &mount.target).chain(spec.files.iter().map(|file| &file.target));
    let point = |(target, is_dir): (&String, bool)| {
        let around =
            Path::new(target).ancestors().skip(1).find(|parent| targets().any(|it| Path::new(it) == *parent))?;
        let outer = local_mounts(spec).find(|mount| Path::new(&mount.target) == around && !mount.read_only)?;
        let path = Path::new(&outer.subpath).join(Path::new(target).strip_prefix(around).ok()?);
        is_inside(&path).then(|| MountPoint { volume: request.source_of(outer), path, is_dir })
    };
    sent.chain(volumes).filter_map(point).collect()
}

/// Follows no link below `dir`: tasks can change the volume at any time.
fn remove_if_empty(dir: &Path, path: &Path) -> io::Result<()> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(io::ErrorKind::InvalidInput)?;
    let flags = OFlags::PATH | OFlags::CLOEXEC | OFlags::DIRECTORY;
    let mut opened = rustix::fs::open(dir, flags, Mode::empty())?;
    for part in parent {
        opened = rustix::fs::openat(&opened, part, flags | OFlags::NOFOLLOW, Mode::empty())?;
    }
    let found = rustix::fs::statat(&opened, name, AtFlags::SYMLINK_NOFOLLOW)?;
    let flags = match FileType::from_raw_mode(found.st_mode) {
        FileType::Directory => AtFlags::REMOVEDIR,
        FileType::RegularFile if found.st_size == 0 => AtFlags::empty(),
        _ => return Err(io::Error::other("it is no empty file or directory")),
    };
    Ok(rustix::fs::unlinkat(&opened, name, flags)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_empty_and_not_behind_a_link_is_removed() {
        let volume = tempfile::tempdir().expect("a directory");
        let dir = volume.path();
        for path in ["a/empty", "a/behind", "full"] {
            std::fs::create_dir_all(dir.join(path)).expect("created");
        }
        for (path, content) in [("a/point", ""), ("full/rows", "rows")] {
            std::fs::write(dir.join(path), content).expect("written");
        }
        std::os::unix::fs::symlink("a", dir.join("link")).expect("linked");
        let paths = ["a/empty", "a/point", "full", "full/rows", "link", "link/behind"];
        let removed = paths.map(|path| remove_if_empty(dir, Path::new(path)).is_ok());
        assert_eq!(removed, [true, true, false, false, false, false]);
    }
}
