//! Seeds: directories of a project that a task may write. This file decides when their files enter a volume.
//!
//! | moment | effect |
//! | --- | --- |
//! | a successor is created while its predecessor runs | it fails if the project and the program have changed the same file, or if the disk is full |
//! | a task that runs once, but in no job, is created next to a service that merges for itself | the same |
//! | a job's task starts next to such a service | it leaves the files that the program has changed, also at its end |
//! | the first task of a slot with these files starts | they are [merged](merge); a conflict keeps both versions |
//! | any later task of that slot starts | none |
//! | a step of `pre_start` ends | its merge is undone: the running tasks have an earlier revision |
//! | another task that runs once ends, next to a service that merges for itself | the same |
//! | such a task fails, next to any other service | the same |
//! | a task starts after a merge that was interrupted | that merge is undone first |
//! | a task starts after a borrower has ended unseen | the same, unless the task has the borrower's files |
//!
//! The volume itself has the [list](list) of what was merged, so that it is also right after a move or a restore.

mod acl;
mod directory;
mod inodes;
mod journals;
mod list;
mod merge;
mod space;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use goat_core::model::text::{fetch_command, shell_path};
use goat_core::model::{FailureReason, ServiceFile, TaskId, TaskState, volume};
use serde::{Deserialize, Serialize};

use super::labels;
use super::volume_access::{Location, VolumeAccess};
use crate::runtime::docker::{DockerRuntime, volumes};
use crate::runtime::{Error, VolumeData};
use crate::task::archive::{self, Entry};
use crate::task::{StartRequest, TaskMeta, files};
use directory::Directory;
use list::{Node, Seed};

/// The file in a task's directory with its [`Loans`].
const LOANS: &str = "loans.json";

/// The directories whose merge may be undone when a task ends. An agent that adopts the task has no spec.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Loans {
    locations: Vec<Location>,
}

/// A task that has a container with the volume.
struct User {
    meta: TaskMeta,
    is_started: bool,
    can_write: bool,
}

/// A seed of a task, and its place.
struct Target<'a> {
    file: &'a ServiceFile,
    location: Location,
    /// The archive, in memory.
    source: PathBuf,
}

impl Target<'_> {
    fn failed(&self, problem: impl std::fmt::Display) -> Error {
        Error::failed(FailureReason::CreateFailed, format!("the project's files for {}: {problem}", self.file.target))
    }

    fn read(&self, request: &StartRequest) -> Result<Seed, Error> {
        let seed = std::fs::read(&self.source).and_then(|bytes| Seed::read(&bytes, self.file, request));
        seed.map_err(|error| self.failed(error))
    }
}

fn targets(request: &StartRequest) -> Vec<Target<'_>> {
    let dir = files::dir_of(request.node_id, request.meta.task);
    let mut targets = Vec::new();
    for (at, file) in request.spec.files.iter().enumerate().filter(|(_, file)| request.is_seed(file)) {
        for mount in request.spec.mounts.iter().filter(|mount| mount.target == file.target) {
            targets.push(Target { file, location: Location::of(request, mount), source: dir.join(at.to_string()) });
        }
    }
    targets
}

/// Returns a text file that the task's merge will bring to this path of the container. `None` if the running task was sent the same.
pub(super) async fn changed_text(runtime: &DockerRuntime, request: &StartRequest, path: &Path) -> Option<String> {
    let (mount, rest) = volume::mount_with(&request.spec, path)?;
    let is_covered = request.spec.files.iter().any(|file| Path::new(&file.target) == path);
    let target = targets(request).into_iter().find(|target| target.file.target == mount.target && !is_covered)?;
    let entries = archive::read(&std::fs::read(&target.source).ok()?).ok()?;
    let file = entries.into_iter().find(|entry| entry.path == rest && entry.header.entry_type().is_file())?;
    let version = (file.path.clone(), Node::of(&file).hash);
    let users = other_users(runtime, &target.location.volume, request.meta.task).await.ok()?;
    let mut running = users.iter().filter(|user| user.is_started && user.meta.service == request.meta.service);
    let is_merged = running.any(|user| files_sent_to(&files::dir_of(runtime.node, user.meta.task)).contains(&version));
    String::from_utf8(file.data).ok().filter(|_| !is_merged)
}

/// Returns the service to which a step of `pre_start` belongs.
fn owner_of_step(service: &str) -> Option<&str> {
    service.rsplit_once("-pre-start-").filter(|(_, number)| number.parse::<u32>().is_ok()).map(|(owner, _)| owner)
}

fn runs_once(request: &StartRequest) -> bool {
    request.is_job || request.spec.runs_once()
}

