//! Access to the files of named volumes, for their transfers.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use goat_core::model::{ClusterId, LifeId, ServiceSpec, TaskId, TransferId, redis};

use super::Error;

/// A volume of this machine.
#[derive(Debug, Clone)]
pub struct LocalVolume {
    /// The directory with its files. `None` if a driver mounts it from elsewhere.
    pub dir: Option<PathBuf>,
    /// The directory of the node to which its options bind it.
    pub bound_dir: Option<PathBuf>,
    /// The directory next to which its records are. `None` with another driver than `local`.
    pub mount_point: Option<PathBuf>,
    /// Without GOAT's own.
    pub labels: HashMap<String, String>,
    /// The transfer that has created it.
    pub transfer: Option<TransferId>,
    /// Whether a person has created it, and nothing shows that GOAT has used it.
    pub is_unmarked: bool,
    /// The life that this node has recorded with it.
    pub life: Option<LifeId>,
}

/// The volume, or its directory, that a container sees at the target of a mount.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct MountedVolume {
    pub name: String,
    /// Empty for the whole volume.
    pub subpath: PathBuf,
    /// Whether it ends with the container.
    pub is_anonymous: bool,
}

/// The settings that an image gives the containers whose specs do not say otherwise.
#[derive(Debug, Clone, Default)]
pub struct ImageDefaults {
    pub entrypoint: Vec<String>,
    pub command: Vec<String>,
    pub env: BTreeMap<String, String>,
    pub workdir: String,
}

impl ImageDefaults {
    /// Adds them to a spec as Docker does: an entrypoint of the spec also drops the command of the image.
    pub fn complete(self, mut spec: ServiceSpec) -> ServiceSpec {
        if spec.command.is_empty() {
            spec.command = self.entrypoint;
            if spec.args.is_empty() {
                spec.args = self.command;
            } else if (spec.args[0].starts_with('-') || spec.args[0].ends_with(".conf")) && !spec.command.is_empty() {
                // The entrypoints of the official images then add their program.
                let is_server =
                    |word: &String| redis::PROGRAMS.iter().chain(&["postgres"]).any(|it| Path::new(word).ends_with(it));
                spec.command.extend(self.command.into_iter().next().filter(is_server));
            }
        }
        if spec.container.workdir.is_empty() {
            spec.container.workdir = self.workdir;
        }
        for (key, value) in self.env {
            spec.env.entry(key).or_insert(value);
        }
        spec
    }
}

/// A running container that mounts a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VolumeUser {
    pub container_id: String,
    pub name: String,
    /// Its program and arguments, as one line.
    pub command: String,
    /// `None` unless it belongs to this node.
    pub task: Option<TaskId>,
    pub can_write: bool,
    /// Whether it mounts the volume only by a path on the node. Neither Docker nor the managers count it as a user.
    pub is_by_path: bool,
    pub is_paused: bool,
    /// Unix time.
    pub created_at_s: i64,
    /// In all its networks.
    pub addresses: Vec<String>,
    /// The id of the container whose network it shares, and so its host name and its addresses.
    pub network_owner: Option<String>,
    /// All its volumes, by their targets.
    pub volumes: BTreeMap<String, MountedVolume>,
}

/// A mount of a container, as it relates to one volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerMount {
    /// It may lead through links.
    pub target: PathBuf,
    pub source: MountSource,
    pub is_read_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MountSource {
    /// This part of the volume. All of it, if the path is empty.
    Own(PathBuf),
    /// Another volume, a directory or a file, at this path of the node.
    OnNode(PathBuf),
    /// The same for a container of another node.
    OnOtherNode {
        is_file: bool,
    },
    Memory,
    /// No mount, but Docker needs that directory as well.
    WorkingDirectory,
}

impl VolumeUser {
    /// Returns a path of the container as a part of the volume. `None` for another place.
    pub(crate) fn part_of(&self, name: &str, path: &Path) -> Option<PathBuf> {
        let (target, volume) = path.ancestors().find_map(|it| self.volumes.get_key_value(it.to_str()?))?;
        (volume.name == name).then_some(volume.subpath.join(path.strip_prefix(target).ok()?))
    }

    /// Returns the refusal for a container that GOAT does not stop for the volume; `None` for a task that mounts it by name.
    pub(crate) fn refusal(&self, volume: &str) -> Option<String> {
        let reason = match self.task {
            None => "is not a task; stop it first",
            Some(_) if self.is_by_path => "mounts it by its path; stop that service first, or mount the volume by name",
            Some(_) => return None,
        };
        Some(format!("the volume {volume} is in use by the container {}, which {reason}", self.name))
    }
}

