//! Keeps a move from taking a volume to a node where the automatic rollback of an update could not follow it.

use super::groups::{binding_names, slots_moving};
use crate::model::Node;
use crate::state::{State, allows_node};

/// A task that the update has not replaced yet moves with the earlier spec, so the other checks of the target cover it.
pub(super) fn check(state: &State, volumes: &[String], node: &Node) -> Result<(), String> {
    for (task, spec) in slots_moving(state, volumes) {
        let is_replaced = state.service(task.service).is_some_and(|it| it.spec_version == task.spec_version);
        let Some(earlier) = state.spec_after_failure(task.service).filter(|_| is_replaced) else { continue };
        let names: Vec<String> = binding_names(task, &earlier).collect();
        if !names.iter().any(|name| volumes.contains(name)) {
            continue;
        }
        let stays_behind = |name: &&String| {
            let mut homes = state.volumes().nodes_with(name).peekable();
            !volumes.contains(name) && homes.peek().is_some() && homes.all(|home| home != node.id)
        };
        let obstacle = match names.iter().find(stays_behind) {
            Some(other) => format!("also mounts {other}"),
            None if !allows_node(&earlier, node) => "has other constraints".to_owned(),
            None => continue,
        };
        return Err(format!(
            "the update of {} may still be rolled back, and its earlier revision cannot run on {}, since it {obstacle}; \
             repeat the move when the update has ended",
            spec.name, node.name
        ));
    }
    Ok(())
}
