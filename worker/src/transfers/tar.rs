//! Packs and unpacks the files of a volume with the node's GNU tar, which keeps owners, links, devices and extended attributes.

use std::fs::DirEntry;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{Bytes, BytesMut};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};
use tokio_util::io::ReaderStream;

use super::error::Error;
use super::job::blocking;
use super::mapped_files::MappedFiles;
use super::output::ErrorOutput;
use super::{children, file_search};
use crate::runtime::{self, LogChunk, LogStream};

const PART_BYTES: usize = 32 << 10;
/// More than the two empty blocks that end an archive, with their padding to a record of 10 KiB.
const END_BYTES: usize = 12 << 10;

/// Its warnings are read, so they must be English.
fn command() -> Command {
    let mut command = children::command("tar");
    command.env("LC_ALL", "C").env_remove("TAR_OPTIONS");
    command
}

fn start(action: &[&str], dir: &Path, input: Stdio, output: Stdio) -> Result<Child, Error> {
    let mut command = command();
    command.args(["--file=-", "--numeric-owner", "--xattrs", "--xattrs-include=*"]);
    command.args(goat_tree_copy::LOCAL_ATTRIBUTES.map(|name| format!("--xattrs-exclude={name}")));
    command.args(action).current_dir(dir);
    command.stdin(input).stdout(output).stderr(Stdio::piped());
    children::start(command).map_err(|error| Error::permanent(format!("tar cannot be started in {dir:?}: {error}")))
}

/// Starts to unpack standard input into a directory. tar writes nothing outside of it.
pub(super) fn unpack(dir: &Path) -> Result<Child, Error> {
    start(
        &["--extract", "--same-owner", "--same-permissions", "--warning=no-timestamp"],
        dir,
        Stdio::piped(),
        Stdio::null(),
    )
}

/// Returns an archive of a directory. It ends with an error if a file has changed while it was read, or was moved meanwhile.
pub(super) fn pack(dir: PathBuf) -> LogStream {
    let parts = stream::once(checked_parts(dir)).try_flatten().boxed();
    let chunks = with_held_end(parts).map_ok(|data| LogChunk { is_stderr: false, data });
    chunks.map_err(|error| runtime::Error::agent(error.text)).boxed()
}

async fn checked_parts(dir: PathBuf) -> Result<BoxStream<'static, Result<Bytes, Error>>, Error> {
    let root = dir.clone();
    let mapped = blocking(move || Ok(MappedFiles::read(root)?)).await?;
    let began = SystemTime::now();
    let mut child = start(&["--create", "--format=posix", "."], &dir, Stdio::null(), Stdio::piped())?;
    let parts = ReaderStream::with_capacity(child.stdout.take().expect("it is piped"), PART_BYTES).map_err(Error::from);
    let checked = async move {
        wait(child).await?;
        blocking(move || check_nothing_has_moved(&dir, began)).await?;
        match blocking(move || Ok(mapped.find_changed()?)).await? {
            Some(path) => {
                Err(Error::permanent(format!("{path:?} was changed during the export, through a memory map")))
            }
            None => Ok(()),
        }
    };
    // Its errors are read meanwhile, so that it cannot block on them.
    let end = stream::once(checked).filter_map(|ended| std::future::ready(ended.err().map(Err)));
    Ok(stream::select(parts, end).boxed())
}

/// tar does not notice a file that moves into a directory which it has read. A move changes only the time of the file's status.
fn check_nothing_has_moved(dir: &Path, began: SystemTime) -> Result<(), Error> {
    let has_moved = |entry: &DirEntry| {
        let found = entry.metadata()?;
        let changed = UNIX_EPOCH + Duration::new(found.ctime().try_into().unwrap_or(0), found.ctime_nsec() as u32);
        if !(began..=SystemTime::now()).contains(&changed) || found.modified()? >= began {
            return Ok(false);
        }
        // Another owner or mode leaves the directory as it is.
        let parent = entry.path().with_file_name(".").metadata()?;
        Ok(parent.modified()? >= began)
    };
    match file_search::find(dir, has_moved)? {
        Some(path) => Err(Error::permanent(format!("{path:?} was moved or changed during the export"))),
        None => Ok(()),
    }
}

