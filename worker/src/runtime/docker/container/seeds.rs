//! Seeds: directories of a project that a task may write. They are copied into a volume, next to a list of their hashes.
//!
//! | file in the project | file in the volume | effect |
//! | --- | --- | --- |
//! | as in the list | any | none: the program's changes stay |
//! | new or changed | missing, or as in the list | it is written |
//! | new or changed | changed by the program | the task fails before its predecessor stops |
//! | removed | any | none |
//!
//! Docker reads and writes the volume through the task's container, so that any volume driver and a rootless daemon work.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::pin::pin;

use bollard::query_parameters as query;
use futures::TryStreamExt;
use goat_core::model::file::MAX_UNPACKED_BYTES;
use goat_core::model::{FailureReason, ServiceFile};
use goat_proto::images::Hash;
use tar::EntryType;

use crate::runtime::Error;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::daemon::error::DockerError;
use crate::runtime::docker::daemon::timeouts::{self, with_timeout};
use crate::task::archive::{self, Entry};
use crate::task::{StartRequest, files};

/// The name of the list in the volume.
const LIST: &str = ".goat-files";
/// The beginning of a volume that is searched for a file, to find out whether the volume is new.
const SAMPLE_BYTES: usize = 64 << 10;

type Hashes = BTreeMap<PathBuf, String>;

struct Seed<'a> {
    runtime: &'a DockerRuntime,
    container: &'a str,
    file: &'a ServiceFile,
    /// The archive, in memory.
    source: PathBuf,
}

fn seeds<'a>(runtime: &'a DockerRuntime, request: &'a StartRequest, container: &'a str) -> Vec<Seed<'a>> {
    let dir = files::dir_of(request.node_id, request.meta.task);
    let seeds = request.spec.files.iter().enumerate().filter(|(_, file)| request.is_seed(file));
    seeds.map(|(at, file)| Seed { runtime, container, file, source: dir.join(at.to_string()) }).collect()
}

/// Fails if [`fill`] would overwrite a change of the program.
pub(super) async fn check(runtime: &DockerRuntime, request: &StartRequest, container: &str) -> Result<(), Error> {
    for seed in seeds(runtime, request, container) {
        seed.changes().await?;
    }
    Ok(())
}

/// Writes the new and changed files.
pub(crate) async fn fill(runtime: &DockerRuntime, request: &StartRequest, container: &str) -> Result<(), Error> {
    for seed in seeds(runtime, request, container) {
        if let Some((entries, is_new)) = seed.changes().await? {
            seed.upload(entries, is_new && !request.spec.container.read_only).await?;
        }
    }
    Ok(())
}

