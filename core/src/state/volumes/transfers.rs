//! Applying the changes of [transfers](crate::model::transfer). The phases that wait for no worker end in the command that allows
//! it, so a transfer needs nothing from a leader's memory.

use std::collections::{BTreeMap, BTreeSet};

use super::{backups, failed_restores, successors};
use crate::codec::LIVES_FORMAT;
use crate::model::backup::{BackupSettings, Retention, VolumeBackups, empty_start_text};
use crate::model::text::truncated;
use crate::model::transfer::{
    ABANDONED, BackupReference, KEPT_TRANSFERS, MAX_TRANSFER_TEXT_BYTES, Transfer, TransferChange, TransferKind,
    TransferPhase, TransferProgress, TransferWork,
};
use crate::model::validate::transfers::validate_transfer;
use crate::model::volume::binding_mounts;
use crate::model::{Cause, Desired, LifeId, NodeId, NodeState, Task, TaskId, TaskState, TransferId, Version, Volume};
use crate::state::apply::{Apply, ApplyResult};
use crate::state::command::{Answer, Refusal};
use crate::state::keys::Key;
use crate::state::{State, services, volumes};

/// Maximum number of failed tasks that the end of one transfer restarts.
const MAX_RESTARTED_TASKS: usize = 500;

/// The table, in two parts.
#[derive(Debug, Clone, Default)]
pub(in crate::state) struct Transfers {
    pub active: BTreeMap<TransferId, Transfer>,
    pub ended: BTreeMap<TransferId, Transfer>,
}

impl Transfers {
    pub fn insert(&mut self, row: Transfer) {
        self.active.remove(&row.id);
        if row.is_active() {
            self.active.insert(row.id, row);
        } else {
            self.ended.insert(row.id, row);
        }
    }
}

