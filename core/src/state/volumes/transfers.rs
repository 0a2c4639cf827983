//! Applying the changes of [transfers](crate::model::transfer). The phases that wait for no worker end in the command that allows
//! it, so a transfer needs nothing from a leader's memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::backups;
use crate::model::backup::{CompletedBackup, VolumeBackups};
use crate::model::text::truncated;
use crate::model::transfer::{
    KEPT_TRANSFERS, MAX_TRANSFER_TEXT_BYTES, Transfer, TransferChange, TransferPhase, TransferProgress, TransferWork,
};
use crate::model::validate::transfers::validate_transfer;
use crate::model::{Cause, Desired, NodeId, Task, TransferId, Version, Volume, volume};
use crate::state::apply::{Apply, ApplyResult};
use crate::state::command::{Answer, Refusal};
use crate::state::keys::Key;
use crate::state::{State, volumes};

/// The table, in two parts.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct Transfers {
    pub active: BTreeMap<TransferId, Transfer>,
    pub ended: BTreeMap<TransferId, Transfer>,
}

impl Transfers {
    pub fn insert(&mut self, row: Transfer) {
        self.active.remove(&row.id);
        if row.is_active() { &mut self.active } else { &mut self.ended }.insert(row.id, row);
    }
}

pub(in crate::state) fn change_transfers(apply: &mut Apply<'_>, change: &TransferChange) -> ApplyResult {
    let in_phase = |id, phase| apply.state.transfers.active.get(id).filter(|row| row.phase == phase).cloned();
    match change {
        TransferChange::Start { id, volumes, node, work } => start(apply, *id, volumes, *node, work)?,
        TransferChange::StartScheduled { id, volume, due_at_ms } => start_scheduled(apply, *id, volume, *due_at_ms),
        TransferChange::Cancel { id } => cancel(apply, *id)?,
        TransferChange::SetBackups { volume, settings } => {
            return backups::set_backups(apply, volume, settings.as_deref());
        }
        TransferChange::Report { id, phase, progress } => {
            if let Some(row) = in_phase(id, *phase) {
                write(apply, Transfer { progress: progress.clone(), ..row });
            }
        }
        TransferChange::Complete { id, phase, progress } => {
            if let Some(row) = in_phase(id, *phase) {
                complete_phase(apply, Transfer { progress: progress.clone(), ..row });
            }
        }
        TransferChange::Fail { id, phase, error } => {
            if let Some(row) = in_phase(id, *phase) {
                fail(apply, row, error.clone());
            }
        }
    }
    Ok(Answer::Nothing)
}

fn start(
    apply: &mut Apply<'_>,
    id: TransferId,
    volumes: &[String],
    node: NodeId,
    work: &TransferWork,
) -> Result<(), Refusal> {
    validate_transfer(volumes, work)?;
    if apply.state.transfer(id).is_some() {
        return Err(Refusal::Impossible { what: format!("the id {id} is taken; repeat the request with a new one") });
    }
    apply.state.check_transfer(volumes, node, work)?;
    let row = Transfer {
        id,
        volumes: volumes.to_vec(),
        node,
        work: work.clone(),
        phase: TransferPhase::Preparing,
        progress: TransferProgress::default(),
        started_at_ms: apply.now_ms,
        phase_since_ms: apply.now_ms,
        error: None,
    };
    write(apply, row);
    Ok(())
}

fn start_scheduled(apply: &mut Apply<'_>, id: TransferId, volume: &str, due_at_ms: u64) {
    let is_due = |row: &&VolumeBackups| row.settings.schedule.is_some() && row.scheduled_until_ms < due_at_ms;
    let Some(row) = apply.state.backups_of(volume).filter(is_due).cloned() else { return };
    let settings = row.settings.clone();
    backups::put(apply, VolumeBackups { scheduled_until_ms: due_at_ms, ..row });
    let work = TransferWork::Backup(Box::new(settings.clone()));
    let node = apply.state.only_copy(volume).map(|copy| copy.node);
    if let Err(refusal) = node.and_then(|node| start(apply, id, &[volume.to_owned()], node, &work)) {
        backups::record_failure(apply, volume, &settings, &refusal.to_string());
    }
}

