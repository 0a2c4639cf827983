//! Refuses new files of a volume with which Redis would start empty, or soon take no writes.

use std::path::Path;

use goat_proto::v1::TransferOrder;
use goat_tree_copy::Tree;

use super::job::{Error, Machine, blocking, mebibytes};
use super::redis_server::Server;
use crate::redis_directory::{dump_bytes, has_only_dump};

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
