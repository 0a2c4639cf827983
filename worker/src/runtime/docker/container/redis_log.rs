//! Keeps a Redis from starting with a new append-only file. It would ignore its dump, and overwrite that with its next save.

use std::path::{Path, PathBuf};

use goat_core::model::{FailureReason, Mount, redis};

use crate::redis_directory::has_only_dump;
use crate::runtime::Error;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::volume_records::{bound_directory, inspect, mount_point};
use crate::task::StartRequest;

/// Runs just before the start, since the task before this one writes its dump as it stops.
pub(crate) async fn check(runtime: &DockerRuntime, request: &StartRequest) -> Result<(), Error> {
    let spec = &request.spec;
    if !redis::has_log(spec) || redis::renames_log(spec) {
        return Ok(());
    }
    let Some((mount, part)) = redis::only_mount(spec) else { return Ok(()) };
    let Some(dir) = directory_of(runtime, request, mount).await?.map(|root| root.join(&mount.subpath).join(part))
    else {
        return Ok(());
    };
    let would_be_empty = tokio::task::spawn_blocking(move || has_only_dump(&dir));
    if !would_be_empty.await.map_err(|panic| Error::agent(panic.to_string()))? {
        return Ok(());
    }
    let problem = format!(
        "with `--appendonly yes`, Redis would ignore its dump in {}, and overwrite it; start it without that option, and then see \
         \"Turn on the append-only file\" in docs/backups.md",
        request.source_of(mount)
    );
    Err(Error::failed(FailureReason::StartFailed, problem))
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
    let Some(volume) = inspect(runtime, &source).await? else { return Ok(None) };
    let bound = bound_directory(|key| volume.options.get(key)).map(Path::new);
    Ok(bound.or_else(|| mount_point(&volume)).map(Path::to_owned))
}
