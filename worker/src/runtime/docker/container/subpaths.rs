//! Mounts of one directory of a volume. Docker has them only from version 26 on, so the directory is mounted by its path on the node.
//!
//! The container also gets the whole volume, at a path that is masked. Docker then counts it as a user of the volume, which prunes,
//! moves and backups rely on.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bollard::models::{HostConfig, Mount, MountType};
use bollard::query_parameters as query;
use goat_core::model::{self, FailureReason, ServiceFile};
use tar::EntryType;

use super::fill::Fill;
use super::inspect;
use super::volume_access::{HEADER_BYTES, Location, VolumeAccess, is_directory, unstarted_container};
use crate::runtime::docker::daemon::error::DockerError;
use crate::runtime::docker::daemon::timeouts;
use crate::runtime::docker::mounted_paths::HIDDEN;
use crate::runtime::docker::{DockerRuntime, options, volumes};
use crate::runtime::{Error, VolumeData};
use crate::task::StartRequest;
use crate::task::archive::{self, Entry};

/// Leaves out the volumes that a transfer has yet to bring, since opening one would create it.
fn mounts(request: &StartRequest) -> impl Iterator<Item = &model::Mount> {
    let is_here = |mount: &&model::Mount| !request.arriving_volumes.contains(&request.source_of(mount));
    request.spec.mounts.iter().filter(|mount| !mount.subpath.is_empty()).filter(is_here)
}

/// Lets Docker fill the volumes of which a task mounts the whole as well. It would not once they have the directory of a subpath.
pub(super) async fn fill_whole_volumes(
    runtime: &DockerRuntime,
    request: &StartRequest,
    fill: &Arc<Fill>,
) -> Result<(), Error> {
    let may_copy = |mount: &model::Mount| mount.volume.as_ref().is_none_or(|volume| !volume.no_copy);
    let has_subpath = |whole: &model::Mount| mounts(request).any(|mount| mount.source == whole.source);
    for whole in request.spec.mounts.iter().filter(|it| it.subpath.is_empty() && may_copy(it) && has_subpath(it)) {
        let volume = request.source_of(whole);
        let name = format!("goat-fill-{}-{volume}", runtime.node);
        // An agent that was interrupted has left its container.
        runtime.free_name(&name).await?;
        let mount = volumes::with_labels(options::mount(whole, volume), whole, request);
        let body = unstarted_container(runtime, &request.spec.image, mount);
        let options = query::CreateContainerOptionsBuilder::default().name(&name).build();
        let client = runtime.client()?.with_timeout(timeouts::UNLIMITED);
        let create = fill.clone().create_container(runtime, client, options, body);
        let created = runtime.outage.unless_down(timeouts::PATIENCE, create).await?;
        created.map_err(|error| DockerError::from(error).into_helper_error())?;
        runtime.remove_by_name(&name).await?;
    }
    Ok(())
}

/// Creates the missing volumes and directories. Fails if a directory is a link, which the node would follow.
///
/// Returns the paths that Docker masks by default; none for a task without such mounts.
pub(crate) async fn prepare(runtime: &DockerRuntime, request: &StartRequest) -> Result<Vec<String>, Error> {
    let mut masked = Vec::new();
    for mount in mounts(request) {
        let location = Location::of(request, mount).whole();
        let seed = request.spec.files.iter().find(|file| file.is_archive && file.target == mount.target);
        let opened = location.open(runtime).await?;
        let prepared = async {
            create_directory(&opened.access, mount, seed).await?;
            inspect::inspect_raw(runtime, opened.access.container()).await
        };
        let inspected = prepared.await;
        let host = opened.close(inspected).await?.ok_or(Error::ContainerMissing)?.host_config;
        masked = host.and_then(|host| host.masked_paths).unwrap_or_default();
    }
    Ok(masked)
}

/// A new directory gets the owner and the mode of its seed at once. Later, an inherited owner would look like the work of a task.
/// Without a seed, it becomes a copy of the image's directory, as with Docker 26.
async fn create_directory(
    access: &VolumeAccess<'_>,
    mount: &model::Mount,
    seed: Option<&ServiceFile>,
) -> Result<(), Error> {
    let subpath = Path::new(&mount.subpath);
    let may_copy = seed.is_none() && !mount.volume.as_ref().is_some_and(|volume| volume.no_copy);
    let mut path = PathBuf::new();
    for name in subpath {
        path.push(name);
        if let Some(tree) = access.read(&path, HEADER_BYTES).await? {
            if !tree.entries.first().is_some_and(is_directory) {
                let path = path.display();
                return Err(access.failed(format!(
                    "{path} is a file or a link, and a subpath must be a directory; mount the directory around it"
                )));
            }
            continue;
        }
        if path == subpath && may_copy && access.copy_from_image(&mount.target, subpath).await? {
            continue;
        }
        // A task that may write the volume must be able to write this part of it.
        let parent = access.entry_of(path.parent().unwrap_or(Path::new(""))).await?;
        let owner = parent.and_then(|entry| entry.header.uid().ok().zip(entry.header.gid().ok()));
        let header = match seed.filter(|_| path == subpath) {
            Some(seed) => archive::header(EntryType::Directory, (seed.user_id.into(), seed.group_id.into()), seed.mode),
            None => archive::header(EntryType::Directory, owner.unwrap_or((0, 0)), 0o755),
        };
        access.write(vec![Entry { path: path.clone(), header, data: Vec::new() }]).await?;
    }
    Ok(())
}

/// Replaces the mounts of whole volumes with those of their directories.
pub(super) async fn configure(
    runtime: &DockerRuntime,
    request: &StartRequest,
    host: &mut HostConfig,
) -> Result<(), Error> {
    if mounts(request).next().is_none() {
        return Ok(());
    }
    let mut masked = prepare(runtime, request).await?;
    let converted = host.mounts.get_or_insert_default();
    for (number, mount) in mounts(request).enumerate() {
        let name = request.source_of(mount);
        let Some(dir) = runtime.find_volume(&name).await?.and_then(|volume| volume.dir) else {
            let problem =
                format!("the volume {name} has a driver or a device, so it can have no subpath; mount all of it");
            return Err(Error::failed(FailureReason::CreateFailed, problem));
        };
        let target = Some(mount.target.clone());
        for whole in converted.iter_mut().filter(|whole| whole.target == target) {
            whole.target = Some(format!("{HIDDEN}/{number}"));
        }
        converted.push(Mount {
            typ: Some(MountType::BIND),
            source: Some(dir.join(&mount.subpath).display().to_string()),
            target,
            read_only: Some(mount.read_only),
            ..Mount::default()
        });
    }
    // Docker masks nothing in a privileged container.
    if request.spec.container.privileged {
        masked.clear();
    }
    masked.push(HIDDEN.into());
    host.masked_paths = Some(masked);
    Ok(())
}
