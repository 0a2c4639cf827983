//! Reads and writes the files of a volume through a container that is never started.
//!
//! Docker does the work, so links are resolved inside that container, and a rootless daemon maps the owners. Docker cannot delete
//! a file. The agent does that itself, if it can reach the volume's directory.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bollard::models::{ContainerCreateBody, ContainerSummaryStateEnum, HostConfig, Mount};
use bollard::query_parameters as query;
use futures::TryStreamExt;
use goat_core::model::{self, FailureReason};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, Mode, OFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use tar::EntryType;
use tokio::sync::OnceCell;
use tracing::warn;

use super::labels;
use crate::runtime::docker::daemon::error::DockerError;
use crate::runtime::docker::daemon::list_containers;
use crate::runtime::docker::daemon::timeouts::{self, with_timeout};
use crate::runtime::docker::{DockerRuntime, mounted_paths, options, volumes};
use crate::runtime::{Error, LocalVolume, VolumeData};
use crate::task::StartRequest;
use crate::task::archive::{self, Entry};

/// The path of the volume in the container.
const MOUNT_POINT: &str = "/goat-volume";
/// Enough for the header of an entry with a long name and a long target.
pub(super) const HEADER_BYTES: usize = 16 << 10;
/// Limit of the files that a new subpath gets from the image. They pass through the agent's memory.
const MAX_COPIED_BYTES: usize = 64 << 20;
/// A sync also waits for the writes of other programs, while the service may have no task.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// Lets one task at a time change each volume.
#[derive(Debug, Default)]
pub(crate) struct VolumeLocks(Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>);

impl VolumeLocks {
    fn of(&self, volume: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        locks.entry(volume.to_owned()).or_default().clone()
    }

    /// Takes the locks in the order of their names, so that two tasks cannot wait for each other.
    pub(super) async fn lock_all(&self, volumes: &BTreeSet<String>) -> Vec<tokio::sync::OwnedMutexGuard<()>> {
        let mut guards = Vec::new();
        for volume in volumes {
            guards.push(self.of(volume).lock_owned().await);
        }
        guards
    }
}

/// A directory in a volume, and all that is needed to open it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Location {
    pub volume: String,
    /// Empty for the whole volume.
    pub subpath: PathBuf,
    /// Creates a missing volume as the task's own mount would.
    mount: Mount,
    /// The task's image, which the node has.
    image: String,
}

/// The beginning of a tree of files, with the root first.
#[derive(Debug)]
pub(super) struct Tree {
    pub entries: Vec<Entry>,
    /// Whether `entries` are all that the tree has. They are not if it is too large, or has a socket, a device or a hard link.
    pub is_complete: bool,
}

/// The paths of a directory on which the mounts of tasks depend.
#[derive(Debug, Default)]
pub(super) struct Mounted {
    pub running: BTreeSet<PathBuf>,
    /// Also has those of the tasks that may start at any moment.
    pub all: BTreeSet<PathBuf>,
}

/// An open directory. Paths are relative to it.
pub(super) struct VolumeAccess<'a> {
    runtime: &'a DockerRuntime,
    location: &'a Location,
    container: String,
    dir: OnceCell<Option<PathBuf>>,
}

impl Location {
    pub(super) fn of(request: &StartRequest, mount: &model::Mount) -> Self {
        let volume = request.source_of(mount);
        let mut whole = volumes::with_labels(options::mount(mount, volume.clone()), mount, request);
        whole.target = Some(MOUNT_POINT.into());
        whole.read_only = Some(false);
        Self { volume, subpath: mount.subpath.clone().into(), mount: whole, image: request.spec.image.clone() }
    }

    /// Returns the location of the whole volume.
    pub(super) fn whole(&self) -> Self {
        Self { subpath: PathBuf::new(), ..self.clone() }
    }

    /// Waits until no other task uses the volume in this way, and opens the directory. A missing volume is created.
    pub(super) async fn open<'a>(&'a self, runtime: &'a DockerRuntime) -> Result<Opened<'a>, Error> {
        let lock = runtime.volume_locks.of(&self.volume).lock_owned().await;
        let name = format!("goat-files-{}-{}", runtime.node, self.volume);
        // An agent that was interrupted has left its container.
        runtime.free_name(&name).await?;
        let body = unstarted_container(runtime, &self.image, self.mount.clone());
        let options = query::CreateContainerOptionsBuilder::default().name(&name).build();
        let created = with_timeout(timeouts::START, runtime.client()?.create_container(Some(options), body)).await;
        let container = created.map_err(DockerError::into_helper_error)?.id;
        Ok(Opened { access: VolumeAccess { runtime, location: self, container, dir: OnceCell::new() }, _lock: lock })
    }
}

