//! The staging volume of a transfer, and the step in which its files become those of a volume.
//!
//! | path | content |
//! | --- | --- |
//! | `N/` | the files for the transfer's volume number N; after the commit, that volume's earlier files |
//! | `N.json` | written once the files are complete and on the disk: the volume's name, and the inode of `N/` |
//!
//! The commit exchanges two directories in one system call. The inode then shows whether that has happened, so no repetition can
//! exchange them again, and none takes another directory for the exchanged one.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use goat_core::model::file::{KEPT_FILES_DIR, UNDO_FILE};
use goat_core::model::transfer::TransferPhase;
use goat_core::model::{LifeId, TransferId};
use goat_proto::convert::WireEnum;
use goat_proto::v1::TransferOrder;
use goat_tree_copy::Tree;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::first_fill::mark_as_filled;
use super::job::{Error, Job, Machine, blocking, dir_of, log_step};
use super::next_servers::NextServer;
use super::{
    file_search, image_volumes, left_copy, mapped_owners, postgres_files, redis_files, stopped_tasks, unsaved_keys,
};
use crate::persistence::durable;
use crate::runtime::{COPY_INFIX, LocalVolume, mount_points, stores};

/// The mark of complete files.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Mark {
    volume: String,
    inode: u64,
    /// The backup from which they come, if any.
    pub snapshot: String,
    /// The life that they continue.
    #[serde(default)]
    pub life: Option<LifeId>,
}

/// The files for one volume.
#[derive(Debug)]
pub(super) struct Staged {
    pub dir: PathBuf,
}

/// `None` if the directory does not exist.
fn inode(dir: &Path) -> Result<Option<u64>, Error> {
    match dir.symlink_metadata() {
        Ok(found) => Ok(Some(found.ino())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::passing(format!("{}: {error}", dir.display()))),
    }
}

impl Mark {
    /// Whether this directory is the one with the complete files.
    fn is_of(&self, dir: &Path) -> Result<bool, Error> {
        Ok(inode(dir)? == Some(self.inode))
    }
}

/// Whether the file system of a directory refuses to exchange two directories. Other errors are left to the steps that meet them.
fn lacks_exchange(dir: &Path) -> bool {
    let [one, other] = ["probe-1", "probe-2"].map(|name| dir.join(name));
    let are_created = std::fs::create_dir_all(&one).and(std::fs::create_dir_all(&other)).is_ok();
    let exchanged = renameat_with(CWD, &one, CWD, &other, RenameFlags::EXCHANGE);
    // They also end with the staging volume.
    let _ = std::fs::remove_dir(one).and(std::fs::remove_dir(other));
    are_created && matches!(exchanged, Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP))
}

