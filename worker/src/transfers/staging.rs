//! The staging volume of a transfer, and the step in which its files become those of a volume.
//!
//! | path | content |
//! | --- | --- |
//! | `N/` | the files for the transfer's volume number N; after the commit, that volume's earlier files |
//! | `N.json` | written once the files are complete and on the disk: the volume's name, and the inode of `N/` |
//!
//! The commit exchanges two directories in one system call. The inode then shows whether that has happened, so no repetition can
//! exchange them again.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use goat_core::model::TransferId;
use goat_proto::v1::TransferOrder;
use goat_tree_copy::Tree;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize};
use tracing::info;

use super::job::{Error, Job, Machine, blocking, dir_of, log_step, mebibytes};
use crate::persistence::durable;

/// Disk space that a transfer leaves to the node's tasks, and the part of a small disk that it leaves instead.
const RESERVE_BYTES: u64 = 256 << 20;
const DISK_PARTS: u64 = 20;

/// The mark of complete files.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Mark {
    volume: String,
    inode: u64,
    /// The backup from which they come, if any.
    pub snapshot: String,
}

/// The files for one volume.
#[derive(Debug)]
pub(super) struct Staged {
    pub dir: PathBuf,
}

fn inode(dir: &Path) -> Option<u64> {
    dir.symlink_metadata().ok().map(|found| found.ino())
}

/// Refuses to write this many bytes if the disk would be almost full.
pub(super) fn check_space(tree: &Tree, bytes: u64) -> Result<(), Error> {
    let free_bytes = tree.free_bytes()?;
    let reserve_bytes = RESERVE_BYTES.min(tree.disk_bytes()? / DISK_PARTS);
    if bytes.saturating_add(reserve_bytes) <= free_bytes {
        return Ok(());
    }
    let [needed, reserve, free] = [bytes, reserve_bytes, free_bytes].map(mebibytes);
    Err(Error::permanent(format!(
        "the target has no space: {needed} more and a reserve of {reserve} are needed, and {free} are free; make room, or choose another node"
    )))
}

/// Refuses a volume of this machine that the transfer must not replace.
pub(super) async fn check_replaceable(job: &Job<'_>, order: &TransferOrder, name: &str) -> Result<(), Error> {
    let Some(present) = job.machine.volumes().find_volume(name).await? else { return Ok(()) };
    if !order.overwrites && present.transfer != Some(job.id) {
        return Err(Error::permanent(format!("the target has a volume {name} already; --force replaces its data")));
    }
    dir_of(name, present)?;
    job.machine.check_no_foreign_writer(name).await
}

impl Staged {
    pub async fn open(job: &Job<'_>, number: usize) -> Result<Self, Error> {
        Ok(Self { dir: job.machine.volumes().staging_dir(job.id).await?.join(number.to_string()) })
    }

    pub fn mark(&self) -> Option<Mark> {
        durable::read(&self.dir.with_extension("json")).ok().flatten()
    }

    /// Records that the files are complete.
    pub async fn set_complete(&self, volume: &str, snapshot: String) -> Result<(), Error> {
        let dir = self.dir.clone();
        let mark = Mark { volume: volume.to_owned(), inode: dir.symlink_metadata()?.ino(), snapshot };
        blocking(move || {
            durable::write(&dir.with_extension("json"), &mark).map_err(|error| Error::permanent(error.to_string()))
        })
        .await
    }

    pub fn is_committed(&self) -> bool {
        self.mark().is_some_and(|mark| inode(&self.dir) != Some(mark.inode))
    }

    /// Makes complete files those of their volume, which is created if necessary.
    pub async fn commit(
        &self,
        job: &Job<'_>,
        order: &TransferOrder,
        name: &str,
        labels: HashMap<String, String>,
    ) -> Result<(), Error> {
        let machine = job.machine;
        check_replaceable(job, order, name).await?;
        let volume = machine.volumes().create_volume(name, labels, machine.identity.cluster_id(), job.id).await?;
        let dir = dir_of(name, volume)?;
        log_step(job.id, "create-volume");
        if let Some(user) = machine.volumes().users_of(name).await?.first() {
            return Err(Error::passing(format!(
                "the volume {name} of the target is in use by the container {}",
                user.name
            )));
        }
        // Not in another thread, where it could happen after the transfer was abandoned.
        if !self.is_committed() {
            renameat_with(CWD, &self.dir, CWD, &dir, RenameFlags::EXCHANGE).map_err(std::io::Error::from)?;
            log_step(job.id, "exchange");
        }
        // Tasks must not start before the exchange is on the disk, so this error is no reason to give up.
        blocking(move || {
            Tree::open(&dir).and_then(|tree| tree.sync()).map_err(|error| Error::passing(error.to_string()))
        })
        .await?;
        log_step(job.id, "sync");
        Ok(())
    }
}

/// Removes the staging volumes of some transfers, and the empty volumes that they have created without a commit.
pub(super) async fn remove(machine: &Machine, is_abandoned: impl Fn(TransferId) -> bool) -> Result<(), Error> {
    let volumes = machine.volumes();
    for transfer in volumes.staged_transfers().await?.into_iter().filter(|id| is_abandoned(*id)) {
        let root = volumes.staging_dir(transfer).await?;
        for number in 0..goat_core::model::volume::MAX_PER_SERVICE {
            let staged = Staged { dir: root.join(number.to_string()) };
            let Some(mark) = staged.mark().filter(|_| !staged.is_committed()) else { continue };
            let created = volumes.find_volume(&mark.volume).await?.filter(|volume| volume.transfer == Some(transfer));
            let entries = created.and_then(|volume| volume.dir?.read_dir().ok());
            if entries.is_some_and(|mut entries| entries.next().is_none()) {
                machine.runtime.remove_volume(&mark.volume).await?;
                log_step(transfer, "remove-empty-volume");
            }
        }
        volumes.remove_staging(transfer).await?;
        log_step(transfer, "remove-staging");
        info!(transfer_id = %transfer, "deleted the staging volume of a transfer");
    }
    Ok(())
}
