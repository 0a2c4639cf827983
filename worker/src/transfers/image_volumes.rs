//! Volumes that only an image declares. The next task gets new ones, and no backup has them. Many stay unused, such as that for
//! MongoDB's configuration, so only those in which a task has written keep a transfer from starting.

use std::fs::{DirEntry, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use goat_core::model::volume::{is_anonymous_name, is_scratch_path};
use goat_proto::v1::TransferOrder;

use super::file_search;
use super::job::{Error, Job, Machine, blocking};
use crate::runtime::{ObservedState, VolumeUser};

/// Fails if a task that has the volume, or stops with it, has written a file at one of the order's paths.
pub(super) async fn check(machine: &Machine, order: &TransferOrder, name: &str) -> Result<(), Error> {
    let paths: Vec<&String> = order.image_volumes.iter().filter(|path| !is_scratch_path(path)).collect();
    if paths.is_empty() {
        return Ok(());
    }
    let is_affected = |user: &VolumeUser| {
        user.volumes.values().any(|volume| volume == name)
            || user.task.is_some_and(|id| order.stopped_tasks.contains(&id.to_string()))
    };
    for user in machine.volumes().task_containers().await?.into_iter().filter(is_affected) {
        // Another of the tasks may have a named volume at the same path.
        for (target, volume) in
            user.volumes.iter().filter(|(target, volume)| paths.contains(target) && is_anonymous_name(volume))
        {
            if has_written(machine, &user, volume).await? {
                return Err(Error::permanent(format!(
                    "{} keeps files in {target:?}, which is not a part of {name}: only its image declares a volume there, and the \
                     next task starts without them; save them with `goatctl cp`, and mount a named volume at exactly that path, or \
                     a tmpfs if they do not matter",
                    user.name
                )));
            }
        }
    }
    Ok(())
}

/// Fails if [`find_bypass`] finds files, which a move or a backup would lose only to copy nothing.
pub(super) async fn check_is_not_bypassed(machine: &Machine, name: &str) -> Result<(), Error> {
    let Some((container, outer)) = find_bypass(machine, name).await? else { return Ok(()) };
    Err(Error::permanent(format!(
        "{name} is empty, and {container} keeps files in {outer:?}, which the next task starts without; save them with \
         `goatctl cp`, and mount a named volume at exactly that path; if they do not matter, create any file in {name}"
    )))
}

/// Warns if [`find_bypass`] finds files. A restore or an import goes on, since a correct mount is often empty before it.
pub(super) async fn warn_of_bypass(job: &Job<'_>, name: &str) {
    // Files that cannot be read must not prevent a restore.
    if let Ok(Some((container, outer))) = find_bypass(job.machine, name).await {
        job.warn(&format!(
            "{name} was empty, and the next task starts without the files that {container} wrote in {outer:?}; check that \
             {name} is mounted where the program reads its data"
        ));
    }
}

/// Warns of the files that a backup lacks. It goes on, since many programs unpack themselves around their data at each start.
pub(super) async fn warn_of_files_around(job: &Job<'_>, name: &str) {
    if let Ok(Some((container, outer))) = find_files_around(job.machine, name).await {
        job.warn(&format!(
            "{container} has written files in {outer:?}, around {name}; the backup lacks them, and so does the next task; if they \
             matter, mount a named volume at exactly that path"
        ));
    }
}

/// Like [`find_files_around`], if the volume is empty. The mount may then have the wrong path, as that of PostgreSQL 17 has in the
/// image of 18.
async fn find_bypass(machine: &Machine, name: &str) -> Result<Option<(String, String)>, Error> {
    let Some(found) = find_files_around(machine, name).await? else { return Ok(None) };
    Ok(is_empty(machine, name).await?.then_some(found))
}

/// Returns the container of a task, and the path of an anonymous volume around the named one in which it writes.
async fn find_files_around(machine: &Machine, name: &str) -> Result<Option<(String, String)>, Error> {
    let users = machine.volumes().users_of(name).await?;
    // A read-only mount is not meant for the task's data.
    for user in users.iter().filter(|user| user.task.is_some() && user.can_write) {
        for (outer, volume) in
            user.volumes.iter().filter(|(outer, volume)| is_anonymous_name(volume) && !is_scratch_path(outer))
        {
            let is_around = user.volumes.iter().any(|(inner, own)| own == name && Path::new(inner).starts_with(outer));
            if is_around && has_written(machine, user, volume).await? {
                return Ok(Some((user.name.clone(), outer.clone())));
            }
        }
    }
    Ok(None)
}

pub(super) async fn is_empty(machine: &Machine, name: &str) -> Result<bool, Error> {
    let (_, dir) = machine.volume(name).await?;
    blocking(move || Ok(!file_search::has_entries(&dir))).await
}

async fn has_written(machine: &Machine, user: &VolumeUser, volume: &str) -> Result<bool, Error> {
    let (_, dir) = machine.volume(volume).await?;
    let created_at_s = user.created_at_s;
    let started_at_ms = started_at_ms(machine, user).await?;
    let is_data = move |entry: &DirEntry| Ok(is_written(&entry.metadata()?, created_at_s, started_at_ms));
    Ok(blocking(move || Ok(file_search::find(&dir, is_data)?)).await?.is_some())
}

/// Returns when a task's container has started (Unix ms). Docker 20.10 can deadlock over the inspection of a paused one.
async fn started_at_ms(machine: &Machine, user: &VolumeUser) -> Result<Option<u64>, Error> {
    let tasks = machine.runtime.list().await?;
    let Some(task) = tasks.iter().find(|it| it.container_id == user.container_id && !user.is_paused) else {
        return Ok(None);
    };
    Ok(match machine.runtime.inspect(&task.meta).await?.map(|found| found.state) {
        Some(ObservedState::Running { started_at_ms, .. }) => Some(started_at_ms),
        _ => None,
    })
}

/// Docker copies the files of the image with their earlier times, before the start. A task can give a file any time, too, but not
/// its inode.
fn is_written(file: &Metadata, created_at_s: i64, started_at_ms: Option<u64>) -> bool {
    let born = file.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let is_new = born.zip(started_at_ms).is_some_and(|(born, started_at_ms)| born.as_millis() > started_at_ms.into());
    file.is_file() && (file.mtime() >= created_at_s || is_new)
}