impl Seed<'_> {
    fn failed(&self, problem: impl std::fmt::Display) -> Error {
        Error::failed(FailureReason::CreateFailed, format!("the project's files for {}: {problem}", self.file.target))
    }

    /// Returns the beginning of an archive of a path in the volume; `None` if the path does not exist.
    async fn download(&self, path: &Path, max_bytes: usize) -> Result<Option<Vec<u8>>, Error> {
        let path = Path::new(&self.file.target).join(path);
        let options = query::DownloadFromContainerOptionsBuilder::default().path(&path.to_string_lossy()).build();
        let client = self.runtime.client()?;
        let read = async {
            let (mut parts, mut bytes) =
                (pin!(client.download_from_container(self.container, Some(options))), Vec::new());
            while let Some(part) = parts.try_next().await?.filter(|_| bytes.len() < max_bytes) {
                bytes.extend_from_slice(&part);
            }
            Ok(bytes)
        };
        match with_timeout(timeouts::INSPECT, read).await {
            Err(error) if error.is_not_found() => Ok(None),
            bytes => bytes.map(Some).map_err(DockerError::into_create_error),
        }
    }

    /// Returns the content of a file in the volume, or the target of a link.
    async fn content(&self, path: &Path) -> Result<Option<Vec<u8>>, Error> {
        let Some(bytes) = self.download(path, 2 * MAX_UNPACKED_BYTES).await? else { return Ok(None) };
        let read = || -> io::Result<Vec<u8>> {
            let mut archive = tar::Archive::new(&bytes[..]);
            let mut entry = archive.entries()?.next().ok_or(io::ErrorKind::UnexpectedEof)??;
            let mut data = entry.link_name_bytes().unwrap_or_default().into_owned();
            entry.read_to_end(&mut data).map(|_| data)
        };
        read().map(Some).map_err(|error| self.failed(error))
    }

    /// Whether the volume has nothing but directories.
    async fn is_empty(&self) -> Result<bool, Error> {
        let bytes = self.download(Path::new(""), SAMPLE_BYTES).await?.unwrap_or_default();
        let mut archive = tar::Archive::new(&bytes[..]);
        let is_dir =
            |entry: io::Result<tar::Entry<'_, _>>| entry.is_ok_and(|entry| entry.header().entry_type().is_dir());
        Ok(bytes.len() < SAMPLE_BYTES && archive.entries().is_ok_and(|mut entries| entries.all(is_dir)))
    }

    /// Returns the entries to write, and whether the volume is new. `None` if it is up to date.
    async fn changes(&self) -> Result<Option<(Vec<Entry>, bool)>, Error> {
        let mut entries =
            std::fs::read(&self.source).and_then(|bytes| archive::read(&bytes)).map_err(|error| self.failed(error))?;
        let hash = |data: &[u8]| Hash::of(data).to_string();
        let files = entries.iter().filter(|entry| !entry.header.entry_type().is_dir());
        let wanted: Hashes = files.map(|entry| (entry.path.clone(), hash(&entry.data))).collect();
        let listed = self.content(Path::new(LIST)).await?.and_then(|list| serde_json::from_slice::<Hashes>(&list).ok());
        let is_new = listed.is_none() && self.is_empty().await?;
        if !is_new && listed.as_ref().map_or(wanted.is_empty(), |listed| *listed == wanted) {
            return Ok(None);
        }
        let mut changed = Vec::new();
        for (path, new) in wanted.iter().filter(|_| !is_new) {
            let old = listed.as_ref().and_then(|listed| listed.get(path));
            if old == Some(new) {
                continue;
            }
            match self.content(path).await?.map(|data| hash(&data)) {
                Some(present) if present == *new || listed.is_none() => {}
                Some(present) if Some(&present) != old => {
                    return Err(self.failed(format_args!(
                        "{} has changed in the project and in the task; get the task's version with `goatctl cp`, or delete it there",
                        path.display()
                    )));
                }
                _ => changed.push(path),
            }
        }
        // Directories that exist keep their owners.
        let is_new_dir =
            |dir: &Path| listed.as_ref().is_some_and(|listed| !listed.keys().any(|path| path.starts_with(dir)));
        let is_written = |entry: &Entry| {
            changed
                .iter()
                .any(|path| **path == entry.path || (path.starts_with(&entry.path) && is_new_dir(&entry.path)))
        };
        entries.retain(|entry| is_new || is_written(entry));
        // Databases refuse a directory that is not empty.
        if !wanted.is_empty() || listed.is_some() {
            let data = serde_json::to_vec(&wanted).map_err(|error| self.failed(error))?;
            entries.push(Entry {
                path: LIST.into(),
                header: archive::header(EntryType::Regular, self.owner(), 0o644),
                data,
            });
        }
        Ok(Some((entries, is_new)))
    }

    fn owner(&self) -> (u64, u64) {
        (self.file.user_id.into(), self.file.group_id.into())
    }

    /// Docker sets the owner and the mode of the volume itself only from its parent directory, which must be writable.
    async fn upload(&self, mut entries: Vec<Entry>, sets_owner: bool) -> Result<(), Error> {
        let mut dir = Path::new(&self.file.target);
        if let Some((parent, name)) = dir.parent().zip(dir.file_name()).filter(|_| sets_owner) {
            entries.iter_mut().for_each(|entry| entry.path = Path::new(name).join(&entry.path));
            let header = archive::header(EntryType::Directory, self.owner(), self.file.mode);
            entries.insert(0, Entry { path: name.into(), header, data: Vec::new() });
            dir = parent;
        }
        let body = bollard::body_full(archive::write(entries).map_err(|error| self.failed(error))?.into());
        let options = query::UploadToContainerOptionsBuilder::default()
            .path(&dir.to_string_lossy())
            .no_overwrite_dir_non_dir("true")
            .build();
        let client = self.runtime.client()?;
        with_timeout(timeouts::START, client.upload_to_container(self.container, Some(options), body))
            .await
            .map_err(DockerError::into_start_error)
    }
}
