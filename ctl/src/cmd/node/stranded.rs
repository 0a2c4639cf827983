//! Names the services that a drain would stop because their data is on the node, and the data that it would discard,
//! before anything stops.

use std::collections::BTreeSet;

use goat_core::model::text::list;
use goat_core::model::volume::{
    binding_mounts, is_of_one_node, lasting_mounts, lost_image_volumes, may_be_named, path_mounts, split_path_record,
};
use goat_core::model::{Inventory, Mode, Mount, ServiceSpec};
use goat_proto::v1::{GetTaskRequest, ListTasksRequest, Task, Volume};
use tonic::Code;

use crate::cli::{ConvergeFlags, WaitFlags};
use crate::client::{Client, Control};
use crate::cmd::changed_mounts::KnownData;
use crate::cmd::confirmation;
use crate::cmd::second_writers::present_specs;
use crate::cmd::volume::transfer;
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};
use crate::rows::spec_of;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    Drain,
    MoveVolumes,
}

/// The services that have a task and its data on a node.
#[derive(Debug, Default)]
struct Stranded {
    by_volumes: BTreeSet<String>,
    /// A path may be on a server, in which case the task moves.
    by_paths: BTreeSet<String>,
    /// The jobs that have a schedule and a volume on the node, but no task now.
    scheduled_jobs: BTreeSet<String>,
}

/// Warns, and asks on a terminal unless the user has used `--force`. A script gets the drain that it has always got.
/// `can_move`: whether the command can wait for a move.
pub async fn confirm(context: &CommandContext, node: &str, force: bool, can_move: bool) -> Result<Choice, Failure> {
    let Stranded { by_volumes, by_paths, scheduled_jobs } = find(&context.client, node).await?;
    if !scheduled_jobs.is_empty() {
        print_stderr(&format!(
            "warning: runs of {} wait until {node} is active again, since their volumes are there; \
             `goatctl node drain {node} --move-volumes` takes them along",
            list(&scheduled_jobs)
        ));
    }
    if !by_volumes.is_empty() {
        print_stderr(&format!(
            "warning: the drain stops tasks of {} until {node} is active again, since their volumes are there; \
             `goatctl node drain {node} --move-volumes` takes them along",
            list(&by_volumes)
        ));
    }
    if !by_paths.is_empty() {
        print_stderr(&format!(
            "warning: the drain may stop tasks of {}, unless another node has the data of their paths",
            list(&by_paths)
        ));
    }
    if (by_volumes.is_empty() && by_paths.is_empty()) || force || !confirmation::can_ask() {
        return Ok(Choice::Drain);
    }
    let offers_move = can_move && !by_volumes.is_empty();
    let question = match offers_move {
        true => "Stop these tasks (y), move their volumes first (m), or change nothing (n)? [y/m/N]",
        false => "Stop these tasks? [y/N]",
    };
    match confirmation::ask(question)?.as_str() {
        "y" | "yes" => Ok(Choice::Drain),
        "m" | "move" if offers_move => Ok(Choice::MoveVolumes),
        _ => Err(Failure::failed(format!("{node} was not drained: not confirmed"))),
    }
}

/// Warns of the data that tasks on other nodes will lack. Asks like [`confirm`] about the volumes that only images declare.
pub async fn confirm_data_loss(context: &CommandContext, node: &str, force: bool) -> Result<(), Failure> {
    let discarded = find_discarded(&context.client, node).await?;
    for (service, path) in &discarded {
        print_stderr(&format!(
            "warning: the drain discards the data of {service} in {path:?}, where only its image declares a volume; \
             to keep it, let the server save its memory, fill a named volume with `goatctl cp` and \
             `goatctl volume import`, and mount it there"
        ));
    }
    warn_about_only_copies(&context.client, node).await?;
    if discarded.is_empty() || force || !confirmation::declines("Discard this data?")? {
        return Ok(());
    }
    Err(Failure::failed(format!("{node} was not drained: not confirmed")))
}

