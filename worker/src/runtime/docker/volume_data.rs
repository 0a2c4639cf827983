//! The files of Docker's local volumes. A transfer collects files in a staging volume, so that no task can find half of them.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bollard::models::{
    ChangeType, ContainerSummary, ContainerSummaryStateEnum, MountPoint, Volume, VolumeCreateRequest,
};
use bollard::query_parameters::InspectImageOptions;
use goat_core::model::volume::bound_directory;
use goat_core::model::{ClusterId, LifeId, TaskId, TransferId};

use super::container::{fill, inspect, labels, redis_log};
use super::daemon::error::into_exec_error;
use super::daemon::timeouts::{self, call_if_exists, with_timeout};
use super::daemon::{inspect_volume, list_containers};
use super::{DockerRuntime, mounted_paths, pauses, pins, volume_records, volumes};
use crate::runtime::{ContainerMount, Error, ImageDefaults, LocalVolume, VolumeData, VolumeUser};

/// Time after which paths are compared without their links, since one may be on a server that hangs.
const LINK_TIMEOUT: Duration = Duration::from_secs(2);

fn staging_name(transfer: TransferId) -> String {
    format!("goat-staging-{transfer}")
}

fn local(mut volume: Volume) -> LocalVolume {
    let transfer = volume.labels.get(labels::TRANSFER).and_then(|id| id.parse().ok());
    let is_unmarked = volume_records::unmarked_dir(&volume).is_some();
    let life = volume_records::life_of(&volume);
    volume.labels.retain(|key, _| !key.starts_with(labels::PREFIX));
    LocalVolume {
        dir: volume_records::plain_dir(&volume).map(Into::into),
        bound_dir: bound_directory(|key| volume.options.get(key)).map(Into::into),
        mount_point: volume_records::mount_point(&volume).map(Into::into),
        labels: volume.labels,
        transfer,
        is_unmarked,
        life,
    }
}

async fn create(runtime: &DockerRuntime, name: String, mut labels: HashMap<String, String>) -> Result<Volume, Error> {
    labels.insert(labels::NODE.into(), runtime.node.to_string());
    let driver_opts = Some(volumes::options_against_prunes());
    let request = VolumeCreateRequest { name: Some(name), labels: Some(labels), driver_opts, ..Default::default() };
    let volume =
        with_timeout(timeouts::INSPECT, runtime.client()?.create_volume(request)).await.map_err(into_exec_error)?;
    volume_records::sync_options(&volume).await;
    Ok(volume)
}

/// Whether a path belongs to the volume with this directory and to no other. A monitor's mount of all volumes does not.
fn is_path_of(dir: &Path, path: &Path) -> bool {
    path.starts_with(dir) || dir.parent() == Some(path)
}

/// Returns the directories to which volumes are bound, by the names of those.
async fn bound_directories(runtime: &DockerRuntime) -> Result<HashMap<String, String>, Error> {
    let bound = |volume: Volume| {
        let dir = bound_directory(|key| volume.options.get(key))?.clone();
        Some((volume.name, dir))
    };
    Ok(volumes::list_volumes(runtime, HashMap::new()).await?.into_iter().filter_map(bound).collect())
}

/// Returns the path of the node that a mount shows, unless it is a volume with a directory of its own.
fn path_of<'a>(mount: &'a MountPoint, bound: &'a HashMap<String, String>) -> Option<&'a String> {
    match mount.name.as_deref() {
        None | Some("") => mount.source.as_ref(),
        Some(name) => bound.get(name),
    }
}

/// Returns those of the paths that lead into the directory of a volume.
async fn paths_into(runtime: &DockerRuntime, dir: PathBuf, paths: BTreeSet<String>) -> BTreeSet<String> {
    let (mut found, mut others): (BTreeSet<String>, BTreeSet<String>) =
        paths.into_iter().partition(|source| is_path_of(&dir, Path::new(source)));
    let linked = async {
        let turn = runtime.volumes.link_lookup.clone().lock_owned().await;
        let resolve = move || {
            let real_dir = dir.canonicalize().unwrap_or_else(|_| dir.clone());
            let is_inside = |path: PathBuf| is_path_of(&dir, &path) || path.starts_with(&real_dir);
            others.retain(|source| Path::new(source).canonicalize().is_ok_and(is_inside));
            drop(turn);
            others
        };
        tokio::task::spawn_blocking(resolve).await.unwrap_or_default()
    };
    found.extend(tokio::time::timeout(LINK_TIMEOUT, linked).await.unwrap_or_default());
    found
}

