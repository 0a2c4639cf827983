//! Reads a store back before old backups are deleted. Each new backup may refer to damaged data, so an old one may be the last that
//! can be restored. The node records what it has found, since the next sample of a large store would miss it.

use std::path::PathBuf;

use goat_core::model::backup::place_of;
use goat_proto::images::Hash;
use serde::{Deserialize, Serialize};

use super::job::{Error, Job, blocking};
use super::restic::process::is_silent;
use super::restic::{READ_BACK_BYTES, Restic};
use crate::persistence::durable;

#[derive(Debug, Serialize, Deserialize)]
struct Damage {
    pack: String,
}

fn refusal(pack: &str) -> Error {
    Error::permanent(format!(
        "the file data/{pack:.2}/{pack} of the store is damaged, so the new backup may be, too; move that file out of the store, run \
         `restic -r STORE rebuild-index`, and repeat the backup"
    ))
}

fn of_record(error: durable::Error) -> Error {
    Error::permanent(error.to_string())
}

fn record_of(job: &Job<'_>, restic: &Restic<'_>) -> PathBuf {
    job.machine.identity.root().join(format!("damage-{}.json", Hash::of(place_of(restic.store()).as_bytes())))
}

/// Fails while the store has a file that was found damaged. `is_confirmed`: a user vouches for it.
pub(super) async fn check_known(job: &Job<'_>, restic: &Restic<'_>, is_confirmed: bool) -> Result<(), Error> {
    let record = record_of(job, restic);
    let Ok(Some(Damage { pack })) = durable::read(&record) else { return Ok(()) };
    if !is_confirmed && restic.has_pack(&pack).await? {
        return Err(refusal(&pack));
    }
    blocking(move || durable::remove(&record).map_err(of_record)).await
}

/// Fails if the store has lost the part of its index that the new backup needs.
pub(super) async fn check_index(job: &Job<'_>, restic: &Restic<'_>, snapshot: &str) -> Result<(), Error> {
    // Without a lock, an index that another program has just rewritten seems to be lost once.
    let is_indexed = match restic.is_indexed(snapshot).await {
        Ok(false) => restic.is_indexed(snapshot).await,
        result => result,
    };
    match is_indexed {
        Ok(true) => Ok(()),
        Ok(false) => Err(job.report_loss(
            "the store has lost a part of its index, so the new backup cannot be restored; run `restic -r STORE rebuild-index`, \
             and repeat the backup",
        )),
        Err(error) => {
            job.warn(&format!("the index of the new backup could not be checked: {}", error.text));
            Ok(())
        }
    }
}

/// Fails if the part of the store that is read has damaged data.
pub(super) async fn check(job: &Job<'_>, restic: &Restic<'_>) -> Result<(), Error> {
    job.note("reading the store back");
    let record = record_of(job, restic);
    // Without a lock, a file that another program has just pruned seems to be lost once.
    let found = match restic.damaged_pack().await {
        Err(_) => restic.damaged_pack().await,
        found => found,
    };
    let Some(pack) = found? else { return Ok(()) };
    let error = refusal(&pack);
    if let Err(unrecorded) = blocking(move || durable::write(&record, &Damage { pack }).map_err(of_record)).await {
        job.warn(&unrecorded.text);
    }
    Err(error)
}

/// Like [`check`], after a restore that could not read the store. The damage may be outside of the part that is read.
pub(super) async fn check_suspect(job: &Job<'_>, restic: &Restic<'_>) -> Result<(), Error> {
    check(job, restic).await?;
    job.warn(&format!(
        "a restore has failed to read this store, and a check of up to {} MiB has found no damage; if the store is larger, run \
         `restic -r STORE check --read-data`, since the new backup may refer to damaged data",
        READ_BACK_BYTES >> 20
    ));
    Ok(())
}

/// Fails if the store has not kept what a prune has written: the index, and data of the backups that stay.
pub(super) async fn check_pruned(job: &Job<'_>, restic: &Restic<'_>) -> Result<(), Error> {
    job.note("checking the backups that stay");
    // Without a lock, a file that another program has just pruned seems to be lost once.
    let checked = match restic.check_structure().await {
        Err(error) if !is_silent(&error) => restic.check_structure().await,
        checked => checked,
    };
    // The new backup is not reported as lost: it may be whole, and the one before it may be deleted.
    checked.map_err(|error| {
        if !error.is_permanent || is_silent(&error) {
            let text = format!("it was sent and old ones were deleted, but the store was not checked: {}", error.text);
            return Error { text, ..error };
        }
        Error::permanent(format!(
            "it was sent and old ones were deleted, but the store then failed its check, so the backups that stay may be damaged; \
             if `restic -r STORE check` confirms that, run `restic -r STORE rebuild-index`, and repeat the backup; {}",
            error.text
        ))
    })
}
