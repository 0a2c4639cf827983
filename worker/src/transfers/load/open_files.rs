//! Finds files of a volume that were replaced while a program has them open. It then goes on with the old data, and loses its writes.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::runtime::docker::container_processes;
use crate::transfers::job::{Error, Machine, blocking};

/// The time in which a program may open the new file, as after a signal from the load.
const REOPEN_TIME: Duration = Duration::from_secs(3);

#[derive(Debug, Clone)]
pub(super) struct OpenFile {
    /// A path in `/proc`.
    descriptor: PathBuf,
    inode: u64,
    in_container: PathBuf,
    on_node: PathBuf,
}

impl OpenFile {
    /// Whether it is still open, and its path has another file. One that was replaced before the load says nothing about that.
    fn is_replaced(&self, since_unix_s: i64) -> bool {
        let is_new =
            |file: std::fs::Metadata| file.is_file() && file.ino() != self.inode && file.ctime() >= since_unix_s;
        self.on_node.metadata().is_ok_and(is_new) && self.descriptor.metadata().is_ok_and(|it| it.ino() == self.inode)
    }
}

/// Returns the path of such a file in its container. An agent that cannot see the container's processes finds none.
/// `before` is the [`list`] from before the load: a file that was moved aside no longer shows its earlier path.
pub(super) async fn find_replaced(
    machine: &Machine,
    name: &str,
    since_unix_s: i64,
    before: &[OpenFile],
) -> Result<Option<PathBuf>, Error> {
    let find_now = async || {
        let files = [before.to_vec(), list(machine, name).await?].concat();
        blocking(move || Ok(files.into_iter().find(|it| it.is_replaced(since_unix_s)).map(|it| it.in_container))).await
    };
    if find_now().await?.is_none() {
        return Ok(None);
    }
    tokio::time::sleep(REOPEN_TIME).await;
    find_now().await
}

/// Returns the files of a volume that its users have open, also deleted ones.
pub(super) async fn list(machine: &Machine, name: &str) -> Result<Vec<OpenFile>, Error> {
    let users = machine.volumes().users_of(name).await?;
    let Some(dir) = machine.files_of(name).await? else { return Ok(Vec::new()) };
    let name = name.to_owned();
    blocking(move || {
        let mut files = Vec::new();
        let mut examined = None;
        container_processes(Path::new("/proc"), |pid, container| {
            let Some(user) = users.iter().find(|user| user.container_id == container) else { return };
            if examined.replace(pid) == Some(pid) {
                return;
            }
            // The process may end or close its files meanwhile.
            let describe = |descriptor: PathBuf| {
                let link = descriptor.read_link().ok()?;
                let in_container = PathBuf::from(link.to_str()?.trim_end_matches(" (deleted)"));
                let on_node = dir.join(user.part_of(&name, &in_container)?);
                let file = descriptor.metadata().ok().filter(std::fs::Metadata::is_file)?;
                // A file that is mounted over one of the volume is another one, too.
                let is_own = link != in_container || on_node.metadata().is_ok_and(|it| it.ino() == file.ino());
                is_own.then(|| OpenFile { descriptor, inode: file.ino(), in_container, on_node })
            };
            let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
            files.extend(descriptors.map(|it| it.path()).filter_map(describe));
        })?;
        Ok(files)
    })
    .await
}
