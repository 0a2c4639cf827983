//! Keeps the owner and the mode of an empty volume. Docker gives it those of the image's directory whenever it creates a container.

use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use bollard::models::Volume;
use tracing::warn;

use crate::runtime::Error;
use crate::runtime::docker::volume_records::plain_dir;

/// The mode of a volume that Docker has just created.
const NEW_MODE: u32 = 0o755;

/// A user and a group.
type Owner = (u32, u32);

fn owner_of(dir: &Path) -> Option<Owner> {
    dir.metadata().ok().map(|found| (found.uid(), found.gid()))
}

fn mode_of(dir: &Path) -> Option<u32> {
    dir.metadata().ok().map(|found| found.mode() & 0o7777)
}

/// An empty volume, with those of its properties that differ from a new one's.
pub(super) struct EmptyVolume {
    dir: PathBuf,
    owner: Option<Owner>,
    mode: Option<u32>,
}

pub(super) async fn read(volumes: Vec<Volume>) -> Result<Vec<EmptyVolume>, Error> {
    if volumes.is_empty() {
        return Ok(Vec::new());
    }
    let empty = move || volumes.iter().filter_map(read_if_empty).collect::<Vec<_>>();
    tokio::task::spawn_blocking(empty).await.map_err(|panic| Error::agent(panic.to_string()))
}

fn read_if_empty(volume: &Volume) -> Option<EmptyVolume> {
    let dir = plain_dir(volume)?;
    dir.read_dir().ok()?.next().is_none().then(|| EmptyVolume {
        dir: dir.to_owned(),
        owner: owner_of(dir).filter(|owner| dir.parent().and_then(owner_of) != Some(*owner)),
        mode: mode_of(dir).filter(|mode| *mode != NEW_MODE),
    })
}

/// Undoes Docker's changes. `user` is that of the task's spec.
pub(super) fn put_back(volumes: &[EmptyVolume], user: &str) {
    for EmptyVolume { dir, owner, mode } in volumes {
        if let Some(before) = *owner
            && owner_of(dir).is_some_and(|now| must_put_back(before, now, user))
            && let Err(error) = std::os::unix::fs::chown(dir, Some(before.0), Some(before.1))
        {
            warn!(path = %dir.display(), %error, "an empty volume could not keep its owner");
        }
        // An image may need the rights that it adds. If it has brought its own user, the earlier rights were not meant for that.
        if let Some(before) = *mode
            && owner_of(dir) == owner.or_else(|| dir.parent().and_then(owner_of))
            && let Some(now) = mode_of(dir).filter(|now| before & !now != 0)
            && let Err(error) = std::fs::set_permissions(dir, Permissions::from_mode(before | now))
        {
            warn!(path = %dir.display(), %error, "an empty volume could not keep its mode");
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
