//! `volume`: lists and deletes local volumes. Only a move, a restore or an import with `--force` also deletes the data of one.

pub mod backup;
pub mod databases;
pub mod export;
mod gzip;
mod host_names;
mod host_ports;
pub mod import;
pub mod last_copy;
mod missing_task;
mod nested;
pub mod parts;
pub mod restore;
mod scripts;
mod set_aside;
mod similar_names;
pub(super) mod steps;
pub mod store_secrets;
mod stored_options;
mod stores;
pub mod transfer;
pub mod unrecorded;

use goat_core::model::LifeId;
use goat_proto::v1::{ForgetVolumeRequest, RemoveVolumeRequest, Volume};
use serde_json::json;

use super::file::report;
use super::volume_sizes;
use super::{confirmation, rollback_data};
use crate::client::{Control, NodeOperationsClient, new_request_id};
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};
use crate::output::{age, format_bytes, or_dash, rfc3339};
use crate::rows::non_empty;

pub async fn ls(context: &CommandContext, name: Option<&str>) -> Result<(), Failure> {
    let volumes = context.client.list_volumes().await?;
    print(context, &if let Some(name) = name { named(volumes, name, None)? } else { volumes }).await
}

pub async fn rm(
    context: &CommandContext,
    name: &str,
    node: Option<String>,
    forget: bool,
    force: bool,
) -> Result<(), Failure> {
    let volumes = context.client.list_volumes().await?;
    let spares = last_copy::nodes_with_spares(&volumes, name);
    let home = volumes.iter().find(|it| it.name == name && !it.is_spare).cloned();
    match &named(volumes, name, node)?[..] {
        [volume] => {
            if let Some(home) = home.filter(|_| volume.is_spare && !forget && !force) {
                last_copy::check_is_not_last(context, volume, &home).await?;
            }
            if volume.is_diverged && !forget {
                confirm_loss(volume, force)?;
            }
            if !volume.is_spare && !volume.services.is_empty() && spares.is_empty() {
                unrecorded::warn_of_substitutes(&context.client, volume).await?;
            }
            remove(context, volume, forget, &spares).await
        }
        several => {
            Err(Failure::usage(format!("{} nodes have a volume {name}", several.len()))
                .with_hint("choose one with --node"))
        }
    }
}

/// Warns of a copy with data of its own, and asks on a terminal. A script deletes it as it always has.
fn confirm_loss(spare: &Volume, force: bool) -> Result<(), Failure> {
    let Volume { name, node, .. } = spare;
    print_stderr(&format!("warning: the copy on {node} may have data that no other copy of {name} has"));
    if force || !confirmation::declines("Delete it?")? {
        return Ok(());
    }
    Err(Failure::failed("nothing was deleted: not confirmed")
        .with_hint(format!("`goatctl volume export {name} {name}-{node}.tar --node {node}` saves that copy")))
}

pub async fn prune(context: &CommandContext, force: bool) -> Result<(), Failure> {
    let mut volumes = context.client.list_volumes().await?;
    let is_away = |volume: &&Volume| !volume.is_spare && volume.node_state != "ready";
    let away = Vec::from_iter(volumes.iter().filter(is_away).cloned());
    volumes.retain(|volume| volume.services.is_empty());
    rollback_data::keep_needed(&context.client, &mut volumes).await?;
    keep_set_aside(&mut volumes);
    keep_with_unknown_user(&mut volumes);
    keep_last_copies(&mut volumes, &away);
    if !force {
        print_stderr(if volumes.is_empty() {
            "there is nothing to delete"
        } else {
            "nothing was deleted; --force deletes these volumes with their data"
        });
        return print(context, &volumes).await;
    }
    let mut left = 0;
    for volume in &volumes {
        if let Err(failure) = remove(context, volume, false, &[]).await {
            let Volume { name, node, .. } = volume;
            let remedy = if volume.node_state == "ready" {
                String::new()
            } else {
                format!(
                    "; if {node} is lost, `goatctl volume rm {name} --node {node} --forget` deletes only the record"
                )
            };
            print_stderr(&format!("{name} on {node}: {}{remedy}", failure.message));
            left += 1;
        }
    }
    if left == 0 {
        Ok(())
    } else {
        Err(Failure::failed(format!("{left} of {} volumes were not deleted", volumes.len())))
    }
}

/// Takes the copies with data of their own out of a list of unused volumes, and names them.
fn keep_set_aside(unused: &mut Vec<Volume>) {
    let set_aside: Vec<Volume> = unused.extract_if(.., |volume| volume.is_diverged).collect();
    for Volume { name, node, .. } in set_aside {
        print_stderr(&format!(
            "note: {name} stays, since its copy on {node} was set aside and may have newer data; \
             `goatctl volume rm {name} --node {node}` deletes that copy"
        ));
        // Without the copy in use, the next task would start with the one that was set aside.
        unused.retain(|other| other.name != name || other.is_spare);
    }
}

