//! The phases of an import. A client sends a tar archive, whose files are complete in the staging volume before anything stops.

use std::fs::Permissions;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use goat_core::model::transfer::TransferPhase;
use goat_proto::operations::END_OF_IMPORT;
use goat_proto::v1::{DirectoryRights, TransferOrder};
use goat_tree_copy::Tree;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::sync::{Mutex, mpsc, oneshot};

use super::first_fill::{is_offered_files, mark_as_filled};
use super::job::{Error, Job, blocking, life_of, log_step};
use super::staging::{self, Staged};
use super::{file_search, inner_mounts, left_copy, space, subpaths, tar};
use crate::runtime::COPY_INFIX;

/// Time within which the client must begin, and send each further part.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
const BUFFER_BYTES: usize = 64 << 10;
/// The disk is measured after each so many bytes.
const MEASURED_BYTES: u64 = 16 << 20;
/// An archive that is smaller than this needs no reserve, so that one without files can empty a volume on a full disk.
const EMPTY_ARCHIVE_BYTES: u64 = 64 << 10;

/// The archive that a client sends, and the way to answer it.
#[derive(Debug)]
pub(super) struct Upload {
    pub archive: DuplexStream,
    pub result: oneshot::Sender<Result<(), String>>,
}

/// The queue between a client's upload and the job of its transfer, whichever comes first.
#[derive(Debug)]
pub(super) struct Uploads {
    pub sender: mpsc::Sender<Upload>,
    receiver: Mutex<mpsc::Receiver<Upload>>,
}

impl Default for Uploads {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(1);
        Self { sender, receiver: Mutex::new(receiver) }
    }
}

fn silent_client() -> Error {
    Error::permanent(format!("goatctl has sent no files for {} s; repeat the import", CLIENT_TIMEOUT.as_secs()))
}

pub(super) async fn run(
    job: &Job<'_>,
    order: &TransferOrder,
    uploads: &Uploads,
    name: &str,
    phase: TransferPhase,
) -> Result<(), Error> {
    let staged = Staged::open(job, 0).await?;
    if staged.mark()?.is_none() {
        staging::check_replaceable(job, order, name).await?;
        staging::pin(job).await;
        job.note("receiving the files");
        let upload = tokio::time::timeout(CLIENT_TIMEOUT, async { uploads.receiver.lock().await.recv().await }).await;
        let Upload { archive, result } = upload.ok().flatten().ok_or_else(silent_client)?;
        // The client sends its archive once, so no error is worth another attempt.
        let received = receive(job, order, name, archive, &staged.dir).await.map_err(|error| error.text);
        let _ = result.send(received.clone());
        received.map_err(Error::permanent)?;
        staged.set_complete(name, String::new(), life_of(order, name)).await?;
        log_step(job.id, "mark");
    }
    if let Some(life) = staged.mark()?.and_then(|mark| mark.life) {
        job.set_progress(|progress| progress.life = life.to_string());
    }
    if phase == TransferPhase::Copying {
        return staged.replace(job, order, name).await;
    }
    job.fetch_images(order).await?;
    staging::pin_present(job, order, name).await
}

