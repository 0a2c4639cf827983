//! Labels, checks and reports the volumes and the paths of tasks.
//!
//! Docker creates a volume that does not exist, so the data that a task must find is checked before its container is created.
//! A volume with a task's id in its name is deleted when the task's container is gone.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bollard::models::{ContainerSummary, Mount, MountType, Volume};
use bollard::query_parameters as query;
use goat_core::model::volume::{self, MAX_PATH_RECORD_BYTES, MAX_REPORTED, split_path_record};
use goat_core::model::{self, FailureReason};
use goat_proto::v1::{FoundVolume, RequiredData, VolumeReport};
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{Instant, sleep};
use tracing::{debug, info};

use super::container::{foreign, labels};
use super::daemon::error::into_exec_error;
use super::daemon::timeouts::{self, call_daemon, with_timeout};
use super::daemon::{inspect_volume, list_containers};
use super::disks::{Disks, has_path_data, way_to_empty_start};
use super::volume_records::{self, has_data};
use super::{DockerRuntime, compose_writers};
use crate::runtime::Error;
use crate::task::StartRequest;

/// The label of a container with its [path records](volume::path_record), as JSON.
const PATHS: &str = "io.goat.paths";
/// Time between two listings, which find the changes that people have made.
const LIST_INTERVAL: Duration = Duration::from_secs(60);
/// The same after a failure, and while a container of another node holds a volume.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
const RELEASE_POLL: Duration = Duration::from_millis(100);
/// Minimum time between two listings.
const LIST_PAUSE: Duration = Duration::from_millis(500);
/// Time between two checks of an empty path. Its first data is not protected until it is reported.
const EMPTY_PATH_INTERVAL: Duration = Duration::from_millis(250);
/// Time between two checks of a path with data.
const USED_PATH_INTERVAL: Duration = Duration::from_secs(5);

/// The newest report, and the work that renews it.
#[derive(Debug, Default)]
pub(super) struct VolumeMonitor {
    /// `None` until the first listing has ended.
    pub report: watch::Sender<Option<VolumeReport>>,
    /// The path records of this node's containers.
    paths: watch::Sender<BTreeSet<String>>,
    /// Notified when volumes or containers may have changed.
    pub is_outdated: Notify,
    /// Held while links are resolved, so that a server that hangs blocks at most one thread.
    pub link_lookup: Arc<Mutex<()>>,
}

impl VolumeMonitor {
    /// Replaces the paths or the volumes of the report.
    fn publish(&self, are_paths: bool, found: Vec<FoundVolume>) {
        self.report.send_if_modified(|report| {
            let kept = report.iter().flat_map(|report| &report.volumes);
            let kept = kept.filter(|other| split_path_record(&other.name).is_some() != are_paths);
            let mut volumes: Vec<FoundVolume> = kept.cloned().chain(found).collect();
            volumes.sort_by(|a, b| a.name.cmp(&b.name));
            report.replace(VolumeReport { volumes }) != *report
        });
    }
}

/// Docker's prunes leave a local volume alone if it has any option. This one sets no limit.
pub(super) fn options_against_prunes() -> HashMap<String, String> {
    [("size".into(), "0".into())].into()
}

/// Adds the labels and options that a named volume gets if this mount creates it.
pub(super) fn with_labels(mut converted: Mount, mount: &model::Mount, request: &StartRequest) -> Mount {
    if converted.typ == Some(MountType::VOLUME) && converted.source.is_some() {
        let own = converted.volume_options.get_or_insert_default().labels.get_or_insert_default();
        own.retain(|key, _| !key.starts_with(labels::PREFIX));
        own.insert(labels::NODE.into(), request.node_id.to_string());
        if volume::is_of_one_task(mount) {
            own.insert(labels::TASK.into(), request.meta.task.to_string());
        } else if volume::local_mounts(&request.spec).any(|local| local == mount) {
            own.extend(request.cluster.map(|cluster| (labels::CLUSTER.into(), cluster.to_string())));
            own.extend(
                request.volume_lives.get(&request.source_of(mount)).map(|life| (labels::LIFE.into(), life.clone())),
            );
        }
        let has_options = mount.volume.as_ref().is_some_and(|volume| !volume.options.is_empty());
        // A service may allow empty volumes only for this start, and Docker cannot add an option later.
        if !has_options && volume::local_mounts(&request.spec).any(|local| local == mount) {
            let driver = converted.volume_options.get_or_insert_default().driver_config.get_or_insert_default();
            driver.options = Some(options_against_prunes());
        }
    }
    converted
}

