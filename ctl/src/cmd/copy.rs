//! `cp`: copies files from or into the container of a task, as a tar archive that is kept in a temporary file.

mod task_paths;

use std::fs::File;
use std::io::{self, IsTerminal, Read, Seek, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::stream;
use goat_proto::v1::{ArchivePart, CopyFromRequest, CopyToRequest};
use rustix::io::Errno;

use super::packer::{Packer, named};
use crate::client::{Client, TaskOperationsClient, UPLOAD_PART_BYTES};
use crate::command_context::CommandContext;
use crate::exit::Exit;
use crate::exit::{Failure, print_stderr};
use task_paths::{check_is_reachable, follow_link, is_directory};

/// The length of the zeros that end a tar archive.
const EMPTY_ARCHIVE_BYTES: u64 = 1_024;

/// Begins the name of what is still being written. Ctrl-C leaves it behind, so it must not be hidden.
pub(super) const PARTIAL: &str = "goatctl-partial-";
pub(super) const SAME_NAME: &str = "this file system takes it for another name, which may differ only in case";

pub async fn copy(context: &CommandContext, source: &str, destination: &str) -> Result<(), Failure> {
    match (remote(source), remote(destination)) {
        (Some((task, path)), None) if destination == "-" => print_archive(context, task, path).await,
        (Some((task, path)), None) => download(&context.client, task, path, Path::new(destination)).await,
        (None, Some((task, path))) => upload(&context.client, Path::new(source), task, path).await,
        _ => Err(Failure::usage("exactly one of the two paths must be TASK:PATH")
            .with_hint("as in `goatctl cp web.1:/etc/hosts .`")),
    }
}

/// Splits `TASK:PATH`. A local path with a colon can be written as `./a:b`.
fn remote(text: &str) -> Option<(&str, &str)> {
    text.split_once(':').filter(|(task, _)| !task.contains('/'))
}

fn failed(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::failed(format!("{}: {error}", path.display()))
}

/// Stores the archive of a task's path in a file, and rewinds that. Errors of the file name `place`.
async fn fetch(client: &Client, task: &str, path: &str, mut archive: &File, place: &Path) -> Result<(), Failure> {
    // With a final slash, Docker follows a link.
    let path = path.strip_suffix("/.").map_or_else(|| path.to_owned(), |dir| format!("{dir}/"));
    let store = |part: ArchivePart| archive.write_all(&part.data).map_err(failed(place));
    client.download(CopyFromRequest { task: task.into(), path }, TaskOperationsClient::copy_from, store).await?;
    archive.rewind().map_err(failed(place))
}

async fn print_archive(context: &CommandContext, task: &str, path: &str) -> Result<(), Failure> {
    if io::stdout().is_terminal() {
        return Err(Failure::usage("an archive is not written to a terminal").with_hint("name a path, or add a pipe"));
    }
    check_is_reachable(&context.client, task, path).await?;
    let dir = &std::env::temp_dir();
    let mut archive = tempfile::tempfile_in(dir).map_err(failed(dir))?;
    fetch(&context.client, task, path, &archive, dir).await?;
    check_is_whole(&archive).map_err(|error| {
        Failure::failed(format!("the archive of {path:?} is incomplete: {error}"))
            .with_hint("a file may have shrunk while Docker read it; repeat the command")
    })?;
    archive.rewind().map_err(failed(dir))?;
    let printed = io::copy(&mut archive, &mut io::stdout()).and_then(|_| io::stdout().flush());
    printed.map_err(|error| Failure::failed(format!("standard output: {error}")))
}

/// Docker ends an archive at a file that has shrunk, without an error.
fn check_is_whole(archive: impl Read) -> io::Result<()> {
    tar::Archive::new(archive).entries()?.try_for_each(|entry| entry.map(drop))
}

async fn download(client: &Client, task: &str, path: &str, to: &Path) -> Result<(), Failure> {
    check_is_reachable(client, task, path).await?;
    let name =
        Path::new(path).file_name().ok_or_else(|| Failure::usage(format!("{path:?} does not end with a name")))?;
    let to = &std::path::absolute(if to.is_dir() { to.join(name) } else { to.to_owned() }).map_err(failed(to))?;
    // The node decides what the archive contains, so only the requested name leaves this directory.
    let staging = tempfile::TempDir::with_prefix_in(PARTIAL, to.parent().unwrap_or(to)).map_err(failed(to))?;
    let archive = tempfile::tempfile_in(&staging).map_err(failed(to))?;
    fetch(client, task, path, &archive, to).await?;
    check_has_content(&archive, path)?;
    unpack(&archive, staging.path()).map_err(failed(to))?;
    let unpacked = staging.path().join(name);
    if let Ok(target) = unpacked.read_link() {
        if to.symlink_metadata().is_ok_and(|found| found.is_file()) {
            return Err(Failure::failed(format!("{path:?} is a link, and does not replace the file {}", to.display()))
                .with_hint(format!("copy its target, {target:?}")));
        }
        print_stderr(&format!("warning: {path:?} is a link, and only that is copied; its files are at {target:?}"));
    }
    check_destination(&unpacked, to)?;
    // A single file does not wait for all that other programs have written to the disk.
    if unpacked.symlink_metadata().is_ok_and(|it| it.is_file())
        && let Ok(file) = File::open(&unpacked)
    {
        return publish_file(&file, to, || move_into_place(&unpacked, to)).map_err(failed(to));
    }
    publish(&archive, || move_into_place(&unpacked, to)).map_err(failed(to))
}

/// Refuses the archive of a pipe or a device, which would become an empty file. Rewinds it.
fn check_has_content(mut archive: &File, path: &str) -> Result<(), Failure> {
    let first = tar::Archive::new(archive).entries().ok().and_then(|mut entries| {
        let kind = entries.next()?.ok()?.header().entry_type();
        Some(kind.is_fifo() || kind.is_character_special() || kind.is_block_special())
    });
    if first == Some(true) {
        return Err(Failure::failed(format!("{path:?} is a pipe or a device, whose content is not copied"))
            .with_hint("read it with `goatctl exec TASK cat FILE`"));
    }
    archive.rewind().map_err(failed(Path::new(path)))
}

/// Refuses to replace a link or a device, at any depth. A link is not followed, since an earlier copy from a task may have made it.
fn check_destination(unpacked: &Path, to: &Path) -> Result<(), Failure> {
    match to.symlink_metadata() {
        Ok(found) if !(found.is_file() || found.is_dir() || (found.is_symlink() && unpacked.is_symlink())) => {
            Err(Failure::failed(format!("{} is a link or a device, and is not replaced", to.display()))
                .with_hint("name the file behind it; for standard output, use `goatctl exec TASK cat FILE`"))
        }
        Ok(found) if found.is_dir() && unpacked.is_dir() && !unpacked.is_symlink() => {
            unpacked.read_dir().map_err(failed(to))?.try_for_each(|entry| {
                let entry = entry.map_err(failed(to))?;
                check_destination(&entry.path(), &to.join(entry.file_name()))
            })
        }
        _ => Ok(()),
    }
}

fn unpack(archive: &File, dir: &Path) -> io::Result<()> {
    let mut archive = tar::Archive::new(archive);
    archive.set_overwrite(false);
    archive.unpack(dir).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => io::Error::other(format!("{error}: {SAME_NAME}; copy the two one by one")),
        _ => error,
    })
}

