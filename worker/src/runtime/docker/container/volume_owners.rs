//! Keeps the owner of an empty volume. Docker gives it the owner of the image's directory whenever it creates a container.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use goat_core::model::volume;
use tracing::warn;

use crate::runtime::docker::DockerRuntime;
use crate::runtime::{Error, VolumeData};
use crate::task::StartRequest;

/// A user and a group.
type Owner = (u32, u32);

fn owner_of(dir: &Path) -> Option<Owner> {
    dir.metadata().ok().map(|found| (found.uid(), found.gid()))
}

/// Returns the directories of a task's empty volumes that have another owner than a new volume.
pub(super) async fn read(runtime: &DockerRuntime, request: &StartRequest) -> Result<Vec<(PathBuf, Owner)>, Error> {
    let names: Vec<String> = volume::local_mounts(&request.spec).map(|mount| request.source_of(mount)).collect();
    let mut owners = Vec::new();
    for name in &names {
        if let Some(dir) = runtime.find_volume(name).await?.and_then(|volume| volume.dir)
            && dir.read_dir().is_ok_and(|mut entries| entries.next().is_none())
            && let Some(owner) = owner_of(&dir)
            && dir.parent().and_then(owner_of) != Some(owner)
        {
            owners.push((dir, owner));
        }
    }
    Ok(owners)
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
