//! The spare copy on the target of a restore that has failed. The worker may have put the files of any old backup into it, so it
//! must not pass for one that tasks have used lately.

use crate::codec::LIVES_FORMAT;
use crate::model::transfer::{Transfer, TransferKind, TransferPhase};
use crate::model::volume::FoundVolume;
use crate::model::{Version, Volume};
use crate::state::apply::Apply;
use crate::state::{State, volumes};

/// The [`Volume::left_at_ms`] of such a copy, which makes it older than each backup.
const BEFORE_ALL_BACKUPS_MS: u64 = 1;

/// Marks the copy on the target of a transfer that has failed while it copied.
pub(super) fn mark_target(apply: &mut Apply<'_>, transfer: &Transfer) {
    if let Some(copy) = apply.state.volumes.get(&transfer.volumes[0], transfer.node)
        && may_have_filled(apply.state, transfer, copy)
    {
        let copy = marked(copy.clone());
        volumes::put(apply.state, apply.rows, copy);
    }
}

/// Marks a newly reported copy that a failed restore may have created or filled. One with a recorded use names such a restore.
pub(super) fn mark_reported(state: &State, copy: Volume, found: &FoundVolume) -> Volume {
    let mut suspects = state.transfers().filter(|it| found.last_use == Version(0) || found.restored_by == Some(it.id));
    if suspects.any(|transfer| may_have_filled(state, transfer, &copy)) { marked(copy) } else { copy }
}

/// The lost managers have most likely completed a restore that a recovery has ended.
fn may_have_filled(state: &State, transfer: &Transfer, copy: &Volume) -> bool {
    state.format() >= LIVES_FORMAT
        && transfer.work.kind() == TransferKind::Restore
        && transfer.phase == TransferPhase::Failed
        && !transfer.is_abandoned()
        && transfer.node == copy.node
        && transfer.volumes[0] == copy.name
        && copy.is_spare
        && !copy.is_untied
}

/// The copy may also have kept its own data.
fn marked(copy: Volume) -> Volume {
    Volume { left_at_ms: BEFORE_ALL_BACKUPS_MS, is_diverged: true, ..copy }
}
