//! Keeps an earlier copy of a volume, and its node, while the copy in use may be lost. Changes nothing.

use goat_proto::v1::{FindVolumesRequest, GetNodeRequest, Volume};

use super::set_aside::confirm_loss_of;
use crate::client::{Control, NodeOperationsClient};
use crate::cmd::volume_sizes;
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};

/// Refuses to delete an earlier copy if the one that has taken its place may be lost.
pub(super) async fn check_is_not_last(context: &CommandContext, spare: &Volume, home: &Volume) -> Result<(), Failure> {
    let Volume { name, node: on, .. } = spare;
    let problem = if home.node_state == "ready" {
        let request = FindVolumesRequest { node: home.node_id.clone(), volumes: vec![name.clone()] };
        match context.client.operate(request, NodeOperationsClient::find_volumes).await {
            Ok(found) if found.volumes.contains(name) => {
                let sizes = volume_sizes::measure_for_decision(&context.client, &[spare.clone(), home.clone()]).await;
                if sizes.lacks_answer(home) {
                    "has not said what its copy contains".into()
                } else if sizes.is_absent(home) {
                    "no longer has it".into()
                } else if sizes.bytes_of(home) == Some(0) && sizes.bytes_of(spare) != Some(0) {
                    "has only an empty one".into()
                } else if sizes.is_missing(home) {
                    "has one that was deleted and created again".into()
                } else {
                    return Ok(());
                }
            }
            Ok(_) => "no longer has it".into(),
            Err(failure) => format!("could not be asked: {}", failure.message),
        }
    } else {
        "does not respond".into()
    };
    Err(Failure::failed(format!("the copy on {on} may be the last one of {name}, since {} {problem}", home.node))
        .with_hint(format!(
            "save it with `goatctl volume export {name} {name}-{on}.tar --node {on}`; --force deletes it"
        )))
}

/// Warns if a move to `to` replaces an earlier copy that may be the last one, and asks on a terminal.
pub(super) async fn confirm_move(
    context: &CommandContext,
    volumes: &[Volume],
    names: &[String],
    to: &str,
) -> Result<(), Failure> {
    let copies = || volumes.iter().filter(|copy| names.contains(&copy.name) && copy.node_state == "ready");
    // A copy that was set aside has a question of its own.
    let earlier = copies().filter(|copy| copy.is_spare && !copy.is_diverged && !copy.is_made_for_reader);
    for spare in earlier.filter(|copy| to.is_empty() || copy.node == to || copy.node_id == to) {
        let Volume { name, node, .. } = spare;
        let Some(home) = copies().find(|copy| copy.name == *name && !copy.is_spare) else { continue };
        let Err(doubt) = check_is_not_last(context, spare, home).await else { continue };
        print_stderr(&format!("warning: {}; a move to {node} replaces it", doubt.message));
        confirm_loss_of(spare, "Move the volume anyway?")?;
    }
    Ok(())
}

/// Refuses to remove a node whose earlier copy may be the last one. The managers know lost nodes, but not what a ready one lacks.
pub async fn check_has_no_last_copy(context: &CommandContext, node: &str) -> Result<(), Failure> {
    let volumes = match context.client.list_volumes().await {
        // An older manager has no such list.
        Err(failure) if failure.is_unsupported() => return Ok(()),
        listed => listed?,
    };
    let reachable = || volumes.iter().filter(|copy| copy.node_state == "ready");
    if !reachable().any(|copy| copy.is_spare) {
        return Ok(());
    }
    let request = GetNodeRequest { read: None, reference: node.to_owned() };
    let id = context.client.unary(request, Control::get_node).await?.id;
    for spare in reachable().filter(|copy| copy.is_spare && copy.node_id == id) {
        let Volume { name, node: on, .. } = spare;
        let Some(home) = reachable().find(|copy| copy.name == *name && !copy.is_spare) else { continue };
        let hint = format!(
            "save it with `goatctl volume export {name} {name}-{on}.tar --node {on}`; --force goes on without it"
        );
        check_is_not_last(context, spare, home)
            .await
            .map_err(|failure| Failure::failed(failure.message).with_hint(hint))?;
        warn_about_store(context, spare).await;
    }
    Ok(())
}

/// A store that is a directory has not moved with its volume.
async fn warn_about_store(context: &CommandContext, Volume { name, node, .. }: &Volume) {
    let rows = context.client.list_backup_settings().await.map(|reply| reply.volumes).unwrap_or_default();
    let store = rows.into_iter().find(|row| row.volume == *name).and_then(|row| row.settings?.store);
    if let Some(store) = store.filter(|store| store.repository.starts_with('/')) {
        print_stderr(&format!(
            "warning: {node} may have the only backups of {name}, in {:?}; keep its disk until `goatctl volume backups {name}` lists some",
            store.repository
        ));
    }
}

/// Returns the nodes with an earlier copy that a task can get.
pub(super) fn nodes_with_spares(volumes: &[Volume], name: &str) -> Vec<String> {
    volumes
        .iter()
        .filter(|volume| volume.name == name && volume.is_spare && !volume.is_made_for_reader)
        .map(|volume| volume.node.clone())
        .collect()
}
