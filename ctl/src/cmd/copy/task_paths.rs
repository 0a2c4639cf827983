//! Finds out where a path of a task leads: through links, or into a tmpfs.

use std::path::{Component, Path, PathBuf};

use goat_core::model::Driver;
use goat_proto::v1::{ArchivePart, CopyFromRequest};

use crate::client::{Client, TaskOperationsClient};
use crate::cmd::changed_mounts::with_every_tmpfs;
use crate::cmd::exec::find_task;
use crate::exit::{Exit, Failure, print_stderr};
use crate::rows::spec_of;

/// The tmpfs that each container has. /dev/shm is another one.
const DEVICES: &str = "/dev";
/// The kernel makes up their files while the container runs.
const KERNEL_DIRS: [&str; 2] = ["/proc", "/sys"];
/// The limit of Linux for the links in one path.
const MAX_LINKS: usize = 40;
/// More than the headers of one file in an archive.
const MAX_HEADER_BYTES: usize = 64 << 10;

/// Refuses a path in the memory of a container. Docker would copy the directory that this mount hides, without an error.
pub(super) async fn check_is_reachable(client: &Client, task: &str, path: &str) -> Result<(), Failure> {
    let spec = find_task(client, task).await?.spec.and_then(|spec| spec_of(Some(&spec)).ok());
    let Some(spec) = spec.filter(|spec| spec.driver == Driver::Docker) else { return Ok(()) };
    let spec = with_every_tmpfs(&spec);
    // Each mount with whether it is a tmpfs. Of two at one target, the later one counts.
    let mut mounts = vec![(PathBuf::from(DEVICES), true)];
    mounts.extend(spec.mounts.iter().map(|mount| (mount.target.clone().into(), mount.tmpfs.is_some())));
    mounts.extend(spec.files.iter().map(|file| (file.target.clone().into(), false)));
    let mut path = goat_compose_file::clean_path(&Path::new("/").join(path));
    // Images link /var/run to /run. Each part of a path costs a request, so only a task with its own tmpfs is asked.
    if spec.mounts.iter().any(|mount| mount.tmpfs.is_some()) {
        path = resolve(client, task, &path).await?;
        for (target, _) in &mut mounts[1..=spec.mounts.len()] {
            *target = resolve(client, task, target).await?;
        }
    }
    let around = mounts.iter().filter(|(target, _)| path.starts_with(target));
    let innermost = around.max_by_key(|(target, _)| target.components().count());
    if let Some(dir) = KERNEL_DIRS.iter().find(|dir| path.starts_with(dir) && innermost.is_none()) {
        return Err(Failure::failed(format!("{path:?} is in {dir}, which Docker cannot copy from or into"))
            .with_hint(format!("use `goatctl exec {task} cat FILE`, or `exec -i` with `tee`")));
    }
    if let Some((target, true)) = innermost {
        return Err(Failure::failed(format!(
            "{path:?} is in the tmpfs at {target:?}, which Docker cannot copy from or into"
        ))
        .with_hint(format!("pipe the files through `goatctl exec -i {task} tar ...`, or use another directory")));
    }
    for (target, _) in mounts.iter().filter(|(target, is_tmpfs)| *is_tmpfs && target.starts_with(&path)) {
        print_stderr(&format!("note: no files are copied from or into the tmpfs at {target:?}"));
    }
    Ok(())
}

/// Returns the path to which a link leads; `None` if this is no link.
pub(super) async fn follow_link(client: &Client, task: &str, path: &Path) -> Result<Option<PathBuf>, Failure> {
    if read_link(client, task, path).await?.is_none() {
        return Ok(None);
    }
    resolve(client, task, path).await.map(Some)
}

/// Returns a path without links. Its last parts need not exist.
async fn resolve(client: &Client, task: &str, path: &Path) -> Result<PathBuf, Failure> {
    let mut resolved = PathBuf::from("/");
    let mut rest = path.to_owned();
    let mut links = 0;
    while let Some(part) = rest.components().next() {
        let mut after: PathBuf = rest.components().skip(1).collect();
        match part {
            Component::Normal(name) => match read_link(client, task, &resolved.join(name)).await? {
                None => resolved.push(name),
                Some(_) if links == MAX_LINKS => {
                    return Err(Failure::failed(format!("{path:?} leads through more than {MAX_LINKS} links")));
                }
                Some(target) => {
                    links += 1;
                    after = target.join(after);
                }
            },
            Component::ParentDir => drop(resolved.pop()),
            Component::RootDir => resolved = PathBuf::from("/"),
            Component::CurDir | Component::Prefix(_) => {}
        }
        rest = after;
    }
    Ok(resolved)
}

/// Follows a link.
pub(super) async fn is_directory(client: &Client, task: &str, path: &str) -> Result<bool, Failure> {
    Ok(matches!(kind_of(client, task, format!("{path}/")).await?, PathKind::Directory))
}

/// Returns `None` for all but a link, also if the path does not exist.
async fn read_link(client: &Client, task: &str, path: &Path) -> Result<Option<PathBuf>, Failure> {
    Ok(match kind_of(client, task, path.display().to_string()).await? {
        PathKind::Link(target) => target,
        PathKind::Directory | PathKind::Other => None,
    })
}

enum PathKind {
    Directory,
    Link(Option<PathBuf>),
    /// Also a path that does not exist.
    Other,
}

/// Reads the first header in the archive of a path.
async fn kind_of(client: &Client, task: &str, path: String) -> Result<PathKind, Failure> {
    let request = CopyFromRequest { task: task.into(), path };
    let mut begin = Vec::new();
    let mut kind = PathKind::Other;
    let read = |part: ArchivePart| {
        begin.extend_from_slice(&part.data);
        match tar::Archive::new(&begin[..]).entries()?.next() {
            Some(Ok(first)) if first.header().entry_type().is_symlink() => {
                kind = PathKind::Link(first.link_name()?.map(PathBuf::from))
            }
            Some(Ok(first)) if first.header().entry_type().is_dir() => kind = PathKind::Directory,
            Some(Err(_)) | None if begin.len() < MAX_HEADER_BYTES => return Ok(()),
            _ => {}
        }
        Err(Failure::failed("the rest of the archive is not needed"))
    };
    match client.download(request, TaskOperationsClient::copy_from, read).await {
        Err(failure) if failure.exit != Exit::Failed => Err(failure),
        _ => Ok(kind),
    }
}
