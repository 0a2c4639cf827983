//! The copy in use that a restore or an import on another node leaves behind. The target asks its node before any task stops.

use goat_core::model::transfer::{Transfer, TransferPhase, TransferWork};
use goat_core::model::{Node, NodeState};
use goat_core::state::State;

/// Returns the node of that copy, if the target must ask it now.
pub(super) fn node_to_ask<'a>(state: &'a State, row: &Transfer) -> Option<&'a Node> {
    let replaces_files = matches!(row.work, TransferWork::Restore { .. } | TransferWork::Import { .. });
    if !replaces_files || row.phase != TransferPhase::Preparing {
        return None;
    }
    let copy = state.only_copy(&row.volumes[0]).ok().filter(|copy| copy.node != row.node)?;
    state.node(copy.node).filter(|node| node.state == NodeState::Ready)
}
