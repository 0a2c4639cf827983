//! Data that a server keeps under its host name, as RabbitMQ does in `mnesia/rabbit@HOST`. Docker names each container after its id,
//! so the next task would start empty next to those files.

use std::path::{Path, PathBuf};

use super::job::{Error, Job, Machine, blocking};
use crate::runtime::VolumeUser;

/// Docker takes this many digits of a container's id as its host name.
const HOST_NAME_DIGITS: usize = 12;
/// Such a directory is near the root, and a volume may have millions of files.
const MAX_ENTRIES: usize = 2_000;

/// Fails if a stop would hide a task's data from the next one.
pub(super) async fn check(machine: &Machine, name: &str, users: &[VolumeUser]) -> Result<(), Error> {
    let Some((container, host)) = find(machine, name, users).await? else { return Ok(()) };
    Err(Error::permanent(format!(
        "{container} keeps its data under its host name, and the next task would get another one and start empty; first give the \
         service `hostname: \"{host}\"` in its Compose file, or `--hostname {host}`"
    )))
}

/// Warns that the files of a backup or an import are of no use without their host name.
pub(super) async fn warn(job: &Job<'_>, name: &str, users: &[VolumeUser]) {
    if let Ok(Some((container, host))) = find(job.machine, name, users).await {
        job.warn(&format!(
            "{container} keeps its data under its host name {host}, and each new task gets another one and starts empty; set \
             `hostname` to the part after the @ of the directory with the data"
        ));
    }
}

/// Returns the container of a task that has such a directory, and its host name.
async fn find(machine: &Machine, name: &str, users: &[VolumeUser]) -> Result<Option<(String, String)>, Error> {
    let (_, dir) = machine.volume(name).await?;
    let hosts = blocking(move || Ok(hosts_in(&dir))).await?;
    if hosts.is_empty() {
        return Ok(None);
    }
    for user in users.iter().filter(|user| user.task.is_some()) {
        // The id of a task is as long, and `{{.Task.ID}}` makes it the host name.
        let is_own = |host: &&String| {
            user.container_id.starts_with(*host) || user.task.is_some_and(|id| id.to_string() == **host)
        };
        if let Some(host) = hosts.iter().find(is_own) {
            return Ok(Some((user.name.clone(), host.clone())));
        }
    }
    Ok(None)
}

/// Returns what follows the `@` in the names of directories, the upper ones first. The task may delete any of them meanwhile.
fn hosts_in(root: &Path) -> Vec<String> {
    let mut hosts = Vec::new();
    let mut unread = std::collections::VecDeque::<PathBuf>::from([root.to_owned()]);
    let mut seen = 0;
    while let Some(dir) = unread.pop_front().filter(|_| seen < MAX_ENTRIES) {
        for entry in dir.read_dir().into_iter().flatten().flatten().take(MAX_ENTRIES) {
            seen += 1;
            if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                continue;
            }
            match entry.file_name().to_string_lossy().rsplit_once('@') {
                Some((_, host)) if host.len() == HOST_NAME_DIGITS => hosts.push(host.to_owned()),
                Some(_) | None => unread.push_back(entry.path()),
            }
        }
    }
    hosts
}