/// Returns the label with the paths that a task writes, if it has any.
pub(super) fn paths_label(request: &StartRequest) -> Option<(String, String)> {
    let record = |mount: &model::Mount| volume::path_record(&request.source_of(mount), &request.meta.service);
    let records: Vec<String> = volume::path_mounts(&request.spec).map(record).collect();
    (!records.is_empty()).then(|| (PATHS.into(), serde_json::to_string(&records).expect("texts are valid JSON")))
}

/// Checks that the task finds its data, and that no container of this machine's former identity still writes it.
pub(super) async fn check(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    for RequiredData { source, node, is_marked } in &request.required_data {
        let problem = if source.starts_with('/') {
            let path = source.clone();
            if tokio::task::spawn_blocking(move || has_path_data(Path::new(&path))).await.ok().flatten() != Some(false)
            {
                continue;
            }
            let way = way_to_empty_start(request);
            format!(
                "the path {source:?} is empty on this node, but has data on {node}; activate that node if it is paused or \
                 drained, copy the data, or start without it: {way}"
            )
        } else {
            let fate = match inspect_volume(runtime, source).await? {
                None => "is gone",
                Some(found) if *is_marked && volume_records::unmarked_dir(&found).and_then(has_data) == Some(false) => {
                    "was replaced by an empty one"
                }
                Some(_) => continue,
            };
            format!(
                "the volume {source} existed on {node} and {fate}; restore it there, or start with an earlier copy, if any, or else empty: \
                 `goatctl volume rm --forget {source} --node {node}`"
            )
        };
        return Err(Error::failed(FailureReason::VolumeMissing, problem));
    }
    check_devices(runtime, request).await?;
    check_is_not_in_memory(runtime, request).await?;
    compose_writers::check(runtime, request).await?;
    check_former_writers(runtime, request).await
}

/// Docker ignores the options of a mount whose volume exists, and the task would get other data than its spec names.
async fn check_devices(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    for mount in request.spec.mounts.iter().filter(|mount| !mount.source.is_empty()) {
        let Some(wanted) = mount.volume.as_ref().map(|volume| &volume.options) else { continue };
        let Some(device) = wanted.get("device") else { continue };
        let name = request.source_of(mount);
        let Some(found) = inspect_volume(runtime, &name).await? else {
            continue;
        };
        let is_same = found.options.get("device") == Some(device)
            && server_of(found.options.get("o")) == server_of(wanted.get("o"));
        if is_same || found.driver != "local" {
            continue;
        }
        // A service that has used the volume here keeps its data.
        if !has_used(runtime, request, &name).await? {
            return Err(Error::failed(
                FailureReason::CreateFailed,
                format!(
                    "the volume {name} exists on this node, and is not the device {device:?} of the mount; give the volume a new name"
                ),
            ));
        }
    }
    Ok(())
}

/// Refuses a volume that should keep data, and that an earlier mount with other options has created as a tmpfs.
/// One that a person has created is meant to be that, and a service that has run with it goes on.
async fn check_is_not_in_memory(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    for mount in volume::lasting_mounts(&request.spec).filter(|mount| !mount.read_only) {
        let name = request.source_of(mount);
        let found = inspect_volume(runtime, &name).await?;
        let is_tmpfs = |volume: &Volume| volume.options.get("type").is_some_and(|kind| kind == "tmpfs");
        let is_left = found.is_some_and(|volume| is_tmpfs(&volume) && volume.labels.contains_key(labels::NODE));
        let mut own_mounts = request.spec.mounts.iter().filter(|other| other.source == mount.source);
        let is_declared = own_mounts.any(|other| other.volume.as_ref().is_some_and(|it| !it.options.is_empty()));
        if is_left && !is_declared && !has_used(runtime, request, &name).await? {
            return Err(Error::failed(
                FailureReason::CreateFailed,
                format!(
                    "the volume {name} exists on this node as a tmpfs, so its files would end with each task; give the volume a new name, \
                     or give the mount the options of a tmpfs"
                ),
            ));
        }
    }
    Ok(())
}

