//! The phases of a backup. No snapshot stays whose files were written while they were read, or whose dump has failed.

use std::time::Duration;

use futures::TryStreamExt;
use goat_core::model::backup::{BackupMethod, BackupSettings};
use goat_core::model::transfer::TransferPhase;
use goat_proto::v1::{BackupOrder, TransferOrder};
use tokio::io::AsyncWriteExt;

use super::job::{Error, ErrorOutput, Job};
use super::pauses;
use super::restic::{BackupStatus, Process, Restic};

/// Time without progress after which a backup is given up: while tasks are stopped or paused, and during a dump.
const HOLD_STALL: Duration = Duration::from_secs(120);
const DUMP_STALL: Duration = Duration::from_secs(3_600);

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
    match (phase, settings.method) {
        (TransferPhase::Preparing, method) => {
            if !matches!(method, BackupMethod::Dump { .. }) {
                job.machine.volume(name).await?;
                job.machine.check_no_foreign_writer(name).await?;
            }
            job.note("opening the store");
            restic.open(backup.may_create).await
        }
        (TransferPhase::Copying, BackupMethod::Stop) => save_files(job, &restic, name, &method).await,
        (TransferPhase::Copying, BackupMethod::Pause) => {
            let saved = async {
                pauses::begin(job, name).await?;
                save_files(job, &restic, name, &method).await
            };
            let saved = saved.await;
            pauses::end(job.machine, |id| id == job.id).await.and(saved)
        }
        (TransferPhase::Copying, BackupMethod::Dump { .. }) => {
            save_dump(job, restic.start_backup(name, &method, None)?, order).await
        }
        _ => {
            job.note("deleting old backups");
            let deleted = restic.apply_retention(name, settings.retention).await;
            deleted.map_err(|error| Error {
                text: format!("it was saved, but old ones were not deleted: {}", error.text),
                ..error
            })
        }
    }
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

async fn save_files(job: &Job<'_>, restic: &Restic<'_>, name: &str, method: &str) -> Result<(), Error> {
    let machine = job.machine;
    let (_, dir) = machine.volume(name).await?;
    machine.check_unwritten(name).await?;
    let users = machine.volumes().users_of(name).await?;
    let saved = async {
        follow(job, &mut restic.start_backup(name, method, Some(&dir))?, HOLD_STALL).await?;
        let is_unchanged =
            machine.volumes().users_of(name).await?.iter().all(|user| !user.can_write || users.contains(user));
        if is_unchanged {
            Ok(())
        } else {
            Err(Error::passing(format!("a container has written {name} during the backup")))
        }
    };
    let saved = saved.await;
    // restic also keeps a snapshot that lacks files.
    let snapshot = job.progress().snapshot;
    if saved.is_err() && !snapshot.is_empty() {
        restic.forget(&snapshot).await?;
    }
    saved
}

/// restic sees the end of its input only after the command has succeeded.
async fn save_dump(job: &Job<'_>, mut restic: Process, order: &TransferOrder) -> Result<(), Error> {
    let mut input = restic.take_input();
    let mut command = job.machine.start_command(order).await?;
    drop(command.input);
    let dump = async {
        let mut errors = ErrorOutput::default();
        let mut is_empty = true;
        while let Some(chunk) = command.output.try_next().await? {
            is_empty &= chunk.is_stderr || chunk.data.is_empty();
            if chunk.is_stderr {
                errors.add(&chunk.data);
            } else if input.write_all(&chunk.data).await.is_err() {
                // restic has ended, and says why.
                return std::future::pending().await;
            }
        }
        errors.check_exit("dump", command.control.exit_code().await?)?;
        if is_empty {
            Err(Error::permanent("the dump command has written nothing to its standard output"))
        } else {
            Ok(())
        }
    };
    let mut saving = Box::pin(follow(job, &mut restic, DUMP_STALL));
    let dumped = tokio::select! {
        dumped = dump => dumped,
        saved = &mut saving => saved.and(Err(Error::permanent("restic has ended before the dump"))),
    };
    if dumped.is_ok() {
        drop(input);
        return saving.await;
    }
    drop(saving);
    drop(restic);
    dumped
}
