//! The files next to the directory of a volume. Docker cannot change a label, and deletes these files with the volume.
//!
//! | file | content |
//! | --- | --- |
//! | `goat-copy.json` | the id of this copy and the number of its backups, which show that the disk has gone back |
//! | `goat-first-use.json` | like `goat-use.json`, for the last transfer that has filled the volume, or else for its first task |
//! | `goat-incomplete` | none; it exists from the start of a load until a transfer has filled the volume, or a user confirms the data |
//! | `goat-life.json` | the volume's present life, if that is not the one in its label, and the restore or load that has brought it back |
//! | `goat-mounted` | none; it exists if a disk was mounted at the directory for a task, until a task or a transfer finds none |
//! | `goat-sent` | none; it exists from the last pass of a move to another node until a task or a transfer uses this copy again |
//! | `goat-use.json` | the last task that the volume has tied to this node, by which managers find the newest of several copies |

use std::collections::{BTreeSet, HashMap};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use bollard::models::Volume;
use goat_core::model::{ClusterId, LifeId, NodeId, TransferId, volume};
use goat_proto::v1::VolumeUse;
use goat_system::atomic_file::{self, Durability};
use goat_system::clock::unix_ms;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::DockerRuntime;
use super::container::labels;
use super::daemon::inspect_volume;
use crate::persistence::durable;
use crate::runtime::{Error, LocalVolume, mount_points};
use crate::task::StartRequest;

const COPY_FILE: &str = "goat-copy.json";
const FIRST_USE_FILE: &str = "goat-first-use.json";
const INCOMPLETE_FILE: &str = "goat-incomplete";
const LIFE_FILE: &str = "goat-life.json";
const MOUNTED_FILE: &str = "goat-mounted";
const SENT_FILE: &str = "goat-sent";
const USE_FILE: &str = "goat-use.json";
/// Each former id is a tag of every backup. A load uses up two.
const MAX_FORMER_IDS: usize = 16;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CopyRecord {
    /// Random, and new whenever a transfer fills the volume.
    pub id: String,
    /// The number of attempts at a backup with this id, in all stores.
    pub backups: u64,
    /// Newest first.
    pub former_ids: Vec<String>,
}

impl CopyRecord {
    fn new() -> Self {
        Self { id: format!("{:016x}", rand::random::<u64>()), backups: 0, former_ids: Vec::new() }
    }
}

/// Access to the records of the copy. These functions block.
impl LocalVolume {
    fn incomplete_path(&self) -> Option<PathBuf> {
        self.mount_point.as_ref().map(|dir| dir.with_file_name(INCOMPLETE_FILE))
    }

