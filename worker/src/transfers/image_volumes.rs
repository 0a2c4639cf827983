//! Volumes that only an image declares. The next task gets new ones, and no backup has them. Many stay unused, such as that for
//! MongoDB's configuration, so only those in which a task has written keep a transfer from starting.

use std::fs::{DirEntry, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use goat_core::model::volume::is_scratch_path;
use goat_proto::v1::TransferOrder;

use super::file_search;
use super::job::{Error, Job, Machine, blocking};
use crate::runtime::{MountedVolume, ObservedState, VolumeUser};

/// Fails if a task that has the volume, or stops with it, has written a file at one of the order's paths.
pub(super) async fn check(machine: &Machine, order: &TransferOrder, name: &str) -> Result<(), Error> {
    find_loss(machine, order, name).await?.map_or(Ok(()), |refusal| Err(Error::permanent(refusal)))
}

/// Returns the refusal of [`check`].
pub(super) async fn find_loss(machine: &Machine, order: &TransferOrder, name: &str) -> Result<Option<String>, Error> {
    if order.image_volumes.is_empty() && order.tasks_of_unlisted_images.is_empty() {
        return Ok(None);
    }
    for user in machine.stopped_containers(order, name).await? {
        for (target, volume) in user.volumes.iter().filter(|(target, _)| is_endangered(order, &user, target)) {
            if has_written(machine, &user, &volume.name).await? {
                return Ok(Some(format!(
                    "{} keeps files in {target:?}, which is not a part of {name}: only its image declares a volume there, and the \
                     next task starts without them; save them with `goatctl cp`, and mount a named volume at exactly that path, or \
                     a tmpfs if they do not matter",
                    user.name
                )));
            }
        }
    }
    Ok(None)
}

fn is_endangered(order: &TransferOrder, user: &VolumeUser, target: &String) -> bool {
    let is_unlisted = user.task.is_some_and(|id| order.tasks_of_unlisted_images.contains(&id.to_string()));
    // A named volume below the path is where the user keeps the data.
    let has_inner = || user.volumes.iter().any(|(inner, it)| !it.is_anonymous && Path::new(inner).starts_with(target));
    // Another of the tasks may have a named volume at the same path.
    user.volumes[target].is_anonymous
        && !is_scratch_path(target)
        && (order.image_volumes.contains(target) || (is_unlisted && !has_inner()))
}

/// A task that writes into an anonymous volume around its mount of a named one.
struct FilesAround {
    container: String,
    /// The path of the anonymous volume.
    outer: String,
    /// The named volume, or its mounted directory, as text.
    mounted: String,
    /// The mount may then have the wrong path, as that of PostgreSQL 17 has in the image of 18.
    is_empty: bool,
}

/// Fails if one of the users writes around its empty mount. A move or a backup would lose those files only to copy nothing.
pub(super) async fn check_is_not_bypassed(machine: &Machine, name: &str, users: &[VolumeUser]) -> Result<(), Error> {
    let found = find_bypass(machine, name, users).await?;
    let Some(FilesAround { container, outer, mounted, .. }) = found else { return Ok(()) };
    Err(Error::permanent(format!(
        "{mounted} is empty, and {container} keeps files in {outer:?}, which the next task starts without; save them with \
         `goatctl cp`, and mount a named volume at exactly that path; if they do not matter, create any file in {mounted}"
    )))
}

/// Warns of the same. A restore or an import goes on, since a correct mount is often empty before it.
pub(super) async fn warn_of_bypass(job: &Job<'_>, name: &str, users: &[VolumeUser]) {
    // Files that cannot be read must not prevent a restore.
    if let Ok(Some(FilesAround { container, outer, mounted, .. })) = find_bypass(job.machine, name, users).await {
        job.warn(&format!(
            "{mounted} was empty, and the next task starts without the files that {container} wrote in {outer:?}; check that \
             {name} is mounted where the program reads its data"
        ));
    }
}

/// Fails if a load has left its mount empty, and has written around it.
pub(super) async fn check_load_has_arrived(machine: &Machine, name: &str) -> Result<(), Error> {
    // Files that cannot be read say nothing against the load.
    let users = machine.volumes().users_of(name).await.unwrap_or_default();
    let found = find_bypass(machine, name, &users).await.unwrap_or_default();
    let Some(FilesAround { container, outer, mounted, .. }) = found else { return Ok(()) };
    Err(Error::permanent(format!(
        "{mounted} is still empty after the load, since {container} keeps its files in {outer:?}, which the next task starts \
         without; mount {name} at exactly that path, and repeat the restore"
    )))
}

/// Warns of the files that a backup lacks. It goes on, since many programs unpack themselves around their data at each start.
pub(super) async fn warn_of_files_around(job: &Job<'_>, name: &str, users: &[VolumeUser]) {
    let found = find_files_around(job.machine, name, users).await.unwrap_or_default();
    if let Some(FilesAround { container, outer, .. }) = found.first() {
        job.warn(&format!(
            "{container} has written files in {outer:?}, around {name}; the backup lacks them, and so does the next task; if they \
             matter, mount a named volume at exactly that path"
        ));
    }
}

/// Returns a task that writes around a mount which is empty.
async fn find_bypass(machine: &Machine, name: &str, users: &[VolumeUser]) -> Result<Option<FilesAround>, Error> {
    Ok(find_files_around(machine, name, users).await?.into_iter().find(|it| it.is_empty))
}

async fn find_files_around(machine: &Machine, name: &str, users: &[VolumeUser]) -> Result<Vec<FilesAround>, Error> {
    let mut found = Vec::new();
    // A read-only mount is not meant for the task's data.
    for user in users.iter().filter(|user| user.task.is_some() && user.can_write) {
        let is_of_image = |(outer, volume): &(&String, &MountedVolume)| volume.is_anonymous && !is_scratch_path(outer);
        for (outer, anonymous) in user.volumes.iter().filter(is_of_image) {
            let inside =
                user.volumes.iter().filter(|(inner, own)| own.name == name && Path::new(inner).starts_with(outer));
            let parts = Vec::from_iter(inside.map(|(_, own)| own.subpath.clone()));
            if let Some(part) = parts.first()
                && has_written(machine, user, &anonymous.name).await?
            {
                let is_whole = part.as_os_str().is_empty();
                let mounted = if is_whole { name.to_owned() } else { format!("the directory {part:?} of {name}") };
                let is_empty = are_empty(machine, name, parts).await?;
                found.push(FilesAround { container: user.name.clone(), outer: outer.clone(), mounted, is_empty });
            }
        }
    }
    Ok(found)
}

/// Whether a volume has no entries, or only the empty directories that its writers mount.
pub(super) async fn is_empty(machine: &Machine, name: &str) -> Result<bool, Error> {
    let writers = machine.volumes().users_of(name).await?.into_iter().filter(|user| user.can_write);
    let own = writers.flat_map(|user| user.volumes.into_values()).filter(|volume| volume.name == name);
    let mut parts = Vec::from_iter(own.map(|volume| volume.subpath));
    if parts.is_empty() {
        parts.push(PathBuf::new());
    }
    let (_, dir) = machine.volume(name).await?;
    let has_no_file = move || Ok(file_search::find(&dir, |entry| Ok(!entry.file_type()?.is_dir()))?.is_none());
    Ok(are_empty(machine, name, parts).await? && blocking(has_no_file).await?)
}

async fn are_empty(machine: &Machine, name: &str, parts: Vec<PathBuf>) -> Result<bool, Error> {
    let (_, dir) = machine.volume(name).await?;
    blocking(move || Ok(!parts.iter().any(|part| file_search::has_entries(&dir.join(part))))).await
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

#[cfg(test)]
mod tests {
    use goat_core::model::TaskId;

    use super::*;

    #[test]
    fn the_volumes_of_an_image_that_is_not_reported_yet_are_endangered() {
        let mounts = [("/uploads", true), ("/tmp", true), ("/srv", true), ("/srv/data", false)];
        let mounted = |is_anonymous| MountedVolume { name: "v".into(), is_anonymous, subpath: PathBuf::new() };
        let task = TaskId::from_bits(1);
        let user = VolumeUser {
            task: Some(task),
            volumes: mounts.map(|(target, is_anonymous)| (target.into(), mounted(is_anonymous))).into(),
            ..VolumeUser::default()
        };
        for (unlisted, expected) in [(vec![task.to_string()], &["/uploads"][..]), (Vec::new(), &[])] {
            let order = TransferOrder { tasks_of_unlisted_images: unlisted, ..TransferOrder::default() };
            assert_eq!(Vec::from_iter(user.volumes.keys().filter(|it| is_endangered(&order, &user, it))), expected);
        }
    }
}
