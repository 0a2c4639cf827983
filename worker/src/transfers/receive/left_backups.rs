//! Warns of the backups that a move leaves behind. Only the target can tell a directory of the source from one on a file server.

use std::path::Path;
use std::time::Duration;

use goat_proto::v1::DirectoryBackup;
use tokio::time::timeout;

use crate::transfers::job::{Job, blocking};

/// A file server that does not answer must not hold up the move.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn warn(job: &Job<'_>, backups: &[DirectoryBackup]) {
    let backups = backups.to_vec();
    let read = blocking(move || Ok(backups.iter().filter_map(warning).collect::<Vec<_>>()));
    match timeout(READ_TIMEOUT, read).await {
        Ok(Ok(warnings)) => warnings.iter().for_each(|text| job.warn(text)),
        _ => job
            .warn("the directory of the backups has not answered on the target; check it before you remove the source"),
    }
}

fn warning(DirectoryBackup { volume, directory, snapshot }: &DirectoryBackup) -> Option<String> {
    let store = Path::new(directory);
    if !store.join("config").exists() {
        return Some(format!(
            "the backups in {directory} do not move, and the target has no store there, so backups and restores will fail; \
             copy or mount that directory on the target before you remove the node that has it"
        ));
    }
    let mut files = store.join("snapshots").read_dir().into_iter().flatten().flatten();
    if files.any(|file| file.file_name().to_string_lossy().starts_with(snapshot.as_str())) {
        return None;
    }
    // A copy to the same path would destroy the target's own store.
    Some(format!(
        "backups do not move, and the target's store {directory} lacks the last one of {volume}; run `goatctl volume backup \
         {volume}`, and save the earlier store under another path before you remove its node"
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_move_warns_unless_the_target_has_the_last_backup() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = dir.path();
        let backup =
            DirectoryBackup { volume: "data".into(), directory: store.display().to_string(), snapshot: "0123".into() };
        assert!(warning(&backup).is_some_and(|text| text.contains("has no store there")));
        fs::write(store.join("config"), "").expect("written");
        fs::create_dir(store.join("snapshots")).expect("created");
        fs::write(store.join("snapshots/abcdef"), "").expect("written");
        assert!(warning(&backup).is_some_and(|text| text.contains("lacks the last one of data")));
        fs::write(store.join("snapshots/012345"), "").expect("written");
        assert_eq!(warning(&backup), None);
    }
}
