//! The paths in a volume on which the mounts of a container depend. Linux detaches a mount if another namespace deletes or replaces its
//! mount point (mount_namespaces(7)), and a mounted directory that was deleted stays empty.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bollard::models::MountPoint;

use crate::runtime::{InnerMount, MountedVolume};

/// The masked directory in which a container has the whole volumes of its subpaths.
pub(super) const HIDDEN: &str = "/.goat-volumes";

/// Returns the volumes where the program of a container sees them. Docker lists a subpath as a path of the node, and its volume as hidden.
pub(super) fn volumes_by_target(
    mounts: &[MountPoint],
    is_anonymous: impl Fn(&str) -> bool,
) -> BTreeMap<String, MountedVolume> {
    let is_hidden =
        |mount: &&MountPoint| mount.destination.as_ref().is_some_and(|it| Path::new(it).starts_with(HIDDEN));
    let hidden = Vec::from_iter(mounts.iter().filter(is_hidden).filter_map(|mount| mount.name.as_ref()));
    let volume_of = |mount: &MountPoint| match mount.name.as_ref().filter(|name| !name.is_empty()) {
        Some(name) => {
            Some(MountedVolume { name: name.clone(), subpath: PathBuf::new(), is_anonymous: is_anonymous(name) })
        }
        // Docker's list may lack the directory of a volume.
        None => hidden.iter().find_map(|name| {
            let (_, subpath) = mount.source.as_ref()?.split_once(&format!("/{name}/_data/"))?;
            Some(MountedVolume { name: (*name).clone(), subpath: subpath.into(), is_anonymous: is_anonymous(name) })
        }),
    };
    let visible = mounts.iter().filter(|mount| !is_hidden(mount));
    visible.filter_map(|mount| mount.destination.clone().zip(volume_of(mount))).collect()
}

/// Returns the part of the volume with this name and directory that a mount shows.
fn source_in_volume<'a>(mount: &'a MountPoint, name: &str, dir: Option<&Path>) -> Option<&'a Path> {
    if mount.name.as_deref() == Some(name) {
        return Some(Path::new(""));
    }
    // A subpath is mounted by its path on the node.
    Path::new(mount.source.as_deref()?).strip_prefix(dir?).ok()
}

/// Returns the mounts whose mount points are in the volume.
pub(super) fn inner(mounts: &[MountPoint], name: &str, dir: Option<&Path>) -> Vec<InnerMount> {
    let describe = |inner: &MountPoint| {
        let target = Path::new(inner.destination.as_deref()?);
        let (outer, outer_target) = target.ancestors().skip(1).find_map(|parent| {
            Some((mounts.iter().find(|outer| outer.destination.as_deref().map(Path::new) == Some(parent))?, parent))
        })?;
        let outer_source = source_in_volume(outer, name, dir)?;
        let path = target.strip_prefix(outer_target).ok()?;
        outer_source.iter().chain(path).all(|part| part != "..").then(|| InnerMount {
            outer_source: outer_source.into(),
            outer_target: outer_target.into(),
            path: path.into(),
            is_read_only: outer.rw == Some(false),
        })
    };
    mounts.iter().filter_map(describe).collect()
}

/// Returns the mount points, and the parts that are mounted.
pub(super) fn all(mounts: &[MountPoint], name: &str, dir: Option<&Path>) -> Vec<PathBuf> {
    let sources = mounts.iter().filter_map(|mount| source_in_volume(mount, name, dir)).map(Path::to_owned);
    inner(mounts, name, dir).into_iter().map(|mount| mount.outer_source.join(mount.path)).chain(sources).collect()
}