/// Makes unpacked files durable, and then their names, since the user may delete the originals next.
/// `archive` is on their file system, and is emptied.
pub(super) fn publish(archive: &File, rename: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    archive.set_len(0)?;
    sync_file_system(archive)?;
    rename()?;
    sync_file_system(archive)
}

/// Like [`publish`], for one file that gets the name `to`.
pub(super) fn publish_file(file: &File, to: &Path, rename: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    sync(file)?;
    rename()?;
    match File::open(to.parent().unwrap_or(to)) {
        Ok(parent) => sync(&parent),
        Err(_) => sync_file_system(file),
    }
}

/// One call for each file would take minutes, and the mode of a file may forbid opening it.
pub(super) fn sync_file_system(file: &File) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::fs::syncfs(file)?;
    #[cfg(not(target_os = "linux"))]
    rustix::fs::sync();
    sync(file)
}

/// On macOS this also flushes the cache of the drive, which network shares refuse.
fn sync(file: &File) -> io::Result<()> {
    file.sync_all().or_else(|error| match Errno::from_io_error(&error) {
        Some(Errno::NOTSUP | Errno::NOTTY | Errno::INVAL) => Ok(()),
        _ => Err(error),
    })
}

/// Merges directories, and replaces files. Follows no link.
fn move_into_place(from: &Path, to: &Path) -> io::Result<()> {
    if ![from, to].iter().all(|path| path.symlink_metadata().is_ok_and(|found| found.is_dir())) {
        return std::fs::rename(from, to);
    }
    from.read_dir()?
        .try_for_each(|entry| entry.and_then(|entry| move_into_place(&entry.path(), &to.join(entry.file_name()))))
}

