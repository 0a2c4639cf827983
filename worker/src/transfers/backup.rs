//! The phases of a backup. No snapshot stays whose files were written while they were read, or whose dump has failed.

mod rewinds;
mod shared_disk;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::try_join;
use goat_core::model::LifeId;
use goat_core::model::backup::{BackupMethod, BackupSettings, Retention};
use goat_core::model::transfer::TransferPhase;
use goat_proto::v1::{BackupOrder, TransferOrder};
use goat_tree_copy::Tree;
use tokio::sync::{Notify, oneshot};

use self::shared_disk::within_space;
use super::job::{Error, Job, blocking, life_of};
use super::restic::process::{Process, is_full, is_locked, is_silent, with_temporary_remedy};
use super::restic::snapshot::{DOUBTFUL_TAG, Origin, Snapshot, catalogue};
use super::restic::{BackupStatus, Restic};
use super::spool::Spool;
use super::{
    dump, file_leases, file_search, host_names, image_volumes, omissions, pauses, read_back, retention, stopped_tasks,
    substitutes, unsaved_keys,
};
use crate::runtime::stores;

/// Time without progress after which a backup is given up: while tasks are stopped or paused, and during a dump.
const HOLD_STALL: Duration = Duration::from_secs(120);
const DUMP_STALL: Duration = Duration::from_secs(3_600);
/// Time limit for freeing a full store. Tasks that the backup has stopped wait for that.
const FREE_TIMEOUT: Duration = Duration::from_secs(60);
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
        node: job.machine.identity.node_id(),
        started_at_ms: backup.started_at_ms,
        is_extra: backup.is_extra || settings.schedule.is_none(),
        has_other_command: backup.has_other_command,
        command_checksum: command_checksum(&settings),
        // Managers that know no lives cannot pass on a confirmation, so none is needed.
        is_confirmed: backup.is_confirmed || life.is_none(),
    };
    if phase == TransferPhase::Copying {
        rewinds::check_life(job, name, &backup.expected_lives).await?;
    }
    let tags = || rewinds::count_backup(job, name, &origin);
    let result = match (phase, settings.method) {
        (TransferPhase::Preparing, method) => {
            substitutes::check(job.machine, order, name, backup.is_confirmed).await?;
            rewinds::confirm_life(job, name, &origin, &backup.expected_lives).await?;
            if !matches!(method, BackupMethod::Dump { .. }) {
                check_is_restorable(job, name).await?;
                check_writers(job, name, &method).await?;
                image_volumes::check(job.machine, order, name).await?;
                let users = job.machine.volumes().users_of(name).await?;
                if method == BackupMethod::Stop {
                    stopped_tasks::check(job.machine, order, name).await?;
                } else {
                    host_names::warn(job, name, &users).await;
                    unsaved_keys::warn_of_pause(job, name, &users).await?;
                }
                warn_of_omissions(job, order, name).await;
                image_volumes::warn_of_files_around(job, name, &users).await;
            }
            open_store(job, &restic, order, backup, name, &origin).await?;
            warn_of_inner_store(job, restic.store(), name).await;
            if method == BackupMethod::Stop {
                job.pin(name).await;
            }
            Ok(())
        }
        (TransferPhase::Copying, BackupMethod::Stop) => save_stopped(job, &restic, name, &tags().await?).await,
        (TransferPhase::Copying, BackupMethod::Pause) => save_paused(job, &restic, name, &tags().await?).await,
        (TransferPhase::Copying, BackupMethod::Dump { .. }) => {
            save_dump(job, &restic, order, backup, name, tags().await?).await
        }
        _ => finish(job, &restic, backup, name, settings.retention).await,
    };
    match result {
        Err(error) if phase == TransferPhase::Copying => Err(clean_up_after(job, &restic, backup, error).await),
        result => result,
    }
}

/// Checks the new backup, and deletes those that have expired. No task waits for this.
async fn finish(
    job: &Job<'_>,
    restic: &Restic<'_>,
    backup: &BackupOrder,
    name: &str,
    retention: Retention,
) -> Result<(), Error> {
    // Another program may have removed the lock, and pruned the new data.
    check_store(job, restic).await?;
    let has_pruned = retention::run(job, restic, backup, name, retention).await.map_err(|error| Error {
        text: format!("it was sent, but old ones were not deleted: {}", error.text),
        ..error
    })?;
    if has_pruned { read_back::check_pruned(job, restic).await } else { Ok(()) }
}