/// Whether a container of the task's service has run with a volume on this node.
async fn has_used(runtime: &DockerRuntime, request: &StartRequest, name: &str) -> Result<bool, Error> {
    let users = containers_with(runtime, name, &["running", "paused", "restarting", "exited"]).await?;
    Ok(users
        .iter()
        .filter_map(|user| labels::read(user.labels.as_ref()?))
        .any(|meta| meta.service == request.meta.service))
}

/// Returns the address in the options of a network file system.
fn server_of(options: Option<&String>) -> Option<&str> {
    options?.split(',').find_map(|option| option.strip_prefix("addr="))
}

async fn check_former_writers(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    let spec = &request.spec;
    let has_exclusive_volume =
        volume::exclusive_mounts(spec).any(|mount| volume::local_mounts(spec).any(|local| local == mount));
    let Some(cluster) = request.cluster.filter(|_| has_exclusive_volume) else { return Ok(()) };
    let foreign = foreign::list_foreign(runtime, cluster).await?;
    match foreign.iter().find(|other| other.is_unattended && other.meta.service == request.meta.service) {
        None => Ok(()),
        Some(other) => Err(Error::Unreachable {
            problem: format!(
                "task {} of the former node {} still writes this service's volume; it is stopped after `goatctl node rm --force {1}`",
                other.meta.task, other.node
            ),
        }),
    }
}

/// Keeps the report up to date. Never returns.
pub(super) async fn watch(runtime: &DockerRuntime) {
    tokio::join!(watch_volumes(runtime), watch_paths(&runtime.volumes, &runtime.disks));
}

async fn watch_volumes(runtime: &DockerRuntime) {
    loop {
        let is_complete = refresh(runtime).await.unwrap_or_else(|error| {
            debug!(%error, "volumes could not be listed");
            if runtime.volumes.report.borrow().is_none() {
                runtime.volumes.publish(false, Vec::new());
            }
            false
        });
        sleep(LIST_PAUSE).await;
        let interval = if is_complete { LIST_INTERVAL } else { RETRY_INTERVAL };
        let _ = tokio::time::timeout(interval, runtime.volumes.is_outdated.notified()).await;
    }
}

/// Lists volumes and paths, and deletes the volumes of removed tasks. Returns `false` if a volume could not be reported yet.
async fn refresh(runtime: &DockerRuntime) -> Result<bool, Error> {
    let own = runtime.node.to_string();
    let mut volumes = list_volumes(runtime, HashMap::new()).await?;
    let has_task_volumes = volumes.iter().any(|volume| volume.labels.contains_key(labels::TASK));
    // A volume is complete only when the transfer that has created it is over.
    let staged: BTreeSet<String> =
        volumes.iter().filter_map(|volume| volume.labels.get(labels::STAGING).cloned()).collect();
    volumes.retain(|volume| volume.labels.get(labels::TRANSFER).is_none_or(|id| !staged.contains(id)));
    let reported = tokio::task::spawn_blocking(move || Vec::from_iter(volumes.into_iter().filter(is_reported))).await;
    let mut volumes = reported.map_err(|panic| Error::agent(panic.to_string()))?;
    let is_own = |labels: &HashMap<String, String>| labels.get(labels::NODE) == Some(&own);
    let mut held = BTreeSet::new();
    if !volumes.iter().all(|volume| is_own(&volume.labels)) {
        // A task that got such a volume would be its second writer.
        let running = list_containers(runtime, vec![labels::NODE.into()], false).await?;
        let foreign = running.into_iter().filter(|container| !container.labels.as_ref().is_some_and(is_own));
        held.extend(foreign.filter_map(|container| container.mounts).flatten().filter_map(|mount| mount.name));
    }
    let count = volumes.len();
    volumes.retain(|volume| !held.contains(&volume.name));
    let is_complete = volumes.len() == count;
    let found = tokio::task::spawn_blocking(move || most_important(volumes)).await;
    runtime.volumes.publish(false, found.map_err(|panic| Error::agent(panic.to_string()))?);

    let containers = list_containers(runtime, vec![labels::node_filter(runtime.node), PATHS.into()], true).await?;
    let records =
        |container: &ContainerSummary| serde_json::from_str::<Vec<String>>(container.labels.as_ref()?.get(PATHS)?).ok();
    let records = containers.iter().filter_map(records).flatten();
    let records = records.filter(|record| record.len() <= MAX_PATH_RECORD_BYTES && split_path_record(record).is_some());
    runtime.volumes.paths.send_replace(records.collect::<BTreeSet<_>>().into_iter().take(MAX_REPORTED).collect());
    if has_task_volumes {
        remove_task_volumes(runtime).await?;
    }
    Ok(is_complete)
}

