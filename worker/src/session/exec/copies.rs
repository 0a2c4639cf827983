//! Holds the archive of a copy on the node, so that Docker never waits for the user's connection.
//!
//! Docker locks a container during a copy: it neither reports the container's end nor stops it. It also overwrites each file as
//! the archive arrives. An archive for which the disk has no room passes at the pace of the connection, so that a user can still
//! rescue files from a full node.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use goat_system::task_set::TaskSet;
use goat_tree_copy::Tree;
use tokio::io::{AsyncWriteExt, DuplexStream};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio_util::io::ReaderStream;

use crate::runtime::{Error, LogChunk, LogStream, Runtime};
use crate::task::TaskMeta;

const PART_BYTES: usize = 256 << 10;
/// This many times the held bytes stay free, for the tasks and for the extracted files.
const FREE_FACTOR: u64 = 3;

/// Docker mounts all files of a container for a copy, and the agent has deleted its permit and its secrets.
const ENDED: &str = "the task has ended, and Docker can open its container only with the policy keep; \
                     `goatctl volume export` copies its volumes";

type PartStream = BoxStream<'static, Result<Bytes, Error>>;

/// A file without a name.
struct SpoolFile {
    file: File,
    disk: Tree,
}

fn failed(error: impl ToString) -> Error {
    Error::agent(format!("the copy has failed in the worker's data directory: {}", error.to_string()))
}

impl SpoolFile {
    fn new(dir: &Path) -> io::Result<Self> {
        Ok(Self { file: tempfile::tempfile_in(dir)?, disk: Tree::open(dir)? })
    }

    /// Returns `false` if the disk has no room.
    fn store(&self, part: &[u8], offset: u64) -> bool {
        let needed_bytes = (offset + part.len() as u64) * FREE_FACTOR;
        self.disk.free_bytes().is_ok_and(|free| free >= needed_bytes) && self.file.write_all_at(part, offset).is_ok()
    }

    /// Whether the archive ends within a file. Docker judges all else, since it also accepts compressed archives.
    fn is_cut(&self, length: u64) -> io::Result<bool> {
        let mut archive = tar::Archive::new(&self.file);
        let mut entries = archive.entries_with_seek()?.map_while(Result::ok);
        Ok(entries.any(|it| it.raw_file_position().saturating_add(it.header().entry_size().unwrap_or(0)) > length))
    }

    fn read(self: Arc<Self>, length: u64) -> PartStream {
        let read_part = move |offset: u64| {
            let held = self.clone();
            let mut part = vec![0; (length - offset).min(PART_BYTES as u64) as usize];
            let read = spawn_blocking(move || held.file.read_exact_at(&mut part, offset).map(|()| Bytes::from(part)));
            read.map(|read| read.map_err(failed)?.map_err(failed))
        };
        stream::iter((0..length).step_by(PART_BYTES)).then(read_part).boxed()
    }
}

/// Reads an archive to its end, or as far as `dir` has room. Returns all of its parts.
/// `is_upload`: a client that was interrupted may have sent only a part.
async fn hold(mut parts: PartStream, dir: PathBuf, is_upload: bool) -> Result<PartStream, Error> {
    let Ok(held) = SpoolFile::new(&dir).map(Arc::new) else { return Ok(parts) };
    let mut length = 0;
    while let Some(part) = parts.try_next().await? {
        let writer = held.clone();
        let written = part.clone();
        if !spawn_blocking(move || writer.store(&written, length)).await.map_err(failed)? {
            return Ok(held.read(length).chain(stream::iter([Ok(part)])).chain(parts).boxed());
        }
        length += part.len() as u64;
    }
    let reader = held.clone();
    if is_upload && spawn_blocking(move || reader.is_cut(length)).await.map_err(failed)?.map_err(failed)? {
        return Err(Error::agent("the archive ends within a file, so nothing was copied; repeat the copy"));
    }
    Ok(held.read(length))
}

async fn is_running(meta: &TaskMeta, runtime: &dyn Runtime) -> Result<bool, Error> {
    Ok(runtime.inspect(meta).await?.is_some_and(|task| task.is_running()))
}

