//! Small files that survive a power loss either complete or not at all: JSON with a version, written to a temporary
//! file and renamed.
//!
//! Everything here blocks; async callers use `spawn_blocking`.

use std::path::{Path, PathBuf};
use std::{fs, io};

use goat_system::atomic_file::{self, Durability};
use goat_system::disk_wait;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The version of the file format, written and accepted by this build.
const VERSION: u32 = 1;

/// A file could not be written or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("{path} is damaged ({problem}); restore it, or stop this worker's tasks and remove the data directory")]
    Damaged { path: PathBuf, problem: String },
    #[error(
        "{path} has format {found}, but this build supports {VERSION}; run the version that wrote it, or a newer one"
    )]
    Format { path: PathBuf, found: u32 },
}

impl Error {
    /// Whether the disk was full.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull)
    }
}

#[derive(Serialize)]
struct Envelope<'a, T> {
    version: u32,
    #[serde(flatten)]
    body: &'a T,
}

#[derive(Deserialize)]
struct Version {
    version: u32,
}

fn io_error(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Io { path: path.to_owned(), source }
}

/// Replaces the file atomically. When this returns, the new contents are on disk.
pub fn write<T: Serialize>(path: &Path, body: &T) -> Result<(), Error> {
    replace(path, body, Durability::Machine)
}

/// Like [`fn@write`], but without syncing: the change survives a crash of this process, but not of the machine.
pub fn write_unsynced<T: Serialize>(path: &Path, body: &T) -> Result<(), Error> {
    replace(path, body, Durability::Process)
}

fn replace<T: Serialize>(path: &Path, body: &T, durability: Durability) -> Result<(), Error> {
    let bytes = serde_json::to_vec(&Envelope { version: VERSION, body }).expect("our own types are valid JSON");
    atomic_file::replace(path, &bytes, durability).map_err(io_error(path))
}

/// Reads a file that [`fn@write`] wrote; `None` if it does not exist.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Error> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error(path)(error)),
    };
    let damaged = |error: serde_json::Error| Error::Damaged { path: path.to_owned(), problem: error.to_string() };
    let Version { version } = serde_json::from_slice(&bytes).map_err(damaged)?;
    if version != VERSION {
        return Err(Error::Format { path: path.to_owned(), found: version });
    }
    serde_json::from_slice(&bytes).map(Some).map_err(damaged)
}

/// Removes a file durably. Succeeds if it does not exist.
pub fn remove(path: &Path) -> Result<(), Error> {
    if existed(path, || fs::remove_file(path))? { sync_parent(path) } else { Ok(()) }
}

/// Removes files without syncing: after a power loss some may exist again. Succeeds if some do not exist.
pub fn remove_all(paths: &[PathBuf]) -> Result<(), Error> {
    paths.iter().try_for_each(|path| existed(path, || fs::remove_file(path)).map(drop))
}

/// Renames a file within its directory, durably. Succeeds if it does not exist.
pub fn rename(path: &Path, to: &Path) -> Result<(), Error> {
    if existed(path, || fs::rename(path, to))? { sync_parent(path) } else { Ok(()) }
}

/// Returns `false` if the file did not exist.
fn existed(path: &Path, change: impl FnOnce() -> io::Result<()>) -> Result<bool, Error> {
    match disk_wait::in_place(change) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(io_error(path)(error)),
    }
}

/// Creates a directory with its parents, accessible only to this user. Succeeds if it exists.
pub fn make_dir(path: &Path) -> Result<(), Error> {
    use std::os::unix::fs::DirBuilderExt;
    disk_wait::in_place(|| fs::DirBuilder::new().recursive(true).mode(0o700).create(path)).map_err(io_error(path))
}

fn sync_parent(path: &Path) -> Result<(), Error> {
    atomic_file::sync_parent(path).map_err(io_error(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Body {
        word: String,
    }

    #[test]
    fn a_written_file_can_be_read_and_a_missing_file_is_none() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("a.json");
        assert_eq!(read::<Body>(&path).expect("no error"), None);
        for word in ["one", "two"] {
            let body = Body { word: word.into() };
            write(&path, &body).expect("written");
            assert_eq!(read::<Body>(&path).expect("read"), Some(body));
        }
        remove(&path).expect("removed");
        remove(&path).expect("removed again");
        assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 0);
    }

    #[test]
    fn damaged_files_and_other_formats_are_rejected() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("a.json");
        fs::write(&path, b"{\"version\":1,").expect("written");
        let error = read::<Body>(&path).expect_err("damaged").to_string();
        assert!(error.contains("a.json is damaged"), "{error}");
        fs::write(&path, b"{\"version\":7,\"word\":\"x\"}").expect("written");
        let error = read::<Body>(&path).expect_err("newer").to_string();
        assert!(error.contains("has format 7, but this build supports 1"), "{error}");
    }
}