/// Refuses a volume of this machine that the transfer must not replace.
pub(super) async fn check_replaceable(job: &Job<'_>, order: &TransferOrder, name: &str) -> Result<(), Error> {
    let is_preparing = order.phase == TransferPhase::Preparing.wire_name();
    let staging = job.machine.volumes().staging_dir(job.id).await?;
    let probed = staging.clone();
    if is_preparing && blocking(move || Ok(lacks_exchange(&probed))).await? {
        return Err(Error::permanent(
            "the file system of Docker's volumes on the target cannot exchange two directories, like NFS or ZFS before 2.2; choose \
             another node, or put Docker's data on ext4, XFS or Btrfs",
        ));
    }
    let Some(present) = job.machine.volumes().find_volume(name).await? else {
        return check_has_no_unlisted_files(name, &staging).await;
    };
    let may_overwrite = order.overwrites && !order.spared_volumes.iter().any(|spared| spared == name);
    // The managers have checked the copies that they know.
    if !may_overwrite && present.transfer != Some(job.id) {
        let node = job.machine.identity.node_id();
        return Err(Error::permanent(format!(
            "the target has a volume {name} already, of another program or cluster; it may have other data, which `goatctl \
             volume export {name} FILE.tar --node {node}` saves; a move, a restore or an import with `--force --to {node}` replaces its data, and \
             another --to leaves it"
        )));
    }
    if present.has_lost_dir() {
        return Err(Error::permanent(format!(
            "the directory of {name} was deleted on the target, but Docker still lists the volume; scale its services to 0, run \
             `docker volume rm {name}` there after removing its ended containers, and repeat this command"
        )));
    }
    let dir = dir_of(name, present)?;
    if dir.is_symlink() {
        return Err(Error::permanent(format!(
            "{} is a link, and the new files would not reach its target; replace it by a directory, or choose another node",
            dir.display()
        )));
    }
    if mount_points::is_mount_point(&dir) {
        return Err(Error::permanent(format!(
            "a file system is mounted at {}, so that directory cannot be replaced; unmount it while the service is stopped, or \
             choose another node",
            dir.display()
        )));
    }
    if dir.parent().and_then(mount_points::mount_point_of) != mount_points::mount_point_of(&staging) {
        return Err(Error::permanent(format!(
            "{} is on another file system than Docker's other volumes, so that directory cannot be replaced; remove the link or \
             the mount above it while the service is stopped, or choose another node",
            dir.display()
        )));
    }
    mount_points::check_has_none(name, &dir).map_err(Error::permanent)?;
    // Once the tasks have stopped, the exchange waits for a reader that has come since.
    job.machine.check_users(name, |user| user.can_write || is_preparing).await
}

/// Docker lists a volume that was copied into its directory only after its next start, but a new volume of that name gets the files.
async fn check_has_no_unlisted_files(name: &str, staging: &Path) -> Result<(), Error> {
    let Some(dir) = staging.ancestors().nth(2).map(|all| all.join(name).join("_data")) else { return Ok(()) };
    let name = name.to_owned();
    blocking(move || match file_search::has_entries(&dir) {
        true => Err(Error::permanent(format!(
            "the target has files in {}, although Docker does not list the volume {name}; run `docker volume create {name}` there, so \
             that it does, and repeat this command, or choose another node",
            dir.display()
        ))),
        false => Ok(()),
    })
    .await
}

/// Keeps Docker from deleting the staging volume, since nothing would notice that some of its files are gone.
pub(super) async fn pin(job: &Job<'_>) {
    if let Err(error) = job.machine.volumes().pin_staging(job.id).await {
        warn!(transfer_id = %job.id, %error, "a staging volume is not protected from its removal");
        job.warn_of_prunes();
    }
}

/// Warns of a replaced file that will keep the staging volume on the disk. Its deletion comes after the transfer's last report.
pub(super) async fn warn_of_undeletable(job: &Job<'_>, name: &str) -> Result<(), Error> {
    let volumes = job.machine.volumes();
    let Some(dir) = volumes.find_volume(name).await?.and_then(|volume| volume.dir) else { return Ok(()) };
    // Files that cannot be read must not prevent their replacement.
    if let Ok(Some(path)) = blocking(move || Ok(file_search::find_undeletable(&dir)?)).await {
        let staging = volumes.staging_dir(job.id).await?;
        job.warn(&format!(
            "replaced files of {name} stay on the node until you run `chattr -R -ia {}` there after the transfer, since {path:?} \
             is immutable or append-only",
            staging.display()
        ));
    }
    Ok(())
}

