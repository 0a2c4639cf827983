//! The phases of a backup. No snapshot stays whose files were written while they were read, or whose dump has failed.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::try_join;
use goat_core::model::LifeId;
use goat_core::model::backup::{BackupMethod, BackupSettings};
use goat_core::model::transfer::TransferPhase;
use goat_proto::v1::{BackupOrder, TransferOrder};
use goat_tree_copy::Tree;

use super::job::{Error, Job, blocking, life_of};
use super::output::ErrorOutput;
use super::restic::process::{Process, has_stored_again, is_locked};
use super::restic::snapshot::{Origin, catalogue};
use super::restic::{BackupStatus, Restic};
use super::spool::Spool;
use super::{file_search, image_volumes, pauses, retention};

/// Time without progress after which a backup is given up: while tasks are stopped or paused, and during a dump.
const HOLD_STALL: Duration = Duration::from_secs(120);
const DUMP_STALL: Duration = Duration::from_secs(3_600);
/// Maximum length of a path in a volume. With the directory of a restore before it, it stays below the 4,096 bytes of Linux.
const MAX_PATH_BYTES: usize = 3_800;

pub(super) async fn run(
    job: &Job<'_>,
    order: &TransferOrder,
    backup: &BackupOrder,
    name: &str,
    phase: TransferPhase,
) -> Result<(), Error> {
    let wire = backup.settings.clone().unwrap_or_default();
    let method = wire.method.clone();
    let settings = BackupSettings::try_from(wire).map_err(|error| Error::permanent(error.to_string()))?;
    let restic = Restic::new(job.machine, &backup.environment);
    let life = life_of(order, name);
    let origin = Origin {
        cluster: job.machine.cluster(),
        method: &method,
        life: life.unwrap_or(LifeId::ADOPTED),
        transfer: job.id,
        started_at_ms: backup.started_at_ms,
        is_extra: backup.is_extra,
        // Managers that know no lives cannot pass on a confirmation, so none is needed.
        is_confirmed: backup.is_confirmed || life.is_none(),
    };
    let tags = origin.tags();
    let result = match (phase, settings.method) {
        (TransferPhase::Preparing, method) => {
            if !matches!(method, BackupMethod::Dump { .. }) {
                check_is_restorable(job, name).await?;
                job.machine.check_no_foreign_writer(name).await?;
                image_volumes::check(job.machine, order, name).await?;
            }
            job.note("opening the store");
            restic.open(backup.may_create).await?;
            // No task stops while the store is locked. Only the store knows the backups of another cluster.
            let earlier = catalogue(&restic.snapshots_with_lock(name).await?);
            // A restore from the backups of another volume brings a life that this one's do not have yet.
            if !origin.is_confirmed && !order.is_life_recorded {
                earlier.check_life(name, origin.life).map_err(Error::permanent)?;
            }
            check_store(job, &restic).await?;
            if method == BackupMethod::Stop {
                job.machine.pin(name, job.id).await;
            }
            Ok(())
        }
        (TransferPhase::Copying, BackupMethod::Stop) => save_files(job, &restic, name, &tags).await,
        (TransferPhase::Copying, BackupMethod::Pause) => {
            let saved = async {
                pauses::begin(job, name).await?;
                sync_mapped_files(job, name).await?;
                save_files(job, &restic, name, &tags).await
            };
            let saved = saved.await;
            pauses::end(job.machine, |id| id == job.id).await.and(saved)
        }
        (TransferPhase::Copying, BackupMethod::Dump { .. }) => {
            save_dump(job, restic.start_backup(name, &tags, None)?, order).await
        }
        _ => {
            let deleted = retention::run(job, &restic, backup, name, settings.retention).await;
            deleted.map_err(|error| Error {
                text: format!("it was saved, but old ones were not deleted: {}", error.text),
                ..error
            })
        }
    };
    // A program may have ended with a lock since the store was opened. The next attempt must not fail for it, too.
    if phase == TransferPhase::Copying && result.as_ref().is_err_and(is_locked) {
        restic.unlock().await?;
    }
    result
}

/// Refuses files that restic would save without an error, and that no restore would bring back.
async fn check_is_restorable(job: &Job<'_>, name: &str) -> Result<(), Error> {
    let (_, dir) = job.machine.volume(name).await?;
    if dir.is_symlink() {
        return Err(Error::permanent(format!(
            "{} is a link, and restic would save only that; mount its target there instead, or use --dump",
            dir.display()
        )));
    }
    let most_bytes = dir.as_os_str().len() + 1 + MAX_PATH_BYTES;
    let find = move || Ok(file_search::find(&dir, |entry| Ok(entry.path().as_os_str().len() > most_bytes))?);
    match blocking(find).await? {
        Some(path) => Err(Error::permanent(format!(
            "{name} has a path of more than {MAX_PATH_BYTES} bytes, which restic could not restore; shorten or delete {:.80}...",
            path.to_string_lossy().escape_debug().to_string()
        ))),
        None => Ok(()),
    }
}

