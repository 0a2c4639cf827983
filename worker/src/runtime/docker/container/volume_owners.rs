//! Keeps the owner of an empty volume. Docker gives it the owner of the image's directory whenever it creates a container.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bollard::models::Volume;
use tracing::warn;

use crate::runtime::Error;
use crate::runtime::docker::volume_records::plain_dir;

/// A user and a group.
type Owner = (u32, u32);

fn owner_of(dir: &Path) -> Option<Owner> {
    dir.metadata().ok().map(|found| (found.uid(), found.gid()))
}

/// Returns the directories of a task's empty volumes that have another owner than a new volume.
pub(super) async fn read(volumes: Vec<Volume>) -> Result<Vec<(PathBuf, Owner)>, Error> {
    if volumes.is_empty() {
        return Ok(Vec::new());
    }
    let owners = move || volumes.iter().filter_map(owner_to_keep).collect::<Vec<_>>();
    tokio::task::spawn_blocking(owners).await.map_err(|panic| Error::agent(panic.to_string()))
}

fn owner_to_keep(volume: &Volume) -> Option<(PathBuf, Owner)> {
    let dir = plain_dir(volume)?;
    let owner = owner_of(dir)?;
    let is_empty = dir.read_dir().is_ok_and(|mut entries| entries.next().is_none());
    (is_empty && dir.parent().and_then(owner_of) != Some(owner)).then(|| (dir.to_owned(), owner))
}

/// Undoes Docker's change of the owners. `user` is that of the task's spec.
pub(super) fn put_back(owners: &[(PathBuf, Owner)], user: &str) {
    for (dir, before) in owners {
        if owner_of(dir).is_some_and(|now| must_put_back(*before, now, user))
            && let Err(error) = std::os::unix::fs::chown(dir, Some(before.0), Some(before.1))
        {
            warn!(path = %dir.display(), %error, "an empty volume could not keep its owner");
        }
    }
}

/// An image that gives the directory to its own user needs that, unless the task runs as the volume's owner.
fn must_put_back(before: Owner, now: Owner, user: &str) -> bool {
    let runs_as_owner = user.split(':').next().and_then(|id| id.parse::<u32>().ok()) == Some(before.0);
    now != before && (now == (0, 0) || runs_as_owner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_volume_keeps_its_owner_unless_the_image_needs_it() {
        assert!(must_put_back((472, 472), (0, 0), ""));
        assert!(must_put_back((472, 472), (999, 999), "472:472"));
        assert!(!must_put_back((472, 472), (999, 999), ""));
    }
}