/// Refuses a writer that would go on. A pause reaches all tasks, and a stop only those that mount the volume by name.
async fn check_writers(job: &Job<'_>, name: &str, method: &BackupMethod) -> Result<(), Error> {
    job.machine.check_users(name, |user| user.can_write && (user.task.is_none() || *method == BackupMethod::Stop)).await
}

fn command_checksum(settings: &BackupSettings) -> Option<u32> {
    let BackupMethod::Dump { command, service } = &settings.method else { return None };
    Some(goat_core::model::backup::checksum_of_command(command, service))
}

async fn save_stopped(job: &Job<'_>, restic: &Restic<'_>, name: &str, tags: &str) -> Result<(), Error> {
    job.machine.check_unwritten(name).await?;
    unsaved_keys::warn_of_stop(job, name).await?;
    save_files(job, restic, name, tags).await
}

async fn save_paused(job: &Job<'_>, restic: &Restic<'_>, name: &str, tags: &str) -> Result<(), Error> {
    let saved = async {
        pauses::begin(job, name).await?;
        check_has_no_leases(job, name).await?;
        sync_mapped_files(job, name).await?;
        save_files(job, restic, name, tags).await
    };
    let saved = saved.await;
    pauses::end(job.machine, |id| id == job.id).await.and(saved)
}

/// Removes the cause for which later backups would fail like this attempt. Returns the error to report.
async fn clean_up_after(job: &Job<'_>, restic: &Restic<'_>, backup: &BackupOrder, error: Error) -> Error {
    // A program may have ended with a lock since the store was opened.
    if is_locked(&error) {
        return restic.unlock().await.err().unwrap_or(error);
    }
    if !is_full(&error, restic.store()).await {
        return with_temporary_remedy(error);
    }
    job.note("deleting its data from the full store");
    // Traffic must not stretch this limit.
    let freeing = tokio::time::timeout(FREE_TIMEOUT, restic.free_unused(FREE_TIMEOUT));
    let is_freed = !backup.is_store_read && matches!(freeing.await, Ok(Ok(())));
    let remedy = if is_freed {
        "add space, or delete backups with `restic forget --prune ID`"
    } else {
        "`restic prune --max-repack-size 0` frees the space that it has taken"
    };
    Error::permanent(format!("there is no space for the backup; {remedy}; {}", error.text))
}

/// Refuses a store that is locked or damaged, or whose backups are of other or newer data.
async fn open_store(
    job: &Job<'_>,
    restic: &Restic<'_>,
    order: &TransferOrder,
    backup: &BackupOrder,
    name: &str,
    origin: &Origin<'_>,
) -> Result<(), Error> {
    job.note("opening the store");
    let mut earlier = restic.open_for_backup(name, backup.may_create).await?;
    earlier.retain(|snapshot| !snapshot.is_of_any(&backup.failed_transfers));
    // The known backups went into another store of this name, as into the directory below a share that was not mounted.
    let is_other_store = backup.has_known_backup && earlier.iter().all(|it| it.stored().cluster != origin.cluster);
    // Only the store knows the backups of another cluster. A restore from those of another volume brings a life that these lack.
    if !origin.is_confirmed && (is_other_store || !order.is_life_recorded) {
        catalogue(&earlier).check_life(name, origin.life).map_err(Error::permanent)?;
    }
    // Managers that were recovered from a snapshot may have gone back to the copy that a move has left.
    let last = earlier.iter().rfind(|it| it.is_continued_by(origin));
    let is_unknown = |it: &&Snapshot| backup.known_until_ms > 0 && it.at_ms() > backup.known_until_ms;
    if let Some(newer) = last.filter(is_unknown).filter(|it| !origin.is_confirmed && it.is_of_other_node(origin.node)) {
        return Err(Error::permanent(format!(
            "the store has the backup {0:.8} of another node's copy, which the managers do not know, so {name} may be older; look \
             at its data; if that is the latest, as after a restore of this backup, keep it with `goatctl volume backup {name} \
             --confirm`; otherwise discard it with `goatctl volume restore {name} --force --backup {0:.8}`",
            newer.id
        )));
    }
    // Managers that know no lives would never learn of a new one.
    if life_of(order, name).is_some() {
        rewinds::check_is_complete(job, name, origin).await?;
        rewinds::check(job, name, origin, &earlier).await?;
    }
    if origin.is_confirmed {
        job.machine.set_incomplete(name, false).await;
    }
    check_store(job, restic).await
}