/// Passes on the last bytes only if no error follows. tar ends an archive properly even if it has left files out, and a reader
/// behind a pipe does not see the error.
fn with_held_end(parts: impl Stream<Item = Result<Bytes, Error>> + Unpin) -> impl Stream<Item = Result<Bytes, Error>> {
    stream::try_unfold((parts.fuse(), BytesMut::new()), |(mut parts, mut held)| async move {
        while let Some(part) = parts.try_next().await? {
            held.extend_from_slice(&part);
            if held.len() > END_BYTES {
                return Ok(Some((held.split_to(held.len() - END_BYTES).freeze(), (parts, held))));
            }
        }
        Ok((!held.is_empty()).then(|| (held.freeze(), (parts, BytesMut::new()))))
    })
}

/// Fails unless tar ends with 0. Returns its warnings, as about an attribute that the file system has refused.
pub(super) async fn wait(mut child: Child) -> Result<String, Error> {
    let mut stderr = child.stderr.take().expect("it is piped");
    let mut errors = ErrorOutput::default();
    let mut buffer = [0; 4_096];
    while let bytes @ 1.. = stderr.read(&mut buffer).await? {
        errors.add(&buffer[..bytes]);
    }
    match (child.wait().await?, errors.text()) {
        (status, text) if status.success() => Ok(text),
        (status, text) if text.is_empty() => Err(Error::permanent(format!("tar has ended with {status}"))),
        (_, text) => Err(Error::permanent(text)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn tar_does_not_speak_the_language_of_the_node() {
        let mut tar = command();
        tar.envs([("LANG", "C.UTF-8"), ("LANGUAGE", "de")]).args(["--list", "--file=/nonexistent"]);
        let errors = String::from_utf8(tar.output().await.expect("tar runs").stderr).expect("text");
        assert!(errors.contains("Cannot open"), "{errors}");
    }

    #[test]
    fn an_old_file_under_a_new_name_fails_an_export() {
        let dir = tempfile::tempdir().expect("a directory");
        let began = SystemTime::now() - Duration::from_secs(60);
        let file = std::fs::File::create(dir.path().join("new")).expect("created");
        assert!(
            check_nothing_has_moved(dir.path(), began).is_ok(),
            "a file that is newer than the export may be missing"
        );

        file.set_modified(UNIX_EPOCH).expect("set");
        std::fs::rename(dir.path().join("new"), dir.path().join("read")).expect("moved");
        assert!(check_nothing_has_moved(dir.path(), began).is_err_and(|error| error.text.contains("read")));
        assert!(check_nothing_has_moved(dir.path(), SystemTime::now()).is_ok());

        std::fs::File::open(dir.path()).and_then(|dir| dir.set_modified(UNIX_EPOCH)).expect("set");
        assert!(check_nothing_has_moved(dir.path(), began).is_ok(), "only the file's status has changed");
    }

    #[tokio::test]
    async fn only_an_archive_without_an_error_gets_its_end() {
        let archive = Bytes::from_iter((0..=250).cycle().take(40_960));
        for (error, expected_bytes) in [(None, 40_960), (Some(Error::permanent("file removed")), 40_960 - END_BYTES)] {
            let has_failed = error.is_some();
            let parts = archive.chunks(10_240).map(|part| Ok(Bytes::copy_from_slice(part))).chain(error.map(Err));
            let results: Vec<_> = with_held_end(stream::iter(parts)).collect().await;
            assert_eq!(results.last().is_some_and(Result::is_err), has_failed);
            assert_eq!(Vec::from_iter(results.into_iter().flatten().flatten()), archive[..expected_bytes]);
        }
    }
}
