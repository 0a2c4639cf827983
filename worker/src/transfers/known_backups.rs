//! Compares the backups in a store with what the managers know of them, before a restore chooses one.

use goat_proto::v1::RestoreOrder;

use super::job::{Error, Job};
use super::restic::snapshot::Snapshot;

/// Refuses a store in which the newest backup is not the last good one. Takes out the backups that have failed.
pub(super) fn check_newest(
    job: &Job<'_>,
    restore: &RestoreOrder,
    snapshots: &mut Vec<Snapshot>,
    unreadable: Option<String>,
) -> Result<(), Error> {
    leave_out_failed(job, restore, snapshots);
    if !restore.last_snapshot.is_empty() && snapshots.iter().any(|it| is_last_or_later(restore, it)) {
        return Ok(());
    }
    let RestoreOrder { volume, last_snapshot, last_store, .. } = restore;
    if last_snapshot.is_empty() || !last_store.is_empty() {
        check_all_are_readable(volume, unreadable)?;
    }
    if last_snapshot.is_empty() || snapshots.is_empty() {
        return Ok(());
    }
    // restic leaves a damaged backup out of its list, and the one before it would pass for the newest.
    if last_store.is_empty() {
        return Err(Error::permanent(format!(
            "the last backup of {volume}, {last_snapshot:.8}, is missing or damaged in the store; if the volume has had another store, \
             name that with --store; `goatctl volume backups {volume}` lists the older ones, and --backup ID restores one"
        )));
    }
    let lag = format!(
        "this store has only older backups of {volume} than {last_snapshot:.8}, which was saved in {last_store}"
    );
    let cluster = job.machine.cluster();
    // The data of another cluster is wanted for its own sake, as when a staging cluster gets that of production.
    if snapshots.iter().all(|it| it.stored().cluster != cluster) {
        job.warn(&lag);
        return Ok(());
    }
    Err(Error::permanent(format!(
        "{lag}; restore from there, or choose one with --backup from `goatctl volume backups {volume}` with the same --store"
    )))
}

fn is_last_or_later(restore: &RestoreOrder, snapshot: &Snapshot) -> bool {
    snapshot.has_id(&restore.last_snapshot)
        || restore.last_transfer.parse().is_ok_and(|id| snapshot.is_of(id))
        || snapshot.at_ms() > restore.last_at_ms
}

fn check_all_are_readable(volume: &str, unreadable: Option<String>) -> Result<(), Error> {
    let Some(id) = unreadable else { return Ok(()) };
    Err(Error::permanent(format!(
        "the backup {id} in the store cannot be read, and may be the newest one of {volume}; `goatctl volume backups {volume}` with \
         the same store lists the others, and --backup ID restores one"
    )))
}

/// A failed backup stays in the store if another program has a lock, or if its node is lost at that moment.
fn leave_out_failed(job: &Job<'_>, restore: &RestoreOrder, snapshots: &mut Vec<Snapshot>) {
    if let Some(newest) = snapshots.last().filter(|it| it.is_of_any(&restore.failed_transfers)) {
        let text =
            format!("a newer backup has failed and may lack files, so only `--backup {:.8}` restores it", newest.id);
        job.warn(&text);
    }
    snapshots.retain(|it| !it.is_of_any(&restore.failed_transfers));
}

/// Gives the last backup its size if restic cannot read that. To measure it would hide that a repair has cut it.
pub(super) fn add_last_size(restore: &RestoreOrder, snapshots: &mut [Snapshot]) {
    for snapshot in snapshots.iter_mut().filter(|it| it.may_be_cut() && has_known_size(restore, it)) {
        snapshot.measured_bytes = Some(restore.last_size_bytes);
    }
}

/// Warns if nothing tells whether the chosen backup is whole.
pub(super) fn warn_of_unknown_size(job: &Job<'_>, restore: &RestoreOrder, snapshots: &[Snapshot], id: &str) {
    if snapshots.iter().any(|it| it.id == id && it.may_be_cut() && !has_known_size(restore, it)) {
        job.warn(&format!(
            "check the data: the backup {id:.8} was rewritten, as after a repair or a copy of its store, and only restic 0.17 or later \
             can tell whether it is whole"
        ));
    }
}

fn has_known_size(restore: &RestoreOrder, snapshot: &Snapshot) -> bool {
    !restore.last_snapshot.is_empty() && snapshot.has_id(&restore.last_snapshot)
}
