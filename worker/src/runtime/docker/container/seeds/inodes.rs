//! Keeps the inodes of files. Docker can only replace a file, and a program that has it open would go on writing the earlier one.
//!
//! The agent works in the volume's directory itself. All functions block.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

use super::list::Access;
use crate::runtime::docker::container::volume_access::is_inside;

/// Returns a handle of a regular file. Follows no link below `dir`: tasks can change the volume at any time.
fn locate(dir: &Path, path: &Path) -> io::Result<(File, Metadata)> {
    if !is_inside(path) {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let mut opened = rustix::fs::open(dir, flags, Mode::empty())?;
    for part in path {
        opened = rustix::fs::openat(&opened, part, flags | OFlags::NOFOLLOW, Mode::empty())?;
    }
    let file = File::from(opened);
    let metadata = file.metadata()?;
    if metadata.is_file() { Ok((file, metadata)) } else { Err(io::ErrorKind::InvalidInput.into()) }
}

/// Changes the owner and the mode of a file, which Docker has reported as `from`.
pub(super) fn set_access(dir: &Path, path: &Path, from: Access, to: Access) -> io::Result<()> {
    let (file, metadata) = locate(dir, path)?;
    change_access(&handle_of(&file), &metadata, from, to)
}

/// Like [`set_access`], and then replaces the content.
pub(super) fn overwrite(dir: &Path, path: &Path, from: Access, to: Access, data: &[u8]) -> io::Result<()> {
    let (file, metadata) = locate(dir, path)?;
    change_access(&handle_of(&file), &metadata, from, to)?;
    fs::write(handle_of(&file), data)
}

fn handle_of(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

fn change_access(handle: &str, metadata: &Metadata, from: Access, to: Access) -> io::Result<()> {
    if from.owner != to.owner {
        // Only the daemon knows how it maps owners.
        if from.owner != (u64::from(metadata.uid()), u64::from(metadata.gid())) {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let id = |number: u64| u32::try_from(number).map_err(io::Error::other);
        std::os::unix::fs::chown(handle, Some(id(to.owner.0)?), Some(id(to.owner.1)?))?;
    }
    fs::set_permissions(handle, Permissions::from_mode(to.mode & 0o1777))
}

/// Returns those of the paths below `subpath` that a visible process has open for writing.
pub(super) fn being_written(dir: &Path, subpath: &Path, paths: &[PathBuf]) -> BTreeSet<PathBuf> {
    let names: BTreeSet<_> = paths.iter().filter_map(|path| path.file_name()).collect();
    let children = |parent: PathBuf| fs::read_dir(parent).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut inodes = BTreeSet::new();
    for link in children("/proc".into()).flat_map(|process| children(process.join("fd"))) {
        // The name comes first, since the file of another program may be on a mount that hangs.
        let is_named = fs::read_link(&link).is_ok_and(|to| to.file_name().is_some_and(|name| names.contains(name)));
        // The mode of the link says how the file was opened (proc_pid_fd(5)).
        if is_named
            && link.symlink_metadata().is_ok_and(|it| it.mode() & 0o200 != 0)
            && let Ok(file) = link.metadata()
        {
            inodes.insert((file.dev(), file.ino()));
        }
    }
    let is_open =
        |path: &&PathBuf| locate(dir, &subpath.join(path)).is_ok_and(|(_, it)| inodes.contains(&(it.dev(), it.ino())));
    paths.iter().filter(is_open).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_mode_reaches_the_open_file_and_follows_no_link() {
        let volume = tempfile::tempdir().expect("a directory");
        let dir = volume.path();
        let file = File::create(dir.join("rows")).expect("created");
        std::os::unix::fs::symlink("rows", dir.join("link")).expect("linked");
        std::os::unix::fs::symlink(".", dir.join("here")).expect("linked");
        let set =
            |path: &str, mode| set_access(dir, Path::new(path), Access::DEFAULT, Access { mode, ..Access::DEFAULT });
        set("rows", 0o4660).expect("changed");
        assert!(set("link", 0o600).is_err() && set("here/rows", 0o600).is_err());
        assert_eq!(file.metadata().expect("read").mode() & 0o7777, 0o660);
    }

    #[test]
    fn a_reader_is_no_writer() {
        let volume = tempfile::tempdir().expect("a directory");
        let dir = volume.path();
        let _writer = File::create(dir.join("rows")).expect("created");
        let _reader =
            rustix::fs::open(dir.join("code"), OFlags::CREATE | OFlags::CLOEXEC, Mode::RUSR).expect("created");
        let paths = ["rows", "code", "missing"].map(PathBuf::from);
        assert_eq!(being_written(dir, Path::new(""), &paths), BTreeSet::from([PathBuf::from("rows")]));
    }
}