/// Warns of the volumes of global services that no other node has, and of those that are named after the node.
/// They do not move, and no task waits for them.
async fn warn_about_only_copies(client: &Client, node: &str) -> Result<(), Failure> {
    let mut volumes = KnownData::list(client).await?;
    volumes.retain(|copy| !copy.is_spare);
    let is_only_copy = |copy: &&Volume| volumes.iter().filter(|other| other.name == copy.name).count() == 1;
    let here = volumes.iter().filter(|copy| copy.node == node || copy.node_id == node);
    let left: Vec<&Volume> = here.filter(is_only_copy).collect();
    if left.is_empty() {
        return Ok(());
    }
    for spec in &present_specs(client).await? {
        let is_global = spec.mode == Mode::Global;
        let stays = |mount: &Mount, copy: &Volume| {
            is_global || (is_of_one_node(mount) && [&copy.node, &copy.node_id].iter().any(|it| copy.name.contains(*it)))
        };
        let is_written = |copy: &&&Volume| {
            lasting_mounts(spec).any(|it| !it.read_only && may_be_named(it, spec, &copy.name) && stays(it, copy))
        };
        let kind = if is_global { "the global service " } else { "" };
        for Volume { name, node, .. } in left.iter().filter(is_written) {
            print_stderr(&format!(
                "warning: only {node} has the volume {name} of {kind}{}; it does not move, and a task on another node starts \
                 without its data; `goatctl volume export {name} FILE.tar --node {node}` saves it",
                spec.name
            ));
        }
    }
    Ok(())
}

/// Returns the names of services, each with a path.
async fn find_discarded(client: &Client, node: &str) -> Result<BTreeSet<(String, String)>, Failure> {
    let mut discarded = BTreeSet::new();
    // The drain itself refuses a wrong name.
    let Some(node) = client.find_node(node).await? else { return Ok(discarded) };
    let images = Inventory::from(node.inventory.unwrap_or_default()).images;
    if images.iter().all(|image| image.volumes.is_empty()) {
        return Ok(discarded);
    }
    // During an update, a task may have another spec than its service.
    let mut versions = BTreeSet::new();
    for task in wanted_tasks(client, node.id).await? {
        if !versions.insert((task.service_id, task.spec_version)) {
            continue;
        }
        let request = GetTaskRequest { read: None, reference: task.id };
        let detail = client.unary_unless(&[Code::NotFound], request, Control::get_task).await?;
        let Some(wire) = detail.and_then(|detail| detail.spec) else { continue };
        let spec = spec_of(Some(&wire))?;
        discarded.extend(lost_image_volumes(&spec, &images).map(|path| (spec.name.clone(), path.to_owned())));
    }
    Ok(discarded)
}

async fn wanted_tasks(client: &Client, node: String) -> Result<Vec<Task>, Failure> {
    let request = ListTasksRequest { node, ..ListTasksRequest::default() };
    let mut tasks = client.find_tasks(request).await?.map(|reply| reply.tasks).unwrap_or_default();
    tasks.retain(|task| task.desired == "running" && task.state().is_some_and(|it| !it.is_terminal()));
    Ok(tasks)
}

/// Moves the volumes of a node. Fails if a service still needs one there, since the drain would stop it.
pub async fn move_volumes(context: &CommandContext, node: &str, flags: &WaitFlags) -> Result<(), Failure> {
    transfer::move_volumes_off(context, node, &ConvergeFlags::for_move(flags)).await?;
    let left = find(&context.client, node).await?.by_volumes;
    if left.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!("{node} was not drained, since a volume of {} cannot move", list(&left)))
        .with_hint("`goatctl volume move NAME` names the reason; a drain without --move-volumes stops these tasks"))
}

async fn find(client: &Client, node: &str) -> Result<Stranded, Failure> {
    let mut stranded = Stranded::default();
    let mut data = match client.list_volumes_and_paths().await {
        // An older manager ties no task to a node.
        Err(failure) if failure.is_unsupported() => Vec::new(),
        volumes => volumes?,
    };
    data.retain(|row| !row.is_spare && (row.node == node || row.node_id == node));
    if data.is_empty() {
        return Ok(stranded);
    }
    let tasks = wanted_tasks(client, data[0].node_id.clone()).await?;
    let present: BTreeSet<&String> = tasks.iter().map(|task| &task.service_id).collect();
    for service in client.list_services(None).await?.services.iter().filter(|service| !service.removed) {
        let spec = spec_of(service.spec.as_ref())?;
        let is_tied = binding_mounts(&spec).any(|mount| data.iter().any(|row| may_be_named(mount, &spec, &row.name)));
        if !present.contains(&service.id) {
            let has_schedule = spec.job.as_ref().is_some_and(|job| job.schedule.is_some());
            stranded.scheduled_jobs.extend((is_tied && has_schedule).then_some(spec.name));
        } else if is_tied {
            stranded.by_volumes.insert(spec.name);
        } else if has_path(&spec, &data) {
            stranded.by_paths.insert(spec.name);
        }
    }
    Ok(stranded)
}

fn has_path(spec: &ServiceSpec, data: &[Volume]) -> bool {
    let mut own = data.iter().filter_map(|row| split_path_record(&row.name)).filter(|(_, name)| *name == spec.name);
    own.any(|(path, _)| path_mounts(spec).any(|mount| !mount.is_shared && may_be_named(mount, spec, path)))
}