/// Refuses a store that has lost data which the new backup may refer to.
async fn check_store(job: &Job<'_>, restic: &Restic<'_>) -> Result<(), Error> {
    match restic.lost_pack().await {
        Ok(None) => {}
        Ok(Some(report)) => {
            return Err(Error::permanent(format!(
                "the store has lost a file ({report}), so a new backup could not be restored; run `restic -r STORE rebuild-index`, \
                 and repeat the backup; `restic check` names the damaged ones"
            )));
        }
        // A backup in a store that is too large for the check is better than none.
        Err(error) => job.warn(&format!("the store could not be checked for lost files: {}", error.text)),
    }
    Ok(())
}

/// A write to a mapped page that is dirty already changes no time of its file, so that restic would not read the file again.
async fn sync_mapped_files(job: &Job<'_>, name: &str) -> Result<(), Error> {
    let (_, dir) = job.machine.volume(name).await?;
    blocking(move || Ok(Tree::open(&dir)?.sync()?)).await
}

/// Reports restic's progress until its end.
async fn follow(job: &Job<'_>, restic: &mut Process, stall: Duration) -> Result<(), Error> {
    let mut last = BackupStatus::default();
    job.set_progress(|progress| progress.snapshot.clear());
    let read = |line: &str| {
        let Some(status) = serde_json::from_str(line).ok().filter(|status| *status != last) else { return false };
        last = status;
        job.set_bytes(last.bytes_done.max(last.total_bytes_processed), last.total_bytes);
        job.set_progress(|progress| progress.snapshot.clone_from(&last.snapshot_id));
        true
    };
    restic.follow(stall, read).await
}

/// Makes a second attempt if the first one has only mended the store, and has left no backup in it.
async fn save_files(job: &Job<'_>, restic: &Restic<'_>, name: &str, tags: &str) -> Result<(), Error> {
    match save_files_once(job, restic, name, tags).await {
        Err(error) if has_stored_again(&error) && job.progress().snapshot.is_empty() => {
            save_files_once(job, restic, name, tags).await
        }
        saved => saved,
    }
}

async fn save_files_once(job: &Job<'_>, restic: &Restic<'_>, name: &str, tags: &str) -> Result<(), Error> {
    let machine = job.machine;
    let (_, dir) = machine.volume(name).await?;
    let writers = async || -> Result<BTreeSet<(String, bool)>, Error> {
        let users = machine.volumes().users_of(name).await?.into_iter();
        Ok(users.filter(|user| user.can_write).map(|user| (user.container_id, user.is_paused)).collect())
    };
    let before = writers().await?;
    machine.check_unwritten(name).await?;
    let saved = async {
        follow(job, &mut restic.start_backup(name, tags, Some(&dir))?, HOLD_STALL).await?;
        // A paused task that is stopped continues, and writes until its end.
        let is_unchanged = writers().await? == before;
        if is_unchanged {
            Ok(())
        } else {
            Err(Error::passing(format!("a container has written {name} during the backup")))
        }
    };
    let saved = saved.await;
    // restic also keeps a snapshot that lacks files.
    let snapshot = job.progress().snapshot;
    if let Err(error) = &saved
        && !snapshot.is_empty()
        && let Err(kept) = restic.forget(&snapshot).await
    {
        // Each further attempt would leave another one.
        return Err(Error::permanent(format!(
            "{}; the incomplete backup is still in the store, so delete it with `restic forget {snapshot:.8}`: {}",
            error.text, kept.text
        )));
    }
    if saved.is_err() {
        job.set_progress(|progress| progress.snapshot.clear());
    }
    saved
}

/// restic sees the end of its input only after the command has succeeded.
async fn save_dump(job: &Job<'_>, mut restic: Process, order: &TransferOrder) -> Result<(), Error> {
    let mut input = restic.input()?;
    let spool = Spool::new(job.machine.identity.root())?;
    let mut command = job.machine.start_command(&job.machine.command_task(order).await?, order.command.clone()).await?;
    // This ends its input.
    command.streams().input = Box::pin(tokio::io::sink());
    let dump = async {
        let mut errors = ErrorOutput::default();
        let mut is_empty = true;
        while let Some(chunk) = command.streams().output.try_next().await? {
            is_empty &= chunk.is_stderr || chunk.data.is_empty();
            if chunk.is_stderr {
                errors.add(&chunk.data);
            } else {
                spool.append(chunk.data).await?;
            }
        }
        job.set_progress(|progress| progress.output = errors.tail());
        errors.check("dump", command.exit_code().await?)?;
        if is_empty {
            Err(Error::permanent("the dump command has written nothing to its standard output"))
        } else {
            spool.complete()
        }
    };
    tokio::select! {
        dumped = try_join(dump, spool.pass_on(&mut input)) => dumped.map(drop)?,
        saved = follow(job, &mut restic, DUMP_STALL) => saved.and(Err(Error::permanent("restic has ended before the dump")))?,
    }
    drop(input);
    restic.close_input();
    follow(job, &mut restic, DUMP_STALL).await
}
