//! Copies a data directory before an operation that cannot be undone.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use goat_system::atomic_file;
use nix::sys::statvfs::statvfs;
use nix::unistd::{AccessFlags, access};

use super::size;

/// Free space that must remain on the disk.
const SPARE_BYTES: u64 = 64 << 20;
/// A part of the name of each copy.
const COPY_MARK: &str = ".before-recovery-";

/// The result of copying the directory.
#[derive(Debug)]
pub enum CopyResult {
    Copied(PathBuf),
    /// An earlier attempt has already made the copy.
    AlreadyExists(PathBuf),
    NoSpace {
        needed: u64,
        free: u64,
    },
}

impl std::fmt::Display for CopyResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Copied(path) => write!(f, "copied the directory to {} before the change", path.display()),
            Self::AlreadyExists(path) => {
                write!(f, "a copy from before the change already exists in {}", path.display())
            }
            Self::NoSpace { needed, free } => {
                write!(f, "no copy was made: it needs {}, and {} are free", size(*needed), size(*free))
            }
        }
    }
}

/// Copies `dir` durably to a sibling directory whose name contains the last log index. The caller ensures that no
/// manager runs on `dir`. A partial copy never has the final name. If this user cannot write next to `dir`, as on an
/// installed machine, the copy is made inside it.
///
/// # Errors
/// If the directory cannot be read or the copy cannot be written. Insufficient space is not an error.
pub fn copy_data_dir(dir: &Path, last: u64) -> anyhow::Result<CopyResult> {
    let dir = dir.canonicalize().with_context(|| format!("cannot find {}", dir.display()))?;
    let writable_parent = dir.parent().filter(|parent| access(*parent, AccessFlags::W_OK).is_ok());
    copy_into(&dir, writable_parent.unwrap_or(&dir), last)
}

fn copy_into(dir: &Path, parent: &Path, last: u64) -> anyhow::Result<CopyResult> {
    let name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let copy = parent.join(format!("{name}{COPY_MARK}{last}"));
    if copy.exists() {
        return Ok(CopyResult::AlreadyExists(copy));
    }
    let needed = tree_bytes(dir)?;
    let disk = statvfs(parent).with_context(|| format!("cannot determine the free space of {}", parent.display()))?;
    let free = disk.blocks_available() * disk.fragment_size();
    if free < needed + SPARE_BYTES {
        return Ok(CopyResult::NoSpace { needed, free });
    }
    let partial = parent.join(format!("{name}{COPY_MARK}partial"));
    if partial.exists() {
        fs::remove_dir_all(&partial).with_context(|| format!("cannot remove {}", partial.display()))?;
    }
    copy_tree(dir, &partial)?;
    fs::rename(&partial, &copy).with_context(|| format!("cannot rename {}", partial.display()))?;
    atomic_file::sync_dir(parent).context("cannot sync the copy")?;
    Ok(CopyResult::Copied(copy))
}

fn entries_without_copies(dir: &Path) -> anyhow::Result<Vec<fs::DirEntry>> {
    let listed = fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))?;
    let mut entries = listed.collect::<Result<Vec<_>, _>>()?;
    entries.retain(|entry| !entry.file_name().to_string_lossy().contains(COPY_MARK));
    Ok(entries)
}

fn tree_bytes(dir: &Path) -> anyhow::Result<u64> {
    let mut bytes = 0;
    for entry in entries_without_copies(dir)? {
        let metadata = entry.metadata()?;
        bytes += if metadata.is_dir() { tree_bytes(&entry.path())? } else { metadata.len() };
    }
    Ok(bytes)
}

fn copy_tree(from: &Path, to: &Path) -> anyhow::Result<()> {
    fs::create_dir(to).with_context(|| format!("cannot make {}", to.display()))?;
    // The copy keeps the permissions, since the directory contains the authority's key.
    fs::set_permissions(to, fs::metadata(from)?.permissions())?;
    for entry in entries_without_copies(from)? {
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            copy_tree(&source, &target)?;
        } else {
            fs::copy(&source, &target).with_context(|| format!("cannot copy {}", source.display()))?;
            File::open(&target)?.sync_all().with_context(|| format!("cannot sync {}", target.display()))?;
        }
    }
    atomic_file::sync_dir(to).with_context(|| format!("cannot sync {}", to.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_inside_the_directory_contains_no_copy() {
        let dir = tempfile::tempdir().expect("the directory is writable");
        fs::write(dir.path().join("log"), "log").expect("the directory is writable");
        for last in [7, 8] {
            let Ok(CopyResult::Copied(copy)) = copy_into(dir.path(), dir.path(), last) else { panic!("there is room") };
            assert_eq!(fs::read(copy.join("log")).expect("the file was copied"), b"log");
            assert_eq!(fs::read_dir(copy).expect("the path exists").count(), 1);
        }
    }

    #[test]
    fn a_data_directory_is_copied_completely_and_only_once() {
        let parent = tempfile::tempdir().expect("the directory is writable");
        let dir = parent.path().join("m1");
        fs::create_dir_all(dir.join("db")).expect("the directory is writable");
        fs::write(dir.join("db/1.log"), "log").expect("the directory is writable");
        // The remains of an interrupted attempt.
        fs::create_dir(parent.path().join("m1.before-recovery-partial")).expect("the directory is writable");
        let Ok(CopyResult::Copied(copy)) = copy_data_dir(&dir, 7) else { panic!("there is room") };
        assert_eq!(copy, parent.path().canonicalize().expect("the path exists").join("m1.before-recovery-7"));
        assert_eq!(fs::read(copy.join("db/1.log")).expect("the file was copied"), b"log");
        assert!(matches!(copy_data_dir(&dir, 7), Ok(CopyResult::AlreadyExists(there)) if there == copy));
        assert_eq!(fs::read_dir(parent.path()).expect("the path exists").count(), 2);
    }
}
