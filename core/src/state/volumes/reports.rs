//! Applying what workers report about their volumes and paths.
//!
//! | the worker has found | effect |
//! | --- | --- |
//! | a volume of its [former identity](super::former_rows) | the row moves to the worker |
//! | a volume that is recorded for it | the row is confirmed, and gets the life that the worker has recorded |
//! | the result of a restore or a load that recovered managers have missed | the backups continue its life |
//! | an unknown volume with the label of this cluster, as after a restore | a new row; a spare one if another node has the volume |
//! | a spare copy that was [used last](super::last_use) | tasks use it from now on, unless some use another already |
//! | an unknown volume without that label, or one of another node that may return | none |
//! | a path with data, or without | its row is written, or deleted |
//!
//! A volume that a report lacks keeps its row: its tasks fail until a user gives up the data.

use crate::codec::{LIVES_FORMAT, SAFETY_FORMAT};
use crate::model::transfer::{Transfer, TransferKind, TransferPhase};
use crate::model::volume::{FoundVolume, MAX_REPORTED, path_mounts, split_path_record};
use crate::model::{LifeId, Node, NodeId, Version, Volume};
use crate::state::apply::{Apply, ApplyResult};
use crate::state::command::Answer;
use crate::state::{State, volumes};

/// Time after the end of a transfer for which a worker's report may still have the life from before it.
const LATE_REPORT_MS: u64 = 60_000;

enum Effect {
    TakeOver(Volume),
    Confirm(Volume),
    Add,
    Delete,
}

/// Whether a report of this volume or path would change the state now.
pub fn is_new_volume(state: &State, node: NodeId, found: &FoundVolume) -> bool {
    state.format() >= SAFETY_FORMAT && state.node(node).and_then(|node| effect(state, node, found)).is_some()
}

fn effect(state: &State, node: &Node, found: &FoundVolume) -> Option<Effect> {
    match split_path_record(&found.name) {
        Some((_, service)) => effect_of_path(state, node, found, service),
        None => effect_of_volume(state, node, found),
    }
}

fn effect_of_path(state: &State, node: &Node, found: &FoundVolume, service: &str) -> Option<Effect> {
    let is_recorded = state.volumes.get(&found.name, node.id).is_some();
    if is_recorded {
        return if found.is_empty { Some(Effect::Delete) } else { None };
    }
    // The data of a path matters only to a service that could move away from it.
    let can_move = state.service_by_name(service).is_some_and(|service| path_mounts(&service.spec).next().is_some());
    if can_move && !found.is_empty { Some(Effect::Add) } else { None }
}

fn effect_of_volume(state: &State, node: &Node, found: &FoundVolume) -> Option<Effect> {
    // A worker that has joined again with a new id takes over the row of its former identity.
    let is_own_creation = found.creator == Some(node.id);
    let former = if is_own_creation { None } else { volumes::former_rows::find(state, node, found) };
    if let Some(former) = former.filter(|row| state.is_node_gone(row.node)) {
        return Some(Effect::TakeOver(former.clone()));
    }
    // A recorded volume is now known to exist.
    if let Some(row) = state.volumes.get(&found.name, node.id) {
        let names_life = life_after(state, row, found) != row.life;
        let names_use = use_of(state, found) > row.last_use;
        let names_mark = found.is_marked && !row.is_marked;
        let has_news = row.is_unconfirmed || names_life || names_use || names_mark;
        return has_news.then(|| Effect::Confirm(row.clone()));
    }
    // A volume without a creator is not this cluster's.
    let creator = found.creator?;
    // Several workers may share a Docker daemon, so the volume of a node that may return stays that node's.
    if is_own_creation || (state.is_node_gone(creator) && former.is_none()) { Some(Effect::Add) } else { None }
}

/// Returns the life of a recorded volume after a report. The node knows best: a task that was taken to start empty may have found
/// data, and recovered managers may lack an empty start.
fn life_after(state: &State, row: &Volume, found: &FoundVolume) -> Option<LifeId> {
    if found.life.is_none() || found.life == row.life || found.life == row.former_life {
        return row.life;
    }
    if life_of_missed_restore(state, row, found).is_some() {
        return found.life;
    }
    let has_set_life = |transfer: &Transfer| {
        let is_recent = transfer.is_active() || state.clock_ms() < transfer.phase_since_ms + LATE_REPORT_MS;
        let is_of_row = transfer.volumes.contains(&row.name) && transfer.node == row.node;
        let is_row_newer = !transfer.is_active() && row.created_at_ms > transfer.phase_since_ms;
        // Only a task that was placed after the switch of copies can have left that use.
        let has_switched = transfer.phase == TransferPhase::Done && transfer.work.kind().properties().places_volumes;
        let is_report_newer = has_switched && use_of(state, found) >= row.last_use.max(Version(1));
        let sets_life = transfer.work.kind() != TransferKind::Backup && is_recent && is_of_row;
        // Each transfer of a snapshot is older than the reports to the restored managers. The doubt about a failed load stays.
        let is_in_doubt = transfer.phase == TransferPhase::Failed && row.life == Some(transfer.new_life());
        let is_of_snapshot = state.pending_restore().is_some() && !is_in_doubt;
        sets_life && !is_of_snapshot && !is_row_newer && !is_report_newer && !has_begun_after(state, transfer, found)
    };
    if state.transfers().any(has_set_life) { row.life.or(found.life) } else { found.life }
}

