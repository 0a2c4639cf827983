//! Notices that a volume has gone back to an older image of its disk, which has the same life, or that the managers have gone back
//! to a time before a failed load.
//!
//! The record next to the volume goes back with the disk, and the tags in the store do not. A tag is made only from a record that is
//! on the disk, so nothing else puts the store ahead. A missing record or tag proves nothing, and stops no backup.

use goat_core::model::LifeId;
use goat_core::model::backup::empty_start_text;
use tracing::warn;

use crate::transfers::job::{Error, Job, blocking};
use crate::transfers::restic::snapshot::{Origin, Snapshot, copy_tags};

/// Counts an attempt at a backup, and returns all its tags.
pub(super) async fn count_backup(job: &Job<'_>, name: &str, origin: &Origin<'_>) -> Result<String, Error> {
    let volume = job.machine.volumes().find_volume(name).await?;
    let mut tags = vec![origin.tags()];
    if let Some(copy) = blocking(move || Ok(volume.and_then(|volume| volume.count_backup()))).await? {
        tags.extend(copy_tags(&copy.id, copy.backups, &copy.former_ids));
    }
    Ok(tags.join(","))
}

/// Gives a new life to a copy that is older than one of its backups, and refuses to save it without a user's word.
pub(super) async fn check(job: &Job<'_>, name: &str, origin: &Origin<'_>, earlier: &[Snapshot]) -> Result<(), Error> {
    let volumes = job.machine.volumes();
    let Some(copy) = volumes.find_volume(name).await?.and_then(|volume| volume.copy_record()) else { return Ok(()) };
    // A rehearsal in another cluster may run on a clone of this disk.
    let own: Vec<&Snapshot> = earlier.iter().filter(|it| it.is_continued_by(origin)).collect();
    // A confirmation also holds if the node could record nothing.
    let last_confirmed = own.iter().rposition(|it| it.stored().is_confirmed).unwrap_or(0);
    let Some(newer) = own[last_confirmed..].iter().rfind(|it| it.is_ahead_of(&copy.id, copy.backups)) else {
        return Ok(());
    };
    warn!(volume = name, backup = newer.id, "a volume is older than its backup, as on an older image of the disk");
    begin_life(job, name, origin).await
}

/// Refuses to save the data of a load that has not succeeded without a user's word, whatever the managers know of it.
pub(super) async fn check_is_complete(job: &Job<'_>, name: &str, origin: &Origin<'_>) -> Result<(), Error> {
    let Some(volume) = job.machine.volumes().find_volume(name).await? else { return Ok(()) };
    let is_life_known = volume.life == Some(origin.life);
    if !blocking(move || Ok(volume.is_incomplete())).await? {
        return Ok(());
    }
    // The managers have ignored the life of the load. They accept one that this backup begins.
    if !is_life_known {
        return begin_life(job, name, origin).await;
    }
    if origin.is_confirmed { Ok(()) } else { Err(Error::permanent(empty_start_text(name))) }
}

/// Begins a life, so that the present data displaces no earlier backup.
async fn begin_life(job: &Job<'_>, name: &str, origin: &Origin<'_>) -> Result<(), Error> {
    // The record stays, so each backup ends here until the managers know the new life.
    let begun = job.machine.volumes().set_life(name, LifeId::beginning_with(job.id.bits(), name)).await;
    if !origin.is_confirmed {
        return Err(Error::permanent(empty_start_text(name)));
    }
    match begun.map_err(Error::from) {
        // The next attempts wait in `substitutes::check`.
        Ok(()) => Err(Error::passing(format!("the managers do not know yet that {name} has begun a new life"))),
        Err(error) if error.is_permanent => {
            job.warn(&format!("backups with newer data will expire, since no new life could begin: {}", error.text));
            Ok(())
        }
        Err(error) => Err(error),
    }
}