/// Returns the other tasks of this node that have the volume, and have not ended.
async fn other_users(runtime: &DockerRuntime, volume: &str, own: TaskId) -> Result<Vec<User>, Error> {
    let mut users = Vec::new();
    for container in volumes::containers_with(runtime, volume, &["created", "running", "paused"]).await? {
        let Some(meta) = container.labels.as_ref().and_then(labels::read).filter(|meta| meta.task != own) else {
            continue;
        };
        let mut mounts = container.mounts.iter().flatten();
        users.push(User {
            meta,
            is_started: container.state != Some(bollard::models::ContainerSummaryStateEnum::CREATED),
            can_write: mounts.any(|mount| mount.name.as_deref() == Some(volume) && mount.rw != Some(false)),
        });
    }
    Ok(users)
}

/// Fails if the task would replace a file that the program has changed, or lacks space, while that program can keep running.
pub(super) async fn check(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    let own = &request.meta;
    let is_predecessor = |other: &TaskMeta| {
        let is_replaced =
            other.service == own.service && other.slot == own.slot && other.spec_version != own.spec_version;
        is_replaced || owner_of_step(&own.service) == Some(&other.service)
    };
    // A job may run on a schedule, so that nobody would see its refusal.
    let is_migration = runs_once(request) && !request.is_job;
    for target in targets(request) {
        let users = other_users(runtime, &target.location.volume, own.task).await?;
        let started = || users.iter().filter(|user| user.is_started);
        let predecessor = started().find(|user| is_predecessor(&user.meta));
        let lenders: Vec<&User> =
            started().filter(|user| is_migration && user.can_write && user.meta.service != own.service).collect();
        if predecessor.is_none() && lenders.is_empty() {
            continue;
        }
        let seed = target.read(request)?;
        let opened = target.location.open(runtime).await?;
        let previewed = preview(runtime, &opened.access, &seed, predecessor, &lenders).await;
        if let Some((writer, conflicts)) = opened.close(previewed).await?
            && let Some(first) = conflicts.first()
        {
            let task = format!("{}.{}", writer.service, writer.slot);
            let retry = match predecessor {
                Some(_) => format!("`goatctl service resume {}` continues the update", writer.service),
                None => format!("run `goatctl service restart {}`, and repeat the `apply`", own.service),
            };
            let path = format!("{}/{}", target.file.target, first.display());
            let fetch = fetch_command(&task, &path);
            let path = shell_path(&path);
            let more = if conflicts.len() > 1 { format!(", like {} more", conflicts.len() - 1) } else { String::new() };
            let journal = if journals::has_name_of_database(first) {
                "; the last commits of a database can be in its `-wal` or `-journal` file, so do the same with that"
            } else {
                ""
            };
            return Err(target.failed(format_args!(
                "{} has changed in the project and in the task{more}; save the task's version with \
                 `{fetch}`, and delete it there with `goatctl exec {task} -- rm -r {path}`{journal}; then {retry}",
                first.display()
            )));
        }
    }
    Ok(())
}

/// Returns the running task whose update a conflict would stop, and the conflicts.
async fn preview(
    runtime: &DockerRuntime,
    access: &VolumeAccess<'_>,
    seed: &Seed,
    predecessor: Option<&User>,
    lenders: &[&User],
) -> Result<Option<(TaskMeta, Vec<PathBuf>)>, Error> {
    let directory = Directory::read(access).await?;
    let lender = lenders.iter().copied().find(|user| directory.is_merged_by(&user.meta.service));
    let Some(writer) = predecessor.or(lender) else { return Ok(None) };
    // No file was sent before, or the program has deleted the list. The writer's archives then tell its files from sent ones.
    let conflicts = if seed.is_update && !directory.has_list() {
        let sent = files_sent_to(&files::dir_of(runtime.node, writer.meta.task));
        let is_as_sent = |entry: &Entry| sent.contains(&(entry.path.clone(), Node::of(entry).hash));
        directory.preview_unlisted(seed, is_as_sent).await?
    } else {
        directory.preview(seed).await?
    };
    Ok(Some((writer.meta.clone(), conflicts)))
}

/// Returns the paths and hashes of the files in all archives in a task's directory.
fn files_sent_to(dir: &Path) -> BTreeSet<(PathBuf, Option<String>)> {
    let present = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let regular = present.filter(|file| file.file_type().is_ok_and(|kind| kind.is_file()));
    let entries = regular.filter_map(|file| archive::read(&std::fs::read(file.path()).ok()?).ok()).flatten();
    let hashed = entries.map(|entry| (entry.path.clone(), Node::of(&entry).hash));
    hashed.filter(|(_, hash)| hash.is_some()).collect()
}

