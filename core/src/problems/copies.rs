//! Warnings about copies of volumes that tasks do not use, and whose data may be the only or the newest one, for `goatctl status`.

use crate::model::{Availability, FailureReason, NodeState, TaskState, Volume};
use crate::state::State;

/// Copies that are shown one by one.
const MAX_WARNINGS: usize = 5;

/// Returns one warning for each such copy on a node that is ready, and for each needed volume that has left with its node.
pub fn copy_warnings(state: &State) -> Vec<String> {
    let is_ready = |row: &&Volume| state.node(row.node).is_some_and(|node| node.state == NodeState::Ready);
    let is_left =
        |row: &&Volume| if row.is_spare && !row.is_made_for_reader() { !row.is_untied } else { row.is_diverged };
    // Until a recovery ends, the copy that counts as unused may be the newest one.
    let spares =
        state.volumes().after(None).filter(is_left).filter(is_ready).filter(|_| state.pending_restore().is_none());
    let gone = state.volumes().after(None).filter_map(|row| former_node_warning(state, row));
    let unknown = state.volumes().after(None).filter(is_ready).filter_map(|row| unknown_user_warning(state, row));
    let mut copies = gone.chain(unknown).chain(spares.filter_map(|spare| warning(state, spare)));
    let mut warnings: Vec<String> = copies.by_ref().take(MAX_WARNINGS).collect();
    let more = Some(copies.count()).filter(|count| *count > 0);
    warnings.extend(more.map(|count| format!("{count} more unused copies need attention: `goatctl volume ls`")));
    warnings
}

fn former_node_warning(state: &State, copy: &Volume) -> Option<String> {
    let Volume { name, node_name: on, node, .. } = copy;
    if copy.is_spare || copy.is_untied || !state.is_node_gone(*node) {
        return None;
    }
    // Other warnings name a backup or an earlier copy.
    let has_backup = state.backups_of(name).is_some_and(|row| row.last.is_some());
    let has_other_copy = state.volumes().copies(name.clone()).any(|it| !it.is_untied && !state.is_node_gone(it.node));
    if has_backup || has_other_copy || state.services_mounting(name).all(|service| service.removed) {
        return None;
    }
    Some(format!(
        "the volume {name} is on the former node {on}, and has no backup; join a worker that has its data, or give that up with \
         `goatctl volume rm {name} --node {node} --forget`"
    ))
}

fn unknown_user_warning(state: &State, copy: &Volume) -> Option<String> {
    let Volume { name, node_name: on, .. } = copy;
    if !copy.has_unknown_user || copy.is_spare || state.services_mounting(name).next().is_some() {
        return None;
    }
    Some(format!(
        "no service mounts the volume {name} on {on}, but tasks that the managers do not know have used it; if a service needs it, as \
         after a snapshot or in a new cluster, apply its stack; `goatctl volume rm {name} --node {on}` deletes its data"
    ))
}

fn warning(state: &State, spare: &Volume) -> Option<String> {
    let Volume { name, node_name: on, .. } = spare;
    let used = state.only_copy(name).ok().filter(|used| used.node != spare.node)?;
    if state.node(used.node).is_none_or(|node| node.state == NodeState::Down) {
        // The warning about a backup compares it with this copy.
        let has_backup = state.backups_of(name).is_some_and(|row| row.last.is_some());
        if !has_backup && state.volumes().latest_spares(name).contains(&spare) {
            return Some(format!(
                "the volume {name} is on the lost node {0}, and has no backup; if that machine is off and will not return, \
                 `goatctl volume rm {name} --node {0} --forget` gives tasks the earlier copy on {on}{1}",
                used.node_name,
                activation(state, spare)
            ));
        }
        // It may be all that is left, so this does not offer to delete it.
        return spare.is_diverged.then(|| {
            format!(
                "{on} has an unused copy of {name}, whose node is lost; save it with `goatctl volume export {name} {name}-{on}.tar \
                 --node {on}`"
            )
        });
    }
    if spare.is_diverged && is_missed_by_tasks(state, used) {
        return Some(format!(
            "{on} has an unused copy of {name}, which tasks do not find on {}; it may have the newest data, so save it with `goatctl \
             volume export {name} {name}-{on}.tar --node {on}` before any restore",
            used.node_name
        ));
    }
    spare.is_diverged.then(|| {
        format!(
            "{on} has an unused copy of {name}, which may have data that the volume lacks; save it with `goatctl volume \
             export {name} {name}-{on}.tar --node {on}`, then delete it with `goatctl volume rm {name} --node {on}`{}",
            if spare.is_spare { "" } else { " while no task reads it there" }
        )
    })
}

/// Whether no task runs with this copy, and one has failed for a missing volume on its node.
fn is_missed_by_tasks(state: &State, copy: &Volume) -> bool {
    let tasks = || {
        let of_services = state.services_mounting(&copy.name).flat_map(|service| state.tasks_of_service(service.id));
        of_services.filter(|task| task.node == Some(copy.node))
    };
    tasks().all(|task| task.state != TaskState::Running)
        && tasks().any(|task| task.failure_reason() == Some(FailureReason::VolumeMissing))
}

/// Returns the further step without which the node of a copy gets no task, as the end of a sentence.
pub(super) fn activation(state: &State, copy: &Volume) -> String {
    match state.node(copy.node).filter(|node| node.availability != Availability::Active) {
        Some(node) => format!(", once you have run `goatctl node activate {}`", node.name),
        None => String::new(),
    }
}
