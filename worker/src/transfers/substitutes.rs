//! Volumes that a person has created in place of one with a life. They have no mark, so no report tells the managers of the change.

use std::path::PathBuf;

use goat_core::model::LifeId;
use goat_core::model::backup::empty_start_text;
use goat_proto::v1::TransferOrder;

use super::job::{Error, Job, Machine, life_of};

/// Returns the directory of a volume that should have a mark, and has none.
async fn find(machine: &Machine, order: &TransferOrder, name: &str) -> Result<Option<PathBuf>, Error> {
    if life_of(order, name).is_none_or(|life| life == LifeId::ADOPTED) {
        return Ok(None);
    }
    let unmarked = machine.volumes().find_volume(name).await?.filter(|volume| volume.is_unmarked);
    // An agent that cannot see Docker's files marks no volume, and can still save a dump.
    Ok(unmarked.and_then(|volume| volume.dir).filter(|dir| dir.exists()))
}

/// Refuses an empty substitute. Returns whether the volume is one with files, which a person may have put back.
pub(super) async fn check(machine: &Machine, order: &TransferOrder, name: &str) -> Result<bool, Error> {
    let Some(dir) = find(machine, order, name).await? else { return Ok(false) };
    if dir.read_dir()?.next().is_some() {
        return Ok(true);
    }
    Err(Error::permanent(format!(
        "the volume {name} was replaced by an empty one on its node; restore it, or give it up with `goatctl volume rm --forget {name}`"
    )))
}

/// Begins another life with a substitute if the store has backups of the present one, which its own must not displace.
pub(super) async fn check_backup(
    job: &Job<'_>,
    order: &TransferOrder,
    name: &str,
    has_backups: bool,
) -> Result<(), Error> {
    if !check(job.machine, order, name).await? {
        return Ok(());
    }
    if has_backups {
        job.machine.set_life(name, Some(LifeId::beginning_with(job.id.bits(), name))).await;
        return Err(Error::permanent(empty_start_text(name)));
    }
    job.machine.set_life(name, life_of(order, name)).await;
    Ok(())
}