/// Whether a volume may be a named one with data on this machine. An anonymous one becomes that when a spec names it. Blocks.
fn is_reported(found: &Volume) -> bool {
    found.driver == "local"
        && !found.labels.contains_key(labels::TASK)
        && !found.labels.contains_key(labels::STAGING)
        && volume::is_volume_name(&found.name)
        && (!volume::is_anonymous_name(&found.name) || volume_records::is_marked(found))
}

/// Returns as many volumes as a report may have, those with a cluster's label first.
fn most_important(mut volumes: Vec<Volume>) -> Vec<FoundVolume> {
    volumes.sort_by_cached_key(|volume| (!volume.labels.contains_key(labels::CLUSTER), volume.name.clone()));
    let found = |volume: Volume| {
        let last_use = volume_records::last_use_of(&volume);
        // A volume of Compose or of an earlier cluster belongs to the cluster whose task has used it since. Labels cannot change.
        let labelled = labels::read_cluster(&volume.labels);
        let (cluster, node) = match last_use {
            Some(used) if Some(used.cluster) != labelled => (Some(used.cluster), Some(used.node)),
            _ => (labelled, labels::read_node(&volume.labels).or(last_use.map(|it| it.node))),
        };
        FoundVolume {
            cluster_id: cluster.map(|id| id.to_string()).unwrap_or_default(),
            node_id: node.map(|id| id.to_string()).unwrap_or_default(),
            life: volume_records::life_of(&volume).map(|life| life.to_string()).unwrap_or_default(),
            last_use: last_use.map_or(0, |record| record.fencing_token),
            last_use_cluster_id: last_use.map(|record| record.cluster.to_string()).unwrap_or_default(),
            is_marked: volume_records::is_marked(&volume),
            restored_by: volume_records::restore_of(&volume).map(|id| id.to_string()).unwrap_or_default(),
            name: volume.name,
            is_empty: false,
        }
    };
    volumes.into_iter().take(MAX_REPORTED).map(found).collect()
}

/// Deletes the volumes of tasks that have no container any more. Docker refuses one that a new container has got since.
async fn remove_task_volumes(runtime: &DockerRuntime) -> Result<(), Error> {
    let label = vec![labels::node_filter(runtime.node), labels::TASK.into()];
    for volume in list_volumes(runtime, [("dangling", vec!["true".into()]), ("label", label)].into()).await? {
        match remove(runtime, &volume.name).await {
            Ok(()) => info!(volume = volume.name, "deleted the volume of a removed task"),
            Err(error) => debug!(volume = volume.name, %error, "the volume of a removed task could not be deleted yet"),
        }
    }
    Ok(())
}

pub(super) async fn list_volumes(
    runtime: &DockerRuntime,
    filters: HashMap<&str, Vec<String>>,
) -> Result<Vec<Volume>, Error> {
    let options = query::ListVolumesOptionsBuilder::default().filters(&filters).build();
    let listed = call_daemon(timeouts::LIST, runtime.client()?.list_volumes(Some(options))).await?;
    Ok(listed.volumes.unwrap_or_default())
}