/// Protects the files that a transfer will replace, since its tasks get them back if it fails.
/// First checks that the tasks can use the new ones.
pub(super) async fn pin_present(job: &Job<'_>, order: &TransferOrder, name: &str) -> Result<(), Error> {
    // They are of an earlier transfer.
    job.machine.redis_dumps.set(name, Vec::new());
    let staged = Staged::open(job, 0).await?;
    mapped_owners::check(job, name, &staged.dir).await?;
    let next = NextServer::all_of(job, order).await?;
    redis_files::check_are_read(job, &next, name, &staged.dir).await?;
    postgres_files::check_are_read(job, &next, name, &staged.dir).await?;
    if staged.dir.join(UNDO_FILE).is_file() {
        job.warn(&format!(
            "the new files of {name} were saved while a step or an update was changing them, so check the data; a task of another \
             release moves what was written into the project's new files to {KEPT_FILES_DIR}"
        ));
    }
    if job.machine.volumes().find_volume(name).await?.is_some() {
        staged.check_loses_no_backup(job, order, name).await?;
        warn_of_undeletable(job, name).await?;
        // A container may have started while the files arrived.
        job.machine.check_users(name, |_| true).await?;
        image_volumes::check(job.machine, order, name).await?;
        stopped_tasks::check_before_replacement(job, order, name).await?;
        job.pin(name).await;
    }
    // Its tasks may have written while the files arrived.
    left_copy::ask(job, order, name).await.map(drop)
}

impl Staged {
    pub async fn open(job: &Job<'_>, number: usize) -> Result<Self, Error> {
        Ok(Self { dir: job.machine.volumes().staging_dir(job.id).await?.join(number.to_string()) })
    }

    /// `None` if the files are not known to be complete.
    pub fn mark(&self) -> Result<Option<Mark>, Error> {
        match durable::read(&self.dir.with_extension("json")) {
            Ok(mark) => Ok(mark),
            Err(error @ durable::Error::Io { .. }) => Err(Error::passing(error.to_string())),
            // The files are then copied again, and get a new mark.
            Err(durable::Error::Damaged { .. } | durable::Error::Format { .. }) => Ok(None),
        }
    }

    /// Records that the files are complete.
    pub async fn set_complete(&self, volume: &str, snapshot: String, life: Option<LifeId>) -> Result<(), Error> {
        let dir = self.dir.clone();
        let mark = Mark { volume: volume.to_owned(), inode: dir.symlink_metadata()?.ino(), snapshot, life };
        blocking(move || {
            let is_restored = !mark.snapshot.is_empty();
            if is_restored && mark.volume.contains(COPY_INFIX) {
                mark_as_filled(&dir, false)?;
            }
            durable::write(&dir.with_extension("json"), &mark).map_err(|error| Error::permanent(error.to_string()))
        })
        .await
    }

    /// Refuses to replace a volume that contains backups which these files lack.
    pub async fn check_loses_no_backup(&self, job: &Job<'_>, order: &TransferOrder, name: &str) -> Result<(), Error> {
        let loss = stores::find_loss(job.machine.volumes(), name, &order.store_paths, Some(self.dir.as_path())).await?;
        loss.map_or(Ok(()), |text| Err(Error::permanent(text)))
    }

    /// Whether complete files have left the staging volume.
    pub fn is_committed(&self) -> Result<bool, Error> {
        match self.mark()? {
            Some(mark) => Ok(!mark.is_of(&self.dir)?),
            None => Ok(false),
        }
    }

    /// Commits the files of a restore or an import, which [`pin_present`] has prepared.
    pub async fn replace(&self, job: &Job<'_>, order: &TransferOrder, name: &str) -> Result<(), Error> {
        unsaved_keys::warn_of_stop(job, name).await?;
        self.commit(job, order, name, HashMap::new()).await
    }

    /// Makes complete files those of their volume, which is created if necessary.
    pub async fn commit(
        &self,
        job: &Job<'_>,
        order: &TransferOrder,
        name: &str,
        labels: HashMap<String, String>,
    ) -> Result<(), Error> {
        let mark =
            self.mark()?.ok_or_else(|| Error::passing(format!("the copy of the volume {name} is not complete")))?;
        let dir = if mark.is_of(&self.dir)? {
            self.exchange(job, order, name, labels, mark.life).await?
        } else {
            // An earlier attempt has exchanged them. It is too late for the checks: a refusal would not bring the old files back.
            find_exchanged(job.machine, &mark).await?
        };
        job.machine.record_new_data(order, name, mark.life).await;
        // Tasks must not start before the exchange is on the disk, so this error is no reason to give up.
        let sync = move || Tree::open(&dir).and_then(|tree| tree.sync());
        blocking(move || sync().map_err(|error| Error::passing(error.to_string()))).await?;
        job.machine.set_incomplete(name, false).await;
        log_step(job.id, "sync");
        Ok(())
    }