    /// Whether a person has deleted the directory, which Docker does not notice. An agent that cannot see Docker's files never knows.
    pub(crate) fn has_lost_dir(&self) -> bool {
        let Some(dir) = &self.dir else { return false };
        let sees_docker = dir.ancestors().nth(2).is_some_and(|volumes| volumes.join("metadata.db").exists());
        sees_docker && dir.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound)
    }

    /// Whether a load may have left only a part of the data.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.incomplete_path().is_some_and(|path| path.exists())
    }

    /// The file is empty, so that it needs no block of a full disk.
    pub(crate) fn set_incomplete(&self, is_incomplete: bool) -> Result<(), Error> {
        let Some(path) = self.incomplete_path() else { return Ok(()) };
        if is_incomplete {
            atomic_file::replace(&path, b"", Durability::Machine).map_err(|error| Error::agent(error.to_string()))
        } else {
            durable::remove(&path).map_err(|error| Error::agent(error.to_string()))
        }
    }

    fn copy_path(&self) -> Option<PathBuf> {
        self.dir.as_ref().map(|dir| dir.with_file_name(COPY_FILE))
    }

    /// `None` if the record is missing or cannot be read.
    pub(crate) fn copy_record(&self) -> Option<CopyRecord> {
        durable::read(&self.copy_path()?).ok().flatten()
    }

    /// Returns the cluster that has filled the volume with the version of that, or else that of its first task with the fencing token.
    pub(crate) fn first_user(&self) -> Option<(String, u64)> {
        self.use_in(FIRST_USE_FILE)
    }

    /// Returns the fencing token of the last task of a cluster, or the version of a later transfer.
    pub(crate) fn last_use(&self, cluster: &str) -> Option<u64> {
        let uses = [USE_FILE, FIRST_USE_FILE].into_iter().filter_map(|file| self.use_in(file));
        uses.filter(|(user, _)| user == cluster).map(|(_, token)| token).max()
    }

    /// Returns the last use of whichever cluster, without the time of the files. `None` if nothing is recorded.
    pub(crate) fn describe_last_use(&self) -> Option<VolumeUse> {
        let dir = self.dir.as_ref()?;
        let written_at = |file: &&str| dir.with_file_name(file).metadata().and_then(|found| found.modified()).ok();
        let sent_at_ms = written_at(&SENT_FILE).map_or(0, unix_ms);
        let sent = VolumeUse { sent_at_ms, ..VolumeUse::default() };
        // The two records can be of different clusters, whose tokens cannot be compared.
        let last_file = [FIRST_USE_FILE, USE_FILE].into_iter().max_by_key(written_at)?;
        let Some((cluster_id, _)) = self.use_in(last_file) else {
            return (sent_at_ms > 0).then_some(sent);
        };
        Some(VolumeUse { fencing_token: self.last_use(&cluster_id)?, cluster_id, ..sent })
    }

    /// Records that the data goes on elsewhere. The file is empty, so that it needs no block of a full disk.
    pub(crate) fn set_sent(&self) -> Result<(), Error> {
        let Some(dir) = &self.dir else { return Ok(()) };
        atomic_file::replace(&dir.with_file_name(SENT_FILE), b"", Durability::Machine)
            .map_err(|error| Error::agent(error.to_string()))
    }

    fn use_in(&self, file: &str) -> Option<(String, u64)> {
        let record: UseRecord = durable::read(&self.dir.as_ref()?.with_file_name(file)).ok().flatten()?;
        Some((record.cluster.to_string(), record.fencing_token))
    }

    /// Raises the number of backups. Returns the record only if it is on the disk.
    pub(crate) fn count_backup(&self) -> Option<CopyRecord> {
        let mut record = self.copy_record().unwrap_or_else(CopyRecord::new);
        record.backups = record.backups.saturating_add(1);
        if let Err(error) = durable::write(&self.copy_path()?, &record) {
            warn!(%error, "a backup could not be counted on its node");
            return None;
        }
        Some(record)
    }

    /// Records the transfer that has filled the copy as its first use.
    pub(crate) fn set_first_use(&self, cluster: ClusterId, node: NodeId, version: u64) -> Result<(), Error> {
        let Some(dir) = &self.dir else { return Ok(()) };
        let record = UseRecord { cluster, node, fencing_token: version };
        durable::write(&dir.with_file_name(FIRST_USE_FILE), &record).map_err(|error| Error::agent(error.to_string()))
    }

    /// Gives the copy a new id, or none if the disk is full.
    pub(crate) fn renew_copy(&self) -> Result<(), Error> {
        let Some(path) = self.copy_path() else { return Ok(()) };
        let mut record = CopyRecord::new();
        if let Some(before) = self.copy_record() {
            record.former_ids = std::iter::once(before.id).chain(before.former_ids).take(MAX_FORMER_IDS).collect();
        }
        let has_disk = self.dir.as_deref().is_some_and(mount_points::is_mount_point);
        let renewed = durable::write(&path, &record).or_else(|_| durable::remove(&path));
        renewed
            .and(durable::remove(&path.with_file_name(FIRST_USE_FILE)))
            .and(durable::remove(&path.with_file_name(SENT_FILE)))
            .and(if has_disk { Ok(()) } else { durable::remove(&path.with_file_name(MOUNTED_FILE)) })
            .map_err(|error| Error::agent(error.to_string()))
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct LifeRecord {
    life: LifeId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restored_by: Option<TransferId>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct UseRecord {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub fencing_token: u64,
}

/// Returns the directory with the files of a volume; `None` if it is mounted from elsewhere, perhaps from a server that hangs.
pub(super) fn plain_dir(volume: &Volume) -> Option<&Path> {
    (volume.driver == "local" && !volume.options.contains_key("device")).then(|| Path::new(&volume.mountpoint))
}

/// Returns the directory next to which the records are. They stay on Docker's disk, whatever is mounted there.
pub(super) fn mount_point(volume: &Volume) -> Option<&Path> {
    (volume.driver == "local").then(|| Path::new(&volume.mountpoint))
}

/// Whether these options bind a volume to an empty directory, such as that of a disk which is not mounted.
fn binds_empty_dir(options: &HashMap<String, String>) -> bool {
    volume::bound_directory(|key| options.get(key)).is_some_and(|dir| has_data(Path::new(dir)) == Some(false))
}

/// Records whether the directory of a volume is the mount point of a disk. Returns whether it is an empty one, or has lost its disk.
fn track_disk(dir: &Path, is_mounted: bool) -> bool {
    let mark = dir.with_file_name(MOUNTED_FILE);
    let was_mounted = mark.exists();
    if !is_mounted && !was_mounted {
        return false;
    }
    let is_empty = has_data(dir) == Some(false);
    if !was_mounted && let Err(error) = atomic_file::replace(&mark, b"", Durability::Machine) {
        warn!(%error, "the disk of a volume could not be recorded on its node");
    }
    // Files below a mount point are usually those from before the disk.
    is_empty || !is_mounted
}

/// Begins a life. Only then is a missing disk forgotten, so that the next task notices it again after a failed write.
fn begin_life(dir: &Path, life: LifeId) -> Result<(), String> {
    let record = LifeRecord { life, restored_by: None };
    durable::write(&dir.with_file_name(LIFE_FILE), &record).map_err(|error| error.to_string())?;
    let mark = dir.with_file_name(MOUNTED_FILE);
    if mark.exists() && !mount_points::is_mount_point(dir) {
        durable::remove(&mark).map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Whether a directory has an entry or a file has content. `None` if the agent cannot see the path. A directory that the
/// agent may not read is taken to have data: its program has protected it.
pub(super) fn has_data(path: &Path) -> Option<bool> {
    match std::fs::read_dir(path) {
        Ok(mut entries) => Some(entries.any(|entry| !entry.is_ok_and(|entry| entry.file_name() == "lost+found"))),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Some(true),
        Err(_) => path.metadata().ok().filter(|file| file.is_file()).map(|file| file.len() > 0),
    }
}

fn read<T: DeserializeOwned>(volume: &Volume, file: &str) -> Option<T> {
    durable::read(&mount_point(volume)?.with_file_name(file)).ok().flatten()
}

async fn write(runtime: &DockerRuntime, path: PathBuf, record: impl Serialize + Send + 'static) -> Result<(), Error> {
    let written = tokio::task::spawn_blocking(move || durable::write(&path, &record)).await;
    runtime.volumes.is_outdated.notify_one();
    written.map_err(|panic| Error::agent(panic.to_string()))?.map_err(|error| Error::agent(error.to_string()))
}

/// Returns the local volumes of a task that exist.
pub(super) async fn inspect_all(runtime: &DockerRuntime, request: &StartRequest) -> Result<Vec<Volume>, Error> {
    let mut names: BTreeSet<String> =
        volume::local_mounts(&request.spec).map(|mount| request.source_of(mount)).collect();
    names.extend(request.volume_lives.keys().cloned());
    let mut volumes = Vec::new();
    for name in &names {
        volumes.extend(inspect_volume(runtime, name).await?);
    }
    Ok(volumes)
}

/// Docker does not sync the file with the options of a new volume, and does not start if a power loss has left it empty.
pub(super) async fn sync_options(volume: &Volume) {
    let Some(dir) = mount_point(volume) else { return };
    // An agent may be unable to see Docker's files.
    if let Ok(file) = tokio::fs::File::open(dir.with_file_name("opts.json")).await
        && let Err(error) = file.sync_all().await
    {
        warn!(volume = volume.name, %error, "the options of a volume could not be synced");
    }
}

/// Returns the life that a transfer has given to a volume, or else the one with which it was created.
pub(super) fn life_of(volume: &Volume) -> Option<LifeId> {
    let record: Option<LifeRecord> = read(volume, LIFE_FILE);
    record.map(|record| record.life).or_else(|| volume.labels.get(labels::LIFE)?.parse().ok())
}

/// Returns the successful restore or load that has given a volume its present life.
pub(super) fn restore_of(volume: &Volume) -> Option<TransferId> {
    read::<LifeRecord>(volume, LIFE_FILE)?.restored_by
}

pub(super) fn last_use_of(volume: &Volume) -> Option<UseRecord> {
    read(volume, USE_FILE)
}

/// Whether GOAT has created the volume, or recorded anything with it.
pub(super) fn is_marked(volume: &Volume) -> bool {
    volume.labels.contains_key(labels::NODE) || life_of(volume).is_some() || last_use_of(volume).is_some()
}

/// Returns the directory of a volume that is known to have no mark. An agent that cannot see Docker's files knows that of none.
pub(super) fn unmarked_dir(volume: &Volume) -> Option<&Path> {
    plain_dir(volume).filter(|dir| !is_marked(volume) && dir.exists())
}

pub(super) async fn set_life(
    runtime: &DockerRuntime,
    dir: &Path,
    life: LifeId,
    restored_by: Option<TransferId>,
) -> Result<(), Error> {
    write(runtime, dir.with_file_name(LIFE_FILE), LifeRecord { life, restored_by }).await
}

/// Gives a life to each volume that a person has created, if it is empty or takes the place of a marked one. It would otherwise pass
/// for the data that its name has had before. So would a volume that is bound to an empty directory, even if GOAT has created it.
pub(super) async fn begin_lives(runtime: &DockerRuntime, request: &StartRequest, volumes: &[Volume]) {
    for (name, life) in &request.volume_lives {
        let Some(volume) = volumes.iter().find(|volume| volume.name == *name).cloned() else {
            continue;
        };
        let Ok(life) = life.parse() else { continue };
        let was_marked = request.required_data.iter().any(|data| data.source == *name && data.is_marked);
        let dir_if_new = move || {
            let lacks_data = plain_dir(&volume).is_some_and(|dir| track_disk(dir, mount_points::is_mount_point(dir)));
            if lacks_data || binds_empty_dir(&volume.options) {
                return mount_point(&volume).map(Path::to_path_buf);
            }
            // GOAT has created it, with the life in a label.
            if volume.labels.contains_key(labels::NODE) {
                return None;
            }
            let dir = plain_dir(&volume)?;
            let is_substitute = was_marked && unmarked_dir(&volume).is_some();
            let starts_empty = has_data(dir) == Some(false) && life_of(&volume).is_none();
            (is_substitute || starts_empty).then(|| dir.to_owned())
        };
        let begin = move || dir_if_new().map(|dir| begin_life(&dir, life));
        let Ok(Some(begun)) = tokio::task::spawn_blocking(begin).await else { continue };
        runtime.volumes.is_outdated.notify_one();
        if let Err(error) = begun {
            warn!(volume = name, %error, "the life of a volume could not be recorded on its node");
        }
    }
}

async fn write_use(runtime: &DockerRuntime, dir: &Path, record: UseRecord) -> Result<(), Error> {
    let unmarked = durable::remove(&dir.with_file_name(SENT_FILE));
    write(runtime, dir.with_file_name(USE_FILE), record).await?;
    unmarked.map_err(|error| Error::agent(error.to_string()))?;
    // An image of the disk from before the first backup needs the id of the copy, too.
    let path = dir.with_file_name(COPY_FILE);
    if !path.exists() {
        write(runtime, path, CopyRecord::new()).await?;
    }
    let path = dir.with_file_name(FIRST_USE_FILE);
    if path.exists() { Ok(()) } else { write(runtime, path, record).await }
}

/// Records a task that is about to start. It starts without the record if the disk is full, or the agent cannot write Docker's files.
pub(super) async fn record_use(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    let Some(cluster) = request.cluster.filter(|_| request.records_use) else { return Ok(()) };
    let record = UseRecord { cluster, node: runtime.node, fencing_token: request.meta.fencing_token };
    let names: Vec<String> = volume::binding_mounts(&request.spec).map(|mount| request.source_of(mount)).collect();
    for name in &names {
        if let Some(volume) = inspect_volume(runtime, name).await?
            && let Some(dir) = plain_dir(&volume)
            && let Err(error) = write_use(runtime, dir, record).await
        {
            warn!(volume = name, %error, "the use of a volume could not be recorded on its node");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_of_a_missing_disk_is_an_empty_start() {
        let dir = tempfile::tempdir().expect("a directory");
        let is_empty = |flags: &str| {
            binds_empty_dir(&HashMap::from([
                ("o".to_owned(), flags.to_owned()),
                ("device".to_owned(), dir.path().display().to_string()),
            ]))
        };
        assert_eq!(["bind", "rw,rbind", "addr=server"].map(is_empty), [true, true, false]);
        std::fs::write(dir.path().join("db"), "rows").expect("written");
        assert!(!is_empty("bind"));
    }

    #[test]
    fn a_volume_without_the_disk_at_its_directory_is_an_empty_start() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("_data");
        std::fs::create_dir(&dir).expect("created");
        assert!(mount_points::is_mount_point(Path::new("/proc")) && !mount_points::is_mount_point(&dir));
        assert_eq!(
            [false, true, false, false].map(|is_mounted| track_disk(&dir, is_mounted)),
            [false, true, true, true]
        );
        begin_life(&dir, LifeId::ADOPTED).expect("recorded");
        std::fs::write(dir.join("db"), "rows").expect("written");
        assert_eq!(
            [false, true, false, false].map(|is_mounted| track_disk(&dir, is_mounted)),
            [false, false, true, true]
        );
    }
}
