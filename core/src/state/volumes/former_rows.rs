//! Finding the row that a volume has had under an earlier identity of its machine. A node's name proves little: the same name may
//! have had several disks, and two machines may join again under each other's names.

use crate::codec::LIVES_FORMAT;
use crate::model::volume::FoundVolume;
use crate::model::{Node, Version, Volume};
use crate::state::State;

/// Returns the row of another node that describes a volume which `node` has reported. That other node may still return.
pub(super) fn find<'a>(state: &'a State, node: &Node, found: &FoundVolume) -> Option<&'a Volume> {
    let others = || state.volumes.copies(found.name.clone()).filter(|row| row.node != node.id);
    let is_of_creator = |row: &&Volume| found.creator == Some(row.node);
    let has_name = |row: &&Volume| row.node_name == node.name;
    let mut gone = others().filter(|row| state.is_node_gone(row.node));
    if state.format() < LIVES_FORMAT {
        return gone.find(|row| is_of_creator(row) || has_name(row));
    }
    let own = state.volumes.get(&found.name, node.id);
    let own_use = own.map_or(Version(0), |row| row.last_use);

    // The volume itself names its last task, or else its creator. The node keeps a row that was chosen after that one.
    let of_last_task = others().find(|row| found.last_use.0 > 0 && row.last_use == found.last_use);
    if let Some(row) = of_last_task.or_else(|| others().find(is_of_creator)) {
        return (row.last_use >= own_use).then_some(row);
    }

    // If the node's own row describes the volume, other rows with its name are those of lost disks.
    let has_own_life = own.is_some_and(|row| row.life.is_some() && row.life == found.life);
    if own_use.0 > 0 || has_own_life {
        return None;
    }
    gone.filter(has_name).max_by_key(|row| (row.life == found.life, row.last_use, !row.is_spare))
}