/// Refuses files that restic would save without an error, and that no restore would bring back.
async fn check_is_restorable(job: &Job<'_>, name: &str) -> Result<(), Error> {
    let (_, dir) = job.machine.volume(name).await?;
    if dir.is_symlink() {
        return Err(Error::permanent(format!(
            "{} is a link, and restic would save only that; use --dump, or mount its target there instead, which Docker 20.10 undoes at each start",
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

async fn warn_of_inner_store(job: &Job<'_>, store: &str, name: &str) {
    if let Ok(Some(dir)) = job.machine.files_of(name).await
        && stores::is_inside(store, &dir).await
    {
        job.warn(&format!(
            "the store is inside {name}, so its backups are lost with that volume, and cannot replace its files; name another with --store"
        ));
    }
}

/// A backup that may lack data is better than none, so this never fails.
async fn warn_of_omissions(job: &Job<'_>, order: &TransferOrder, name: &str) {
    match omissions::warning(job.machine, order, name).await {
        Ok(None) => {}
        Ok(Some(warning)) => job.warn(&warning),
        Err(error) => job.warn(&format!("{name} could not be checked for data outside of it: {}", error.text)),
    }
}

/// Refuses a store that has lost data which the new backup may refer to.
async fn check_store(job: &Job<'_>, restic: &Restic<'_>) -> Result<(), Error> {
    match restic.lost_pack().await {
        Ok(None) => {}
        Ok(Some(report)) => {
            return Err(job.report_loss(format!(
                "the store has lost a file ({report}), so a new backup could not be restored; run `restic -r STORE rebuild-index`, \
                 and repeat the backup; `restic check` names the damaged ones"
            )));
        }
        Err(error) if error.text.contains("config or key") => {
            return Err(Error::permanent(format!(
                "the store cannot be opened reliably, as after two backups have created it at once; use a new one; {}",
                error.text
            )));
        }
        // A backup in a store that is too large for the check is better than none.
        Err(error) => job.warn(&format!("the store could not be checked for lost files: {}", error.text)),
    }
    Ok(())
}

/// The tasks run before the next attempt, and can then give their leases up.
async fn check_has_no_leases(job: &Job<'_>, name: &str) -> Result<(), Error> {
    let (_, dir) = job.machine.volume(name).await?;
    if blocking(move || Ok(file_leases::recall(&dir)?)).await? == 0 {
        return Ok(());
    }
    Err(Error::passing(format!(
        "a task has leases on files of {name}, and cannot give them up while it is paused; use --stop"
    )))
}

/// A write to a mapped page that is dirty already changes no time of its file, so that restic would not read the file again.
async fn sync_mapped_files(job: &Job<'_>, name: &str) -> Result<(), Error> {
    let (_, dir) = job.machine.volume(name).await?;
    blocking(move || Ok(Tree::open(&dir)?.sync()?)).await
}

/// Reports restic's progress until its end.
async fn follow(
    job: &Job<'_>,
    restic: &mut Process,
    stall: Duration,
    answers: Option<&Notify>,
    on_progress: impl Fn(),
) -> Result<(), Error> {
    let mut last = BackupStatus::default();
    job.set_progress(|progress| progress.snapshot.clear());
    let read = |line: &str| {
        let Some(status) = serde_json::from_str(line).ok().filter(|status| *status != last) else { return false };
        last = status;
        on_progress();
        job.set_bytes(last.bytes_done.max(last.total_bytes_processed), last.total_bytes);
        job.set_progress(|progress| progress.snapshot.clone_from(&last.snapshot_id));
        true
    };
    restic.follow_probed(stall, answers, read).await
}

/// Like [`follow`], while tasks are stopped or paused. They wait for a slow store only as long as it answers.
async fn follow_files(job: &Job<'_>, restic: &Restic<'_>, process: &mut Process) -> Result<(), Error> {
    let progress = Notify::new();
    let answers = Notify::new();
    tokio::select! {
        saved = follow(job, process, HOLD_STALL, Some(&answers), || progress.notify_one()) => saved,
        never = restic.keep_probing(HOLD_STALL, &progress, &answers) => match never {},
    }
}

async fn save_files(job: &Job<'_>, restic: &Restic<'_>, name: &str, tags: &str) -> Result<(), Error> {
    let machine = job.machine;
    let (_, dir) = machine.volume(name).await?;
    let writers = async || -> Result<BTreeSet<(String, bool)>, Error> {
        let users = machine.volumes().users_of(name).await?.into_iter();
        Ok(users.filter(|user| user.can_write).map(|user| (user.container_id, user.is_paused)).collect())
    };
    let before = writers().await?;
    machine.check_unwritten(name).await?;
    // Not before the stop: a server such as Redis may write its first file as it ends.
    if image_volumes::is_empty(machine, name).await? {
        job.warn(&format!("{name} is empty; check that it is mounted where the program writes its data"));
    }
    let mut process = restic.start_backup(name, tags, Some(&dir), false)?;
    let mut saved = within_space(job, restic, name, follow_files(job, restic, &mut process)).await;
    if let Err(error) = &saved
        && process.has_damaged_parent()
    {
        forget_incomplete(job, restic, error).await?;
        job.warn("an earlier backup in the store is damaged, so all files were read; `restic check` names it");
        process = restic.start_backup(name, tags, Some(&dir), true)?;
        saved = within_space(job, restic, name, follow_files(job, restic, &mut process)).await;
    }
    drop(process);
    // A paused task that is stopped continues, and writes until its end.
    if saved.is_ok() {
        let written = Error::passing(format!("a container has written {name} during the backup"));
        saved = writers().await.and_then(|after| if after == before { Ok(()) } else { Err(written) });
    }
    if let Err(error) = &saved {
        forget_incomplete(job, restic, error).await?;
    }
    saved
}

/// Deletes the snapshot of an attempt that has failed. restic also keeps one that lacks files.
async fn forget_incomplete(job: &Job<'_>, restic: &Restic<'_>, cause: &Error) -> Result<(), Error> {
    let snapshot = job.progress().snapshot;
    // Tasks must not wait for a silent store twice. The managers record the failure, so its snapshot displaces no other.
    if snapshot.is_empty() || is_silent(cause) {
        return Ok(());
    }
    // Each further attempt would leave another one.
    restic.forget(&snapshot).await.map_err(|kept| {
        Error::permanent(format!(
            "{}; the incomplete backup is still in the store, so delete it with `restic forget {snapshot:.8}`: {}",
            cause.text, kept.text
        ))
    })
}

/// restic starts once the dump's tags are known, and sees the end of its input only after the command has succeeded.
async fn save_dump(
    job: &Job<'_>,
    restic: &Restic<'_>,
    order: &TransferOrder,
    backup: &BackupOrder,
    name: &str,
    tags: String,
) -> Result<(), Error> {
    let spool = Spool::new(job.machine.identity.root())?;
    let (sender, verdict) = oneshot::channel();
    let send = async {
        let doubt: Option<String> = match tokio::time::timeout(DUMP_STALL, verdict).await {
            Ok(Ok(doubt)) => doubt,
            // The dump has failed, and says why.
            Ok(Err(_)) => std::future::pending().await,
            Err(_) => return Err(Error::permanent("the dump command has written almost nothing for an hour")),
        };
        let tags = if doubt.is_some() { format!("{tags},{DOUBTFUL_TAG}") } else { tags };
        let mut process = restic.start_backup(name, &tags, None, true)?;
        let mut input = process.input()?;
        tokio::select! {
            passed = spool.pass_on(&mut input) => passed?,
            saved = follow(job, &mut process, DUMP_STALL, None, || ()) => saved.and(Err(Error::permanent("restic has ended before the dump")))?,
        }
        Ok((process, doubt))
    };
    let dumped = try_join(dump::run(job, order, name, &spool, sender), send);
    let ((), (mut process, doubt)) = within_space(job, restic, name, dumped).await?;
    // The task may have started only after the first check.
    rewinds::check_life(job, name, &backup.expected_lives).await?;
    process.close_input();
    follow(job, &mut process, DUMP_STALL, None, || ()).await?;
    doubt.iter().for_each(|text| job.warn(text));
    Ok(())
}
