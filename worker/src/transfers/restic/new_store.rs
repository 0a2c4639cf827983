//! Checks the place of a new store: its backups must not get lost there, and restic must not delete the files of others.

use std::path::Path;

use super::{ID_DIGITS, LIST_TIMEOUT, Restic};
use crate::runtime::fstab::Fstab;
use crate::transfers::file_search::{self, has_entries};
use crate::transfers::job::{Error, blocking};

/// The sizes in the header of a pack, from "Pack Format" in restic's references: its encryption, and an entry without and with compression.
const ENCRYPTION_BYTES: u32 = 32;
const ENTRY_BYTES: u32 = 37;
const COMPRESSED_ENTRY_BYTES: u32 = 41;

impl Restic<'_> {
    /// Refuses to create a store on the node's own disk in place of a share. The share would later hide its backups.
    pub(super) async fn check_is_mounted(&self) -> Result<(), Error> {
        let store = self.store().to_owned();
        if !store.starts_with('/') {
            return Ok(());
        }
        blocking(move || match Fstab::read().missing_mount(Path::new(&store)) {
            None => Ok(()),
            Some(point) => Err(Error::permanent(format!(
                "the store {store} is not created, since /etc/fstab has a file system at {point:?} that is not mounted; mount it, or \
                 name another store"
            ))),
        })
        .await
    }

    /// Refuses a directory that has lost only its file `config`. Before 0.17, restic would give it a second master key.
    pub(super) async fn check_has_no_keys(&self) -> Result<(), Error> {
        let store = self.store().to_owned();
        blocking(move || {
            let keys = Path::new(&store).join("keys");
            if keys.is_absolute() && has_entries(&keys) {
                return Err(Error::permanent(format!(
                    "the store {store} lacks its file config; put that back, or name another store"
                )));
            }
            Ok(())
        })
        .await
    }

    /// Refuses a directory with files where restic keeps its own. A prune deletes those whose names look like its ids.
    pub(super) async fn check_has_no_other_files(&self) -> Result<(), Error> {
        let store = self.store().to_owned();
        blocking(move || {
            let parts = ["data", "index", "locks", "snapshots"].map(|part| Path::new(&store).join(part));
            for part in parts.iter().filter(|part| part.is_absolute()) {
                if let Some(file) = file_search::find(part, |entry| Ok(!entry.file_type()?.is_dir()))? {
                    return Err(Error::permanent(format!(
                        "{store} is no store yet, and has {:?}, which restic could delete; name a new directory, such as {}/backups",
                        part.join(file),
                        store.trim_end_matches('/')
                    )));
                }
            }
            Ok(())
        })
        .await
    }

    /// Refuses a bucket with objects that restic takes for unused data of its own. It can list them only in a store that exists, so
    /// this applies until the store has an index. An interrupted first backup leaves objects, too.
    pub(super) async fn check_has_no_other_objects(&self) -> Result<(), Error> {
        let store = self.store();
        if store.starts_with('/') || self.first_id("index").await?.is_some() {
            return Ok(());
        }
        let Some(id) = self.first_id("packs").await? else { return Ok(()) };
        let mut download = self.start(&["--no-lock", "cat", "pack", &id], Path::new("/"))?;
        let (size_bytes, end) = download.read_end(LIST_TIMEOUT).await?;
        if is_pack(size_bytes, end) {
            return Ok(());
        }
        Err(Error::permanent(format!(
            "{store} has the object data/{id:.2}/{id} of another program, which restic could delete; name a new place, such as {}/backups, \
             and delete the objects config and keys/ that restic has added",
            store.trim_end_matches('/')
        )))
    }

    async fn first_id(&self, kind: &str) -> Result<Option<String>, Error> {
        let ids = self.run(&["--no-lock", "list", kind], LIST_TIMEOUT).await?;
        Ok(ids.get(..ID_DIGITS).map(str::to_owned))
    }
}

/// A pack ends with its header, and the size of that.
fn is_pack(size_bytes: u64, end: [u8; 4]) -> bool {
    let header_bytes = u32::from_le_bytes(end);
    let entries_bytes = header_bytes.saturating_sub(ENCRYPTION_BYTES);
    let fits = |compressed: u32| {
        entries_bytes.checked_sub(compressed * COMPRESSED_ENTRY_BYTES).is_some_and(|rest| rest % ENTRY_BYTES == 0)
    };
    u64::from(header_bytes) < size_bytes && entries_bytes > 0 && (0..ENTRY_BYTES).any(fits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pack_ends_with_the_size_of_a_possible_header() {
        for (header_bytes, expected) in
            [(69_u32, true), (73, true), (151, true), (0, false), (70, false), (4_132, false)]
        {
            assert_eq!(is_pack(1_000, header_bytes.to_le_bytes()), expected, "{header_bytes}");
        }
        assert!(!is_pack(5_000_000, *b"EOF\n"));
    }
}
