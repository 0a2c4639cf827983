//! Lets the transfers of different volumes take turns if they need the same tasks. One would stop or pause the task in which
//! another runs its command, or cancel the other's successor. Two commands may use the same temporary file.
//! A pause also takes turns with updates.

use std::collections::BTreeSet;

use crate::model::backup::BackupMethod;
use crate::model::transfer::{Transfer, TransferPhase, TransferWork};
use crate::model::volume::may_be_named;
use crate::model::{Cause, ServiceId};
use crate::state::State;

/// Time from its start for which a backup with a pause waits for updates.
pub(super) const UPDATE_WAIT_MS: u64 = 1_800_000;

/// Returns the transfer or the task that a prepared transfer must wait for, as text.
pub(super) fn blocker(state: &State, row: &Transfer) -> Option<String> {
    if let Some(other) = state.active_transfers().find(|other| is_in_the_way(state, other, row)) {
        return Some(other.title());
    }
    // Only a command needs a running task.
    command_service(row)?;
    // The transfer before it has ended, and its successors are still starting.
    let mut tasks = state.tasks_mounting(&row.volumes);
    let starting = tasks.find(|task| task.cause == Cause::Transfer && task.is_wanted() && !task.is_ready())?;
    Some(format!("{}.{} to start", state.spec_of(starting)?.name, starting.slot))
}

/// Returns the update or the restart that a pause waits for, as text. A frozen task cannot fail, so it would pass its monitor time.
pub(super) fn monitored_change(state: &State, row: &Transfer) -> Option<String> {
    let pauses = matches!(&row.work, TransferWork::Backup(settings) if settings.method == BackupMethod::Pause);
    if !pauses || row.started_at_ms + UPDATE_WAIT_MS <= state.clock_ms() {
        return None;
    }
    for task in state.tasks_mounting(&row.volumes).filter(|task| task.is_wanted() && task.node == Some(row.node)) {
        let Some(spec) = state.spec_of(task).filter(|spec| {
            spec.mounts.iter().any(|mount| !mount.read_only && may_be_named(mount, spec, &row.volumes[0]))
        }) else {
            continue;
        };
        if state.current_update(task.service).is_some_and(|update| update.spec_version == task.spec_version) {
            return Some(format!("the update of {}", spec.name));
        }
        // A successor that starts first is monitored also without an update.
        if task.handover.is_some_and(|handover| handover.is_requested) && !task.is_held() {
            return Some(format!("the next task of {}.{} to take over", spec.name, task.slot));
        }
    }
    None
}

fn is_in_the_way(state: &State, other: &Transfer, row: &Transfer) -> bool {
    let has_tasks = matches!(other.phase, TransferPhase::Stopping | TransferPhase::Copying);
    let shares_node = other.nodes().any(|node| row.nodes().any(|own| own == node));
    if !has_tasks || !shares_node {
        return false;
    }
    !services_of(state, other).is_disjoint(&services_of(state, row))
}

fn services_of(state: &State, row: &Transfer) -> BTreeSet<ServiceId> {
    let mounting = row.volumes.iter().flat_map(|name| state.services_mounting(name));
    mounting.map(|service| service.id).chain(state.companions_of(row)).collect()
}

/// Returns the service that a dump or a load names, which may be empty. `None` if the transfer runs no command.
pub(super) fn command_service(row: &Transfer) -> Option<&str> {
    match &row.work {
        TransferWork::Load { service, .. } => Some(service),
        TransferWork::Backup(settings) => match &settings.method {
            BackupMethod::Dump { service, .. } => Some(service),
            BackupMethod::Stop | BackupMethod::Pause => None,
        },
        TransferWork::Move { .. } | TransferWork::Restore { .. } | TransferWork::Import { .. } => None,
    }
}