/// A path on a server that hangs stops this loop, so that it blocks at most one thread.
async fn watch_paths(monitor: &VolumeMonitor, disks: &Arc<Disks>) {
    let mut records = monitor.paths.subscribe();
    // Whether each path has data, and when to check it again.
    let mut checked: BTreeMap<String, (Option<bool>, Instant)> = BTreeMap::new();
    loop {
        let wanted = records.borrow_and_update().clone();
        checked.retain(|record, _| wanted.contains(record));
        for record in wanted {
            let Some((path, _)) = split_path_record(&record) else { continue };
            if checked.get(&record).is_none_or(|(_, due)| *due <= Instant::now()) {
                let path = Path::new(path).to_owned();
                let disks = disks.clone();
                // The managers must go on knowing the data on a disk that is not mounted.
                let examine =
                    move || has_path_data(&path).filter(|has_data| *has_data || disks.missing_disk(&path).is_none());
                let has_data = tokio::task::spawn_blocking(examine).await.ok().flatten();
                let interval = if has_data == Some(false) { EMPTY_PATH_INTERVAL } else { USED_PATH_INTERVAL };
                checked.insert(record, (has_data, Instant::now() + interval));
            }
        }
        let found = |(record, (has_data, _)): (&String, &(Option<bool>, Instant))| {
            Some(FoundVolume { name: record.clone(), is_empty: !(*has_data)?, ..FoundVolume::default() })
        };
        if monitor.report.borrow().is_some() {
            monitor.publish(true, checked.iter().filter_map(found).collect());
        }
        let next = checked.values().map(|(_, due)| *due).min().unwrap_or_else(|| Instant::now() + LIST_INTERVAL);
        let _ = tokio::time::timeout_at(next, records.changed()).await;
    }
}

/// Returns the containers with one of these states that mount a volume.
pub(super) async fn containers_with(
    runtime: &DockerRuntime,
    name: &str,
    states: &[&str],
) -> Result<Vec<ContainerSummary>, Error> {
    let filters = HashMap::from([("volume", vec![name]), ("status", states.to_vec())]);
    let options = query::ListContainersOptionsBuilder::default().all(true).filters(&filters).build();
    call_daemon(timeouts::LIST, runtime.client()?.list_containers(Some(options))).await
}

/// Removes the containers of this node's ended tasks that mount a volume. Docker would keep the volume for them.
pub(super) async fn remove_ended_users(runtime: &DockerRuntime, name: &str) -> Result<(), Error> {
    for container in containers_with(runtime, name, &["exited", "dead", "created"]).await? {
        if container.labels.as_ref().and_then(labels::read_node) == Some(runtime.node) {
            runtime.remove_by_name(&container.id.unwrap_or_default()).await?;
        }
    }
    Ok(())
}

/// A container whose removal is in progress holds its volumes for a moment, even after Docker has ceased to list it.
pub(super) async fn remove(runtime: &DockerRuntime, name: &str) -> Result<(), Error> {
    let client = runtime.client()?;
    let deadline = tokio::time::Instant::now() + RELEASE_TIMEOUT;
    loop {
        let error = match with_timeout(timeouts::REMOVE, client.remove_volume(name, None::<query::RemoveVolumeOptions>))
            .await
        {
            Err(error) if !error.is_not_found() => error,
            _ => return Ok(()),
        };
        let may_be_released =
            error.status() == Some(409) && containers_with(runtime, name, &["running", "paused"]).await?.is_empty();
        if !may_be_released || tokio::time::Instant::now() >= deadline {
            return Err(into_exec_error(error));
        }
        tokio::time::sleep(RELEASE_POLL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_file_system_has_no_data() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join("lost+found")).expect("created");
        assert_eq!(has_data(dir.path()), Some(false));
        let file = dir.path().join("db");
        assert_eq!(has_data(&file), None);
        std::fs::write(&file, "").expect("written");
        assert_eq!([has_data(dir.path()), has_data(&file)], [Some(true), Some(false)]);
        std::fs::write(&file, "rows").expect("written");
        assert_eq!(has_data(&file), Some(true));
    }

    #[test]
    fn the_empty_directories_of_a_path_are_no_data() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir_all(dir.path().join("db/logs")).expect("created");
        assert_eq!(has_path_data(dir.path()), Some(false));
        std::fs::write(dir.path().join("db/logs/first"), "").expect("written");
        assert_eq!(has_path_data(dir.path()), Some(true));
    }
}
