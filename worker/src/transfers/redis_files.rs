//! Refuses new files of a volume with which Redis would start empty, or soon take no writes.

use std::fs::DirEntry;
use std::path::Path;

use goat_proto::v1::TransferOrder;
use goat_tree_copy::Tree;

use super::file_search;
use super::job::{Error, Job, Machine, blocking, mebibytes};
use super::redis_server::Server;
use crate::redis_directory::{dump_bytes, dump_names, has_newer_log, has_only_dump};

/// Fails if a server would look for an append-only file, and the files in `staged` have only a dump.
pub(super) async fn check_are_read(
    machine: &Machine,
    order: &TransferOrder,
    name: &str,
    staged: &Path,
) -> Result<(), Error> {
    let users = machine.volumes().users_of(name).await?;
    let (name, staged) = (name.to_owned(), staged.to_owned());
    // The server may be on another node, or have no task now.
    let declared = order.needs_redis_log.then(|| staged.clone());
    blocking(move || {
        let servers = Server::all_in(&users)?;
        let dirs = servers.iter().filter(|it| it.has_log).filter_map(|it| Some(staged.join(it.part_of(&name)?)));
        if !dirs.chain(declared).any(|dir| has_only_dump(&dir)) {
            return Ok(());
        }
        Err(Error::permanent(format!(
            "the new files of {name} have a dump of Redis and no append-only file, so its server would start empty; turn `appendonly` \
             off first, and then see \"Turn on the append-only file\" in docs/backups.md"
        )))
    })
    .await
}

/// Fails if a running server reads only a dump, and the files in `staged` have none next to their append-only file. Warns of an older one.
pub(super) async fn check_log_is_read(job: &Job<'_>, name: &str, staged: &Path) -> Result<(), Error> {
    let users = job.machine.volumes().users_of(name).await?;
    let (volume, staged) = (name.to_owned(), staged.to_owned());
    let has_dump = blocking(move || {
        let servers = Server::all_in(&users)?;
        let mut dirs = servers.iter().filter(|it| !it.has_log).filter_map(|it| Some(staged.join(it.part_of(&volume)?)));
        Ok(dirs.find(|dir| has_newer_log(dir)).map(|dir| dump_bytes(&dir).is_some()))
    });
    let remedy = "scale its service to 0, repeat this command, and add `--appendonly yes` with --force";
    match has_dump.await? {
        None => {}
        Some(true) => job.warn(&format!(
            "Redis reads only the dump in the new files of {name}, and their append-only file is newer; to get its writes, {remedy}"
        )),
        Some(false) => {
            return Err(Error::permanent(format!(
                "the new files of {name} have an append-only file of Redis and no dump, so its server would start empty; {remedy}"
            )));
        }
    }
    Ok(())
}

/// Fails if a running server reads only its dump, and the files in `staged` have one under another name, or in another directory.
pub(super) async fn check_dump_is_found(machine: &Machine, name: &str, staged: &Path) -> Result<(), Error> {
    let users = machine.volumes().users_of(name).await?;
    let (name, staged) = (name.to_owned(), staged.to_owned());
    blocking(move || {
        for server in Server::all_in(&users)?.iter().filter(|it| !it.has_log) {
            let Some(part) = server.part_of(&name) else { continue };
            let places = Vec::from_iter(dump_names(&server.dir()).into_iter().map(|file| part.join(file)));
            // A server that has never saved does not show the name that it expects.
            let Some(place) = places.first() else { continue };
            if places.iter().any(|place| staged.join(place).exists()) {
                continue;
            }
            let is_dump = |entry: &DirEntry| Ok(entry.path().extension().is_some_and(|it| it == "rdb"));
            if let Some(other) = file_search::find(&staged, is_dump)? {
                return Err(Error::permanent(format!(
                    "Redis reads {place:?} in {name}, and the new files have only {other:?}, so it would start empty; give the dump \
                     that path, or scale the service to 0, repeat this command, and change its settings"
                )));
            }
        }
        Ok(())
    })
    .await
}

/// Fails if the disk of `staged` cannot take a second dump. Redis writes that before it deletes the first.
pub(super) fn check_room_for_dump(name: &str, staged: &Path) -> Result<(), Error> {
    let free_bytes = Tree::open(staged)?.free_bytes()?;
    let Some(bytes) = dump_bytes(staged).filter(|bytes| *bytes > free_bytes) else { return Ok(()) };
    Err(Error::permanent(format!(
        "the target has no space for the next dump of Redis in {name}, so that would take no writes: {} are needed, and {} MiB would \
         be free; make room, or choose another node",
        mebibytes(bytes),
        free_bytes >> 20
    )))
}