/// Describes a container that exists only for its mount.
pub(super) fn unstarted_container(runtime: &DockerRuntime, image: &str, mount: Mount) -> ContainerCreateBody {
    ContainerCreateBody {
        image: Some(image.into()),
        cmd: Some(vec!["never-started".into()]),
        labels: Some(HashMap::from([(labels::NODE.into(), runtime.node.to_string())])),
        host_config: Some(HostConfig {
            mounts: Some(vec![mount]),
            network_mode: Some("none".into()),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    }
}

/// Holds the volume's lock until it is closed.
pub(super) struct Opened<'a> {
    pub access: VolumeAccess<'a>,
    _lock: tokio::sync::OwnedMutexGuard<()>,
}

impl Opened<'_> {
    /// Removes the container, and passes on the result of the work.
    pub(super) async fn close<T>(self, result: Result<T, Error>) -> Result<T, Error> {
        let VolumeAccess { runtime, location, container, .. } = &self.access;
        if let Err(error) = runtime.remove_by_name(container).await {
            warn!(volume = location.volume, %error, "the container that gave access to a volume could not be removed");
        }
        result
    }
}

impl VolumeAccess<'_> {
    pub(super) fn volume(&self) -> &str {
        &self.location.volume
    }

    pub(super) async fn local_volume(&self) -> Result<Option<LocalVolume>, Error> {
        self.runtime.find_volume(self.volume()).await
    }

    /// Returns the volume's directory on the node. Docker is asked once: the container keeps the volume from being removed.
    async fn dir(&self) -> Result<Option<PathBuf>, Error> {
        let find = || async { self.local_volume().await.map(|found| found.and_then(|volume| volume.dir)) };
        self.dir.get_or_try_init(find).await.cloned()
    }

    /// Runs blocking work with the volume's directory and the subpath. Returns `None` if the volume has no directory on the node.
    pub(super) async fn on_node<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path, &Path) -> T + Send + 'static,
    ) -> Result<Option<T>, Error> {
        let Some(dir) = self.dir().await? else { return Ok(None) };
        let subpath = self.location.subpath.clone();
        tokio::task::spawn_blocking(move || Some(work(&dir, &subpath))).await.map_err(|error| self.failed(error))
    }

    pub(super) async fn mounted(&self) -> Result<Mounted, Error> {
        use ContainerSummaryStateEnum::{CREATED, PAUSED, RUNNING};
        let dir = self.dir().await?;
        let mut mounted = Mounted::default();
        for container in list_containers(self.runtime, vec![labels::node_filter(self.runtime.node)], true).await? {
            let mut mounts = container.mounts.unwrap_or_default();
            if container.state == Some(RUNNING) && mounts.iter().any(|it| it.name.as_deref() == Some(self.volume())) {
                mounts.extend(mounted_paths::unlisted(self.runtime, &container.id.unwrap_or_default()).await);
            }
            let paths = mounted_paths::all(&mounts, self.volume(), dir.as_deref());
            for path in paths.iter().filter_map(|path| path.strip_prefix(&self.location.subpath).ok()) {
                if matches!(container.state, Some(RUNNING | PAUSED)) {
                    mounted.running.insert(path.to_owned());
                }
                if matches!(container.state, Some(RUNNING | PAUSED | CREATED)) {
                    mounted.all.insert(path.to_owned());
                }
            }
        }
        Ok(mounted)
    }

    pub(super) fn container(&self) -> &str {
        &self.container
    }

    pub(super) fn failed(&self, problem: impl std::fmt::Display) -> Error {
        Error::failed(FailureReason::CreateFailed, format!("the volume {}: {problem}", self.volume()))
    }

    /// Returns a path of the container, without its first slash.
    fn inner_path(&self, path: &Path) -> PathBuf {
        Path::new(&MOUNT_POINT[1..]).join(&self.location.subpath).join(path).components().collect()
    }

    /// Returns about `max_bytes` of a file, a link or a directory; `None` if the path does not exist.
    pub(super) async fn read(&self, path: &Path, max_bytes: usize) -> Result<Option<Tree>, Error> {
        self.read_as(&Path::new("/").join(self.inner_path(path)), path, max_bytes).await
    }

    /// Creates a directory as a copy of one of the image. Returns `false` if the image has none at that path.
    pub(super) async fn copy_from_image(&self, source: &str, dir: &Path) -> Result<bool, Error> {
        let tree = self.read_as(Path::new(source), dir, MAX_COPIED_BYTES).await?;
        let Some(tree) = tree.filter(|tree| tree.entries.first().is_some_and(is_directory)) else { return Ok(false) };
        if !tree.is_complete {
            return Err(self.failed(format!(
                "the new subpath {dir:?} cannot get the files of the image at {source:?}, which have more than {} MiB, a hard link or \
                 a special file; mount the whole volume, or set `nocopy`",
                MAX_COPIED_BYTES >> 20
            )));
        }
        // Docker cannot be asked for the directory once it has ended.
        self.dir().await?;
        let paths = tree.entries.iter().map(|entry| entry.path.clone()).collect();
        let written = self.write(tree.entries).await;
        if written.is_err() {
            // The next task would take a directory that exists for a whole copy.
            self.delete(paths).await?;
        }
        written.map(|()| true)
    }

    /// Reads a path of the container, and names its entries as those of `path`.
    async fn read_as(&self, absolute: &Path, path: &Path, max_bytes: usize) -> Result<Option<Tree>, Error> {
        let client = self.runtime.client()?;
        match with_timeout(timeouts::START, download(&client, &self.container, absolute, max_bytes)).await {
            Ok(bytes) => Ok(Some(parse(&bytes, path, bytes.len() < max_bytes))),
            // Docker answers in the same way if somebody has removed the container.
            Err(error) if error.is_not_found() => {
                let inspected = with_timeout(timeouts::INSPECT, client.inspect_container(&self.container, None)).await;
                inspected.map(|_| None).map_err(DockerError::into_start_error)
            }
            Err(error) => Err(error.into_start_error()),
        }
    }

    /// Returns a directory itself, without its contents.
    pub(super) async fn entry_of(&self, dir: &Path) -> Result<Option<Entry>, Error> {
        Ok(self.read(dir, HEADER_BYTES).await?.and_then(|tree| tree.entries.into_iter().next()))
    }

    /// Writes the entries in their order. Each replaces what is at its path, except that a directory keeps its contents.
    pub(super) async fn write(&self, mut entries: Vec<Entry>) -> Result<(), Error> {
        // Setuid and setgid are read, but never written: a task can change the record from which a merge is undone.
        for Entry { header, .. } in &mut entries {
            let mode = header.mode().map_err(|error| self.failed(error))?;
            header.set_mode(mode & 0o1777);
        }
        // Docker sets the owner and the mode of the volume itself only from its parent directory.
        let entries = entries.into_iter().map(|entry| Entry { path: self.inner_path(&entry.path), ..entry });
        let body = bollard::body_full(archive::write(entries).map_err(|error| self.failed(error))?.into());
        let options = query::UploadToContainerOptionsBuilder::default().path("/").build();
        with_timeout(timeouts::START, self.runtime.client()?.upload_to_container(&self.container, Some(options), body))
            .await
            .map_err(DockerError::into_start_error)?;
        self.sync().await
    }

    /// Makes a write durable, if the agent can reach the volume's directory. The next one may replace the file that it has saved.
    async fn sync(&self) -> Result<(), Error> {
        let Some(dir) = self.dir().await? else {
            return Ok(());
        };
        let synced = tokio::task::spawn_blocking(move || std::fs::File::open(dir).map_or(Ok(()), rustix::fs::syncfs));
        let Ok(synced) = tokio::time::timeout(SYNC_TIMEOUT, synced).await else {
            warn!(volume = self.volume(), "the disk is too busy to sync the files that were written");
            return Ok(());
        };
        synced.map_err(|error| self.failed(error))?.map_err(|error| self.failed(error))
    }

    /// Deletes files, links and empty directories. What cannot be deleted is logged, and stays.
    pub(super) async fn delete(&self, paths: Vec<PathBuf>) -> Result<(), Error> {
        if paths.is_empty() {
            return Ok(());
        }
        let dir = self.dir().await?;
        let Location { volume, subpath, .. } = self.location.clone();
        let deleted = tokio::task::spawn_blocking(move || {
            // Children come before their directories.
            for path in paths.iter().rev() {
                let dir = dir.as_ref().ok_or(io::Error::from(io::ErrorKind::Unsupported));
                if let Err(error) = dir.and_then(|dir| unlink(dir, &subpath.join(path))) {
                    warn!(volume, path = %path.display(), %error, "a file in a volume could not be deleted");
                }
            }
        });
        deleted.await.map_err(|error| self.failed(error))
    }
}