/// Merges the files that the task's slot has not had before.
pub(crate) async fn fill(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    let targets = targets(request);
    if runs_once(request)
        && let Some(first) = targets.first()
    {
        let loans = Loans { locations: targets.iter().map(|target| target.location.clone()).collect() };
        let data = serde_json::to_vec(&loans).map_err(|error| first.failed(error))?;
        let path = files::dir_of(request.node_id, request.meta.task).join(LOANS);
        std::fs::write(path, data).map_err(|error| first.failed(error))?;
    }
    for target in &targets {
        let seed = target.read(request)?;
        let opened = target.location.open(runtime).await?;
        let filled = fill_one(runtime, &opened.access, request, &seed, &target.file.target).await;
        opened.close(filled).await?;
    }
    Ok(())
}

async fn fill_one(
    runtime: &DockerRuntime,
    access: &VolumeAccess<'_>,
    request: &StartRequest,
    seed: &Seed,
    target: &str,
) -> Result<(), Error> {
    let own = &request.meta;
    let mut directory = Directory::read(access).await?;
    let users = other_users(runtime, access.volume(), own.task).await?;

    // An open merge that no task needs was interrupted, or its task has ended unseen.
    let is_needed = |borrowers: &[TaskId]| users.iter().any(|user| borrowers.contains(&user.meta.task));
    if directory.borrowers().is_some_and(|borrowers| !is_needed(borrowers)) {
        directory.take_over(seed, own.task, runs_once(request)).await?;
        directory = Directory::read(access).await?;
    }

    // A task that runs once only borrows the directory from a service that goes on with its own revision.
    // After a transfer, a job that has waited for it may start before the successor of that service.
    let goes_on = |user: &&User| user.is_started || (request.is_job && user.can_write);
    let others = || users.iter().filter(goes_on).filter(|user| user.meta.service != own.service);
    // Only the managers know of a service between a crash and its restart.
    let server_replicas = request.archive_servers.get(target);
    let is_followed = owner_of_step(&own.service).is_some()
        || server_replicas.is_some_and(|replicas| *replicas > 0)
        || others().any(|user| user.can_write && directory.is_merged_by(&user.meta.service));
    let occasion = directory::Occasion {
        task: own.task,
        is_loan: runs_once(request) && (is_followed || others().next().is_some()),
        is_last: !is_followed,
        has_writers: users.iter().any(|user| user.is_started && user.can_write),
        // No check has refused the job, and the running service would go on writing without its earlier data.
        spares_changes: server_replicas.is_some() || (request.is_job && is_followed),
    };
    directory.merge(seed, occasion).await
}

/// Ends the loans of a task that has ended in this state.
pub(crate) async fn settle(runtime: &DockerRuntime, own: &TaskMeta, state: TaskState) -> Result<(), Error> {
    let Ok(data) = std::fs::read(files::dir_of(runtime.node, own.task).join(LOANS)) else { return Ok(()) };
    let loans: Loans = serde_json::from_slice(&data).unwrap_or_default();
    for location in &loans.locations {
        // Opening a volume that was removed would create it.
        let Some(volume) = runtime.find_volume(&location.volume).await? else { continue };
        let opened = location.open(runtime).await?;
        let settled = settle_one(&opened.access, own, state, volume.dir, &location.subpath).await;
        opened.close(settled).await?;
    }
    Ok(())
}

async fn settle_one(
    access: &VolumeAccess<'_>,
    own: &TaskMeta,
    state: TaskState,
    volume_dir: Option<PathBuf>,
    subpath: &Path,
) -> Result<(), Error> {
    let directory = Directory::read(access).await?;
    let Some(borrowers) = directory.borrowers().filter(|borrowers| borrowers.contains(&own.task)) else {
        return Ok(());
    };
    // The last borrower decides.
    if borrowers.len() > 1 {
        return directory.leave_loan(own.task).await;
    }
    // The step has brought back the files of the running revision, for which the service merges nothing.
    if owner_of_step(&own.service).is_some_and(|owner| directory.has_files_of(owner)) {
        return directory.commit().await;
    }
    if directory.is_last_merge() {
        return if state == TaskState::Failed { directory.undo(own.task).await } else { directory.commit().await };
    }
    // The service merges for itself, and its update may fail or have been rolled back.
    if state != TaskState::Complete {
        return directory.undo(own.task).await;
    }
    // No later merge could repeat an ACL, so the new files stay.
    let paths: Vec<PathBuf> = directory.created_paths().iter().map(|path| subpath.join(path)).collect();
    if let Some(dir) = volume_dir
        && acl::any_has_own(dir, paths).await
    {
        return directory.commit().await;
    }
    directory.hand_back(own.task).await
}
