//! Moves of volumes. The workers' part takes no time, and its reports go straight to the leader.

use goat_core::model::NodeId;
use goat_core::model::transfer::{Transfer, TransferPhase};
use goat_core::state::command::Action;
use goat_core::volumes::transfers::{TransferReport, plan_report};

use crate::invariants;
use crate::world::{Purpose, World, log};

pub(super) fn follow_orders(world: &mut World, manager: usize, term: u64) {
    for row in world.committed_state().active_transfers().cloned().collect::<Vec<_>>() {
        let Some(result) = work(world, &row) else { continue };
        let report =
            TransferReport { id: row.id, phase: row.phase, progress: Default::default(), result: Some(result) };
        if let Some(change) = plan_report(&world.managers[manager].state, row.node, &report) {
            log::propose_action(world, manager, term, Action::ChangeTransfers(change), Purpose::Unwatched);
        }
    }
}

/// Returns the result of the present phase; `None` while the workers cannot complete it.
fn work(world: &mut World, row: &Transfer) -> Option<Result<(), String>> {
    let find = |node: NodeId| world.machines.iter().position(|machine| machine.id == node && machine.is_responsive());
    let source = find(row.source()?)?;
    let target = find(row.node)?;
    if row.phase == TransferPhase::Stopping || world.random.once_in(2) {
        return None;
    }
    if row.volumes.iter().any(|name| !world.machines[source].disk.contents.contains_key(name)) {
        return Some(Err("the volume does not exist".into()));
    }
    if !world.is_healed && world.random.once_in(10) {
        return Some(Err("the target has no space".into()));
    }
    if row.phase == TransferPhase::Copying {
        // The real source refuses the last pass as long as a container writes.
        if world.machines[source].mounted_data().flat_map(|(_, data)| &data.stored).any(|it| row.volumes.contains(it)) {
            return None;
        }
        world.machines[target].disk.contents.extend(row.volumes.iter().map(|name| (name.clone(), row.node)));
        invariants::data::record_copy(world, row, source);
    }
    Some(Ok(()))
}