#[async_trait::async_trait]
pub trait VolumeData: Send + Sync {
    async fn find_volume(&self, name: &str) -> Result<Option<LocalVolume>, Error>;

    /// Creates a volume of the cluster, or returns the one that exists.
    async fn create_volume(
        &self,
        name: &str,
        labels: HashMap<String, String>,
        cluster: Option<ClusterId>,
        life: Option<LifeId>,
        transfer: TransferId,
    ) -> Result<LocalVolume, Error>;

    /// Records the life of a volume whose data has been replaced. Reports of the volume then have it.
    async fn set_life(&self, name: &str, life: LifeId, restored_by: Option<TransferId>) -> Result<(), Error>;

    /// Returns the directory of a transfer's staging volume, which is on the file system of all volumes. Creates it if necessary.
    async fn staging_dir(&self, transfer: TransferId) -> Result<PathBuf, Error>;

    /// Returns the transfers that have a staging volume of this node.
    async fn staged_transfers(&self) -> Result<Vec<TransferId>, Error>;

    async fn remove_staging(&self, transfer: TransferId) -> Result<(), Error>;

    /// Makes a volume count as used until [`Self::unpin`], so that Docker refuses to delete it. The same holds for the other
    /// volumes, the images and the networks of the tasks that stop for it. May be repeated.
    async fn pin(&self, name: &str, transfer: TransferId) -> Result<(), Error>;

    /// Like [`Self::pin`], for the transfer's staging volume, which must exist.
    async fn pin_staging(&self, transfer: TransferId) -> Result<(), Error>;

    /// Like [`Self::pin`], for the images with these references.
    async fn pin_images(&self, images: &[&str], transfer: TransferId) -> Result<(), Error>;

    /// Returns the transfers that have pinned anything for this node.
    async fn pinning_transfers(&self) -> Result<Vec<TransferId>, Error>;

    async fn unpin(&self, transfer: TransferId) -> Result<(), Error>;

    /// Pins are not among them. Waits while Docker fills the volume from an image.
    async fn users_of(&self, name: &str) -> Result<Vec<VolumeUser>, Error>;

    /// Returns the running containers of this node's tasks, whichever volumes they have. None counts as a writer.
    async fn task_containers(&self) -> Result<Vec<VolumeUser>, Error>;

    /// Returns all mounts of a container that uses a volume, whose files are in `dir`. None if the container is gone.
    async fn mounts_of(&self, container_id: &str, name: &str, dir: &Path) -> Result<Vec<ContainerMount>, Error>;

    /// `None` if the node lacks the image.
    async fn image_defaults(&self, reference: &str) -> Result<Option<ImageDefaults>, Error>;

    /// Returns a config file of Redis in a container. `None` if it cannot be read.
    async fn redis_config(&self, container_id: &str, path: &Path) -> Option<String>;

    /// Returns the paths that a container has added to those of its image, without its mounts.
    async fn added_paths(&self, container_id: &str) -> Result<Vec<PathBuf>, Error>;

    /// Pauses a task's container, or lets it continue. Succeeds if it does not run.
    async fn set_paused(&self, task: TaskId, container_id: &str, is_paused: bool) -> Result<(), Error>;

    /// Whether [`Self::set_paused`] has paused the task. It then neither counts as unhealthy nor as hanging.
    fn has_paused(&self, task: TaskId) -> bool;

    /// Marks a task as loading a dump until the result is dropped. A load locks tables, so failed health probes do not count then.
    fn mark_loading(&self, task: TaskId) -> Arc<TaskId>;

    fn is_loading(&self, task: TaskId) -> bool;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_the_command_of_an_image_only_a_server_stays_before_the_options_of_a_service() {
        for (entrypoint, command, whole) in [
            ("docker-entrypoint.sh", "redis-server", "docker-entrypoint.sh redis-server /own.conf"),
            ("redis-server", "/default.conf", "redis-server /own.conf"),
        ] {
            let image = ImageDefaults {
                entrypoint: vec![entrypoint.into()],
                command: vec![command.into()],
                ..Default::default()
            };
            let spec = image.complete(ServiceSpec { args: vec!["/own.conf".into()], ..ServiceSpec::default() });
            assert_eq!([spec.command, spec.args].concat().join(" "), whole);
        }
    }
}
