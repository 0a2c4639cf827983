//! Keeps a Redis from starting with a new append-only file. It would ignore its dump, and overwrite that with its next save.

use std::borrow::Cow;
use std::path::{Path, PathBuf};

use goat_core::model::volume::bound_directory;
use goat_core::model::{FailureReason, Mount, ServiceSpec, redis};

use super::volume_access::download;
use crate::redis_directory::{has_only_dump, has_server_without_log, may_hide_log};
use crate::runtime::Error;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::daemon::inspect_volume;
use crate::runtime::docker::daemon::timeouts::{self, with_timeout};
use crate::runtime::docker::volume_records::mount_point;
use crate::task::StartRequest;

const MAX_CONFIG_BYTES: usize = 1 << 20;
const MANUAL: &str = "see \"Turn on the append-only file\" in docs/backups.md";

/// Fails if the task of an update would replace a server that writes no append-only file. That server runs on.
pub(super) async fn check_successor(
    runtime: &DockerRuntime,
    request: &StartRequest,
    container: &str,
) -> Result<(), Error> {
    if !request.is_held || request.is_for_transfer() {
        return Ok(());
    }
    let Some(spec) = spec_with_log(runtime, request, container).await else { return Ok(()) };
    // A script may choose any directory. The running server shows which one it has.
    let writable = spec.mounts.iter().filter(|mount| !mount.read_only).map(|mount| (mount, Path::new("")));
    let places = redis::only_mount(&spec).into_iter().chain(writable).collect();
    let Some(source) = source_if(runtime, request, places, has_server_without_log).await? else { return Ok(()) };
    let problem = format!(
        "the running Redis writes no append-only file in {source}, so one with `appendonly yes` would lack its keys; {MANUAL}"
    );
    Err(Error::failed(FailureReason::StartFailed, problem))
}

/// Returns the spec with the settings of the config file in the container, if its server reads an append-only file of the usual name.
async fn spec_with_log<'a>(
    runtime: &DockerRuntime,
    request: &'a StartRequest,
    container: &str,
) -> Option<Cow<'a, ServiceSpec>> {
    let mut spec = Cow::Borrowed::<ServiceSpec>(&request.spec);
    // A file that cannot be read, such as a link, must not prevent a start.
    if let Some(path) = redis::config_file(&spec)
        && let Some(config) = read_text(runtime, container, &path).await
    {
        spec = Cow::Owned(redis::with_config(&spec, &config));
    }
    Some(spec).filter(|spec| redis::has_log(spec) && !redis::renames_log(spec))
}

async fn read_text(runtime: &DockerRuntime, container: &str, path: &Path) -> Option<String> {
    let client = runtime.client().ok()?;
    let archive = with_timeout(timeouts::INSPECT, download(&client, container, path, MAX_CONFIG_BYTES)).await.ok()?;
    std::io::read_to_string(tar::Archive::new(&archive[..]).entries().ok()?.next()?.ok()?).ok()
}

/// Runs just before the start, since the task before this one writes its dump as it stops.
pub(crate) async fn check_files(runtime: &DockerRuntime, request: &StartRequest, container: &str) -> Result<(), Error> {
    let Some(spec) = spec_with_log(runtime, request, container).await else { return Ok(()) };
    let lacks_log = |dir: &Path| has_only_dump(dir) && !may_hide_log(dir);
    let places = Vec::from_iter(redis::only_mount(&spec));
    let Some(source) = source_if(runtime, request, places, lacks_log).await? else { return Ok(()) };
    let problem = format!(
        "with `appendonly yes`, Redis would ignore its dump in {source}, and overwrite it; start it without that option, and then \
         {MANUAL}"
    );
    Err(Error::failed(FailureReason::StartFailed, problem))
}

/// Returns the volume or path in which the task would look for an append-only file, if one of these parts of mounts meets the condition.
async fn source_if(
    runtime: &DockerRuntime,
    request: &StartRequest,
    places: Vec<(&Mount, &Path)>,
    condition: fn(&Path) -> bool,
) -> Result<Option<String>, Error> {
    for (mount, part) in places {
        let Some(root) = directory_of(runtime, request, mount).await? else { continue };
        let dir = root.join(&mount.subpath).join(part);
        if tokio::task::spawn_blocking(move || condition(&dir))
            .await
            .map_err(|panic| Error::agent(panic.to_string()))?
        {
            return Ok(Some(request.source_of(mount)));
        }
    }
    Ok(None)
}

/// `None` for a mount without a directory on this node.
async fn directory_of(
    runtime: &DockerRuntime,
    request: &StartRequest,
    mount: &Mount,
) -> Result<Option<PathBuf>, Error> {
    let source = request.source_of(mount);
    if source.is_empty() || source.starts_with('/') {
        return Ok((!source.is_empty()).then(|| source.into()));
    }
    let Some(volume) = inspect_volume(runtime, &source).await? else { return Ok(None) };
    let bound = bound_directory(|key| volume.options.get(key)).map(Path::new);
    Ok(bound.or_else(|| mount_point(&volume)).map(Path::to_owned))
}
