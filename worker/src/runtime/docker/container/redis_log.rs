//! Keeps a Redis from starting with a new append-only file. It would ignore its dump, and overwrite that with its next save.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use goat_core::model::volume::bound_directory;
use goat_core::model::{FailureReason, Mount, ServiceSpec, redis};

use super::seeds;
use super::volume_access::download;
use crate::redis_directory::{LogPaths, has_only_dump, has_server_without_log, may_hide_log};
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::daemon::inspect_volume;
use crate::runtime::docker::daemon::timeouts::{self, with_timeout};
use crate::runtime::docker::volume_records::mount_point;
use crate::runtime::{Error, VolumeData};
use crate::task::StartRequest;

const MAX_CONFIG_BYTES: usize = 1 << 20;
const MANUAL: &str = "see \"Turn on the append-only file\" in docs/backups.md";

/// The state of the project's files for a writable directory. Until they are merged, the container has the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SentFiles {
    Waiting,
    Merged,
}

/// Fails if the task of an update or a transfer would replace a server that writes no append-only file. That server runs on.
pub(super) async fn check_successor(
    runtime: &DockerRuntime,
    request: &StartRequest,
    container: &str,
) -> Result<(), Error> {
    // A transfer compares the command with the running server itself, and has a remedy of its own.
    if !request.is_held || (request.is_for_transfer() && redis::has_log(&request.spec)) {
        return Ok(());
    }
    let sent_files = if request.is_for_transfer() { SentFiles::Merged } else { SentFiles::Waiting };
    let Some(spec) = spec_with_log(runtime, request, container, sent_files).await else { return Ok(()) };
    // A script may choose any directory. The running server shows which one it has.
    let writable = spec.mounts.iter().filter(|mount| !mount.read_only).map(|mount| (mount, Path::new("")));
    let places = redis::only_mount(&spec).into_iter().chain(writable).collect();
    let Some(source) = source_if(runtime, request, places, has_server_without_log).await? else { return Ok(()) };
    let problem = format!(
        "the running Redis writes no append-only file in {source}, so one with `appendonly yes` would lack its keys; {MANUAL}"
    );
    Err(Error::failed(FailureReason::StartFailed, problem))
}

/// Returns the spec with the settings of its image and its config files, if its server reads an append-only file of the usual name.
async fn spec_with_log(
    runtime: &DockerRuntime,
    request: &StartRequest,
    container: &str,
    sent_files: SentFiles,
) -> Option<ServiceSpec> {
    if request.spec.mounts.iter().all(|mount| mount.read_only || mount.source.is_empty()) {
        return None;
    }
    let image = runtime.image_defaults(&request.spec.image_reference()).await.ok().flatten();
    let mut config = redis::Config::of(image.unwrap_or_default().complete(ServiceSpec::clone(&request.spec)));
    while let Some(path) = config.next_file() {
        let sent =
            if sent_files == SentFiles::Waiting { seeds::changed_text(runtime, request, &path).await } else { None };
        let text = if sent.is_some() { sent } else { read_config(runtime, container, &path).await };
        config.add(text.as_deref());
    }
    Some(config.into_spec()).filter(|spec| redis::has_log(spec) && !redis::renames_log(spec))
}

/// Returns a config file. A link, or a name with one `*`, reads like a file that includes those which it stands for.
pub(crate) async fn read_config(runtime: &DockerRuntime, container: &str, path: &Path) -> Option<String> {
    let (dir, name) = (path.parent()?, path.file_name()?.to_str()?);
    let pattern = name.split_once('*');
    let client = runtime.client().ok()?;
    let downloaded = download(&client, container, if pattern.is_some() { dir } else { path }, MAX_CONFIG_BYTES);
    let archive = with_timeout(timeouts::INSPECT, downloaded).await.ok()?;
    let mut archive = tar::Archive::new(&archive[..]);
    let mut entries = archive.entries().ok()?;
    let first = entries.next()?.ok()?;
    let include = |name: &Path| format!("include {}\n", dir.join(name).display());
    let Some((start, end)) = pattern else {
        return match first.link_name().ok()?.map(|target| include(&target)) {
            None => std::io::read_to_string(first).ok(),
            link => link,
        };
    };
    let mut names = BTreeSet::new();
    for entry in entries {
        // The first part of each path is the directory's own name.
        let name: PathBuf = entry.ok()?.path().ok()?.components().skip(1).collect();
        let rest = name.to_str().and_then(|name| name.strip_prefix(start)).filter(|rest| !rest.contains('/'));
        if rest.is_some_and(|rest| rest.ends_with(end) && !(start.is_empty() && rest.starts_with('.'))) {
            names.insert(name);
        }
    }
    Some(names.iter().map(|name| include(name)).collect())
}

/// Runs just before the start, since the task before this one writes its dump as it stops.
pub(crate) async fn check_files(runtime: &DockerRuntime, request: &StartRequest, container: &str) -> Result<(), Error> {
    let Some(spec) = spec_with_log(runtime, request, container, SentFiles::Merged).await else { return Ok(()) };
    let logs = LogPaths::of_spec(&spec);
    let lacks_log = move |dir: &Path| has_only_dump(dir, &logs) && !may_hide_log(dir);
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
    condition: impl Fn(&Path) -> bool + Clone + Send + 'static,
) -> Result<Option<String>, Error> {
    for (mount, part) in places {
        let Some(root) = directory_of(runtime, request, mount).await? else { continue };
        let (dir, condition) = (root.join(&mount.subpath).join(part), condition.clone());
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
