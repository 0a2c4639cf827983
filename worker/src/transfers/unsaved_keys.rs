//! Tells the user of keys that a Redis without an append-only file has kept out of a backup or a move.
//!
//! No check can tell in advance whether a stop will reach the server, or whether that is set to save. Its dump shows it afterwards.

use super::job::{Error, Job, Machine, blocking};
use super::redis_dumps::Dump;
use super::redis_server::Server;
use crate::redis_directory::dump_time;
use crate::runtime::VolumeUser;

/// Returns the dumps from which the servers that these containers run in a volume will start again.
pub(super) async fn dumps_in(machine: &Machine, name: &str, users: &[VolumeUser]) -> Result<Vec<Dump>, Error> {
    dumps_of(machine, name, users, |server| !server.next_reads_log()).await
}

async fn dumps_of(
    machine: &Machine,
    name: &str,
    users: &[VolumeUser],
    is_wanted: fn(&Server<'_>) -> bool,
) -> Result<Vec<Dump>, Error> {
    let Some(root) = machine.files_of(name).await? else { return Ok(Vec::new()) };
    let name = name.to_owned();
    let writers = Vec::from_iter(users.iter().filter(|user| user.can_write).cloned());
    blocking(move || {
        let servers = Server::all_in(&writers)?.into_iter().filter(is_wanted);
        let dumps = servers.filter_map(|server| {
            let dir = root.join(server.part_of(&name)?);
            Some(Dump { container: server.container.name.clone(), saved_at: dump_time(&dir), dir })
        });
        Ok(dumps.collect())
    })
    .await
}

/// Warns that a pause leaves the newest keys in memory.
pub(super) async fn warn_of_pause(job: &Job<'_>, name: &str, users: &[VolumeUser]) -> Result<(), Error> {
    for dump in dumps_of(job.machine, name, users, |server| !server.has_log).await? {
        job.warn(&format!(
            "Redis in {} has no append-only file, so a backup with --pause lacks {}; use --stop",
            dump.container,
            dump.missing_keys()
        ));
    }
    Ok(())
}

/// Like [`warning_of_stop`], for a transfer that this node reports.
pub(super) async fn warn_of_stop(job: &Job<'_>, name: &str) -> Result<(), Error> {
    warning_of_stop(job.machine, name).await?.iter().for_each(|warning| job.warn(warning));
    Ok(())
}

/// Once the tasks have stopped, returns a warning if a server has written no new dump.
pub(super) async fn warning_of_stop(machine: &Machine, name: &str) -> Result<Option<String>, Error> {
    let dumps = machine.redis_dumps.get(name);
    let old = blocking(move || Ok(dumps.into_iter().find(|dump| dump_time(&dump.dir) == dump.saved_at))).await?;
    Ok(old.map(|dump| {
        format!(
            "Redis in {} has not saved as it stopped, and may have lost {}; unless it is only a cache, give it save points, start it \
             with `exec`, and allow it the time to save, or see \"Turn on the append-only file\" in docs/backups.md",
            dump.container,
            dump.missing_keys()
        )
    }))
}
