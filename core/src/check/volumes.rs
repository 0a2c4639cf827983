//! Checks that tasks start where their data is, and that data has one writer.

use std::collections::{BTreeMap, BTreeSet};

use super::{Violation, has_ended};
use crate::codec::SAFETY_FORMAT;
use crate::model::{Cause, Task, TaskState, Version, Volume, volume};
use crate::state::State;

pub(super) fn check(state: &State, found: &mut Vec<Violation>) {
    if state.format() < SAFETY_FORMAT {
        return;
    }
    let mut copies: BTreeMap<&str, Vec<&Volume>> = BTreeMap::new();
    state.volumes().after(None).for_each(|row| copies.entry(&row.name).or_default().push(row));
    let mut writers: BTreeMap<_, Vec<&Task>> = BTreeMap::new();
    for task in state.tasks().filter(|task| !has_ended(task)) {
        let (Some(spec), Some(node)) = (state.spec_of(task), task.node.and_then(|id| state.node(id))) else { continue };
        let name = |mount| volume::name_of(mount, spec, task, Some(node));
        // The successor of a move waits for its volumes, or was cancelled before they had arrived.
        let may_start = state.arriving_volumes(task).is_empty() && (task.cause != Cause::Transfer || task.is_wanted());
        // A lost task may return only to report its end, after a user has given up its volume.
        let may_start = may_start && (task.readopted_version == Version(0) || task.is_wanted());
        for mount in volume::binding_mounts(spec).filter(|_| may_start && follows_current_spec(state, task)) {
            let problem = empty_start(task, copies.get(name(mount).as_str()).map_or(&[], Vec::as_slice));
            found.extend(problem.map(|problem| Violation::Task { task: task.id, problem }));
        }
        let may_write = task.state >= TaskState::Starting && !state.is_held(task);
        // A task may mount the same data at several targets.
        let written: BTreeSet<String> = volume::exclusive_mounts(spec).filter(|_| may_write).map(name).collect();
        for name in written {
            writers.entry((task.service, node.id, name)).or_default().push(task);
        }
    }
    for tasks in writers.into_values().filter(|tasks| tasks.len() > 1) {
        let Some(last) = tasks.iter().max_by_key(|task| task.fencing_token) else { continue };
        // A task that returns with its node was never stopped, and the user was warned of several replicas, which a run keeps.
        let is_excused = tasks.iter().any(|task| task.readopted_version > Version(0))
            || tasks.iter().any(|task| task.run > 0 && task.run == last.run && task.slot != last.slot)
            || state.service(last.service).is_some_and(|service| volume::contended_mount(&service.spec).is_some())
            || tasks.iter().filter_map(|task| state.spec_of(task)).any(|spec| volume::contended_mount(spec).is_some());
        if !is_excused && follows_current_spec(state, last) {
            found.push(Violation::Task {
                task: last.id,
                problem: "writes data that another task of its service writes",
            });
        }
    }
}

/// Whether the task got its node after the last change of its service, so that the present rules applied to it.
fn follows_current_spec(state: &State, task: &Task) -> bool {
    state.service(task.service).is_some_and(|service| task.fencing_token > service.version)
}

fn empty_start(task: &Task, copies: &[&Volume]) -> Option<&'static str> {
    let Some(own) = copies.iter().find(|row| Some(row.node) == task.node) else {
        return Some("mounts a volume that is not recorded for its node");
    };
    let has_older_data = copies.iter().any(|other| !other.is_spare && other.created_at_ms < own.created_at_ms);
    (own.claimed_by == Some(task.id) && has_older_data)
        .then_some("creates an empty volume although another node has its data")
}
