//! The paths in a volume on which the mounts of a container depend. Linux detaches a mount if another namespace deletes or replaces its
//! mount point (mount_namespaces(7)), and a mounted directory that was deleted stays empty.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use bollard::models::{ContainerInspectResponse, HostConfig, MountPoint};

use super::DockerRuntime;
use super::daemon::timeouts::{self, call_if_exists};
use crate::runtime::{ContainerMount, MountSource, MountedVolume};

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
    let mut visible = Vec::from_iter(mounts.iter().filter(|mount| !is_hidden(mount)));
    // A mount at `/data` covers the image's volume at `data`.
    visible.sort_by_key(|mount| mount.destination.as_ref().is_some_and(|it| it.starts_with('/')));
    let target_of = |mount: &MountPoint| Some(cleaned(mount.destination.as_ref()?).display().to_string());
    visible.into_iter().filter_map(|mount| target_of(mount).zip(volume_of(mount))).collect()
}

/// Returns the part of the volume with this name and directory that a mount shows.
fn source_in_volume<'a>(mount: &'a MountPoint, name: &str, dir: Option<&Path>) -> Option<&'a Path> {
    if mount.name.as_deref() == Some(name) {
        return Some(Path::new(""));
    }
    // A subpath is mounted by its path on the node.
    Path::new(mount.source.as_deref()?).strip_prefix(dir?).ok()
}

/// Returns the mount points in the volume.
fn mount_points(mounts: &[MountPoint], name: &str, dir: Option<&Path>) -> Vec<PathBuf> {
    let path_in_volume = |inner: &MountPoint| {
        let target = Path::new(inner.destination.as_deref()?);
        let (outer, rest) = target.ancestors().skip(1).find_map(|parent| {
            let outer = mounts.iter().find(|outer| outer.destination.as_deref().map(Path::new) == Some(parent))?;
            Some((outer, target.strip_prefix(parent).ok()?))
        })?;
        let path = source_in_volume(outer, name, dir)?.join(rest);
        path.iter().all(|part| part != "..").then_some(path)
    };
    mounts.iter().filter_map(path_in_volume).collect()
}

/// Implements `VolumeData::mounts_of`.
pub(super) fn of_container(container: ContainerInspectResponse, name: &str, dir: &Path) -> Vec<ContainerMount> {
    let describe = |mount: &MountPoint| {
        let source = match (source_in_volume(mount, name, Some(dir)), mount.source.as_deref()) {
            (Some(part), _) => MountSource::Own(part.into()),
            (None, None | Some("")) => MountSource::Memory,
            (None, Some(path)) => MountSource::OnNode(path.into()),
        };
        Some(ContainerMount {
            target: cleaned(mount.destination.as_ref()?),
            source,
            is_read_only: mount.rw == Some(false),
        })
    };
    let unlisted = tmpfs_with_options(container.host_config);
    let working = container.config.and_then(|config| config.working_dir).map(|dir| ContainerMount {
        target: cleaned(&dir),
        source: MountSource::WorkingDirectory,
        is_read_only: false,
    });
    container.mounts.iter().flatten().chain(&unlisted).filter_map(describe).chain(working).collect()
}

/// Docker's list of mounts lacks these.
fn tmpfs_with_options(config: Option<HostConfig>) -> Vec<MountPoint> {
    let targets = config.and_then(|config| config.tmpfs).unwrap_or_default().into_keys();
    targets.map(|target| MountPoint { destination: Some(target), ..MountPoint::default() }).collect()
}

/// Returns the mounts that the list of containers lacks. None if Docker does not answer, since `goatctl cp` can lock a container for long.
pub(super) async fn unlisted(runtime: &DockerRuntime, container_id: &str) -> Vec<MountPoint> {
    let Ok(client) = runtime.client() else { return Vec::new() };
    let inspected = call_if_exists(timeouts::INSPECT, client.inspect_container(container_id, None)).await;
    tmpfs_with_options(inspected.ok().flatten().and_then(|container| container.host_config))
}

/// Returns a target as an absolute path without `.` and `..`. An image may declare `VOLUME ./data`, which is mounted at `/data`.
pub(super) fn cleaned(target: &str) -> PathBuf {
    let mut path = PathBuf::from("/");
    for part in Path::new(target).components() {
        match part {
            Component::Normal(name) => path.push(name),
            Component::ParentDir => _ = path.pop(),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    path
}

/// Returns the mount points, and the parts that are mounted.
pub(super) fn all(mounts: &[MountPoint], name: &str, dir: Option<&Path>) -> Vec<PathBuf> {
    let sources = mounts.iter().filter_map(|mount| source_in_volume(mount, name, dir)).map(Path::to_owned);
    mount_points(mounts, name, dir).into_iter().chain(sources).collect()
}
