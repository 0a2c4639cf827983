//! Decides when the scheduled backup of a volume starts, also after a failure.

use crate::codec::LIVES_FORMAT;
use crate::model::NodeState;
use crate::model::backup::{BackupMethod, VolumeBackups};
use crate::model::transfer::{TransferKind, TransferPhase};
use crate::state::State;

/// Time for which a node, and the task of a dump, must be back before the backup that they have missed is repeated.
pub const RETURN_WAIT_MS: u64 = 60_000;
/// Duration from which a failed backup of files delays the next scheduled one.
const LONG_FAILURE_MS: u64 = 60_000;
/// The length of that delay.
const FAILURE_BACKOFF_MS: u64 = 1_800_000;

/// Returns the time of the schedule whose backup should start now.
pub(super) fn due_at_ms(state: &State, row: &VolumeBackups, now_ms: u64) -> Option<u64> {
    let due_at_ms = row.due_at_ms(now_ms).or_else(|| second_attempt(state, row, now_ms))?;
    (!is_backing_off(state, row, now_ms) && !awaits_end_of_freeze(state, row)).then_some(due_at_ms)
}

/// Whether a schedule that stops tasks waits for an announced outage of the managers. Only a leader starts those tasks again.
fn awaits_end_of_freeze(state: &State, row: &VolumeBackups) -> bool {
    row.settings.method == BackupMethod::Stop && state.freeze().is_some_and(|freeze| !freeze.stopped)
}

/// Whether a schedule that stops or pauses tasks waits after a slow failure. A store that hangs would otherwise keep them down.
fn is_backing_off(state: &State, row: &VolumeBackups, now_ms: u64) -> bool {
    if row.failure.is_none() || matches!(row.settings.method, BackupMethod::Dump { .. }) {
        return false;
    }
    let backups = state.transfers().filter(|it| it.work.kind() == TransferKind::Backup && it.volumes[0] == row.volume);
    backups.filter(|it| !it.is_extra).max_by_key(|it| it.started_at_ms).is_some_and(|last| {
        // Tasks are down only during the copy. Earlier formats do not record the phase of a failure.
        let was_copying = row.incomplete.contains(&last.id) || state.format() < LIVES_FORMAT;
        last.phase == TransferPhase::Failed
            && was_copying
            && !last.progress.is_lost
            && state.services_mounting(&row.volume).any(|service| state.slots(service.id).next().is_some())
            && last.started_at_ms + LONG_FAILURE_MS <= last.phase_since_ms
            && now_ms < last.phase_since_ms + FAILURE_BACKOFF_MS
    })
}

/// Returns the time under which a scheduled backup is repeated, if it has failed and its node or its task has come back since.
fn second_attempt(state: &State, row: &VolumeBackups, now_ms: u64) -> Option<u64> {
    let failed_at_ms = row.failure.as_ref()?.at_ms;
    let node = state.node(state.only_copy(&row.volume).ok()?.node).filter(|node| node.state == NodeState::Ready)?;
    let mut back_since_ms = node.state_since_ms;
    if matches!(row.settings.method, BackupMethod::Dump { .. }) {
        let ready = state.tasks_mounting(std::slice::from_ref(&row.volume)).filter(|task| task.is_ready());
        back_since_ms = back_since_ms.max(ready.filter_map(|task| task.running_since_ms).max()?);
    }
    let has_returned = back_since_ms > failed_at_ms && back_since_ms + RETURN_WAIT_MS <= now_ms;
    // The next millisecond is no time of the schedule, so there is no third attempt: the dump may be what ends the task.
    (has_returned && row.lacks_scheduled_backup()).then_some(row.scheduled_until_ms + 1)
}
