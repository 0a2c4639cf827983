//! Searches a directory that a task is writing. Links are not followed.

use std::fs::DirEntry;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

/// Returns the path, below `root`, of an entry that is wanted.
pub(super) fn find(
    root: &Path,
    mut is_wanted: impl FnMut(&DirEntry) -> io::Result<bool>,
) -> io::Result<Option<PathBuf>> {
    let mut unread = vec![root.to_owned()];
    while let Some(dir) = unread.pop() {
        for entry in unless_deleted(dir.read_dir())?.into_iter().flatten() {
            let Some(entry) = unless_deleted(entry)? else { break };
            if unless_deleted(is_wanted(&entry))? == Some(true) {
                return Ok(entry.path().strip_prefix(root).ok().map(Path::to_owned));
            }
            if unless_deleted(entry.file_type())?.is_some_and(|kind| kind.is_dir()) {
                unread.push(entry.path());
            }
        }
    }
    Ok(None)
}

/// Returns the path, below `root`, of an entry that not even root can delete.
pub(super) fn find_undeletable(root: &Path) -> io::Result<Option<PathBuf>> {
    find(root, |entry| {
        let found = statx(CWD, entry.path(), AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty())?;
        Ok(found.stx_attributes.intersects(StatxAttributes::IMMUTABLE | StatxAttributes::APPEND))
    })
}

/// Whether a directory can be read, and is not empty.
pub(super) fn has_entries(dir: &Path) -> bool {
    dir.read_dir().is_ok_and(|mut entries| entries.next().is_some())
}

/// Adds up the lengths of all files as restic does: once for each name.
pub(super) fn total_length(root: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    find(root, |entry| {
        if entry.file_type()?.is_file() {
            bytes += entry.metadata()?.len();
        }
        Ok(false)
    })?;
    Ok(bytes)
}

/// The task may delete what is being read. Any other error must not pass for an absence of files.
fn unless_deleted<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

    use super::*;

    #[test]
    fn only_a_protected_file_is_undeletable() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = std::fs::File::create(dir.path().join("key")).expect("created");
        assert_eq!(find_undeletable(dir.path()).expect("searched"), None);
        // The flag needs root, and a file system that has it.
        if let Ok(flags) = ioctl_getflags(&file)
            && ioctl_setflags(&file, flags | IFlags::IMMUTABLE).is_ok()
        {
            let found = find_undeletable(dir.path());
            ioctl_setflags(&file, flags).expect("reset");
            assert_eq!(found.expect("searched"), Some(PathBuf::from("key")));
        }
    }
}
