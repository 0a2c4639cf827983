//! Warnings about copies of volumes that were set aside with data of their own, for `goatctl status`.

use crate::model::{NodeState, Volume};
use crate::state::State;

/// Copies that are shown one by one.
const MAX_WARNINGS: usize = 5;

/// Returns one warning for each such copy that a user can export now.
pub fn copy_warnings(state: &State) -> Vec<String> {
    let needs_person = |row: &&Volume| {
        row.is_spare
            && row.is_diverged
            && !row.is_untied
            && state.node(row.node).is_some_and(|node| node.state == NodeState::Ready)
            && state.volumes().nodes_with(&row.name).next().is_some()
    };
    let describe = |Volume { name, node_name, .. }: &Volume| {
        format!(
            "{node_name} has an unused copy of {name}, which may have data that the volume lacks; save it with `goatctl volume \
             export {name} {name}.tar --node {node_name}`, then delete it with `goatctl volume rm {name} --node {node_name}`"
        )
    };
    let mut copies = state.volumes().after(None).filter(needs_person);
    let mut warnings: Vec<String> = copies.by_ref().take(MAX_WARNINGS).map(describe).collect();
    let more = Some(copies.count()).filter(|count| *count > 0);
    warnings.extend(more.map(|count| format!("{count} more unused copies may have such data: `goatctl volume ls`")));
    warnings
}