async fn receive(
    job: &Job<'_>,
    order: &TransferOrder,
    name: &str,
    archive: DuplexStream,
    dir: &Path,
) -> Result<(), Error> {
    let replaced = job.machine.volumes().find_volume(name).await?.and_then(|volume| volume.dir);
    let had_files = replaced.as_deref().is_some_and(is_offered_files);
    let left = left_copy::ask(job, order, name).await?;
    let own_root = replaced.map(|dir| dir.metadata()).transpose()?;
    let earlier_root = left.root.or(own_root.as_ref().map(left_copy::rights_of));
    let root = dir.to_owned();
    let tree = blocking(move || {
        // An earlier agent may have left a part of the files.
        if root.exists() {
            std::fs::remove_dir_all(&root)?;
        }
        std::fs::create_dir(&root)?;
        // An archive need not have an entry for its root, which the tasks must still be able to write.
        if let Some(DirectoryRights { user, group, mode }) = earlier_root {
            std::os::unix::fs::chown(&root, Some(user), Some(group))?;
            std::fs::set_permissions(&root, Permissions::from_mode(mode))?;
        }
        Ok(Tree::open(&root)?)
    });
    let tree = tree.await?;
    let mut unpacking = tar::unpack(dir)?;
    let mut measured_bytes = EMPTY_ARCHIVE_BYTES;
    let count = |bytes| {
        job.set_bytes(bytes, 0);
        if bytes >= measured_bytes {
            measured_bytes = bytes + MEASURED_BYTES;
            space::check(&tree, 0)?;
        }
        Ok(())
    };
    let input = unpacking.stdin.take().expect("it is piped");
    let (passed, unpacked) = tokio::join!(pass_archive(archive, input, count), tar::wait(unpacking));
    let warnings = passed.and(unpacked)?;
    if warnings.contains("Cannot ") {
        job.warn(&warnings);
    }
    if is_around_data(dir)? {
        return Err(Error::permanent(
            "all files are in the directory _data, as Docker and restic keep them; import _data itself, or put any file next to it",
        ));
    }
    let root = dir.to_owned();
    if let Some(doubt) = blocking(move || Ok(doubt_about(&root, earlier_root)?)).await? {
        job.warn(&doubt);
    }
    // An import without files is meant to empty the volume.
    let remedy = file_search::has_entries(dir).then_some("move the files there, or add it as an empty directory");
    if remedy.is_none() {
        job.warn(&format!("the import has no files, so it leaves {name} empty"));
    }
    subpaths::check(job, order, name, dir, remedy).await?;
    inner_mounts::add_mount_points(job, name, dir, &left).await?;
    if name.contains(COPY_INFIX) {
        let root = dir.to_owned();
        blocking(move || Ok(mark_as_filled(&root, had_files)?)).await?;
    }
    blocking(move || Ok(tree.sync()?)).await
}

