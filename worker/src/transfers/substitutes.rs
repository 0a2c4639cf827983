//! Volumes that a person has created in place of one with a mark. No transfer takes an empty one. One with files, which the person
//! may have put back, begins another life.

use goat_core::model::{LifeId, TransferId};
use goat_proto::v1::TransferOrder;

use super::job::{Error, Machine, dir_of, life_of};

/// Refuses a substitute, unless it has files and a user has said that they are right.
pub(super) async fn check(
    machine: &Machine,
    order: &TransferOrder,
    name: &str,
    is_confirmed: bool,
) -> Result<(), Error> {
    let Ok(transfer) = order.id.parse::<TransferId>() else { return Ok(()) };
    let Some(volume) = machine.volumes().find_volume(name).await? else { return Ok(()) };
    let new_life = LifeId::beginning_with(transfer.bits(), name);
    if volume.is_unmarked && order.marked_volumes.iter().any(|marked| marked == name) {
        if dir_of(name, volume)?.read_dir()?.next().is_none() {
            return Err(Error::permanent(format!(
                "the volume {name} was replaced by an empty one on its node; restore it, or give it up with `goatctl volume rm --forget {name}`"
            )));
        }
        machine.volumes().set_life(name, new_life, None).await?;
    } else if volume.life != Some(new_life) {
        return Ok(());
    }
    // Until the managers know the new life, this transfer or its repetition would pass the files off as the old data.
    if life_of(order, name) != Some(new_life) {
        return Err(Error::passing(format!("the managers do not know yet that {name} was created again")));
    }
    if is_confirmed {
        return Ok(());
    }
    Err(Error::permanent(format!(
        "the volume {name} was deleted on its node and created again, so it may lack the earlier data; if its files are right, repeat \
         the command, a backup with --confirm"
    )))
}
