//! Data that a server keeps under its host name, as RabbitMQ does in `mnesia/rabbit@HOST`. Docker names each container after its id,
//! so the next task would start empty next to those files. EMQX does the same with its address.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use goat_system::clock::unix_ms;

use super::job::{Error, Job, Machine, blocking};
use crate::runtime::VolumeUser;

/// Docker takes this many digits of a container's id as its host name.
const HOST_NAME_DIGITS: usize = 12;
/// Such a directory is near the root, and a volume may have millions of files.
const MAX_ENTRIES: usize = 2_000;

/// A directory with an `@` in its name.
struct Named {
    /// The part after the `@`.
    host: String,
    /// Unix time.
    created_at_s: i64,
}

/// A task that keeps its data under a name which ends with it.
struct Finding {
    container: String,
    host: String,
    kind: Kind,
}

enum Kind {
    HostName,
    /// That of the task whose network it shares.
    SharedHostName,
    Address,
}

/// Fails if a stop would hide a task's data from the next one.
pub(super) async fn check(machine: &Machine, name: &str, users: &[VolumeUser]) -> Result<(), Error> {
    let Some(Finding { container, host, kind }) = find(machine, name, users).await? else { return Ok(()) };
    let service = match kind {
        Kind::HostName => "the service",
        Kind::SharedHostName => "the service whose network it shares",
        Kind::Address => return Err(Error::permanent(address_text(&container, &host))),
    };
    Err(Error::permanent(format!(
        "{container} keeps its data under its host name, and the next task would get another one and start empty; first give \
         {service} `hostname: \"{host}\"` in its Compose file, or `--hostname {host}`"
    )))
}

/// Warns that the files of a backup or an import are of no use without their host name.
pub(super) async fn warn(job: &Job<'_>, name: &str, users: &[VolumeUser]) {
    let Ok(Some(Finding { container, host, kind })) = find(job.machine, name, users).await else { return };
    job.warn(&match kind {
        Kind::Address => address_text(&container, &host),
        Kind::HostName | Kind::SharedHostName => format!(
            "{container} keeps its data under its host name {host}, and each new task gets another one and starts empty; set \
             `hostname` to the part after the @ of the directory with the data"
        ),
    });
}

fn address_text(container: &str, address: &str) -> String {
    format!(
        "{container} keeps its data under its address {address}, and a task with another one starts empty; export the data with the \
         server's own tools, give the server a fixed node name, such as `EMQX_NODE_NAME=emqx@127.0.0.1`, and import the data there"
    )
}

async fn find(machine: &Machine, name: &str, users: &[VolumeUser]) -> Result<Option<Finding>, Error> {
    let (_, dir) = machine.volume(name).await?;
    let directories = blocking(move || Ok(hosts_in(&dir))).await?;
    if directories.is_empty() {
        return Ok(None);
    }
    let all = machine.volumes().task_containers().await?;
    Ok(users.iter().filter(|user| user.task.is_some()).find_map(|user| {
        let owner = all.iter().find(|it| user.network_owner.as_ref() == Some(&it.container_id));
        directories.iter().find_map(|it| {
            let kind = kind_of(it, user, owner)?;
            Some(Finding { container: user.name.clone(), host: it.host.clone(), kind })
        })
    }))
}

/// Returns how a directory is named after a container. `owner` is the one whose network that shares.
fn kind_of(Named { host, created_at_s }: &Named, user: &VolumeUser, owner: Option<&VolumeUser>) -> Option<Kind> {
    let named = owner.unwrap_or(user);
    // The id of a task is as long as a host name, and `{{.Task.ID}}` makes it one.
    if named.container_id.starts_with(host) || named.task.is_some_and(|id| id.to_string() == *host) {
        return Some(if owner.is_some() { Kind::SharedHostName } else { Kind::HostName });
    }
    // Addresses are used again, so an earlier directory may be one that the server has left.
    (named.addresses.contains(host) && *created_at_s >= user.created_at_s).then_some(Kind::Address)
}

/// Returns the directories that may be named after a container, the upper ones first. The task may delete any of them meanwhile.
fn hosts_in(root: &Path) -> Vec<Named> {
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
                Some((_, host)) if host.len() == HOST_NAME_DIGITS || host.parse::<Ipv4Addr>().is_ok() => {
                    let created = entry.metadata().and_then(|found| found.created().or_else(|_| found.modified()));
                    let created_at_s = created.map_or(0, |at| unix_ms(at) / 1_000).cast_signed();
                    hosts.push(Named { host: host.to_owned(), created_at_s });
                }
                Some(_) | None => unread.push_back(entry.path()),
            }
        }
    }
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_address_under_which_a_task_has_created_its_directory_counts() {
        let user = VolumeUser { addresses: vec!["10.0.0.2".into()], created_at_s: 100, ..VolumeUser::default() };
        for (host, created_at_s, counts) in
            [("10.0.0.2", 100, true), ("10.0.0.2", 99, false), ("127.0.0.1", 100, false)]
        {
            assert_eq!(kind_of(&Named { host: host.into(), created_at_s }, &user, None).is_some(), counts, "{host}");
        }
    }
}
