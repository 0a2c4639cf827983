//! The stores of backups inside a volume. The managers know the paths of the stores, and only the node knows where they lead.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::{Error, VolumeData};

/// A store on a file server that does not answer is in no volume, and must not prevent a removal or a restore.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Threads that such a server can block in one check.
const MAX_THREADS: usize = 16;

/// Returns why the files of a volume must stay, if one of these stores is among them and has a backup that their replacement lacks.
pub(crate) async fn find_loss(
    volumes: &dyn VolumeData,
    name: &str,
    stores: &[String],
    replacement: Option<&Path>,
) -> Result<Option<String>, Error> {
    if stores.is_empty() {
        return Ok(None);
    }
    let Some(dir) = volumes.find_volume(name).await?.and_then(|volume| volume.dir) else { return Ok(None) };
    let resolved = resolve(stores).await;
    Ok(resolved.iter().find(|store| loses_backup(&dir, store, replacement)).map(|store| {
        format!(
            "the volume {name} contains the store {}, whose backups would be deleted; move that directory out of the volume, or run \
             `goatctl volume backup NAME --forget` for each volume that was saved there",
            store.display()
        )
    }))
}

/// Whether a store is among the files of a volume.
pub(crate) async fn is_inside(store: &str, dir: &Path) -> bool {
    let resolved = resolve(&[store.to_owned()]).await;
    dir.canonicalize().is_ok_and(|dir| resolved.iter().any(|store| store.starts_with(&dir)))
}

/// Returns the paths that exist on this node, without links.
async fn resolve(stores: &[String]) -> Vec<PathBuf> {
    let mut running = FuturesUnordered::new();
    for part in stores.chunks(stores.len() / MAX_THREADS + 1) {
        let part = part.to_vec();
        running.push(tokio::task::spawn_blocking(move || {
            part.into_iter().flat_map(fs::canonicalize).collect::<Vec<PathBuf>>()
        }));
    }
    let mut resolved = Vec::new();
    while let Ok(Some(paths)) = tokio::time::timeout(RESOLVE_TIMEOUT, running.next()).await {
        resolved.extend(paths.unwrap_or_default());
    }
    resolved
}

/// `store` has no links.
fn loses_backup(dir: &Path, store: &Path, replacement: Option<&Path>) -> bool {
    let Ok(dir) = dir.canonicalize() else { return false };
    let Ok(relative) = store.strip_prefix(&dir) else { return false };
    // restic has a file for each backup, named after its content.
    let list = relative.join("snapshots");
    let Ok(backups) = fs::read_dir(dir.join(&list)) else { return false };
    let is_kept =
        |backup: fs::DirEntry| replacement.is_some_and(|new| new.join(&list).join(backup.file_name()).exists());
    !backups.flatten().all(is_kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_loss_of_a_backup_inside_the_volume_is_refused() {
        for store in ["", "backups/db"] {
            let root = tempfile::tempdir().expect("a directory");
            let [dir, new, link, absent] = ["_data", "new", "link", "absent"].map(|name| root.path().join(name));
            let [list, new_list] = [&dir, &new].map(|dir| dir.join(store).join("snapshots"));
            fs::create_dir_all(&list).expect("created");
            fs::create_dir_all(&new_list).expect("created");
            std::os::unix::fs::symlink(dir.join(store), &link).expect("created");
            let resolved = resolve(&[absent, link].map(|path| path.display().to_string())).await;
            assert_eq!(resolved.len(), 1);
            let losses = || [None, Some(new.as_path())].map(|new| loses_backup(&dir, &resolved[0], new));
            assert_eq!(losses(), [false, false]);
            fs::write(list.join("a"), "").expect("written");
            assert_eq!(losses(), [true, true]);
            fs::write(new_list.join("a"), "").expect("written");
            assert_eq!(losses(), [true, false]);
            assert!(!loses_backup(&new, &resolved[0], None));
        }
    }
}
