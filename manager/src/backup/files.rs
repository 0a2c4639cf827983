//! Lists, creates and deletes this manager's files in the backup directory.

use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use goat_core::archive::{self, Reader, SnapshotHeader};

use super::name::BackupName;
use crate::raft::Group;

const PARTIAL: &str = ".partial";

/// The backups of one manager. All other files in the directory are ignored.
#[derive(Debug)]
pub(super) struct BackupSet {
    cluster: String,
    pub(super) manager: String,
}

impl BackupSet {
    pub(super) fn of(group: &Group) -> Self {
        Self { cluster: group.cluster_id().to_string(), manager: group.name() }
    }

    /// This manager's files, oldest first. A file with a date in the future was written while the clock was wrong. It
    /// counts as older than all others; otherwise no newer file would be written or kept until that date.
    pub(super) fn names(&self, dir: &Path, now_ms: u64) -> Result<Vec<BackupName>, Error> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir).map_err(Error::io("list", dir))? {
            let name = entry.map_err(Error::io("list", dir))?.file_name();
            names.extend(name.to_str().and_then(BackupName::parse).filter(|name| self.is_ours(name)));
        }
        names.sort_unstable_by_key(|name| (name.at_ms() <= now_ms, name.to_string()));
        Ok(names)
    }

    fn is_ours(&self, name: &BackupName) -> bool {
        name.cluster == self.cluster && name.manager == self.manager
    }

    /// Deletes the oldest files beyond `keep`. Checks each file's header first: a file that only has such a name stays.
    pub(super) fn remove_surplus(&self, dir: &Path, keep: usize, now_ms: u64) -> Result<(), Error> {
        let names = self.names(dir, now_ms)?;
        for name in &names[..names.len().saturating_sub(keep)] {
            let path = dir.join(name.to_string());
            if self.head(&path).is_some() {
                fs::remove_file(&path).map_err(Error::io("remove", &path))?;
            }
        }
        Ok(())
    }

    /// The file's header; `None` if the file is not one of this manager's backups.
    pub(super) fn head(&self, path: &Path) -> Option<SnapshotHeader> {
        let reader = Reader::begin(BufReader::new(File::open(path).ok()?)).ok()?;
        let head = reader.header();
        (head.cluster_id == self.cluster && head.created_by == self.manager).then(|| head.clone())
    }

    pub(super) fn temp_file(&self) -> String {
        format!(".goat-{}-{}{PARTIAL}", self.cluster, self.manager)
    }

    /// Removes the temporary file that a crash has left.
    pub(super) fn remove_temp_file(&self, dir: &Path) -> Result<(), Error> {
        let path = dir.join(self.temp_file());
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::io("remove", &path)(error)),
            _ => Ok(()),
        }
    }
}

/// Why the state could not be saved.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("cannot {action} {path}: {source}", path = path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error("the state cannot be read: {0}")]
    State(#[from] goat_raft_store::Error),
    #[error("{path} is not identical to what was written: {source}", path = path.display())]
    Check { path: PathBuf, source: archive::Error },
    #[error("the backup task ended early")]
    Ended,
}

impl Error {
    pub(super) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action, path: path.to_path_buf(), source }
    }
}

#[cfg(test)]
mod tests {
    use goat_core::archive::Writer;

    use super::*;

    const DAY_MS: u64 = 24 * 3_600_000;
    const NOW_MS: u64 = 1_795_553_100_000;

    /// Writes a complete file with that creation time.
    fn put(backup_set: &BackupSet, dir: &Path, made_at_ms: u64, index: u64) -> BackupName {
        let (cluster_id, made_by) = (backup_set.cluster.clone(), backup_set.manager.clone());
        let head = SnapshotHeader {
            cluster_id,
            created_by: made_by,
            created_at_ms: made_at_ms,
            index,
            ..SnapshotHeader::default()
        };
        let mut writer = Writer::begin(&head);
        writer.end();
        let name = BackupName::new(&head, &backup_set.manager);
        fs::write(dir.join(name.to_string()), &writer.buffer).expect("the directory is writable");
        name
    }

    #[test]
    fn files_dated_in_the_future_count_as_oldest_and_are_removed_first() {
        let dir = tempfile::tempdir().expect("the directory is writable");
        let backup_set = BackupSet { cluster: "ytrjj2w1ne7q".into(), manager: "m1".into() };
        let first = put(&backup_set, dir.path(), NOW_MS - DAY_MS, 3);
        // The clock was wrong for a while, and then corrected.
        let wrong: Vec<_> = (1..=3).map(|day| put(&backup_set, dir.path(), NOW_MS + day * DAY_MS, 3 + day)).collect();
        let last = put(&backup_set, dir.path(), NOW_MS, 9);
        let mut all = wrong.clone();
        all.extend([first.clone(), last.clone()]);
        assert_eq!(backup_set.names(dir.path(), NOW_MS).expect("the directory is readable"), all);
        for (keep, kept) in [(3, vec![wrong[2].clone(), first, last.clone()]), (1, vec![last])] {
            backup_set.remove_surplus(dir.path(), keep, NOW_MS).expect("the files can be removed");
            assert_eq!(backup_set.names(dir.path(), NOW_MS).expect("the directory is readable"), kept);
        }
    }
}
