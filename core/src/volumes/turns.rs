//! Lets the transfers of different volumes take turns if they need the same tasks. One would stop or pause the task in which
//! another runs its command, or cancel the other's successor.

use std::collections::BTreeSet;

use crate::model::backup::BackupMethod;
use crate::model::transfer::{Transfer, TransferPhase, TransferWork};
use crate::model::{Cause, ServiceId};
use crate::state::State;

/// Returns the transfer or the task that a prepared transfer must wait for, as text.
pub(super) fn blocker(state: &State, row: &Transfer) -> Option<String> {
    if let Some(other) = state.active_transfers().find(|other| is_in_the_way(state, other, row)) {
        return Some(other.title());
    }
    if !runs_command(row) {
        return None;
    }
    // The transfer before it has ended, and its successors are still starting.
    let mut tasks = state.tasks_mounting(&row.volumes);
    let starting = tasks.find(|task| task.cause == Cause::Transfer && task.is_wanted() && !task.is_ready())?;
    Some(format!("{}.{} to start", state.spec_of(starting)?.name, starting.slot))
}

fn is_in_the_way(state: &State, other: &Transfer, row: &Transfer) -> bool {
    let has_tasks = matches!(other.phase, TransferPhase::Stopping | TransferPhase::Copying);
    let shares_node = other.nodes().any(|node| row.nodes().any(|own| own == node));
    if !has_tasks || !shares_node || (runs_command(other) && runs_command(row)) {
        return false;
    }
    !services_of(state, other).is_disjoint(&services_of(state, row))
}

fn services_of(state: &State, row: &Transfer) -> BTreeSet<ServiceId> {
    let mounting = row.volumes.iter().flat_map(|name| state.services_mounting(name));
    mounting.map(|service| service.id).chain(state.companions_of(row)).collect()
}

fn runs_command(row: &Transfer) -> bool {
    match &row.work {
        TransferWork::Load { .. } => true,
        TransferWork::Backup(settings) => matches!(settings.method, BackupMethod::Dump { .. }),
        TransferWork::Move { .. } | TransferWork::Restore { .. } | TransferWork::Import { .. } => false,
    }
}