/// Whether a directory is the one in which Docker keeps a volume: it has `_data`, and at most the records of Docker and GOAT.
fn is_around_data(dir: &Path) -> std::io::Result<bool> {
    if !dir.join("_data").is_dir() {
        return Ok(false);
    }
    for entry in dir.read_dir()? {
        let name = entry?.file_name();
        if name != "_data" && name != "opts.json" && !name.as_encoded_bytes().starts_with(b"goat-") {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether users who could write a directory through its group, or as anyone, cannot write its replacement in that way.
fn loses_shared_access(earlier: DirectoryRights, new: DirectoryRights) -> bool {
    let group_writes = |root: DirectoryRights| root.mode & 0o020 != 0 && root.group == earlier.group;
    let anyone_writes = |root: DirectoryRights| root.mode & 0o002 != 0;
    !anyone_writes(new) && (anyone_writes(earlier) || (group_writes(earlier) && !group_writes(new)))
}

/// Returns the user and the group of the entries in a directory, if all have the same.
fn only_owner_in(dir: &Path) -> std::io::Result<Option<(u32, u32)>> {
    let mut only = None;
    for entry in dir.read_dir()? {
        let found = entry?.metadata()?;
        let owner = (found.uid(), found.gid());
        if *only.get_or_insert(owner) != owner {
            return Ok(None);
        }
    }
    Ok(only)
}

/// The same for all entries below a directory, without the directories of root, which an archive need not have had.
fn only_owner_below(dir: &Path) -> std::io::Result<Option<(u32, u32)>> {
    let mut only = None;
    let other = file_search::find(dir, |entry| {
        let found = entry.metadata()?;
        let owner = (found.uid(), found.gid());
        Ok(!(found.is_dir() && found.uid() == 0) && *only.get_or_insert(owner) != owner)
    })?;
    Ok(only.filter(|_| other.is_none()))
}

/// Returns the one owner of the files, unless that is root. The top entries mostly tell, and spare the walk through all.
fn only_user_of(dir: &Path) -> std::io::Result<Option<(u32, u32)>> {
    let is_user = |(user, _): &(u32, u32)| *user != 0;
    match only_owner_in(dir)?.filter(is_user) {
        None => Ok(only_owner_below(dir)?.filter(is_user)),
        found => Ok(found),
    }
}

/// Returns why tasks may be unable to use the imported files.
fn doubt_about(dir: &Path, earlier_root: Option<DirectoryRights>) -> std::io::Result<Option<String>> {
    let root = left_copy::rights_of(&dir.metadata()?);
    let (owner, earlier_owner) = (root.user, earlier_root.map(|root| (root.user, root.group)));
    if let Some(earlier) = earlier_root.filter(|earlier| earlier.user == 0 && loses_shared_access(*earlier, root)) {
        return Ok(Some(format!(
            "the volume had the group {} and the mode {:o}, which let others than its owner write; if its tasks cannot write now, \
             import the directory with their user as --owner",
            earlier.group, earlier.mode
        )));
    }
    let anyone_enters = |root: DirectoryRights| root.mode & 0o001 != 0;
    if earlier_root.is_some_and(|earlier| earlier.user == owner && anyone_enters(earlier))
        && !anyone_enters(root)
        && file_search::has_entries(dir)
    {
        return Ok(Some(format!(
            "the volume now has the mode {:o}, so other users cannot read it; if its tasks must, import the directory with the mode 755",
            root.mode
        )));
    }
    // The earlier owner is not known after the loss of a node, and an archive need not have an entry for its root.
    if earlier_root.is_none()
        && owner == 0
        && root.mode & 0o022 == 0
        && let Some((user, group)) = only_user_of(dir)?
    {
        return Ok(Some(format!(
            "the files belong to the user {user}, but the volume itself to root; if tasks must create files there, import a directory \
             with `--owner {user}:{group}`"
        )));
    }
    // tar gives root the directories for which an archive has no entry.
    let is_of_root = |entry: &std::fs::DirEntry| {
        Ok(entry.file_type()?.is_dir() && entry.metadata()?.uid() == 0 && entry.file_name() != "lost+found")
    };
    if owner != 0
        && earlier_owner.is_none_or(|(user, _)| user == owner)
        && let Some(path) = file_search::find(dir, is_of_root)?
    {
        return Ok(Some(format!(
            "the volume belongs to the user {owner}, but its directory {path:?} to root; if tasks must write there, import a directory with --owner"
        )));
    }
    Ok(earlier_owner.filter(|(user, _)| ![0, owner].contains(user)).map(|(user, group)| {
        format!("the volume belonged to the user {user}, and now to {owner}; if its tasks cannot write, import the directory with `--owner {user}:{group}`")
    }))
}

/// Passes an archive on, without the bytes that mark its end. Fails if they are missing.
async fn pass_archive(
    mut archive: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
    mut count: impl FnMut(u64) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut pending = Vec::with_capacity(BUFFER_BYTES);
    let mut passed_bytes = 0;
    let mut is_read = true;
    while tokio::time::timeout(CLIENT_TIMEOUT, archive.read_buf(&mut pending)).await.map_err(|_| silent_client())?? > 0
    {
        let length = pending.len().saturating_sub(END_OF_IMPORT.len());
        // tar ends after an error, and before the padding of an archive. Its exit code tells which.
        is_read = is_read && output.write_all(&pending[..length]).await.is_ok();
        pending.drain(..length);
        passed_bytes += length as u64;
        count(passed_bytes)?;
    }
    if pending == END_OF_IMPORT {
        Ok(())
    } else {
        Err(Error::permanent("goatctl has not sent all files; repeat the import"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_records_next_to_a_volume_are_no_data() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(is_around_data(dir.path()).ok(), Some(false));
        std::fs::create_dir(dir.path().join("_data")).expect("created");
        for (name, is_around) in [("opts.json", true), ("goat-use.json", true), ("index.md", false)] {
            std::fs::write(dir.path().join(name), "").expect("written");
            assert_eq!(is_around_data(dir.path()).ok(), Some(is_around), "{name}");
        }
    }

    #[tokio::test]
    async fn an_archive_is_complete_only_with_its_end() {
        let archive = vec![7; 3 * BUFFER_BYTES];
        let mut passed = Vec::new();
        let whole = [&archive[..], END_OF_IMPORT].concat();
        pass_archive(&whole[..], &mut passed, |_| Ok(())).await.expect("it is complete");
        assert_eq!(passed, archive);
        let cut = pass_archive(&archive[..], Vec::new(), |_| Ok(())).await.expect_err("its end is missing");
        assert!(cut.text.contains("has not sent all files"), "{}", cut.text);
    }
}