    /// Exchanges the staged files with those of the volume, and returns the volume's directory.
    async fn exchange(
        &self,
        job: &Job<'_>,
        order: &TransferOrder,
        name: &str,
        labels: HashMap<String, String>,
        life: Option<LifeId>,
    ) -> Result<PathBuf, Error> {
        let machine = job.machine;
        check_replaceable(job, order, name).await?;
        self.check_loses_no_backup(job, order, name).await?;
        let volume = machine.volumes().create_volume(name, labels, machine.identity.cluster_id(), life, job.id).await?;
        let dir = dir_of(name, volume)?;
        log_step(job.id, "create-volume");
        // A running container would keep the old directory, which is about to be deleted.
        if let Some(user) = machine.volumes().users_of(name).await?.first() {
            return Err(Error::passing(format!(
                "the volume {name} of the target is in use by the container {}",
                user.name
            )));
        }
        // Not in another thread, where it could happen after the transfer was abandoned.
        renameat_with(CWD, &self.dir, CWD, &dir, RenameFlags::EXCHANGE).map_err(std::io::Error::from)?;
        log_step(job.id, "exchange");
        Ok(dir)
    }
}

/// Returns the directory of the volume that has the marked files. Fails if somebody has removed them in the meantime.
async fn find_exchanged(machine: &Machine, mark: &Mark) -> Result<PathBuf, Error> {
    if let Some(LocalVolume { dir: Some(dir), .. }) = machine.volumes().find_volume(&mark.volume).await?
        && mark.is_of(&dir)?
    {
        return Ok(dir);
    }
    Err(Error::permanent(format!(
        "the new copy of the volume {} was deleted or replaced during the transfer; repeat the transfer",
        mark.volume
    )))
}

/// Whether the transfer has created the mark's volume, and the volume has got neither the marked files nor any others.
async fn is_unused_volume(machine: &Machine, transfer: TransferId, mark: &Mark) -> Result<bool, Error> {
    let Some(volume) = machine.volumes().find_volume(&mark.volume).await? else { return Ok(false) };
    let Some(dir) = volume.dir else { return Ok(false) };
    // The copy of an empty volume is empty too, and stays.
    if volume.transfer != Some(transfer) || mark.is_of(&dir)? {
        return Ok(false);
    }
    Ok(dir.read_dir().is_ok_and(|mut entries| entries.next().is_none()))
}

/// Removes the staging volumes of some transfers, and the empty volumes that they have created without a commit.
pub(super) async fn remove(machine: &Machine, is_abandoned: impl Fn(TransferId) -> bool) -> Result<(), Error> {
    let volumes = machine.volumes();
    let mut result = Ok(());
    for transfer in volumes.staged_transfers().await?.into_iter().filter(|id| is_abandoned(*id)) {
        // The volumes go first, since only the marks have their names.
        let root = volumes.staging_dir(transfer).await?;
        for number in 0..goat_core::model::volume::MAX_PER_SERVICE {
            let staged = Staged { dir: root.join(number.to_string()) };
            let Some(mark) = staged.mark()? else { continue };
            if is_unused_volume(machine, transfer, &mark).await? {
                machine.runtime.remove_volume(&mark.volume).await?;
                log_step(transfer, "remove-empty-volume");
            }
        }
        // One that cannot be deleted, as with an immutable file, must not keep the others on the disk.
        if let Err(error) = volumes.remove_staging(transfer).await {
            result = Err(error.into());
            continue;
        }
        log_step(transfer, "remove-staging");
        info!(transfer_id = %transfer, "deleted the staging volume of a transfer");
    }
    result
}