/// Takes the volumes that only seem unused, since the managers have lost their services, out of a list, and names them.
fn keep_with_unknown_user(unused: &mut Vec<Volume>) {
    for Volume { name, node, .. } in unused.extract_if(.., |volume| volume.has_unknown_user && !volume.is_spare) {
        print_stderr(&format!(
            "note: {name} stays, since tasks that the managers do not know have used it; `goatctl volume rm {name} --node {node}` \
             deletes it"
        ));
    }
}

/// Takes the earlier copies out of a list whose present ones are `away`, and names them.
fn keep_last_copies(unused: &mut Vec<Volume>, away: &[Volume]) {
    for Volume { name, node: home, .. } in away {
        let is_earlier = |copy: &mut Volume| copy.name == *name && copy.is_spare && !copy.is_made_for_reader;
        for Volume { node, .. } in unused.extract_if(.., is_earlier) {
            print_stderr(&format!(
                "note: the copy on {node} stays, since it may be the last one of {name}: {home} does not respond"
            ));
        }
    }
}

fn named(mut volumes: Vec<Volume>, name: &str, node: Option<String>) -> Result<Vec<Volume>, Failure> {
    volumes.retain(|volume| {
        volume.name == name && node.as_ref().is_none_or(|node| [&volume.node, &volume.node_id].contains(&node))
    });
    if volumes.is_empty() {
        return Err(Failure::failed(format!("no volume {name:?}"))
            .with_hint("`goatctl volume ls` lists the volumes with their nodes"));
    }
    Ok(volumes)
}

/// Deletes the data before the record, so that an interrupted removal can be repeated.
async fn remove(context: &CommandContext, volume: &Volume, keeps_data: bool, spares: &[String]) -> Result<(), Failure> {
    let Volume { name, node, node_id, .. } = volume.clone();
    if !keeps_data {
        let request = RemoveVolumeRequest { node_id: node_id.clone(), volume: name.clone() };
        let deleted = context.client.operate(request, NodeOperationsClient::remove_volume).await;
        let hint = format!("if {node} is lost, --forget deletes only the record");
        deleted.map_err(|failure| if volume.node_state == "ready" { failure } else { failure.with_hint(hint) })?;
    }
    let request = ForgetVolumeRequest { request_id: new_request_id(), name, node_id };
    context.client.unary(request, Control::forget_volume).await?;
    if !volume.services.is_empty() && !volume.is_spare {
        let data = match spares {
            [] => format!("without the data of {}", volume.name),
            [node] => format!("on {node} with the earlier copy of {}", volume.name),
            _ => format!("with the earlier copy of {} that was used last", volume.name),
        };
        print_stderr(&format!("warning: {} may now start {data}", volume.services.join(", ")));
    }
    if keeps_data && volume.node_state == "ready" {
        print_stderr(&format!(
            "note: if {node} still has the files, they stay, and a task that starts there finds them"
        ));
    }
    report(context, &volume.name, &format!("{} on {node}", if keeps_data { "forgotten" } else { "deleted" }))
}

/// Returns the text for a life in a table. Data from before lives has the id 0.
fn life_text(life: &str) -> String {
    if life.parse() == Ok(LifeId::ADOPTED) { "adopted".into() } else { or_dash(life) }
}

async fn print(context: &CommandContext, volumes: &[Volume]) -> Result<(), Failure> {
    let sizes = volume_sizes::measure(&context.client, volumes).await;
    let size = |volume: &Volume| match (sizes.is_missing(volume), sizes.bytes_of(volume)) {
        (true, Some(bytes)) => format!("{} (replaced)", format_bytes(bytes)),
        (true, None) => "missing".into(),
        (false, bytes) => bytes.map_or("-".into(), format_bytes),
    };
    let state =
        |volume: &Volume| if volume.node_state.is_empty() { "removed".to_owned() } else { volume.node_state.clone() };
    let to_json = |volume: &Volume| {
        json!({
            "name": volume.name,
            "node": volume.node,
            "node_id": volume.node_id,
            "node_state": state(volume),
            "created_at": rfc3339(volume.created_at_ms),
            "services": volume.services,
            "spare": volume.is_spare,
            "set_aside": volume.is_diverged,
            "life": non_empty(&volume.life),
            "size_bytes": sizes.bytes_of(volume),
            "missing": sizes.is_missing(volume),
        })
    };
    let row = |volume: &Volume| {
        vec![
            volume.name.clone(),
            volume.node.clone(),
            state(volume),
            age(volume.created_at_ms),
            size(volume),
            life_text(&volume.life),
            match (volume.is_spare, volume.is_diverged) {
                (_, true) => "- (set aside; may have newer data)".into(),
                (true, false) => "- (an earlier copy)".into(),
                (false, false) => or_dash(&volume.services.join(", ")),
            },
        ]
    };
    context.out.list(volumes, to_json, &["NAME", "NODE", "NODE STATE", "CREATED", "SIZE", "LIFE", "SERVICES"], row)
}
