//! The phases of a restore, and of the load of a dump. The backup is downloaded and verified before anything is stopped or replaced.

use std::path::Path;
use std::time::Duration;

use goat_core::model::LifeId;
use goat_core::model::transfer::TransferPhase;
use goat_core::volumes::catalogue::{Catalogue, StoredBackup, Wanted};
use goat_core::volumes::pg_restore::is_partial_load;
use goat_proto::convert::UNREADABLE_BACKUP;
use goat_proto::v1::{RestoreOrder, TransferOrder};
use goat_tree_copy::Tree;

use super::job::{Error, Job, blocking, life_of, log_step};
use super::restic::Listing;
use super::restic::snapshot::{Snapshot, catalogue};
use super::restic::{KEEP_HOLES, Restic};
use super::staging::{self, Staged};
use super::{file_search, inner_mounts, known_backups, left_copy, load, space, subpaths};

/// Interval at which the progress of a download is reported.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(
    job: &Job<'_>,
    order: &TransferOrder,
    restore: &RestoreOrder,
    name: &str,
    phase: TransferPhase,
) -> Result<(), Error> {
    let is_load = !order.command.is_empty();
    let staged = Staged::open(job, 0).await?;
    if staged.mark()?.is_none() {
        let left = left_copy::ask(job, order, name).await?;
        if !is_load {
            staging::check_replaceable(job, order, name).await?;
            staging::pin(job).await;
            job.fetch_images(order).await?;
        }
        let restic = Restic::new(job.machine, &restore.environment).without_cache();
        job.note("opening the store");
        let Listing { mut snapshots, unreadable } = restic.open(&restore.volume).await?;
        known_backups::add_last_size(restore, &mut snapshots);
        if restore.snapshot.is_empty() {
            known_backups::check_newest(job, restore, &mut snapshots, unreadable)?;
            measure(job, &restic, &mut snapshots).await;
        }
        let wanted = Wanted {
            volume: &restore.volume,
            id: &restore.snapshot,
            cluster: &job.machine.cluster(),
            life: life_of(order, name),
            is_dump: is_load,
        };
        let catalogue = catalogue(&snapshots);
        let backup = catalogue.choose(wanted).map_err(Error::permanent)?.clone();
        if order.is_life_recorded {
            if let Ok(present) = restore.present_life.parse() {
                catalogue.check_is_not_superseded(&backup, present, wanted).map_err(Error::permanent)?;
            }
            backup.check_life(wanted).map_err(Error::permanent)?;
        }
        catalogue.check_skips_no_later_life(&backup, wanted).map_err(Error::permanent)?;
        for text in [catalogue.doubt_about(&backup), catalogue.remark_on(&backup, wanted)].into_iter().flatten() {
            job.warn(&text);
        }
        known_backups::warn_of_unknown_size(job, restore, &snapshots, &backup.id);
        job.note(format!("downloading the backup {:.8}", backup.id));
        download(job, &restic, &backup, &staged.dir).await?;
        if let Some(lack) = missing_part(&backup, &staged.dir).await? {
            if is_load || (order.overwrites && restore.snapshot.is_empty()) {
                let which = if is_load { "another one" } else { "this one anyway, or another" };
                return Err(Error::permanent(format!("{lack}; --backup ID restores {which}")));
            }
            job.warn(&lack);
        }
        let remedy = restore.snapshot.is_empty().then(|| format!("`--backup {:.8}` restores them anyway", backup.id));
        subpaths::check(job, order, name, &staged.dir, remedy.as_deref()).await?;
        if !is_load {
            inner_mounts::add_mount_points(job, name, &staged.dir, &left).await?;
        }
        let life = life_after(job, &order.command, restore, name, &catalogue, &backup);
        staged.set_complete(name, backup.id, Some(life)).await?;
        log_step(job.id, "mark");
    }
    if let Some(mark) = staged.mark()? {
        job.set_progress(|progress| {
            progress.snapshot = mark.snapshot;
            progress.life = mark.life.map(|life| life.to_string()).unwrap_or_default();
        });
    }
    match phase {
        TransferPhase::Copying if is_load => load::run(job, order, name, &staged.dir).await,
        TransferPhase::Copying => staged.replace(job, order, name).await,
        _ if is_load => Ok(()),
        _ => staging::pin_present(job, order, name).await,
    }
}

/// Returns the life that a volume gets with a backup. A side dump or a partial load does not bring back a life that the volume has lost.
fn life_after(
    job: &Job<'_>,
    command: &[String],
    restore: &RestoreOrder,
    name: &str,
    catalogue: &Catalogue,
    backup: &StoredBackup,
) -> LifeId {
    let present = restore.present_life.parse().unwrap_or(LifeId::ADOPTED);
    if name != restore.volume || present == backup.life {
        return backup.life;
    }
    let (reason, remedy) = if catalogue.is_side_dump(backup) {
        ("was made by hand with another command, and may have only a part of the data", "a regular one is restored")
    } else if is_partial_load(command) {
        ("is loaded only in part by this command", "all of it is loaded")
    } else {
        return backup.life;
    };
    job.warn(&format!(
        "the dump {:.8} {reason}; no backup is made until {remedy}, or until `goatctl volume backup {name} --confirm`",
        backup.id
    ));
    LifeId::beginning_with(job.id.bits(), name)
}

