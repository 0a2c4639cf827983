//! Lets a task that a transfer stops start again as it ran: with the same image, and with the paths that Docker opens only at a start.

use std::collections::HashMap;

use bollard::models::{Mount, MountType, Volume};
use bollard::query_parameters as query;
use goat_core::model::FailureReason;
use goat_core::model::volume::bound_directory;

use super::{inspect, volume_access};
use crate::runtime::Error;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::daemon::error::DockerError;
use crate::runtime::docker::daemon::inspect_volume;
use crate::runtime::docker::daemon::timeouts::{self, call_if_exists, with_timeout};
use crate::task::StartRequest;

/// Implements `Runtime::resumed_image`. Prefers the spec's name to the id, since `docker ps` shows it.
pub(crate) async fn image(runtime: &DockerRuntime, request: &StartRequest) -> Result<Option<String>, Error> {
    let Some(container) = &request.resumed_container else { return Ok(None) };
    let Some(id) = inspect::inspect_raw(runtime, container).await?.and_then(|found| found.image) else {
        return Ok(None);
    };
    let client = runtime.client()?;
    for name in [request.spec.image.clone(), id.clone()] {
        let found =
            call_if_exists(timeouts::INSPECT, client.inspect_image(&name, None::<query::InspectImageOptions>)).await?;
        if found.is_some_and(|found| found.id.as_ref() == Some(&id)) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Returns those of the task's volumes that exist and have the driver `local`.
pub(super) async fn local_volumes(runtime: &DockerRuntime, request: &StartRequest) -> Result<Vec<Volume>, Error> {
    let mut volumes = Vec::new();
    let sources = request.spec.mounts.iter().map(|mount| request.source_of(mount));
    for name in sources.filter(|name| !name.is_empty() && !name.starts_with('/')) {
        volumes.extend(inspect_volume(runtime, &name).await?.filter(|volume| volume.driver == "local"));
    }
    Ok(volumes)
}

/// Fails if the node lacks a device of a transfer's successor, or the directory or disk behind one of its volumes.
pub(super) async fn check_paths(
    runtime: &DockerRuntime,
    request: &StartRequest,
    volumes: &[Volume],
) -> Result<(), Error> {
    let mut paths = Vec::new();
    // A privileged container may start without a device.
    if !request.spec.container.privileged {
        paths.extend(request.spec.container.devices.iter().map(|device| device.source.clone()));
    }
    paths.extend(volumes.iter().filter_map(|volume| device_path(&volume.options).cloned()));
    for path in paths {
        if is_missing(runtime, request, &path).await? {
            let problem = format!("the task mounts {path:?}, which does not exist on this node");
            return Err(Error::failed(FailureReason::MountMissing, problem));
        }
    }
    Ok(())
}

/// Returns the device in the options of a local volume, if it is a path of the node.
fn device_path(options: &HashMap<String, String>) -> Option<&String> {
    bound_directory(|key| options.get(key)).or(options.get("device").filter(|device| device.starts_with("/dev/")))
}

/// Asks the daemon, which may see other files than the agent. It checks the source of a bind mount when it creates a container.
async fn is_missing(runtime: &DockerRuntime, request: &StartRequest, path: &str) -> Result<bool, Error> {
    let mount = Mount {
        typ: Some(MountType::BIND),
        source: Some(path.into()),
        target: Some("/goat-path".into()),
        ..Mount::default()
    };
    let body = volume_access::unstarted_container(runtime, &request.spec.image, mount);
    let name = format!("goat-path-{}-{}-{}", runtime.node, request.meta.service_id, request.meta.slot);
    // An interrupted check has left its container.
    runtime.free_name(&name).await?;
    let options = query::CreateContainerOptionsBuilder::default().name(&name).build();
    let client = runtime.client()?;
    match with_timeout(timeouts::START, client.create_container(Some(options), body)).await {
        Ok(created) => runtime.remove_by_name(&created.id).await.map(|_| false),
        Err(DockerError::Response { status, message }) if status != 409 => {
            Ok(message.contains("bind source path does not exist"))
        }
        Err(error) => Err(error.into_unreachable()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_and_disks_are_paths_of_the_node() {
        for (flags, device, is_path) in [
            ("ro,bind", "/srv/media", true),
            ("noatime", "/dev/sdb1", true),
            ("addr=nas", ":/export", false),
            ("username=bind", "//nas/share", false),
            ("size=1m", "tmpfs", false),
        ] {
            let options = HashMap::from([("o".into(), flags.into()), ("device".into(), device.into())]);
            assert_eq!(device_path(&options).is_some(), is_path, "{device}");
        }
    }
}
