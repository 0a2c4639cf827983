//! Applying what workers report about their volumes and paths.
//!
//! | the worker has found | effect |
//! | --- | --- |
//! | a volume of its former identity, by the volume's label or the node's name | the row moves to the worker |
//! | a volume that is recorded for it | the row is confirmed |
//! | an unknown volume with the label of this cluster, as after a restore | a new row; a spare one if another node has the volume |
//! | an unknown volume without that label, or one of another node that may return | none |
//! | a path with data, or without | its row is written, or deleted |
//!
//! A volume that a report lacks keeps its row: its tasks fail until a user gives up the data.

use crate::codec::SAFETY_FORMAT;
use crate::model::volume::{FoundVolume, MAX_REPORTED, path_mounts, split_path_record};
use crate::model::{Node, NodeId, Volume};
use crate::state::apply::{Apply, ApplyResult};
use crate::state::command::Answer;
use crate::state::{State, volumes};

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
    let own = state.volumes.get(&found.name, node.id);
    if let Some((_, service)) = split_path_record(&found.name) {
        let can_move =
            state.service_by_name(service).is_some_and(|service| path_mounts(&service.spec).next().is_some());
        return match (own, found.is_empty) {
            (None, false) if can_move => Some(Effect::Add),
            (Some(_), true) => Some(Effect::Delete),
            _ => None,
        };
    }
    let is_former = |row: &&Volume| {
        let is_same_machine = found.creator == Some(row.node) || row.node_name == node.name;
        row.node != node.id && is_same_machine && state.is_node_gone(row.node)
    };
    if found.creator != Some(node.id)
        && let Some(former) = state.volumes.copies(found.name.clone()).find(is_former)
    {
        return Some(Effect::TakeOver(former.clone()));
    }
    match own {
        Some(row) => row.is_unconfirmed.then(|| Effect::Confirm(row.clone())),
        // Several workers may share a Docker daemon.
        None => {
            found.creator.filter(|creator| *creator == node.id || state.is_node_gone(*creator)).map(|_| Effect::Add)
        }
    }
}

pub(in crate::state) fn report_volumes(apply: &mut Apply<'_>, id: NodeId, found: &[FoundVolume]) -> ApplyResult {
    let node = apply.node(id)?.clone();
    let mut quota = Quota::of(apply.state, id);
    let mut affects_placement = false;
    for found in found {
        let is_path = split_path_record(&found.name).is_some();
        let confirmed = |created_at_ms, is_spare| Volume {
            is_spare,
            ..Volume::confirmed(found.name.clone(), id, node.name.clone(), created_at_ms)
        };
        let row = match effect(apply.state, &node, found) {
            Some(Effect::TakeOver(former)) => {
                volumes::delete(apply.state, apply.rows, former.name, former.node);
                affects_placement = true;
                Volume { left_at_ms: former.left_at_ms, ..confirmed(former.created_at_ms, former.is_spare) }
            }
            Some(Effect::Confirm(row)) => {
                Volume { left_at_ms: row.left_at_ms, ..confirmed(row.created_at_ms, row.is_spare) }
            }
            Some(Effect::Add) if quota.take(apply, is_path) => {
                affects_placement |= !is_path;
                confirmed(apply.now_ms, !is_path && apply.state.volumes.copies(found.name.clone()).next().is_some())
            }
            Some(Effect::Delete) => {
                volumes::delete(apply.state, apply.rows, found.name.clone(), id);
                continue;
            }
            Some(Effect::Add) | None => continue,
        };
        volumes::put(apply.state, apply.rows, row);
    }
    if affects_placement {
        // The planner tries pending tasks again after a change of a node.
        crate::state::nodes::put_node(apply, node);
    }
    Ok(Answer::Nothing)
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
        let Some((name, node)) = self.unused_paths.pop_if(|_| is_path) else { return false };
        volumes::delete(apply.state, apply.rows, name, node);
        true
    }
}