/// Whether the worker may be replacing the files that tasks use. They must not start until it has said that it is done.
fn is_replacing_files(state: &State, row: &Transfer) -> bool {
    matches!((&row.work, row.phase), (TransferWork::Restore { .. }, TransferPhase::Copying))
        && !state.is_node_gone(row.node)
        && row.volumes.iter().all(|name| state.volumes.nodes_with(name).any(|node| node == row.node))
}

fn cancel(apply: &mut Apply<'_>, id: TransferId) -> Result<(), Refusal> {
    let Some(row) = apply.state.transfers.active.get(&id).cloned() else {
        return Err(Refusal::Impossible { what: format!("transfer {id} has ended") });
    };
    if is_replacing_files(apply.state, &row) {
        let what = format!("{} is replacing the files; it ends when its node has answered, or is removed", row.title());
        return Err(Refusal::Impossible { what });
    }
    enter(apply, Transfer { error: Some("a user has cancelled it".into()), ..row }, TransferPhase::Failed);
    Ok(())
}

fn complete_phase(apply: &mut Apply<'_>, row: Transfer) {
    let next = match (row.phase, &row.work) {
        (TransferPhase::Preparing, work) if work.stops_tasks() => TransferPhase::Stopping,
        (TransferPhase::Preparing, _) => TransferPhase::Copying,
        (TransferPhase::Copying, TransferWork::Backup(settings)) => {
            let TransferProgress { snapshot, total_bytes: size_bytes, .. } = row.progress.clone();
            let last = CompletedBackup { snapshot, at_ms: row.phase_since_ms, size_bytes };
            backups::record_success(apply, &row.volumes[0], settings, last);
            TransferPhase::Finishing
        }
        (TransferPhase::Copying, TransferWork::Move { .. } | TransferWork::Restore { .. }) => {
            row.volumes.iter().for_each(|name| switch_node(apply, name, row.node));
            TransferPhase::Done
        }
        (TransferPhase::Copying, TransferWork::Load { .. }) | (TransferPhase::Finishing, _) => TransferPhase::Done,
        (TransferPhase::Stopping | TransferPhase::Done | TransferPhase::Failed, _) => return,
    };
    enter(apply, row, next);
}

/// Makes a node's copy of a volume the one that tasks use. The others stay as spare ones.
fn switch_node(apply: &mut Apply<'_>, name: &str, node: NodeId) {
    let used: Vec<Volume> = apply.state.volumes.copies(name.to_owned()).filter(|row| !row.is_spare).cloned().collect();
    let created_at_ms = used.iter().map(|row| row.created_at_ms).min().unwrap_or(apply.now_ms);
    if used.iter().all(|row| row.node != node) {
        for row in used {
            let left = Volume { is_spare: true, left_at_ms: apply.now_ms, claimed_by: None, ..row };
            volumes::put(apply.state, apply.rows, left);
        }
    }
    let node_name = apply.state.node(node).map(|node| node.name.clone()).unwrap_or_default();
    volumes::put(apply.state, apply.rows, Volume::confirmed(name.to_owned(), node, node_name, created_at_ms));
}

fn fail(apply: &mut Apply<'_>, row: Transfer, error: String) {
    let error = truncated(error, MAX_TRANSFER_TEXT_BYTES);
    if let TransferWork::Backup(settings) = &row.work {
        backups::record_failure(apply, &row.volumes[0], settings, &error);
    }
    enter(apply, Transfer { error: Some(error), ..row }, TransferPhase::Failed);
}

fn enter(apply: &mut Apply<'_>, before: Transfer, phase: TransferPhase) {
    let progress = TransferProgress { note: String::new(), ..before.progress.clone() };
    let row = Transfer { phase, phase_since_ms: apply.now_ms, progress, ..before.clone() };
    if phase == TransferPhase::Stopping {
        for task in apply.state.tasks_mounting(&row.volumes).map(|task| task.id).collect::<Vec<_>>() {
            apply.set_desired(task, Desired::Stopped, Cause::Transfer);
        }
    }
    if before.holds_tasks() && !row.holds_tasks() {
        let waiting = row.volumes.iter().flat_map(|name| apply.state.services_mounting(name));
        waiting.for_each(|service| apply.changes.add_service(service.id));
    }
    write(apply, row);
    let ended = &mut apply.state.transfers.ended;
    if ended.len() > KEPT_TRANSFERS
        && let Some(oldest) = ended.values().min_by_key(|row| row.phase_since_ms).map(|row| row.id)
    {
        ended.remove(&oldest);
        apply.delete(Key::Transfer(oldest));
    }
}