/// Follows no link below `dir`: tasks can change the volume at any time.
fn unlink(dir: &Path, path: &Path) -> io::Result<()> {
    let Some(name) = path.file_name().filter(|_| is_inside(path)) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(dir, flags, Mode::empty())?;
    let open = |parent, name| rustix::fs::openat(parent, name, flags | OFlags::NOFOLLOW, Mode::empty());
    let unlinked =
        path.parent().into_iter().flatten().try_fold(root, open).and_then(|parent| {
            match rustix::fs::unlinkat(&parent, name, AtFlags::empty()) {
                Err(Errno::ISDIR) => rustix::fs::unlinkat(&parent, name, AtFlags::REMOVEDIR),
                unlinked => unlinked,
            }
        });
    match unlinked {
        Ok(()) | Err(Errno::NOENT | Errno::NOTEMPTY) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn is_directory(entry: &Entry) -> bool {
    entry.header.entry_type().is_dir()
}

/// Whether a relative path stays in its directory.
pub(super) fn is_inside(path: &Path) -> bool {
    path.components().all(|part| matches!(part, Component::Normal(_)))
}

/// Reads an archive that may be cut off. The first component of each name is replaced with `root`.
pub(super) fn parse(bytes: &[u8], root: &Path, is_whole: bool) -> Tree {
    let mut tree = Tree { entries: Vec::new(), is_complete: is_whole };
    let mut read = || -> io::Result<()> {
        for entry in tar::Archive::new(bytes).entries()? {
            let mut entry = entry?;
            let path: PathBuf = root.components().chain(entry.path()?.components().skip(1)).collect();
            // The crate cannot read an extended name with a line break, and takes the shorter one of the header instead.
            tree.is_complete &= entry.pax_extensions()?.into_iter().flatten().all(|record| record.is_ok());
            let from = entry.header();
            let is_plain = matches!(from.entry_type(), EntryType::Regular | EntryType::Directory | EntryType::Symlink);
            let mut header = archive::header(from.entry_type(), (from.uid()?, from.gid()?), 0);
            header.set_mode(from.mode()? & 0o7777);
            let mut data = entry.link_name_bytes().unwrap_or_default().into_owned();
            entry.read_to_end(&mut data)?;
            if !is_inside(&path) {
                return Err(io::ErrorKind::InvalidData.into());
            }
            tree.is_complete &= is_plain;
            tree.entries.push(Entry { path, header, data });
        }
        Ok(())
    };
    let is_valid = read().is_ok();
    tree.is_complete &= is_valid;
    tree
}

/// Returns a path of a container as a tar archive, which is cut off once it has `max_bytes`.
pub(super) async fn download(
    client: &bollard::Docker,
    container: &str,
    path: &Path,
    max_bytes: usize,
) -> Result<Vec<u8>, bollard::errors::Error> {
    let options = query::DownloadFromContainerOptionsBuilder::default().path(&path.to_string_lossy()).build();
    let mut parts = pin!(client.download_from_container(container, Some(options)));
    let mut bytes = Vec::new();
    while let Some(part) = parts.try_next().await?.filter(|_| bytes.len() < max_bytes) {
        bytes.extend_from_slice(&part);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tree_with_a_name_that_was_cut_is_incomplete() {
        for (name, is_complete) in [("d/äx", true), ("d/ä\nx", false)] {
            let mut builder = tar::Builder::new(Vec::new());
            builder.append_pax_extensions([("path", name.as_bytes())]).expect("appended");
            let mut header = archive::header(EntryType::Regular, (0, 0), 0o644);
            header.set_size(0);
            builder.append_data(&mut header, name.replace('ä', ""), io::empty()).expect("appended");
            assert_eq!(
                parse(&builder.into_inner().expect("finished"), Path::new("d"), true).is_complete,
                is_complete,
                "{name:?}"
            );
        }
    }

    #[test]
    fn a_deletion_stays_in_the_volume_and_spares_a_used_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let volume = dir.path().join("volume");
        std::fs::create_dir_all(volume.join("used")).expect("created");
        std::os::unix::fs::symlink(dir.path(), volume.join("link")).expect("linked");
        for file in ["outside", "volume/used/file"] {
            std::fs::write(dir.path().join(file), "").expect("written");
        }
        for path in ["link/outside", "../outside"] {
            assert!(unlink(&volume, Path::new(path)).is_err(), "{path}");
        }
        for path in ["used", "link", "missing/file"] {
            unlink(&volume, Path::new(path)).expect(path);
        }
        assert!(dir.path().join("outside").exists() && volume.join("used/file").exists());
        assert!(!volume.join("link").exists());
    }
}