fn has_mount(container: &ContainerSummary, is_wanted: impl Fn(&MountPoint) -> bool) -> bool {
    container.mounts.iter().flatten().any(is_wanted)
}

/// Describes a container without regard to any volume.
fn user(runtime: &DockerRuntime, container: ContainerSummary) -> VolumeUser {
    let own = container.labels.filter(|labels| labels::read_node(labels) == Some(runtime.node));
    let mounts = container.mounts.unwrap_or_default();
    let names = container.names.unwrap_or_default();
    let networks = container.network_settings.and_then(|it| it.networks).unwrap_or_default().into_values();
    let mode = container.host_config.and_then(|it| it.network_mode).unwrap_or_default();
    VolumeUser {
        addresses: networks.filter_map(|it| it.ip_address).collect(),
        network_owner: mode.strip_prefix("container:").map(str::to_owned),
        container_id: container.id.unwrap_or_default(),
        name: names.first().map_or("", |name| name.trim_start_matches('/')).to_owned(),
        command: container.command.unwrap_or_default(),
        task: own.as_ref().and_then(labels::read_task),
        can_write: false,
        is_by_path: false,
        is_paused: container.state == Some(ContainerSummaryStateEnum::PAUSED),
        created_at_s: container.created.unwrap_or(0),
        volumes: mounted_paths::volumes_by_target(&mounts, |name| labels::is_anonymous(own.as_ref(), name)),
    }
}

#[async_trait::async_trait]
impl VolumeData for DockerRuntime {
    async fn find_volume(&self, name: &str) -> Result<Option<LocalVolume>, Error> {
        Ok(inspect_volume(self, name).await?.map(local))
    }

    async fn create_volume(
        &self,
        name: &str,
        mut labels: HashMap<String, String>,
        cluster: Option<ClusterId>,
        life: Option<LifeId>,
        transfer: TransferId,
    ) -> Result<LocalVolume, Error> {
        labels.retain(|key, _| !key.starts_with(labels::PREFIX));
        labels.insert(labels::TRANSFER.into(), transfer.to_string());
        labels.extend(cluster.map(|cluster| (labels::CLUSTER.into(), cluster.to_string())));
        labels.extend(life.map(|life| (labels::LIFE.into(), life.to_string())));
        create(self, name.to_owned(), labels).await.map(local)
    }

    async fn set_life(&self, name: &str, life: LifeId, restored_by: Option<TransferId>) -> Result<(), Error> {
        let volume = inspect_volume(self, name).await?;
        let Some(dir) = volume.as_ref().and_then(volume_records::mount_point) else { return Ok(()) };
        volume_records::set_life(self, dir, life, restored_by).await
    }

    async fn staging_dir(&self, transfer: TransferId) -> Result<PathBuf, Error> {
        let labels = [(labels::STAGING.into(), transfer.to_string())].into();
        Ok(create(self, staging_name(transfer), labels).await?.mountpoint.into())
    }

    async fn staged_transfers(&self) -> Result<Vec<TransferId>, Error> {
        let filter = [("label", vec![labels::node_filter(self.node), labels::STAGING.into()])];
        let staged = volumes::list_volumes(self, filter.into()).await?;
        Ok(staged.iter().filter_map(|volume| volume.labels.get(labels::STAGING)?.parse().ok()).collect())
    }

    async fn remove_staging(&self, transfer: TransferId) -> Result<(), Error> {
        let name = staging_name(transfer);
        pins::remove(self, |pin| pins::volume_of(pin) == Some(&name)).await?;
        let removed = volumes::remove(self, &name).await;
        self.volumes.is_outdated.notify_one();
        removed
    }

    async fn pin(&self, name: &str, transfer: TransferId) -> Result<(), Error> {
        pins::add(self, name, transfer).await
    }

    async fn pin_staging(&self, transfer: TransferId) -> Result<(), Error> {
        pins::add_volume(self, &staging_name(transfer), transfer).await
    }

    async fn pin_images(&self, images: &[&str], transfer: TransferId) -> Result<(), Error> {
        pins::add_images(self, images, transfer).await
    }

    async fn pinning_transfers(&self) -> Result<Vec<TransferId>, Error> {
        Ok(pins::list(self).await?.iter().filter_map(pins::transfer_of).collect())
    }

    async fn unpin(&self, transfer: TransferId) -> Result<(), Error> {
        pins::remove(self, |pin| pins::transfer_of(pin) == Some(transfer)).await
    }

