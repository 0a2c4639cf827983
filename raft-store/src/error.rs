//! Errors of the store. Each message names the file or directory and, if an operator can act, the remedy.

use std::io;
use std::path::{Path, PathBuf};

use crate::types::RestoreError;

/// An error of the store.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot {action} {path}: {source}", path = path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },

    #[error(
        "the data directory {dir} is in use by another process: stop that process first, or use another data directory",
        dir = dir.display()
    )]
    Locked { dir: PathBuf },

    #[error(
        "{dir} is not a data directory of goat-manager: it has no file {identity}, but contains {found}. Use an empty \
         directory or an existing data directory",
        dir = dir.display(), identity = crate::IDENTITY_FILE
    )]
    ForeignFiles { dir: PathBuf, found: String },

    #[error(
        "{dir} is already the data directory of manager {node_id} of cluster {cluster}: start it with `goat-manager run`, \
         or use an empty directory", dir = dir.display(), cluster = cluster_id.as_deref().unwrap_or("(unknown)")
    )]
    AlreadyInitialized { dir: PathBuf, node_id: u64, cluster_id: Option<String> },

    #[error(
        "{dir} is not a manager's data directory (it has no file {identity}): use the data directory of `goat-manager run`",
        dir = dir.display(), identity = crate::IDENTITY_FILE
    )]
    MissingIdentity { dir: PathBuf },

    #[error("{dir} has changed since it was read: check it again", dir = dir.display())]
    DirChanged { dir: PathBuf },

    #[error(
        "the manager of {dir} has never run, so there is no log and no state yet: start it with `goat-manager run`",
        dir = dir.display()
    )]
    NeverRun { dir: PathBuf },

    #[error(
        "{path} is damaged ({reason}): restore it from a backup of the data directory; or move the directory away and \
         let this manager join the cluster again, under a new id", path = path.display()
    )]
    IdentityDamaged { path: PathBuf, reason: String },

    #[error(
        "{path} has format {found}, and this build reads formats up to {supported}: use the build that wrote the \
         directory, or a later one", path = path.display()
    )]
    NewerFormat { path: PathBuf, found: u32, supported: u32 },

    #[error(
        "{path} belongs to manager id {found}, and this manager has id {wanted}: correct the id or the data directory",
        path = path.display()
    )]
    WrongNode { path: PathBuf, found: u64, wanted: u64 },

    #[error(
        "{path} belongs to cluster {found}, not to cluster {wanted}: use another data directory, or an empty one to \
         join cluster {wanted}", path = path.display()
    )]
    WrongCluster { path: PathBuf, found: String, wanted: String },

    #[error("invalid cluster id {id:?}: it must be 1 to 128 printable ASCII characters without spaces")]
    InvalidClusterId { id: String },

    #[error(
        "the database in {path} is damaged ({reason}): move the data directory away and let this manager join the \
         cluster again, under a new id; its data is still on the other managers", path = path.display()
    )]
    Corrupt { path: PathBuf, reason: String },

    #[error(
        "the database in {path} is damaged: it has {held}, but this manager had acknowledged {acked}. Move the data \
         directory away and let this manager join the cluster again, under a new id; its data is still on the other managers",
        path = path.display()
    )]
    LostAcknowledged { path: PathBuf, held: String, acked: String },

    #[error("the database in {path}: {source}", path = path.display())]
    Database { path: PathBuf, source: rocksdb::Error },

    #[error("{path} is not a complete snapshot: {reason}", path = path.display())]
    Snapshot { path: PathBuf, reason: String },

    #[error("the state cannot be rebuilt from its rows in {path}: {source}", path = path.display())]
    Restore { path: PathBuf, source: RestoreError },

    #[error("the log writer stopped after an error: {0}")]
    WriterFailed(#[source] std::sync::Arc<Error>),

    #[error("the log writer has stopped")]
    WriterEnded,

    #[error("a background task of the store failed: {0}")]
    Background(String),
}

impl Error {
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action, path: path.to_path_buf(), source }
    }

    pub(crate) fn corrupt(path: &Path, reason: impl Into<String>) -> Self {
        Self::Corrupt { path: path.to_path_buf(), reason: reason.into() }
    }

    pub(crate) fn snapshot(path: &Path, reason: impl Into<String>) -> Self {
        Self::Snapshot { path: path.to_path_buf(), reason: reason.into() }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let kind = match &error {
            Error::Io { source, .. } => source.kind(),
            Error::Corrupt { .. } | Error::LostAcknowledged { .. } | Error::Snapshot { .. } | Error::Restore { .. } => {
                io::ErrorKind::InvalidData
            }
            _ => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}