/// Returns the life that a restore or a load has brought back, if only the lost managers have seen it succeed.
fn life_of_missed_restore(state: &State, row: &Volume, found: &FoundVolume) -> Option<LifeId> {
    let (id, life) = (found.restored_by?, found.life?);
    if life == row.life() || found.life == row.former_life {
        return None;
    }
    let has_life_of = |transfer: &Transfer| row.life == Some(transfer.new_life());
    let is_missed = match state.transfer(id) {
        // The recovery has ended it without knowing its result.
        Some(known) => {
            let is_latest =
                has_life_of(known) || (state.pending_restore().is_some() && !state.transfers().any(has_life_of));
            is_latest && known.is_abandoned()
        }
        // An unknown one may also be older than the snapshot: on an older image of the disk, or before a load that has left no record.
        None => {
            let is_old_disk = found.last_use < row.last_use;
            let is_in_doubt = state.transfers().any(|it| it.phase == TransferPhase::Failed && has_life_of(it));
            state.pending_restore().is_some() && !is_old_disk && !is_in_doubt
        }
    };
    is_missed.then_some(life)
}

/// Whether a task or a transfer that came after the end of this transfer has begun the reported life.
fn has_begun_after(state: &State, ended: &Transfer, found: &FoundVolume) -> bool {
    let tasks = state.tasks_of_node(ended.node).map(|task| (task.id.bits(), task.created_at_ms));
    let others = state.transfers().filter(|other| other.id != ended.id).map(|it| (it.id.bits(), it.started_at_ms));
    let mut later = tasks.chain(others).filter(|(_, at_ms)| !ended.is_active() && *at_ms > ended.phase_since_ms);
    later.any(|(seed, _)| found.life == Some(LifeId::beginning_with(seed, &found.name)))
}

/// Records that the spare copies have data of their own, since the copy that was made from them has begun another life.
fn part_from_spares(apply: &mut Apply<'_>, before: &Volume) {
    let spares = apply.state.volumes.copies(before.name.clone()).filter(|it| it.is_spare && it.life() == before.life());
    for spare in spares.cloned().collect::<Vec<_>>() {
        volumes::put(apply.state, apply.rows, Volume { is_diverged: true, ..spare });
    }
}

pub(in crate::state) fn report_volumes(apply: &mut Apply<'_>, id: NodeId, found: &[FoundVolume]) -> ApplyResult {
    let node = apply.node(id)?.clone();
    let mut quota = Quota::of(apply.state, id);
    let mut affects_placement = false;
    let mut replaced = Vec::new();
    for found in found {
        let is_path = split_path_record(&found.name).is_some();
        let confirmed = |row: Volume| Volume {
            node: id,
            node_name: node.name.clone(),
            claimed_by: None,
            is_unconfirmed: false,
            ..row
        };
        let row = match effect(apply.state, &node, found) {
            Some(Effect::TakeOver(former)) => {
                volumes::delete(apply.state, apply.rows, former.name.clone(), former.node);
                affects_placement = true;
                let has_unknown_user = former.has_unknown_user || shows_unknown_user(apply.state, &former, found);
                Volume { life: life_after(apply.state, &former, found), has_unknown_user, ..confirmed(former) }
            }
            Some(Effect::Confirm(row)) => {
                let life = life_after(apply.state, &row, found);
                if life.is_some_and(|life| life != row.life()) && !row.is_spare {
                    part_from_spares(apply, &row);
                    replaced.push(row.clone());
                    if let Some(restored) = life_of_missed_restore(apply.state, &row, found) {
                        super::backups::record_restore(apply, &row.name, restored);
                        affects_placement = true;
                    }
                }
                let has_unknown_user = row.has_unknown_user || shows_unknown_user(apply.state, &row, found);
                Volume { life, has_unknown_user, ..confirmed(row) }
            }
            Some(Effect::Add) => {
                if !quota.take(apply, is_path) {
                    continue;
                }
                affects_placement |= !is_path;
                // The copy that the cluster knew first stays the one that tasks use. Every node has its own paths.
                let is_spare = !is_path && apply.state.volumes.copies(found.name.clone()).next().is_some();
                let row = Volume::confirmed(found.name.clone(), id, node.name.clone(), apply.now_ms);
                // No task has written the copy of a node that returns since it was given up. After a recovery, it may be any copy.
                let backups = apply
                    .state
                    .backups_of(&found.name)
                    .filter(|_| is_spare && apply.state.meta.pending_restore.is_none());
                let left_at_ms = backups.map_or(0, |backups| backups.given_up_at_ms);
                let is_other_life = |used: &Volume| found.life.is_some_and(|life| life != used.life());
                let is_diverged =
                    left_at_ms > 0 || (is_spare && apply.state.only_copy(&found.name).is_ok_and(is_other_life));
                // Its service may have got it after the snapshot, and run with an earlier volume now.
                // The node may return long after the recovery, and global services and transfers record no use.
                let has_unknown_user = !is_path && apply.state.format() >= LIVES_FORMAT;
                let row = Volume { is_spare, life: found.life, left_at_ms, is_diverged, has_unknown_user, ..row };
                super::failed_restores::mark_reported(apply.state, row, found)
            }
            Some(Effect::Delete) => {
                volumes::delete(apply.state, apply.rows, found.name.clone(), id);
                continue;
            }
            None => continue,
        };
        affects_placement |= put_with_use(apply, Volume { is_marked: row.is_marked || found.is_marked, ..row }, found);
    }
    replaced.iter().for_each(|copy| super::transfers::fail_backup_of(apply, copy));
    if affects_placement {
        // The planner tries pending tasks again after a change of a node.
        crate::state::nodes::put_node(apply, node);
    }
    Ok(Answer::Nothing)
}

