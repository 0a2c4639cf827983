//! The files next to the directory of a volume. Docker cannot change a label, and deletes these files with the volume.
//!
//! | file | content |
//! | --- | --- |
//! | `goat-life.json` | the volume's present life, if that is not the one in its label |
//! | `goat-use.json` | the last task that the volume has tied to this node, by which managers find the newest of several copies |

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use bollard::models::Volume;
use goat_core::model::{ClusterId, LifeId, NodeId, volume};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::DockerRuntime;
use super::container::labels;
use super::daemon::timeouts::{self, call_if_exists};
use crate::persistence::durable;
use crate::runtime::Error;
use crate::task::StartRequest;

const LIFE_FILE: &str = "goat-life.json";
const USE_FILE: &str = "goat-use.json";

#[derive(Debug, Serialize, Deserialize)]
struct LifeRecord {
    life: LifeId,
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
    durable::read(&plain_dir(volume)?.with_file_name(file)).ok().flatten()
}

async fn write(runtime: &DockerRuntime, path: PathBuf, record: impl Serialize + Send + 'static) -> Result<(), Error> {
    let written = tokio::task::spawn_blocking(move || durable::write(&path, &record)).await;
    runtime.volumes.is_outdated.notify_one();
    written.map_err(|panic| Error::agent(panic.to_string()))?.map_err(|error| Error::agent(error.to_string()))
}

async fn inspect(runtime: &DockerRuntime, name: &str) -> Result<Option<Volume>, Error> {
    call_if_exists(timeouts::INSPECT, runtime.client()?.inspect_volume(name)).await
}

/// Returns the life that a transfer has given to a volume, or else the one with which it was created.
pub(super) fn life_of(volume: &Volume) -> Option<LifeId> {
    let record: Option<LifeRecord> = read(volume, LIFE_FILE);
    record.map(|record| record.life).or_else(|| volume.labels.get(labels::LIFE)?.parse().ok())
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

pub(super) async fn set_life(runtime: &DockerRuntime, dir: &Path, life: LifeId) -> Result<(), Error> {
    write(runtime, dir.with_file_name(LIFE_FILE), LifeRecord { life }).await
}

/// Gives a life to each volume that a person has created, if it is empty or takes the place of a marked one. It would otherwise pass
/// for the data that its name has had before.
pub(super) async fn begin_lives(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    for (name, life) in &request.volume_lives {
        let Some(volume) = inspect(runtime, name).await?.filter(|it| !it.labels.contains_key(labels::NODE)) else {
            continue;
        };
        let Ok(life) = life.parse() else { continue };
        let was_marked = request.required_data.iter().any(|data| data.source == *name && data.is_marked);
        let dir_if_new = move || {
            let dir = plain_dir(&volume)?;
            let is_substitute = was_marked && unmarked_dir(&volume).is_some();
            let starts_empty = has_data(dir) == Some(false) && life_of(&volume).is_none();
            (is_substitute || starts_empty).then(|| dir.to_owned())
        };
        if let Ok(Some(dir)) = tokio::task::spawn_blocking(dir_if_new).await
            && let Err(error) = set_life(runtime, &dir, life).await
        {
            warn!(volume = name, %error, "the life of a volume could not be recorded on its node");
        }
    }
    Ok(())
}

/// Records a task that is about to start. It starts without the record if the disk is full, or the agent cannot write Docker's files.
pub(super) async fn record_use(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    let Some(cluster) = request.cluster.filter(|_| request.records_use) else { return Ok(()) };
    let record = UseRecord { cluster, node: runtime.node, fencing_token: request.meta.fencing_token };
    let names: Vec<String> = volume::binding_mounts(&request.spec).map(|mount| request.source_of(mount)).collect();
    for name in &names {
        if let Some(volume) = inspect(runtime, name).await?
            && let Some(dir) = plain_dir(&volume)
            && let Err(error) = write(runtime, dir.with_file_name(USE_FILE), record).await
        {
            warn!(volume = name, %error, "the use of a volume could not be recorded on its node");
        }
    }
    Ok(())
}