/// An earlier backup that is damaged must not prevent the restore of a good one, so this only warns.
async fn measure(job: &Job<'_>, restic: &Restic<'_>, snapshots: &mut [Snapshot]) {
    if let Some(error) = restic.measure(snapshots).await {
        job.warn(&format!("check the data: the backup may be far smaller than earlier ones, since {}", error.text));
    }
}

/// Says how much a downloaded backup lacks. `restic repair snapshots` cuts damaged files, and keeps the recorded size.
async fn missing_part(backup: &StoredBackup, dir: &Path) -> Result<Option<String>, Error> {
    let dir = dir.to_owned();
    let found_bytes = blocking(move || Ok(file_search::total_length(&dir)?)).await?;
    Ok(backup.size_bytes.filter(|saved_bytes| found_bytes < *saved_bytes).map(|saved_bytes| {
        format!("the backup {:.8} has only {found_bytes} of the {saved_bytes} bytes that were saved, as after a repair of its store", backup.id)
    }))
}

async fn download(job: &Job<'_>, restic: &Restic<'_>, backup: &StoredBackup, dir: &Path) -> Result<(), Error> {
    let root = dir.with_extension("download");
    let unfinished = root.clone();
    let staged = dir.to_owned();
    let tree = blocking(move || {
        // An earlier attempt may have left a part of the files, or all of them without the mark.
        for earlier in [&unfinished, &staged].into_iter().filter(|earlier| earlier.exists()) {
            std::fs::remove_dir_all(earlier)?;
        }
        std::fs::create_dir(&unfinished)?;
        Ok(Tree::open(&unfinished)?)
    });
    let tree = tree.await?;
    log_step(job.id, "clear");
    let damaged = |error: Error| Error {
        text: if error.text.contains("no space left on device") {
            format!(
                "the node has no space for the backup {:.8}: {}; free some, and repeat the restore",
                backup.id, error.text
            )
        } else if error.text.contains("<index/") {
            format!(
                "the index of the store cannot be read: {}; run `restic -r STORE rebuild-index`, and repeat the restore",
                error.text
            )
        } else {
            format!(
                "the backup {:.8} {UNREADABLE_BACKUP}: {}; --backup ID restores another, and `restic check --read-data` finds damage; \
                 if that is in the index, run `restic -r STORE rebuild-index`, and repeat the restore",
                backup.id, error.text
            )
        },
        ..error
    };
    let total_bytes = match backup.size_bytes {
        Some(bytes) if space::check(&tree, bytes).is_ok() => bytes,
        // The recorded size counts a file once for each of its hard links.
        _ => restic.size_of(&backup.id).await.map_err(damaged)?,
    };
    let options = restic.restore_options().await?;
    if options.contains(&KEEP_HOLES) && space::check(&tree, total_bytes).is_err() {
        // Holes need no space. restic allocates a file without any at once, so it would fill the disk before that is measured.
        space::check(&tree, restic.distinct_bytes(&backup.id).await.map_err(damaged)?.min(total_bytes))?;
    } else {
        space::check(&tree, total_bytes)?;
    }
    tokio::select! {
        restored = restic.restore(&backup.id, &root, &options) => restored.map_err(damaged)?,
        failed = measure_download(job, &tree, total_bytes) => return failed,
    }
    job.set_bytes(total_bytes, total_bytes);
    log_step(job.id, "download");
    let files = if backup.is_dump { root } else { root.join("_data") };
    if !files.symlink_metadata().is_ok_and(|found| found.is_dir()) {
        return Err(Error::permanent(format!("the backup {:.8} lacks the directory _data", backup.id)));
    }
    std::fs::rename(files, dir)?;
    log_step(job.id, "rename");
    blocking(move || Ok(tree.sync()?)).await
}

/// Reports the progress of a download. Returns only if it reaches the disk's reserve, with an error that names all that is missing.
async fn measure_download(job: &Job<'_>, disk: &Tree, total_bytes: u64) -> Result<(), Error> {
    let (free_bytes, reserve_bytes) = (disk.free_bytes()?, space::reserve_bytes(disk)?);
    loop {
        let reserve = tokio::time::timeout(PROGRESS_INTERVAL, space::fall_below(disk, reserve_bytes)).await;
        let done_bytes = free_bytes.saturating_sub(disk.free_bytes()?).min(total_bytes);
        job.set_bytes(done_bytes, total_bytes);
        if let Ok(reached) = reserve {
            reached?;
            space::check(disk, total_bytes - done_bytes)?;
        }
    }
}