pub(in crate::state) fn change_transfers(apply: &mut Apply<'_>, change: &TransferChange) -> ApplyResult {
    let in_phase = |id, phase| apply.state.transfers.active.get(id).filter(|row| row.phase == phase).cloned();
    match change {
        TransferChange::Start { id, volumes, node, work, is_confirmed } => {
            start(apply, *id, volumes, *node, work, Starter::User { is_confirmed: *is_confirmed })?
        }
        TransferChange::StartScheduled { id, volume, due_at_ms } => start_scheduled(apply, *id, volume, *due_at_ms),
        TransferChange::Cancel { id } => cancel(apply, *id)?,
        TransferChange::SetBackups { volume, settings } => {
            let is_same =
                settings.is_some() && apply.state.backups_of(volume).map(|row| &row.settings) == settings.as_deref();
            backups::set_backups(apply, volume, settings.as_deref())?;
            if !is_same {
                outdate_settings(apply, volume, settings.as_deref());
            }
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
        TransferChange::Proceed { id, progress, checked_at } => {
            let row = in_phase(id, TransferPhase::Preparing);
            if let Some(row) = row.filter(|row| !has_task_since(apply.state, row, *checked_at)) {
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

/// Whether a task that the transfer could disturb has been assigned after this version.
fn has_task_since(state: &State, row: &Transfer, version: Version) -> bool {
    let mut tasks = state.tasks_stopped_by(row).into_iter().chain(state.tasks_mounting(&row.volumes));
    tasks.any(|task| task.fencing_token > version)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Starter {
    User { is_confirmed: bool },
    Schedule,
}

fn start(
    apply: &mut Apply<'_>,
    id: TransferId,
    volumes: &[String],
    node: NodeId,
    work: &TransferWork,
    starter: Starter,
) -> Result<(), Refusal> {
    let is_confirmed = starter == Starter::User { is_confirmed: true };
    validate_transfer(volumes, work)?;
    if apply.state.transfer(id).is_some() {
        return Err(Refusal::Impossible { what: format!("the id {id} is taken; repeat the request with a new one") });
    }
    apply.state.check_transfer(volumes, node, work)?;
    apply.state.check_life(&volumes[0], node, work, is_confirmed)?;
    let is_backup_by_hand = matches!(work, TransferWork::Backup(_)) && starter != Starter::Schedule;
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
        successors: Vec::new(),
        is_confirmed,
        is_extra: is_backup_by_hand && apply.state.format() >= LIVES_FORMAT,
        live_homes: live_homes(apply.state, &volumes[0], node, work),
        has_outdated_settings: false,
        earlier_backups: None,
        creates_volume: apply.state.format() >= LIVES_FORMAT
            && apply.state.volumes.nodes_with(&volumes[0]).next().is_none(),
    };
    write(apply, row);
    Ok(())
}

/// Returns [`Transfer::live_homes`].
fn live_homes(state: &State, name: &str, target: NodeId, work: &TransferWork) -> Vec<NodeId> {
    let replaces_data = matches!(work, TransferWork::Restore { .. } | TransferWork::Import { .. });
    if state.format() < LIVES_FORMAT || !replaces_data || state.volumes.nodes_with(name).any(|home| home == target) {
        return Vec::new();
    }
    let is_ready = |id: &NodeId| state.node(*id).is_some_and(|node| node.state == NodeState::Ready);
    state.volumes.nodes_with(name).filter(is_ready).collect()
}

fn start_scheduled(apply: &mut Apply<'_>, id: TransferId, volume: &str, due_at_ms: u64) {
    let Some(row) = apply.state.backups_of(volume).cloned() else { return };
    // The schedule may have been removed since the proposal, or another leader may have proposed the same time.
    if row.settings.schedule.is_none() || due_at_ms <= row.scheduled_until_ms {
        return;
    }
    // The time is used up even if the backup cannot start.
    let settings = row.settings.clone();
    backups::put(apply, VolumeBackups { scheduled_until_ms: due_at_ms, ..row });
    let work = TransferWork::Backup(Box::new(settings.clone()));
    let started = match apply.state.only_copy(volume) {
        Ok(copy) => start(apply, id, &[volume.to_owned()], copy.node, &work, Starter::Schedule),
        Err(refusal) => Err(refusal),
    };
    if let Err(refusal) = started {
        backups::record_failure(apply, volume, &settings, &refusal.to_string());
    }
}

/// Keeps a backup in progress from undoing a change of the settings. It deletes nothing after a change of retention or method.
fn outdate_settings(apply: &mut Apply<'_>, volume: &str, new: Option<&BackupSettings>) {
    if let Some(mut row) = apply.state.transfer_of(volume).cloned()
        && apply.state.format() >= LIVES_FORMAT
        && let TransferWork::Backup(settings) = &mut row.work
    {
        if new.is_none_or(|new| new.retention != settings.retention || new.method != settings.method) {
            settings.retention = Retention::default();
        }
        write(apply, Transfer { has_outdated_settings: true, ..row });
    }
}

/// Whether the worker may be replacing the files that tasks use. They must not start until it has said that it is done.
fn is_replacing_files(state: &State, row: &Transfer) -> bool {
    matches!(
        (&row.work, row.phase),
        (TransferWork::Restore { .. } | TransferWork::Import { .. }, TransferPhase::Copying)
    ) && !state.is_node_gone(row.node)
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

fn complete_phase(apply: &mut Apply<'_>, mut row: Transfer) {
    let next = match (row.phase, &row.work) {
        (TransferPhase::Preparing, work) if work.stops_tasks() => TransferPhase::Stopping,
        (TransferPhase::Preparing, _) => TransferPhase::Copying,
        (TransferPhase::Copying, TransferWork::Backup(settings)) => {
            row.earlier_backups = backups::record_success(apply, &row, settings).map(Box::new);
            TransferPhase::Finishing
        }
        (TransferPhase::Copying, TransferWork::Move { .. }) => {
            row.volumes.iter().for_each(|name| switch_node(apply, name, row.node, false));
            TransferPhase::Done
        }
        (TransferPhase::Copying, TransferWork::Restore { backup, .. }) => {
            set_aside_unsaved_copies(apply, &row.volumes[0], Some(backup));
            switch_node(apply, &row.volumes[0], row.node, true);
            continue_restored_life(apply, &row);
            restart_failed_servers(apply, &row);
            TransferPhase::Done
        }
        (TransferPhase::Copying, TransferWork::Import { .. }) => {
            let name = &row.volumes[0];
            set_aside_unsaved_copies(apply, name, None);
            switch_node(apply, name, row.node, true);
            set_life(apply, name, row.node, row.progress.life.unwrap_or(row.new_life()));
            restart_failed_servers(apply, &row);
            TransferPhase::Done
        }
        (TransferPhase::Copying, TransferWork::Load { backup, .. }) => {
            set_aside_unsaved_copies(apply, &row.volumes[0], Some(backup));
            continue_restored_life(apply, &row);
            TransferPhase::Done
        }
        (TransferPhase::Finishing, _) => TransferPhase::Done,
        (TransferPhase::Stopping | TransferPhase::Done | TransferPhase::Failed, _) => return,
    };
    enter(apply, row, next);
}

/// Replaces the tasks of servers that have failed with the earlier files, whatever their restart policy. Any other service stays
/// as it is: it may be the migration that has damaged them.
fn restart_failed_servers(apply: &mut Apply<'_>, row: &Transfer) {
    let state = &*apply.state;
    if state.format() < LIVES_FORMAT {
        return;
    }
    let name = &row.volumes[0];
    // Those that share a namespace have failed with its owner.
    let followers = state.namespace_companions(&row.volumes, false);
    let gets_files = |task: &Task| {
        followers.contains(&task.service)
            || volumes::is_bound_to(state, task, name)
            || (task.node == Some(row.node) && volumes::volumes_of(state, task).contains(name))
    };
    let services = state.services_mounting(name).chain(followers.iter().filter_map(|id| state.service(*id)));
    let servers = services.filter(|it| !it.spec.runs_once() && it.spec.is_evidently_server());
    let tasks = servers.flat_map(|it| state.slots(it.id).filter_map(move |(slot, _)| state.incumbent(it.id, slot)));
    let failed =
        tasks.filter(|task| task.state == TaskState::Failed && task.desired == Desired::Running && gets_files(task));
    let ids: BTreeSet<TaskId> = failed.map(|task| task.id).take(MAX_RESTARTED_TASKS).collect();
    for id in ids {
        // Only the task of a removed service is refused.
        let _ = services::restart_task(apply, id);
    }
}

/// Gives a volume the life of the backup that it has got. An older agent reports none, and reads only backups without one.
fn continue_restored_life(apply: &mut Apply<'_>, row: &Transfer) {
    if apply.state.format() >= LIVES_FORMAT {
        let life = row.progress.life.unwrap_or(LifeId::ADOPTED);
        set_life(apply, &row.volumes[0], row.node, life);
        // The load of a side dump may begin a life instead. The backups then still wait for a restore.
        if life != row.new_life() {
            backups::record_restore(apply, &row.volumes[0], life);
        }
    }
}

fn set_life(apply: &mut Apply<'_>, name: &str, node: NodeId, life: LifeId) {
    if let Some(copy) = apply.state.volumes.get(name, node).cloned() {
        volumes::put(apply.state, apply.rows, Volume { life: Some(life), former_life: None, ..copy });
    }
}

/// Marks the spare copies that no backup stands for, as the volume gets other data. They may be the only ones with their last writes.
fn set_aside_unsaved_copies(apply: &mut Apply<'_>, name: &str, wanted: Option<&BackupReference>) {
    if apply.state.format() < LIVES_FORMAT {
        return;
    }
    let is_in_doubt = apply.state.doubts_last_backup(name, wanted);
    let is_unsaved = |row: &&Volume| {
        row.is_spare && !row.is_made_for_reader() && (is_in_doubt || !apply.state.is_older_than_backup(row))
    };
    let unsaved: Vec<Volume> = apply.state.volumes.copies(name.to_owned()).filter(is_unsaved).cloned().collect();
    for row in unsaved {
        volumes::put(apply.state, apply.rows, Volume { is_diverged: true, ..row });
    }
}

/// Makes a node's copy of a volume the one that tasks use. The others stay as spare ones. `has_other_data`: the copy was not made
/// from them.
fn switch_node(apply: &mut Apply<'_>, name: &str, node: NodeId, has_other_data: bool) {
    let used: Vec<Volume> = apply.state.volumes.copies(name.to_owned()).filter(|row| !row.is_spare).cloned().collect();
    // The data keeps its age on the new node.
    let created_at_ms = used.iter().map(|row| row.created_at_ms).min().unwrap_or(apply.now_ms);
    let life = used.iter().find_map(|row| row.life);
    // A restore in place replaces only that node's files, so the copies of other nodes stay in use, unless they are lost or idle.
    let in_place = used.iter().find(|row| row.node == node).cloned();
    let is_diverged = has_other_data && apply.state.format() >= LIVES_FORMAT;
    let has_unknown_user = !has_other_data && used.iter().any(|row| row.has_unknown_user);
    let stack = used.first().map(|row| row.stack.clone()).unwrap_or_default();
    for row in used {
        if in_place.as_ref().is_none_or(|filled| {
            replaces_lost_copy(apply.state, filled, &row) || replaces_idle_copy(apply.state, filled, &row)
        }) {
            let left = Volume { is_spare: true, left_at_ms: apply.now_ms, claimed_by: None, is_diverged, ..row };
            volumes::put(apply.state, apply.rows, left);
        }
    }
    let node_name = apply.state.node(node).map(|node| node.name.clone()).unwrap_or_default();
    let last_use = if apply.state.format() >= LIVES_FORMAT { apply.version } else { Version(0) };
    let is_marked =
        apply.state.volumes.get(name, node).is_some_and(|copy| copy.is_marked) || has_marked(apply.state, name, node);
    let new = Volume::confirmed(name.to_owned(), node, node_name, created_at_ms);
    volumes::put(apply.state, apply.rows, Volume { life, last_use, is_marked, has_unknown_user, stack, ..new });
}

/// Whether a transfer has marked a node's volume. It marks each one that it fills, also one that a person has created, but the node
/// reports that only after its clean-up.
fn has_marked(state: &State, name: &str, node: NodeId) -> bool {
    state.format() >= LIVES_FORMAT
        && state.node(node).is_some_and(|node| node.has_agent_of(LIVES_FORMAT))
        && state.transfer_of(name).is_some_and(|row| row.node == node && row.work.kind().properties().places_volumes)
}

/// Whether a copy that was filled in place stands for one whose node does not respond. A global service may have created it empty.
fn replaces_lost_copy(state: &State, filled: &Volume, other: &Volume) -> bool {
    let is_lost = other.node != filled.node && state.node(other.node).is_none_or(|node| node.state != NodeState::Ready);
    let is_awaited = filled.is_untied && !other.is_untied;
    state.format() >= LIVES_FORMAT && is_lost && (is_awaited || other.node_name == filled.node_name)
}

/// Whether an untied copy that was filled in place stands for a tied one. Otherwise the next tied task could start with either.
fn replaces_idle_copy(state: &State, filled: &Volume, other: &Volume) -> bool {
    if state.format() < LIVES_FORMAT || !filled.is_untied || other.is_untied {
        return false;
    }
    let name = &other.name;
    // The copies of a global service are filled one after the other.
    let mut services = state.services_mounting(name).peekable();
    let is_per_node = services.peek().is_some() && services.all(|it| binding_mounts(&it.spec).next().is_none());
    let is_used =
        state.tasks_of_node(other.node).any(|task| task.holds_resources() && volumes::is_bound_to(state, task, name));
    !is_per_node && !is_used
}

fn fail(apply: &mut Apply<'_>, row: Transfer, error: String) {
    let error = truncated(error, MAX_TRANSFER_TEXT_BYTES);
    if let TransferWork::Backup(settings) = &row.work {
        backups::record_failure(apply, &row.volumes[0], settings, &error);
    }
    enter(apply, Transfer { error: Some(error), ..row }, TransferPhase::Failed);
}

/// Ends the backup of a copy that has begun another life. Its next order would name that life as the expected one.
pub(super) fn fail_backup_of(apply: &mut Apply<'_>, copy: &Volume) {
    if let Some(row) = apply.state.transfer_of(&copy.name).cloned()
        && apply.state.format() >= LIVES_FORMAT
        && row.node == copy.node
        && row.work.kind() == TransferKind::Backup
        && matches!(row.phase, TransferPhase::Stopping | TransferPhase::Copying)
    {
        fail(apply, row, empty_start_text(&copy.name));
    }
}

fn enter(apply: &mut Apply<'_>, before: Transfer, phase: TransferPhase) {
    let progress = TransferProgress { note: String::new(), ..before.progress.clone() };
    let mut row = Transfer { phase, phase_since_ms: apply.now_ms, progress, ..before.clone() };
    // In later formats, the end of this command prepares the successors first.
    if phase == TransferPhase::Stopping && apply.state.format() < LIVES_FORMAT {
        for task in apply.state.tasks_mounting(&row.volumes).map(|task| task.id).collect::<Vec<_>>() {
            apply.set_desired(task, Desired::Stopped, Cause::Transfer);
        }
    }
    // A load that breaks off leaves data that is neither the earlier one nor the backup's, and must displace no backup.
    let was_loading = before.phase == TransferPhase::Copying && before.work.kind() == TransferKind::Load;
    if was_loading && phase == TransferPhase::Failed && apply.state.format() >= LIVES_FORMAT {
        set_aside_unsaved_copies(apply, &row.volumes[0], row.work.wanted_backup());
        set_life(apply, &row.volumes[0], row.node, row.new_life());
    }
    // The lost managers have most likely seen a backup succeed, and its retention may have deleted the earlier ones.
    if before.phase == TransferPhase::Copying && phase == TransferPhase::Failed && !row.is_abandoned() {
        backups::record_incomplete(apply, &row);
        failed_restores::mark_target(apply, &row);
    }
    if before.phase == TransferPhase::Finishing && apply.state.format() >= LIVES_FORMAT {
        backups::record_review(apply, &row);
        row.earlier_backups = None;
    }
    // The planner must place the tasks that have waited for the transfer, and continue the updates that have waited for a load.
    if before.holds_tasks() && !row.holds_tasks() {
        let waiting = row.volumes.iter().flat_map(|name| apply.state.services_mounting(name));
        waiting.for_each(|service| apply.changes.add_service(service.id));
        let companions = apply.state.namespace_companions(&row.volumes, true);
        let followers = apply.state.namespace_companions(&row.volumes, false);
        companions.union(&followers).for_each(|id| apply.changes.add_service(*id));
    }
    if before.pauses_tasks() {
        announce_paused_tasks(apply, &before);
    }
    if was_loading {
        apply.state.services_delayed_by(&row).into_iter().for_each(|id| apply.changes.add_service(id));
    }
    let released = if row.holds_tasks() { Vec::new() } else { std::mem::take(&mut row.successors) };
    let has_volumes = apply.state.is_in_place(&row);
    write(apply, row);
    successors::release(apply, &released, has_volumes);
    let ended = &apply.state.transfers.ended;
    if ended.len() > KEPT_TRANSFERS
        && let Some(oldest) = ended
            .values()
            .min_by_key(|row| (apply.state.has_left_incomplete_data(row), row.phase_since_ms))
            .map(|row| row.id)
    {
        apply.state.transfers.ended.remove(&oldest);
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
    let is_patient = row.phase == TransferPhase::Preparing && row.work.kind().properties().waits_for_lost_node;
    for id in row.nodes() {
        let Some(node) = state.node(id) else { return Some(format!("node {id} was removed")) };
        if state.is_node_gone(id) {
            return Some(format!("node {} was replaced", node.name));
        }
        // The end of a restore would let tasks start with files that a silent worker is still replacing.
        if node.lost_since_ms().is_some() && !is_patient && !is_replacing_files(state, row) {
            return Some(format!("node {} was lost", node.name));
        }
    }
    // The switch would end the wait for a task that no lease has stopped.
    let may_run = |task: &Task| {
        state.is_awaited(task) && volumes::volumes_of(state, task).iter().any(|name| row.volumes.contains(name))
    };
    let home = row
        .live_homes
        .iter()
        .filter_map(|id| state.node(*id))
        .find(|node| state.tasks_of_node(node.id).any(may_run))?;
    Some(format!(
        "node {} was lost, and may still run a task with the volume; if that machine is off, repeat the command",
        home.name
    ))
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
        } else if row.phase == TransferPhase::Stopping {
            continue_stopping(apply, row);
        }
    }
    let pauses: Vec<Transfer> = apply.state.active_transfers().filter(|row| row.pauses_tasks()).cloned().collect();
    pauses.iter().for_each(|row| announce_paused_tasks(apply, row));
}

/// Whether these [take connections](State::takes_connections) depends on the backup, on the other replicas, and on their nodes.
fn announce_paused_tasks(apply: &mut Apply<'_>, row: &Transfer) {
    let paused = apply.state.tasks_mounting(&row.volumes).filter(|task| task.node == Some(row.node));
    apply.changes.addresses.extend(paused.flat_map(|task| &task.addresses));
}

fn continue_stopping(apply: &mut Apply<'_>, mut row: Transfer) {
    if apply.state.format() >= LIVES_FORMAT
        && let Err(error) = successors::stop_tasks(apply, &mut row)
    {
        return fail(apply, row, error);
    }
    if apply.state.tasks_stopped_by(&row).is_empty() {
        // The last task has ended, so nothing writes the volumes during the copy.
        enter(apply, row, TransferPhase::Copying);
    }
}

/// Ends all transfers after a recovery. Lost managers may have completed them, and a repetition would overwrite newer data.
pub(in crate::state) fn abandon_all(apply: &mut Apply<'_>) {
    for row in apply.state.active_transfers().cloned().collect::<Vec<_>>() {
        // A successor on another node may run by now. Without a row, it is judged by what its worker reports.
        if !apply.state.is_in_place(&row) {
            row.successors.iter().for_each(|id| apply.delete_task(*id));
        }
        fail(apply, row, ABANDONED.into());
    }
}

/// Repeats the switches of the moves that a snapshot lacks: a volume is where its newest task was found after the restore.
/// Otherwise the next task would start with the old copy, if its agent was too old to record [its use](super::last_use).
pub(in crate::state) fn follow_lost_moves(apply: &mut Apply<'_>, restored: Version, restored_at_ms: u64) {
    let mut targets = Vec::new();
    for copy in apply.state.volumes.after(None) {
        // The target of such a move is a spare copy in the snapshot, or a worker has reported it since the restore.
        let may_be_target = copy.is_spare || copy.created_at_ms >= restored_at_ms;
        if may_be_target && is_in_use_since(apply.state, copy, restored) {
            targets.push(copy.clone());
        }
    }
    for copy in targets {
        // As a spare copy it makes the switch set all others aside, and take their age.
        volumes::put(apply.state, apply.rows, Volume { is_spare: true, ..copy.clone() });
        // The lost transfer may have been a restore.
        let is_lost = |id| apply.state.node(id).is_none_or(|node| node.state != NodeState::Ready);
        let is_cut_off = apply.state.volumes.nodes_with(&copy.name).all(is_lost);
        if is_cut_off {
            set_aside_unsaved_copies(apply, &copy.name, None);
        }
        switch_node(apply, &copy.name, copy.node, true);
        // The lost transfer may have been the restore of another life. The labels of a copy that it has created name that.
        if let Some(life) = copy.life.filter(|_| copy.created_at_ms >= restored_at_ms) {
            set_life(apply, &copy.name, copy.node, life);
        }
    }
}

/// Whether a worker has shown since the version `restored` that the newest task of a volume uses this copy.
fn is_in_use_since(state: &State, copy: &Volume, restored: Version) -> bool {
    let Some(task) = newest_task_bound_to(state, &copy.name) else { return false };
    if task.node != Some(copy.node) {
        return false;
    }
    // A task that only the snapshot knows says nothing about later moves.
    if task.readopted_version <= restored {
        return false;
    }
    // A task of an unknown spec may not mount the copy that an earlier move has left.
    let was_left = copy.left_at_ms > 0;
    let has_unknown_spec = task.stop_cause == Some(Cause::Update);
    !(was_left && has_unknown_spec)
}

/// Returns the task that was assigned last of those that are bound to a volume, on the nodes that have a copy of it.
fn newest_task_bound_to<'a>(state: &'a State, name: &str) -> Option<&'a Task> {
    let tasks = state.volumes.copies(name.to_owned()).flat_map(|copy| state.tasks_of_node(copy.node));
    tasks.filter(|task| volumes::is_bound_to(state, task, name)).max_by_key(|task| task.fencing_token)
}
