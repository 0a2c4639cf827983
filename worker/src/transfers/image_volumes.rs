//! Volumes that only an image declares. The next task gets new ones, and no backup has them. Many stay unused, such as that for
//! MongoDB's configuration, so only those in which a task has written keep a transfer from starting.

use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use goat_proto::v1::TransferOrder;

use super::job::{Error, Machine, blocking};

/// Directories whose files no program needs after a restart. Many images declare one of them.
const SCRATCH: [&str; 6] = ["/tmp", "/var/tmp", "/run", "/var/run", "/var/log", "/var/cache"];

/// Fails if a container with the volume has written a file at one of the order's paths.
pub(super) async fn check(machine: &Machine, order: &TransferOrder, name: &str) -> Result<(), Error> {
    let is_scratch = |path: &str| SCRATCH.iter().any(|scratch| Path::new(path).starts_with(scratch));
    let paths: Vec<&String> = order.image_volumes.iter().filter(|path| !is_scratch(path)).collect();
    if paths.is_empty() {
        return Ok(());
    }
    for user in machine.volumes().users_of(name).await? {
        for (target, volume) in user.volumes.iter().filter(|(target, _)| paths.contains(target)) {
            let (_, dir) = machine.volume(volume).await?;
            let since_s = user.created_at_s;
            if blocking(move || Ok(has_file_since(&dir, since_s)?)).await? {
                return Err(Error::permanent(format!(
                    "{} keeps files in {target:?}, which is not a part of {name}: only its image declares a volume there, and the \
                     next task starts without them; save them with `goatctl cp`, and mount a named volume at exactly that path, or \
                     a tmpfs if they do not matter",
                    user.name
                )));
            }
        }
    }
    Ok(())
}

/// The files that Docker has copied from the image keep their earlier times.
fn has_file_since(root: &Path, since_s: i64) -> io::Result<bool> {
    let mut unread = vec![root.to_owned()];
    while let Some(dir) = unread.pop() {
        for entry in unless_deleted(dir.read_dir())?.into_iter().flatten() {
            let entry = entry?;
            match unless_deleted(entry.metadata())? {
                Some(found) if found.is_dir() => unread.push(entry.path()),
                Some(found) if found.is_file() && found.mtime() >= since_s => return Ok(true),
                Some(_) | None => {}
            }
        }
    }
    Ok(false)
}

/// The task may delete what is being read. Any other error must not pass for an absence of files.
fn unless_deleted<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}
