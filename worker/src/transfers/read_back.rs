//! Reads a store back before old backups are deleted. Each new backup may refer to damaged data, so an old one may be the last that
//! can be restored. The node records what it has found, since the next sample of a large store would miss it.

use goat_proto::images::Hash;
use serde::{Deserialize, Serialize};

use super::job::{Error, Job, blocking};
use super::restic::Restic;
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

/// Fails if the store has damaged data. `is_confirmed`: a user vouches for the file that was found earlier.
pub(super) async fn check(job: &Job<'_>, restic: &Restic<'_>, is_confirmed: bool) -> Result<(), Error> {
    job.note("reading the store back");
    let record = job.machine.identity.root().join(format!("damage-{}.json", Hash::of(restic.store().as_bytes())));
    if let Ok(Some(Damage { pack })) = durable::read(&record) {
        if !is_confirmed && restic.has_pack(&pack).await? {
            return Err(refusal(&pack));
        }
        let repaired = record.clone();
        blocking(move || durable::remove(&repaired).map_err(of_record)).await?;
    }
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