    async fn users_of(&self, name: &str) -> Result<Vec<VolumeUser>, Error> {
        // Until then Docker writes the volume, and lists no container for it.
        fill::wait_for_end(self, name).await;
        let mut listed = list_containers(self, Vec::new(), false).await?;
        let volume = inspect_volume(self, name).await?;
        let bound = bound_directories(self).await?;
        let mounts = listed.iter().flat_map(|container| container.mounts.iter().flatten());
        let all_paths = mounts.filter_map(|mount| path_of(mount, &bound).cloned()).collect();
        let paths = match volume.as_ref().and_then(volume_records::plain_dir) {
            Some(dir) => paths_into(self, dir.to_owned(), all_paths).await,
            None => BTreeSet::new(),
        };
        let has_name = |mount: &MountPoint| mount.name.as_deref() == Some(name);
        let is_of_volume =
            |mount: &MountPoint| has_name(mount) || path_of(mount, &bound).is_some_and(|path| paths.contains(path));
        listed.retain(|container| has_mount(container, is_of_volume));
        let ended = inspect::ended_among(self, &listed).await?;
        listed.retain(|container| {
            pins::transfer_of(container).is_none() && container.id.as_ref().is_none_or(|id| !ended.contains(id))
        });
        let describe = |container: ContainerSummary| {
            let can_write = has_mount(&container, |mount| is_of_volume(mount) && mount.rw != Some(false));
            let is_by_path = !has_mount(&container, has_name);
            VolumeUser { can_write, is_by_path, ..user(self, container) }
        };
        Ok(listed.into_iter().map(describe).collect())
    }

    async fn task_containers(&self) -> Result<Vec<VolumeUser>, Error> {
        let listed = list_containers(self, vec![labels::node_filter(self.node)], false).await?;
        Ok(listed.into_iter().map(|container| user(self, container)).collect())
    }

    async fn mounts_of(&self, container_id: &str, name: &str, dir: &Path) -> Result<Vec<ContainerMount>, Error> {
        let inspected = call_if_exists(timeouts::INSPECT, self.client()?.inspect_container(container_id, None)).await?;
        Ok(inspected.map(|container| mounted_paths::of_container(container, name, dir)).unwrap_or_default())
    }

    async fn image_defaults(&self, reference: &str) -> Result<Option<ImageDefaults>, Error> {
        let inspected =
            call_if_exists(timeouts::INSPECT, self.client()?.inspect_image(reference, None::<InspectImageOptions>))
                .await?;
        Ok(inspected.and_then(|image| image.config).map(|config| {
            let pairs = config.env.iter().flatten().filter_map(|pair| pair.split_once('='));
            ImageDefaults {
                env: pairs.map(|(key, value)| (key.into(), value.into())).collect(),
                entrypoint: config.entrypoint.unwrap_or_default(),
                command: config.cmd.unwrap_or_default(),
                workdir: config.working_dir.unwrap_or_default(),
            }
        }))
    }

    async fn redis_config(&self, container_id: &str, path: &Path) -> Option<String> {
        redis_log::read_config(self, container_id, path).await
    }

    async fn added_paths(&self, container_id: &str) -> Result<Vec<PathBuf>, Error> {
        const ADDED: ChangeType = ChangeType::_1;
        let listed = list_containers(self, vec![labels::node_filter(self.node)], false).await?;
        let container = listed.into_iter().find(|it| it.id.as_deref() == Some(container_id));
        let mounts = container.and_then(|it| it.mounts).unwrap_or_default();
        let targets = Vec::from_iter(mounts.into_iter().filter_map(|it| it.destination).map(PathBuf::from));
        let client = self.client()?;
        let changes = call_if_exists(timeouts::LIST, client.container_changes(container_id)).await?;
        let added = changes.flatten().unwrap_or_default().into_iter().filter(|it| it.kind == ADDED);
        // Docker itself adds the targets of mounts, and their parents.
        Ok(added
            .map(|it| PathBuf::from(it.path))
            .filter(|path| !targets.iter().any(|it| it.starts_with(path)))
            .collect())
    }

    async fn set_paused(&self, task: TaskId, container_id: &str, is_paused: bool) -> Result<(), Error> {
        if is_paused {
            pauses::begin(self, task, container_id).await
        } else {
            pauses::end(self, task, container_id).await
        }
    }

    fn has_paused(&self, task: TaskId) -> bool {
        self.pauses.lock().contains(task)
    }

    fn mark_loading(&self, task: TaskId) -> Arc<TaskId> {
        let mark = Arc::new(task);
        let mut marks = self.loading.lock();
        marks.retain(|other| other.strong_count() > 0);
        marks.push(Arc::downgrade(&mark));
        mark
    }

    fn is_loading(&self, task: TaskId) -> bool {
        self.loading.lock().iter().any(|mark| mark.upgrade().is_some_and(|id| *id == task))
    }
}