/// Returns the archive of a task's files for a reader that may be slow.
pub(super) async fn download(
    (meta, runtime): (TaskMeta, Arc<dyn Runtime>),
    path: &str,
    dir: PathBuf,
) -> Result<LogStream, Error> {
    let mut parts = runtime.copy_from(&meta, path).await?.map_ok(|chunk| chunk.data).boxed();
    let first = match parts.try_next().await {
        Err(error) if !is_running(&meta, &*runtime).await? => return Err(Error::agent(format!("{error}; {ENDED}"))),
        first => first?,
    };
    Ok(hold_after(first, parts, dir).map_ok(|data| LogChunk { is_stderr: false, data }).boxed())
}

/// The first part is not held, since goatctl asks for an archive also to see only whether a path is a link.
fn hold_after(first: Option<Bytes>, rest: PartStream, dir: PathBuf) -> PartStream {
    stream::iter(first.map(Ok)).chain(hold(rest, dir, false).try_flatten_stream()).boxed()
}

/// Receives an archive, and then extracts it at `target`. The extraction goes on if the user disconnects.
pub(super) async fn upload(
    archive: DuplexStream,
    dir: PathBuf,
    (meta, runtime): (TaskMeta, Arc<dyn Runtime>),
    target: String,
    tasks: TaskSet,
) -> Result<(), Error> {
    let was_running = is_running(&meta, &*runtime).await?;
    let parts = hold(ReaderStream::with_capacity(archive, PART_BYTES).map_err(failed).boxed(), dir, true).await?;
    let (sender, result) = oneshot::channel();
    tasks.spawn("copy", async move {
        // A move or a restore may have left the task's volume behind, or given it other files.
        let check_still_runs = || async {
            if was_running && !is_running(&meta, &*runtime).await? {
                return Err(Error::agent(
                    "the task has ended during the copy, so the next one may lack the files; repeat the copy",
                ));
            }
            Ok(())
        };
        let extract = async {
            check_still_runs().await?;
            let (input, archive) = tokio::io::duplex(PART_BYTES);
            let extracted = tokio::select! {
                Err(error) = pass_on(parts, input) => Err(error),
                extracted = runtime.copy_to(&meta, &target, archive) => extracted,
            };
            check_still_runs().await.and(extracted)
        };
        let _ = sender.send(extract.await);
    });
    result.await.map_err(|_| Error::agent("the agent has stopped during the copy; repeat it"))?
}

async fn pass_on(mut parts: PartStream, mut input: DuplexStream) -> Result<(), Error> {
    while let Some(part) = parts.try_next().await? {
        // The runtime reports why it has stopped reading.
        if input.write_all(&part).await.is_err() {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn archive() -> Vec<u8> {
        let content: Vec<u8> = (0..700_000_u32).map(|number| (number % 251) as u8).collect();
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        let mut builder = tar::Builder::new(Vec::new());
        builder.append_data(&mut header, "rows", &content[..]).expect("appended");
        builder.into_inner().expect("finished")
    }

    async fn passed(data: &[u8], dir: PathBuf) -> Result<Vec<u8>, Error> {
        let parts: Vec<_> = data.chunks(70_001).map(|part| Ok(Bytes::copy_from_slice(part))).collect();
        hold(stream::iter(parts).boxed(), dir, true).await?.map_ok(Vec::from).try_concat().await
    }

    #[tokio::test]
    async fn an_archive_passes_whole_with_and_without_a_place_to_hold_it() {
        let dir = tempfile::tempdir().expect("a directory");
        for place in [dir.path().to_owned(), dir.path().join("missing")] {
            assert!(passed(&archive(), place).await.expect("it is whole") == archive());
        }
    }

    #[tokio::test]
    async fn docker_has_finished_before_the_reader_gets_its_second_part() {
        let dir = tempfile::tempdir().expect("a directory");
        let (docker, received) = futures::channel::mpsc::unbounded();
        for part in archive().chunks(70_001) {
            docker.unbounded_send(Ok(Bytes::copy_from_slice(part))).expect("open");
        }
        docker.close_channel();
        let mut output = hold_after(Some(Bytes::from("first")), received.boxed(), dir.path().into());
        output.try_next().await.expect("it is read").expect("a part");
        assert_ne!(docker.len(), 0);
        output.try_next().await.expect("it is read").expect("a part");
        assert_eq!(docker.len(), 0);
    }

    #[tokio::test]
    async fn an_archive_that_ends_within_a_file_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let error = passed(&archive()[..512_000], dir.path().into()).await.expect_err("it is cut");
        assert!(error.to_string().contains("nothing was copied"), "{error}");
    }
}
