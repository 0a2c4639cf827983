//! Finds files of a volume that were replaced while a program has them open. It then goes on with the old data, and loses its writes.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::runtime::docker::container_processes;
use crate::transfers::job::{Error, Machine, blocking};

/// The time in which a program may open the new file, as after a signal from the load.
const REOPEN_TIME: Duration = Duration::from_secs(3);

/// Returns the path of such a file in its container. An agent that cannot see the container's processes finds none.
pub(super) async fn find_replaced(machine: &Machine, name: &str, since_unix_s: i64) -> Result<Option<PathBuf>, Error> {
    if find_now(machine, name, since_unix_s).await?.is_none() {
        return Ok(None);
    }
    tokio::time::sleep(REOPEN_TIME).await;
    find_now(machine, name, since_unix_s).await
}

async fn find_now(machine: &Machine, name: &str, since_unix_s: i64) -> Result<Option<PathBuf>, Error> {
    let users = machine.volumes().users_of(name).await?;
    let Some(dir) = machine.files_of(name).await? else { return Ok(None) };
    let name = name.to_owned();
    blocking(move || {
        let mut replaced = None;
        let mut examined = None;
        container_processes(Path::new("/proc"), |pid, container| {
            let Some(user) = users.iter().find(|user| user.container_id == container) else { return };
            if replaced.is_some() || examined.replace(pid) == Some(pid) {
                return;
            }
            let exists_again = |path: &PathBuf| {
                let targets = user.volumes.iter().filter(|(_, volume)| volume.name == name);
                targets
                    .filter_map(|(target, volume)| Some(volume.subpath.join(path.strip_prefix(target).ok()?)))
                    .any(|inside| is_new_file(&dir.join(inside), since_unix_s))
            };
            replaced = deleted_files(&format!("/proc/{pid}/fd")).into_iter().find(exists_again);
        })?;
        Ok(replaced)
    })
    .await
}

/// A file that was replaced before the load says nothing about it.
fn is_new_file(path: &Path, since_unix_s: i64) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.ctime() >= since_unix_s)
}

/// The process may end or close its files meanwhile.
fn deleted_files(descriptors: &str) -> Vec<PathBuf> {
    let targets =
        std::fs::read_dir(descriptors).into_iter().flatten().flatten().filter_map(|it| it.path().read_link().ok());
    targets.filter_map(|target| Some(target.to_str()?.strip_suffix(" (deleted)")?.into())).collect()
}
