//! Deciding which of several copies of a volume has the newest data.
//!
//! A node records the fencing token of each task with the volumes that tie the task to it. Tokens grow through all recoveries of
//! the managers, so the copies themselves show their order if the state has lost it, or a user has given up their rows.

use std::collections::BTreeSet;

use super::Volumes;
use crate::codec::LIVES_FORMAT;
use crate::model::{ServiceId, ServiceSpec, Task, Version, Volume, volume};
use crate::state::State;
use crate::state::apply::Apply;

impl State {
    /// Whether nodes record the tasks of a spec with their volumes.
    pub fn counts_uses_of(&self, spec: &ServiceSpec) -> bool {
        self.format() >= LIVES_FORMAT && volume::binding_mounts(spec).next().is_some()
    }
}

impl Volumes {
    /// Returns the spare copies that are not known to be older than another one.
    pub fn latest_spares(&self, name: &str) -> Vec<&Volume> {
        let spares = || self.copies(name.to_owned()).filter(|row| row.is_spare);
        spares().filter(|row| !spares().any(|other| is_older(row, other))).collect()
    }
}

fn is_older(copy: &Volume, other: &Volume) -> bool {
    // A volume that each node has for itself is no stage of the same data.
    if copy.is_untied || other.is_untied {
        return false;
    }
    match (copy.last_use, other.last_use) {
        // Both are from before format 14. One that a node has reported has no time, and may be any.
        (Version(0), Version(0)) => copy.left_at_ms > 0 && copy.left_at_ms < other.left_at_ms,
        (own, its) => own < its,
    }
}

/// Calls [`follow`] for each volume with a spare copy.
pub(in crate::state) fn follow_all(apply: &mut Apply<'_>) {
    let spares = apply.state.volumes.after(None).filter(|row| row.is_spare);
    for name in spares.map(|row| row.name.clone()).collect::<BTreeSet<_>>() {
        follow(apply, &name);
    }
}

/// Takes a spare copy into use if lost managers have chosen it after the one in use. Returns whether that was so.
pub(super) fn follow(apply: &mut Apply<'_>, name: &str) -> bool {
    let tied = || apply.state.volumes.copies(name.to_owned()).filter(|row| !row.is_untied);
    let used: Vec<Volume> = tied().filter(|row| !row.is_spare).cloned().collect();
    let Some(latest) = tied().max_by_key(|row| row.last_use).cloned() else { return false };
    // Without a copy in use, the next task chooses among the spare ones.
    if used.is_empty() || used.iter().any(|row| row.last_use == latest.last_use) {
        return false;
    }
    let created_at_ms = used.iter().map(|row| row.created_at_ms).fold(latest.created_at_ms, u64::min);
    for row in used {
        // The lost transfer may have been a restore, which has not taken this data along.
        set_aside(apply, row);
    }
    let chosen = Volume { is_spare: false, is_diverged: false, left_at_ms: 0, created_at_ms, ..latest };
    super::put(apply.state, apply.rows, chosen);
    true
}

/// Takes a copy out of use whose data may be in no other one.
fn set_aside(apply: &mut Apply<'_>, row: Volume) {
    let left = Volume { is_spare: true, is_diverged: true, left_at_ms: apply.now_ms, claimed_by: None, ..row };
    super::put(apply.state, apply.rows, left);
}

/// Makes the copies that a service writes now its volumes, when it stops allowing empty ones. That change replaces no task, and a slot
/// without a history would go back to the copy from before the empty start.
pub(in crate::state) fn tie_to_present_copies(apply: &mut Apply<'_>, id: ServiceId) {
    let Some(spec) = apply.state.service(id).map(|service| service.spec.clone()) else { return };
    if !apply.state.counts_uses_of(&spec) || apply.state.pending_restore().is_some() {
        return;
    }
    let tasks: Vec<Task> =
        apply.state.tasks_of_service(id).filter(|task| task.is_wanted() && task.holds_resources()).cloned().collect();
    for task in &tasks {
        for name in volume::binding_mounts(&spec).map(|mount| volume::name_of(mount, &spec, task, None)) {
            let state = &*apply.state;
            let own = task.node.and_then(|node| state.volumes.get(&name, node));
            let Some(own) = own.filter(|row| row.is_untied && !row.is_spare).cloned() else { continue };

            // Another copy stays in use as long as a task or a transfer has it.
            let is_alone = state.tasks_mounting(std::slice::from_ref(&name)).all(|other| other.node == task.node)
                && state
                    .services_mounting(&name)
                    .all(|other| other.id == id || spec.placement.after.contains(&other.spec.name));
            if !is_alone || !super::writes(state, task, &name) || state.transfer_of(&name).is_some() {
                continue;
            }

            // The earlier data is in no other copy, so it is set aside.
            let earlier: Vec<Volume> =
                state.volumes.copies(name).filter(|row| !row.is_spare && !row.is_untied).cloned().collect();
            for row in earlier {
                set_aside(apply, row);
            }
            super::put(apply.state, apply.rows, Volume { is_untied: false, last_use: task.fencing_token, ..own });
        }
    }
}
