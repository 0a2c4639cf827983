//! Finding the row that a volume has had under an earlier identity of its machine. A node's name proves little: the same name may
//! have had several disks, and two machines may join again under each other's names.

use crate::codec::LIVES_FORMAT;
use crate::model::volume::{FoundVolume, split_path_record};
use crate::model::{Node, NodeId, Volume};
use crate::state::State;

/// Returns the row of another node that describes a volume which `node` has reported. That other node may still return.
pub(super) fn find<'a>(state: &'a State, node: &Node, found: &FoundVolume) -> Option<&'a Volume> {
    let others = || state.volumes.copies(found.name.clone()).filter(|row| row.node != node.id);
    let is_of_creator = |row: &&Volume| found.creator == Some(row.node);
    let has_name = |row: &&Volume| row.node_name == node.name;
    let mut gone = others().filter(|row| state.is_node_gone(row.node));
    if state.format() < LIVES_FORMAT {
        return gone.find(|row| is_of_creator(row) || has_name(row));
    }
    let own = state.volumes.get(&found.name, node.id);
    // A global service gives the node an untied row before its first report.
    let own_tied = own.filter(|row| !row.is_untied);
    let has_last_task = |row: &&Volume| found.last_use.0 > 0 && row.last_use == found.last_use;
    if own_tied.as_ref().is_some_and(has_last_task) {
        return None;
    }

    // The volume names its last task, or else its creator, or else the life that a reader has begun. Tasks of one plan share a token.
    let has_life = |row: &Volume| row.life == found.life;
    let of_last_task = others()
        .filter(has_last_task)
        .max_by_key(|row| (!row.is_untied, is_of_creator(row), has_life(row), has_name(row)));
    let is_unused = found.last_use.0 == 0 && found.life.is_some();
    let of_reader = others().find(|row| is_unused && row.is_untied && row.last_use.0 == 0 && has_life(row));
    // The clone of a machine has the labels of the original, and none of its later tasks.
    let is_cloned =
        |row: &&Volume| !has_name(row) && found.last_use < row.last_use && lacks_started_task(state, row, found);
    let of_creator = || others().find(|row| is_of_creator(row) && !is_cloned(row));
    if let Some(row) = of_last_task.or_else(of_creator).or(of_reader) {
        // The node keeps a row that was chosen after that one.
        return own_tied.is_none_or(|own| row.last_use >= own.last_use).then_some(row);
    }

    // If the node's own row describes the volume, other rows with its name are those of lost disks.
    if own.is_some_and(|row| row.last_use.0 > 0 || has_life(row)) {
        return None;
    }
    // A copy on an earlier machine of that name gets a row of its own. That it lacks the last task of a row is no proof: the task
    // may never have reached its node.
    let is_newer = |row: &&Volume| {
        let is_other_life = found.life.is_some() && !has_life(row) && found.life != row.former_life;
        found.creator.is_some()
            && found.last_use < row.last_use
            && (is_other_life || lacks_started_task(state, row, found))
    };
    gone.filter(|row| has_name(row) && !is_newer(row)).max_by_key(|row| (has_life(row), row.last_use, !row.is_spare))
}

/// Whether a task has run with the copy of a row after the last task that a reported volume has recorded.
fn lacks_started_task(state: &State, row: &Volume, found: &FoundVolume) -> bool {
    // The agent may be unable to record tasks.
    if found.last_use.0 == 0 {
        return false;
    }
    let tasks = state.services_mounting(&row.name).flat_map(|service| state.tasks_of_service(service.id));
    let mut started = tasks.filter(|task| task.node == Some(row.node) && task.started_at_ms.is_some());
    started.any(|task| task.fencing_token > found.last_use && super::is_bound_to(state, task, &row.name))
}

impl State {
    /// Whether a node will take over the row of a reported volume, once the node of that row is gone.
    pub fn has_former_row(&self, node: NodeId, found: &FoundVolume) -> bool {
        let may_have =
            self.format() >= LIVES_FORMAT && found.creator != Some(node) && split_path_record(&found.name).is_none();
        may_have && self.node(node).is_some_and(|node| find(self, node, found).is_some())
    }
}
