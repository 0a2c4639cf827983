//! Encrypts and decrypts the contents of files with the cluster's data keys.

use goat_core::model::{FileKind, KeyRing, Secret, StoredFile};
use goat_core::state::command::{Action, FileChange};
use goat_tls::{new_sealing_key, open, seal};
use tonic::Status;

use crate::raft::{Group, reads};

pub(crate) fn require_format(group: &Group) -> Result<(), Status> {
    if group.view().read().has_first_format() {
        return Err(Status::failed_precondition(
            "the cluster needs a newer data format: run `goatctl cluster upgrade`",
        ));
    }
    Ok(())
}

pub(crate) fn new_key() -> Result<Secret, Status> {
    new_sealing_key().map(Secret::new).map_err(|error| Status::internal(error.to_string()))
}

/// Returns the key ring. The first request creates it.
pub(crate) async fn key_ring(group: &Group) -> Result<KeyRing, Status> {
    let known = || group.view().read().key_ring().cloned();
    if known().is_none() {
        require_format(group)?;
        // Refused if another manager has created one in the meantime.
        let action = Action::ChangeFiles(FileChange::SetKey { key: new_key()? });
        group.propose(None, action).await.map_err(|error| error.into_status(group))?;
    }
    reads::linearize(group).await.map_err(|error| error.into_status(group))?;
    known().ok_or_else(|| Status::unavailable("the encryption key is not replicated yet; try again"))
}

/// Returns the file with this content, under the current key.
pub(crate) fn encrypt(group: &Group, keys: &KeyRing, file: StoredFile, data: &[u8]) -> Result<Box<StoredFile>, Status> {
    let key = group.view().unlock_key().data_key(keys, keys.generation)?;
    let sealed =
        seal(key.expose(), &file.sealing_context(), data).map_err(|error| Status::internal(error.to_string()))?;
    Ok(Box::new(StoredFile {
        sealed: Secret::new(sealed),
        key_generation: keys.generation,
        size_bytes: data.len() as u64,
        ..file
    }))
}

pub(crate) fn decrypt(group: &Group, keys: &KeyRing, file: &StoredFile) -> Result<Vec<u8>, Status> {
    let key = group.view().unlock_key().data_key(keys, file.key_generation)?;
    open(key.expose(), &file.sealing_context(), file.sealed.expose())
        .map_err(|error| Status::data_loss(format!("{}: {error}", file.sealing_context())))
}

/// Returns a file with this content, without labels. The first call creates the key ring.
pub(crate) async fn new_file(
    group: &Group,
    kind: FileKind,
    name: String,
    data: &[u8],
) -> Result<Box<StoredFile>, Status> {
    let labels = Default::default();
    let sealed = Secret::new(String::new());
    let empty = StoredFile { kind, name, labels, created_at_ms: 0, size_bytes: 0, sealed, key_generation: 0 };
    encrypt(group, &key_ring(group).await?, empty, data)
}

/// Returns the content of a file. Decrypts it without a lock on the state.
pub(crate) fn content(group: &Group, kind: FileKind, name: &str) -> Result<Vec<u8>, Status> {
    let (file, key) = {
        let state = group.view().read();
        let file = state.file(kind, name).cloned();
        let file = file.ok_or_else(|| Status::not_found(format!("there is no {kind} named {name}")))?;
        let key = state.key_ring().cloned();
        (file, key.ok_or_else(|| Status::data_loss("the encryption key is missing"))?)
    };
    decrypt(group, &key, &file)
}
