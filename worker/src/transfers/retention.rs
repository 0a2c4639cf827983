//! The last phase of a backup: compares it with the earlier ones of its volume, and deletes those that have expired.
//! [`goat_core::volumes::catalogue`] decides.

use std::collections::BTreeSet;

use goat_core::model::backup::Retention;
use goat_proto::v1::BackupOrder;
use goat_proto::v1::transfer_order::Work;
use tracing::debug;

use super::job::{Error, Job};
use super::read_back;
use super::restic::Restic;
use super::restic::process::is_locked;
use super::restic::snapshot::{Snapshot, catalogue};

/// Returns whether it has deleted backups.
pub(super) async fn run(
    job: &Job<'_>,
    restic: &Restic<'_>,
    order: &BackupOrder,
    name: &str,
    retention: Retention,
) -> Result<bool, Error> {
    job.note("comparing it with earlier backups");
    // A new id would end the download of a restore that has chosen this backup.
    if !order.is_store_read
        && let Err(error) = record_size(job, restic, name).await
    {
        debug!(error = error.text, "the size of a backup could not be recorded");
    }
    let mut snapshots = list(job, restic, name).await?;
    let size_error = restic.measure(&mut snapshots).await;
    // The agent that has made the backup may have been of an earlier version.
    let Some(new) = snapshots.iter().rfind(|it| it.is_of(job.id)).map(Snapshot::stored) else {
        if !job.progress().snapshot.is_empty() {
            return Err(job.report_loss("the new backup is no longer in the store, or cannot be read; if `restic check` cannot load a snapshot, delete its \
                 file in the store's directory snapshots; repeat the backup"));
        }
        postpone(job, "the new backup was not found in the store");
        return Ok(false);
    };
    // A backup that has failed takes the place of no other, and goes with the next one of its life that expires.
    let mut failed: Vec<Snapshot> = snapshots.extract_if(.., |it| it.is_of_any(&order.failed_transfers)).collect();
    failed.extend(take_repeated(&mut snapshots, &new.cluster));
    let catalogue = catalogue(&snapshots);
    let larger = catalogue.larger_to_report(&new);
    job.set_progress(|progress| {
        progress.snapshot = format!("{:.8}", new.id);
        progress.earlier_bytes = larger.and_then(|larger| larger.size_bytes).unwrap_or(0);
    });
    if let Some(size_bytes) = new.size_bytes {
        job.set_bytes(size_bytes, size_bytes);
    }
    read_back::check_index(job, restic, &new.id).await?;
    read_back::check_known(job, restic, order.is_confirmed).await?;
    if order.is_store_suspect {
        read_back::check_suspect(job, restic).await?;
    }
    let mut expired: Vec<&str> = catalogue.expired(&new, retention).iter().map(|backup| backup.id.as_str()).collect();
    if expired.is_empty() {
        return Ok(false);
    }
    if let Some(reason) = reason_to_keep(job, order, &snapshots) {
        postpone(job, reason);
        return Ok(false);
    }
    expired.extend(failed.iter().filter(|it| it.stored().life == new.life).map(|it| it.id.as_str()));
    read_back::check(job, restic).await?;
    // The store is sound, so the next backup can tell whether this one is small.
    if let Some(error) = size_error {
        postpone(job, &error.text);
        return Ok(false);
    }
    // The checks may have taken minutes.
    let late_reason = match job.order().work {
        Some(Work::Backup(newest)) if newest.settings == order.settings => reason_to_keep(job, &newest, &snapshots),
        _ => Some("the settings have changed meanwhile"),
    };
    if let Some(reason) = late_reason {
        postpone(job, reason);
        return Ok(false);
    }
    job.note("deleting old backups");
    match restic.prune(&expired).await {
        Err(error) if is_locked(&error) => {
            postpone(job, &error.text);
            Ok(false)
        }
        pruned => pruned.map(|()| true),
    }
}

/// Returns why no backup may be deleted now.
fn reason_to_keep(job: &Job<'_>, order: &BackupOrder, snapshots: &[Snapshot]) -> Option<&'static str> {
    if order.is_store_read {
        return Some("a restore reads the store");
    }
    let cluster = job.machine.cluster();
    let is_unknown = |it: &Snapshot| {
        let stored = it.stored();
        let has_own_time = order.last_backup_at_ms > 0 && !stored.has_other_command;
        let known_ms = if has_own_time { order.last_backup_at_ms } else { order.known_until_ms };
        !it.is_of(job.id) && stored.cluster == cluster && known_ms < it.at_ms() && it.at_ms() < order.started_at_ms
    };
    (order.known_until_ms > 0 && snapshots.iter().any(is_unknown)).then_some(
        "the managers do not know some of them; if the managers were recovered, check the --keep options now",
    )
}

/// Takes out the backups of a cluster that their transfer has made again, as after a restart of the agent.
fn take_repeated(snapshots: &mut Vec<Snapshot>, cluster: &str) -> Vec<Snapshot> {
    let catalogue = catalogue(snapshots);
    let mut repeated = Vec::new();
    // The attempts of a transfer have the same time, so they are neighbours.
    for (index, later) in catalogue.0.iter().enumerate().skip(1).rev() {
        let is_repeated = later.cluster == cluster && snapshots[index - 1].has_transfer_of(&snapshots[index]);
        // The data may have been emptied between two attempts.
        if is_repeated && catalogue.larger_before(later).is_none() {
            repeated.push(snapshots.remove(index - 1));
        }
    }
    repeated
}

/// Returns the backups, the new one with the size that restic has reported.
async fn list(job: &Job<'_>, restic: &Restic<'_>, name: &str) -> Result<Vec<Snapshot>, Error> {
    // The cache has a snapshot as it was sent, even if the store has kept only a part.
    let mut snapshots = restic.without_cache().snapshots(name).await?;
    // A variant neither counts nor expires while its original exists: the user may be about to delete that.
    let original_times = BTreeSet::from_iter(snapshots.iter().filter(|it| !it.is_variant()).map(Snapshot::at_ms));
    snapshots.retain(|it| !it.is_variant() || !original_times.contains(&it.at_ms()));
    let saved = job.progress();
    // An agent that has restarted does not know the size.
    if !saved.snapshot.is_empty()
        && let Some(new) = snapshots.iter_mut().rfind(|it| it.is_of(job.id))
    {
        new.measured_bytes = Some(saved.done_bytes);
    }
    Ok(snapshots)
}

/// Adds the size to the new backup if the store lacks it. After an error, it is computed when needed.
async fn record_size(job: &Job<'_>, restic: &Restic<'_>, name: &str) -> Result<(), Error> {
    if restic.records_sizes().await? {
        return Ok(());
    }
    let saved = job.progress();
    if !saved.snapshot.is_empty() {
        return restic.record_size(&saved.snapshot, saved.done_bytes).await;
    }
    // An agent that has restarted knows neither the id nor the size.
    let snapshots = restic.snapshots(name).await?;
    let Some(new) = snapshots.iter().rfind(|it| it.is_of(job.id)).filter(|it| it.recorded_bytes().is_none()) else {
        return Ok(());
    };
    let bytes = restic.size_of(&new.id).await?;
    restic.record_size(&new.id, bytes).await
}

/// Leaves the old backups to the next one. A wait would hold up all other backups of the store.
fn postpone(job: &Job<'_>, reason: &str) {
    job.warn(&format!("old backups stay until the next one, since {reason}"));
}