/// Whether a volume that the managers take for idle was used, or created again, after the snapshot from which the managers were recovered.
fn shows_unknown_user(state: &State, row: &Volume, found: &FoundVolume) -> bool {
    // Global services and transfers record no use, and the node may return long after the recovery.
    let is_other_life = row.life.is_some() && !row.is_unconfirmed && life_after(state, row, found) != row.life;
    let is_unmounted = || state.services_mounting(&row.name).next().is_none();
    // A service without replicas does not explain a later use.
    let has_no_task = || !state.tasks_mounting(std::slice::from_ref(&row.name)).any(|task| task.is_wanted());
    let is_used_later = use_of(state, found) > row.last_use;
    state.format() >= LIVES_FORMAT
        && (is_used_later && has_no_task() || (is_used_later || is_other_life) && is_unmounted())
}

/// Returns the reported use of a volume. No manager has issued a token above the newest version.
fn use_of(state: &State, found: &FoundVolume) -> Version {
    if found.last_use <= state.newest_version() { found.last_use } else { Version(0) }
}

/// Writes the row of a reported volume. Returns whether tasks use another copy now.
fn put_with_use(apply: &mut Apply<'_>, row: Volume, found: &FoundVolume) -> bool {
    let last_use = use_of(apply.state, found);
    if last_use <= row.last_use {
        volumes::put(apply.state, apply.rows, row);
        return false;
    }
    // A task that the row does not know has written this copy, so no move that the row knows has taken that data along.
    let is_of_reader = row.is_untied && (row.is_diverged || apply.state.copy_of_writers(&row.name).is_some());
    volumes::put(apply.state, apply.rows, Volume { last_use, is_diverged: row.is_spare || is_of_reader, ..row });
    let state = &*apply.state;
    let has_tasks = state.tasks_mounting(std::slice::from_ref(&found.name)).next().is_some();
    // The end of a restore decides with the reports of all nodes.
    let must_stay = has_tasks || state.transfer_of(&found.name).is_some() || state.pending_restore().is_some();
    !must_stay && volumes::last_use::follow(apply, &found.name)
}

/// The number of rows that the reports of a node may still add.
struct Quota {
    volumes: usize,
    paths: usize,
    /// The node's paths of services that no longer exist, newest first. They make room for others.
    unused_paths: Vec<(String, NodeId)>,
}

impl Quota {
    fn of(state: &State, node: NodeId) -> Self {
        let (mut paths, volumes): (Vec<_>, Vec<_>) =
            state.volumes.of_node(node).partition(|row| split_path_record(&row.name).is_some());
        paths.sort_by_key(|row| std::cmp::Reverse(row.created_at_ms));
        let is_unused = |row: &&&Volume| {
            split_path_record(&row.name).is_some_and(|(_, name)| state.service_by_name(name).is_none())
        };
        Self {
            volumes: MAX_REPORTED.saturating_sub(volumes.len()),
            paths: MAX_REPORTED.saturating_sub(paths.len()),
            unused_paths: paths.iter().filter(is_unused).map(|row| row.key()).collect(),
        }
    }

    /// Reserves a row. Returns `false` if the node has too many.
    fn take(&mut self, apply: &mut Apply<'_>, is_path: bool) -> bool {
        let left = if is_path { &mut self.paths } else { &mut self.volumes };
        if *left > 0 {
            *left -= 1;
            return true;
        }
        // No row of a volume makes room for another. A path takes the place of the oldest unused one.
        if !is_path {
            return false;
        }
        let Some((name, node)) = self.unused_paths.pop() else { return false };
        volumes::delete(apply.state, apply.rows, name, node);
        true
    }
}
