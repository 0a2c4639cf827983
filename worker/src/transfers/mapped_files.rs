//! Notices writes through a memory map. Only the first write to a clean page changes the times of a file, so contents are compared.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{DirEntry, File};
use std::io::{self, Read};
use std::os::unix::fs::DirEntryExt;
use std::path::{Path, PathBuf};

use procfs::process::{MMPermissions, all_processes};
use rustix::fs::{Mode, OFlags};

use super::file_search;

/// The files below a directory that a visible process has mapped for writing.
pub(super) struct MappedFiles {
    root: PathBuf,
    checksums: BTreeMap<PathBuf, u32>,
}

impl MappedFiles {
    pub(super) fn read(root: PathBuf) -> io::Result<Self> {
        let inodes = mapped_inodes();
        let mut checksums = BTreeMap::new();
        file_search::find(&root, |entry| {
            if inodes.contains(&entry.ino()) && entry.file_type()?.is_file() && !is_lock_table(entry) {
                checksums.insert(entry.path(), checksum(&entry.path())?);
            }
            Ok(false)
        })?;
        Ok(Self { root, checksums })
    }

    /// Returns the path, below the directory, of a file that has other contents now.
    pub(super) fn find_changed(&self) -> io::Result<Option<PathBuf>> {
        if self.checksums.is_empty() {
            return Ok(None);
        }
        file_search::find(&self.root, |entry| match self.checksums.get(&entry.path()) {
            Some(before) => Ok(checksum(&entry.path())? != *before),
            None => Ok(false),
        })
    }
}

/// Devices are not compared: on btrfs, that of a map is not that of its file.
fn mapped_inodes() -> BTreeSet<u64> {
    let maps = all_processes().into_iter().flatten().flatten().filter_map(|process| process.maps().ok()).flatten();
    maps.filter(|map| map.perms.contains(MMPermissions::WRITE | MMPermissions::SHARED)).map(|map| map.inode).collect()
}

/// The readers of SQLite and LMDB write such a file, which the next start fills again.
fn is_lock_table(entry: &DirEntry) -> bool {
    let name = entry.file_name();
    ["-shm", "-lock", "lock.mdb"].iter().any(|end| name.as_encoded_bytes().ends_with(end.as_bytes()))
}

fn checksum(path: &Path) -> io::Result<u32> {
    // The task may have put a link or a pipe in its place.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let length = file.metadata()?.len();
    let mut reader = flate2::CrcReader::new(file.take(length));
    io::copy(&mut reader, &mut io::sink())?;
    Ok(reader.crc().sum())
}