fn write(apply: &mut Apply<'_>, row: Transfer) {
    apply.write(Key::Transfer(row.id), &row);
    apply.changes.transfer_nodes.extend(row.nodes());
    apply.state.transfers.insert(row);
}

/// Returns why a transfer cannot continue without one of its nodes. A move or a restore that stops nothing yet waits for them.
fn loss_of_node(state: &State, row: &Transfer) -> Option<String> {
    let is_patient = row.phase == TransferPhase::Preparing && !matches!(row.work, TransferWork::Backup(_));
    row.nodes().find_map(|id| match state.node(id) {
        Some(node) if state.is_node_gone(id) => Some(format!("node {} was replaced", node.name)),
        Some(node) if node.lost_since_ms().is_some() && !is_patient && !is_replacing_files(state, row) => {
            Some(format!("node {} was lost", node.name))
        }
        Some(_) => None,
        None => Some(format!("node {id} was removed")),
    })
}

/// Ends the phases that a command has made impossible or complete.
pub(in crate::state) fn follow_command(apply: &mut Apply<'_>) {
    let changes = &apply.changes;
    let has_nodes = !changes.nodes.is_empty() || !changes.transfer_nodes.is_empty();
    if !has_nodes && changes.tasks.is_empty() {
        return;
    }
    let affected = apply.state.active_transfers().filter(|row| has_nodes || row.phase == TransferPhase::Stopping);
    for row in affected.cloned().collect::<Vec<_>>() {
        if let Some(error) = loss_of_node(apply.state, &row) {
            fail(apply, row, error);
        } else if row.phase == TransferPhase::Stopping && apply.state.tasks_mounting(&row.volumes).next().is_none() {
            enter(apply, row, TransferPhase::Copying);
        }
    }
}

/// Ends all transfers after a recovery. Lost managers may have completed them, and a repetition would overwrite newer data.
pub(in crate::state) fn abandon_all(apply: &mut Apply<'_>) {
    for row in apply.state.active_transfers().cloned().collect::<Vec<_>>() {
        fail(apply, row, "the managers were recovered from an earlier state; check `goatctl volume ls`".into());
    }
}

/// Repeats the switches of the moves that a snapshot lacks: a volume is where its newest task was found after the restore.
/// Otherwise the next task would start with the old copy.
pub(in crate::state) fn follow_lost_moves(apply: &mut Apply<'_>, restored: Version, restored_at_ms: u64) {
    let state = &*apply.state;
    let is_in_use = |row: &&Volume| {
        let is_bound = |task: &&Task| {
            let has_name =
                |spec| volume::binding_mounts(spec).any(|it| volume::name_of(it, spec, task, None) == row.name);
            state.spec_of(task).map(Arc::as_ref).is_some_and(has_name)
        };
        let tasks = state.volumes.copies(row.name.clone()).flat_map(|copy| state.tasks_of_node(copy.node));
        let Some(task) = tasks.filter(is_bound).max_by_key(|task| task.fencing_token) else { return false };
        // A task of an unknown spec may not mount the copy that an earlier move has left.
        let is_evidence = row.left_at_ms == 0 || task.stop_cause != Some(Cause::Update);
        task.node == Some(row.node) && task.readopted_version > restored && is_evidence
    };
    let unknown = state.volumes.after(None).filter(|row| row.is_spare || row.created_at_ms >= restored_at_ms);
    for row in unknown.filter(is_in_use).cloned().collect::<Vec<_>>() {
        volumes::put(apply.state, apply.rows, Volume { is_spare: true, ..row.clone() });
        switch_node(apply, &row.name, row.node);
    }
}