async fn upload(client: &Client, from: &Path, task: &str, path: &str) -> Result<(), Failure> {
    let source = check_source(from)?;
    check_is_reachable(client, task, path).await?;
    // Extracting nothing shows whether the path is a directory.
    let probe = extract(client, task, path, io::repeat(0).take(EMPTY_ARCHIVE_BYTES)).await;
    let (mut dir, mut name) = match (probe, path.rsplit_once('/').unwrap_or(("", path))) {
        // With an empty name, only the contents of `.` are packed, and the task's directory keeps its owner and its mode.
        (Ok(()), _) => (Path::new(path), Path::new(from.file_name().unwrap_or_default())),
        (Err(failure), (_, name)) if name.is_empty() || failure.exit != Exit::Failed => return Err(failure),
        (Err(failure), (dir, name)) => {
            // Docker also refuses a directory, if it takes that for read-only.
            if is_directory(client, task, path).await? {
                return Err(failure);
            }
            (Path::new(if dir.is_empty() { "/" } else { dir }), Path::new(name))
        }
    };
    if from.as_os_str().as_encoded_bytes().ends_with(b"/.") && dir == Path::new(path) && name.file_name().is_some() {
        print_stderr(&format!(
            "warning: unlike with Docker, the files arrive in {:?}; to copy only the contents, run `goatctl cp .` in that directory",
            dir.join(name)
        ));
    }
    // A file in place of a link into a volume would end with the task.
    let may_follow = name.file_name().is_some();
    let linked = if may_follow { follow_link(client, task, &dir.join(name)).await? } else { None };
    if let Some(linked) = &linked {
        check_is_reachable(client, task, &linked.to_string_lossy()).await?;
        dir = linked.parent().unwrap_or(linked);
        name = Path::new(linked.file_name().unwrap_or_default());
    }
    let archive = pack(&source, name).map_err(|error| Failure::failed(error.to_string()))?;
    extract(client, task, &dir.to_string_lossy(), archive).await
}

/// Returns the path without links. Refuses a pipe, whose content would not be copied.
fn check_source(from: &Path) -> Result<PathBuf, Failure> {
    match from.metadata() {
        Ok(found) if found.is_file() || found.is_dir() => from.canonicalize().map_err(failed(from)),
        Ok(_) => Err(Failure::failed(format!("{} is neither a file nor a directory", from.display()))
            .with_hint("pipe it through `goatctl exec -i TASK -- sh -c 'cat >FILE'`")),
        Err(error) => Err(failed(from)(error)),
    }
}

/// Extracts an archive into a directory of the task.
async fn extract(
    client: &Client,
    task: &str,
    dir: &str,
    mut archive: impl Read + Send + 'static,
) -> Result<(), Failure> {
    let read_part = move || {
        let mut part = vec![0; UPLOAD_PART_BYTES];
        // After an error, the worker refuses the incomplete archive.
        let length = archive.read(&mut part).ok().filter(|length| *length > 0)?;
        Some(Bytes::from(part).slice(..length))
    };
    let first = CopyToRequest { task: task.into(), directory: dir.into(), ..Default::default() };
    client.upload(first, stream::iter(std::iter::from_fn(read_part)), TaskOperationsClient::copy_to).await.map(drop)
}

fn pack(from: &Path, name: &Path) -> io::Result<File> {
    let mut packer = Packer::new(tempfile::tempfile()?, from.to_owned(), None);
    packer.add(from, name, &from.symlink_metadata().map_err(named(from))?)?;
    let mut archive = packer.finish()?;
    archive.rewind()?;
    Ok(archive)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_that_ends_in_a_file_is_not_whole() {
        let mut header = tar::Header::new_gnu();
        header.set_size(2_048);
        let mut builder = tar::Builder::new(Vec::new());
        builder.append_data(&mut header, "log", &[1; 2_048][..]).expect("added");
        let whole = builder.into_inner().expect("finished");
        let is_whole = |length: usize| check_is_whole(io::Cursor::new(&whole[..length])).is_ok();
        assert_eq!([512, 700, 1_024, whole.len()].map(is_whole), [false, false, false, true]);
    }
}
