//! Access to the entries below a directory, without following links.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{self, FileType, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

/// An open directory. Its paths are relative, and the empty one is the directory itself.
#[derive(Debug)]
pub struct Tree {
    root: OwnedFd,
}

/// An entry by its open directory and its name.
pub(crate) struct Location<'a> {
    pub dir: OwnedFd,
    pub name: &'a OsStr,
}

/// Returns a path for functions that take no directory. Only its last part can be a link.
pub(crate) fn path_below(dir: &OwnedFd, name: &OsStr) -> PathBuf {
    Path::new("/proc/self/fd").join(dir.as_raw_fd().to_string()).join(name)
}

/// Adds the path to an error.
pub(crate) fn at<T>(path: &[u8], result: io::Result<T>) -> io::Result<T> {
    result.map_err(|error| {
        io::Error::new(error.kind(), format!("{:?}: {error}", Path::new("/").join(OsStr::from_bytes(path))))
    })
}

/// Whether an entry was deleted, or replaced by one of another type.
pub(crate) fn is_gone(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NXIO))
}

impl Tree {
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { root: fs::open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())? })
    }

    pub(crate) fn open_entry(&self, path: &[u8], flags: OFlags) -> io::Result<OwnedFd> {
        let path = if path.is_empty() { b"." } else { path };
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        Ok(fs::openat2(&self.root, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve)?)
    }

    /// Opens a regular file. The type is checked first, since opening a device or a pipe has effects.
    pub(crate) fn open_file(&self, path: &[u8], access: OFlags) -> io::Result<File> {
        let entry = self.open_entry(path, OFlags::PATH)?;
        if FileType::from_raw_mode(fs::fstat(&entry)?.st_mode) != FileType::RegularFile {
            return Err(Errno::NOENT.into());
        }
        Ok(fs::open(format!("/proc/self/fd/{}", entry.as_raw_fd()), access | OFlags::CLOEXEC, Mode::empty())?.into())
    }

    pub(crate) fn locate<'a>(&self, path: &'a [u8]) -> io::Result<Location<'a>> {
        let (dir, name) = match path.iter().rposition(|byte| *byte == b'/') {
            Some(slash) => (&path[..slash], &path[slash + 1..]),
            None => (&path[..0], path),
        };
        if matches!(name, b"" | b"." | b"..") && !path.is_empty() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "is not the path of an entry"));
        }
        let name = OsStr::from_bytes(if path.is_empty() { b"." } else { name });
        Ok(Location { dir: self.open_entry(dir, OFlags::DIRECTORY | OFlags::PATH)?, name })
    }

    /// Writes everything on the tree's file system to its disk.
    pub fn sync(&self) -> io::Result<()> {
        Ok(fs::syncfs(&self.root)?)
    }

    /// Returns the bytes that can still be written.
    pub fn free_bytes(&self) -> io::Result<u64> {
        let space = fs::fstatvfs(&self.root)?;
        Ok(space.f_bavail.saturating_mul(space.f_frsize))
    }

    pub fn disk_bytes(&self) -> io::Result<u64> {
        let space = fs::fstatvfs(&self.root)?;
        Ok(space.f_blocks.saturating_mul(space.f_frsize))
    }

    pub(crate) fn is_in_memory(&self) -> io::Result<bool> {
        const TMPFS_MAGIC: fs::FsWord = 0x0102_1994;
        Ok(fs::fstatfs(&self.root)?.f_type == TMPFS_MAGIC)
    }
}
