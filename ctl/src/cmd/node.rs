//! `node`: lists, drains, labels and removes nodes.

mod stranded;

use std::time::Duration;

use goat_core::model::{Driver, Inventory, NodeState, OPERATOR_LABEL_PREFIX, Resources};
use goat_proto::convert::WireEnum;
use goat_proto::v1::{
    GetNodeRequest, Node, NodeReply, SetNodeAvailabilityRequest, SetNodeLabelsRequest, WhatIfRequest,
};
use serde_json::json;

use super::service::name_or_reference;
use super::volume::last_copy::check_has_no_last_copy;
use super::what_if::Preview;
use crate::cli::{DrainFlags, ListFlags, ReadFlags, WaitFlags};
use crate::client::{Control, new_request_id};
use crate::command_context::CommandContext;
use crate::describe::key_value_lines;
use crate::exit::{Failure, print_stderr};
use crate::output::{age, format_bytes, format_cpus, local_time, time_until};
use crate::rows::{NodePage, NodeRow};
use crate::values::duration_ms;
use crate::wait::{DrainWait, WaitOutcome, wait};
use stranded::Choice;
pub use stranded::confirm_data_loss;

pub async fn ls(context: &CommandContext, state: Option<String>, flags: &ListFlags) -> Result<(), Failure> {
    let (client, out) = (&context.client, context.out);
    let reply = client.list_nodes(flags.read.options()).await?;
    context.note_staleness(&flags.read, reply.read);
    let mut nodes = reply.nodes;
    nodes.retain(|node| state.as_ref().is_none_or(|state| *state == node.state));
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    if flags.quiet {
        return out.names(nodes.iter().map(|node| &node.name));
    }
    let header = ["ID", "NAME", "STATE", "AVAILABILITY", "ADDRESS", "TASKS", "CPU", "MEMORY", "SINCE", "PROBLEM"];
    out.list(&nodes, NodeRow::from, &header, row)
}

fn row(node: &Node) -> Vec<String> {
    let (total, reserved) = totals(node);
    let conditions = node.inventory.as_ref().map(|inventory| inventory.conditions.join(", ")).unwrap_or_default();
    let problem = if is_replaced(node) {
        "replaced by a node with its name; remove it with `goatctl node rm`".into()
    } else {
        conditions
    };
    vec![
        node.id.clone(),
        node.name.clone(),
        node.state.clone(),
        availability(node),
        node.address.clone(),
        format!("{}/{}", node.tasks, task_limit(node)),
        format!("{}/{}", format_cpus(reserved.cpu_millis), format_cpus(total.cpu_millis)),
        format!("{}/{}", format_bytes(reserved.memory_bytes), format_bytes(total.memory_bytes)),
        age(node.state_since_ms),
        problem,
    ]
}

/// Whether the machine has joined again as a new node with the same name. The old node, which was down, is then renamed
/// to its ID.
pub(super) fn is_replaced(node: &Node) -> bool {
    node.state() == Some(NodeState::Down) && node.name.starts_with(&node.id)
}

pub(super) fn has_docker(node: &Node) -> bool {
    node.inventory.iter().flat_map(|inventory| &inventory.drivers).any(|driver| driver == Driver::Docker.wire_name())
}

/// The availability, with the time until the deadline of a drain.
fn availability(node: &Node) -> String {
    match node.drain_until_ms {
        Some(until_ms) => {
            format!("{}, {}", node.availability, time_until(until_ms).unwrap_or_else(|| "deadline passed".into()))
        }
        None => node.availability.clone(),
    }
}

fn availability_with_deadline(node: &Node) -> String {
    match node.drain_until_ms {
        Some(until_ms) => format!("{} until {} ({})", node.availability, local_time(until_ms), availability(node)),
        None => node.availability.clone(),
    }
}

/// The task limit that the scheduler uses; for workers that do not report one, the default for their size.
fn task_limit(node: &Node) -> u32 {
    Inventory::from(node.inventory.clone().unwrap_or_default()).task_limit()
}

fn totals(node: &Node) -> (Resources, Resources) {
    let total = node.inventory.as_ref().and_then(|inventory| inventory.total).unwrap_or_default();
    (total.into(), node.reserved.unwrap_or_default().into())
}

pub async fn inspect(context: &CommandContext, reference: String, read: &ReadFlags) -> Result<(), Failure> {
    let request = GetNodeRequest { read: read.options(), reference };
    let node = context.client.unary(request, Control::get_node).await?;
    if context.out.is_json() {
        return context.out.json(&NodePage::from(&node));
    }
    let (total, reserved) = totals(&node);
    let inventory = Inventory::from(node.inventory.clone().unwrap_or_default());
    let images =
        inventory.images.iter().map(|image| format!("{} ({})", image.reference, format_bytes(image.size_bytes)));
    let drivers: Vec<&str> = inventory.drivers.iter().map(|driver| driver.wire_name()).collect();
    let conditions: Vec<&str> = inventory.conditions.iter().map(String::as_str).collect();
    let of = |reserved: String, total: String| format!("{reserved} reserved of {total}");
    let entries = [
        ("ID", node.id.clone()),
        ("Name", node.name.clone()),
        ("State", format!("{} since {} ({})", node.state, local_time(node.state_since_ms), age(node.state_since_ms))),
        ("Availability", availability_with_deadline(&node)),
        ("Problems", conditions.join(", ")),
        ("Address", node.address.clone()),
        ("Labels", key_value_lines(&node.labels)),
        ("Tasks", format!("{} of at most {}", node.tasks, task_limit(&node))),
        ("CPU", of(format_cpus(reserved.cpu_millis), format_cpus(total.cpu_millis))),
        ("Memory", of(format_bytes(reserved.memory_bytes), format_bytes(total.memory_bytes))),
        ("Disk", of(format_bytes(reserved.disk_bytes), format_bytes(total.disk_bytes))),
        ("Disk free", format_bytes(inventory.disk_free_bytes)),
        ("Drivers", drivers.join(", ")),
        ("Images", images.collect::<Vec<_>>().join("\n")),
        ("Registered", format!("{} ({})", local_time(node.registered_at_ms), age(node.registered_at_ms))),
        ("Agent", inventory.agent_version.clone()),
        ("Version", node.version.to_string()),
    ];
    let page: Vec<_> = entries.into_iter().filter(|(_, value): &(_, String)| !value.is_empty()).collect();
    context.out.page(&page)
}

/// The options of a drain.
#[derive(Debug, Clone, Copy, Default)]
pub struct Drain {
    pub deadline: Option<Duration>,
    /// Whether the user accepts the loss of data.
    pub force: bool,
    /// Whether the node is removed afterwards.
    pub is_leaving: bool,
}

/// Asks about data that would be lost, moves the volumes if that is wanted, and shows what the drain will do. Returns `false` after a dry run.
pub async fn prepare_drain(
    context: &CommandContext,
    reference: &str,
    options: DrainFlags,
    force: bool,
    flags: &WaitFlags,
) -> Result<bool, Failure> {
    confirm_data_loss(context, reference, force || options.dry_run).await?;
    if options.move_volumes && !options.dry_run {
        stranded::move_volumes(context, reference, flags).await?;
    }
    let change =
        WhatIfRequest { drained_node: reference.into(), moves_volumes: options.move_volumes, ..Default::default() };
    preview(context, change, options.dry_run, flags).await
}

/// Shows what a member's leaving will do. Returns `false` after a dry run.
pub(super) async fn preview(
    context: &CommandContext,
    change: WhatIfRequest,
    dry_run: bool,
    flags: &WaitFlags,
) -> Result<bool, Failure> {
    if dry_run {
        Preview::of(&context.client, change, true).await?.print(context.out)?;
    } else if !flags.quiet && !context.out.is_json() {
        Preview::of(&context.client, change, false).await?.lines().iter().for_each(|line| print_stderr(line));
    }
    Ok(!dry_run)
}

pub async fn drain(
    context: &CommandContext,
    reference: String,
    drain: Drain,
    flags: &WaitFlags,
) -> Result<(), Failure> {
    let (client, out) = (&context.client, context.out);
    if stranded::confirm(context, &reference, drain.force, !flags.detach).await? == Choice::MoveVolumes {
        stranded::move_volumes(context, &reference, flags).await?;
    }
    let reply = set_availability(context, &reference, "drain", drain).await?;
    if flags.quiet {
        out.line(&reply.id)?;
    }
    let (mut seen, mut waited, mut within) = (None, WaitOutcome::Detached, client.timeout());
    if !flags.detach {
        let mut condition = DrainWait::new(&reply.id, name_or_reference(&reply.name, &reference));
        waited = wait(client, &mut condition, total_timeout(drain.deadline, flags), reply.index, flags.quiet).await?;
        (seen, within) = (condition.node, client.final_read_timeout());
    }
    if flags.quiet {
        return Ok(());
    }
    let state = if waited == WaitOutcome::Reached { "drained" } else { "draining" };
    match seen {
        Some(node) => print(context, &node, state),
        None => print(context, &get_node(context, &reply, within).await?, state),
    }
}

/// The total time to wait: tasks that are stopped at the deadline still need time to end.
fn total_timeout(deadline: Option<Duration>, flags: &WaitFlags) -> Duration {
    flags.wait_timeout.saturating_add(deadline.unwrap_or_default())
}

/// Drains a node and waits. Returns whether it is empty; `false` if the user does not wait.
pub async fn drain_until_empty(
    context: &CommandContext,
    reference: &str,
    drain: Drain,
    flags: &WaitFlags,
) -> Result<bool, Failure> {
    // Without `--force`, the managers refuse to remove a node that has volumes.
    if drain.force {
        stranded::confirm(context, reference, true, false).await?;
    } else if drain.is_leaving {
        check_has_no_last_copy(context, reference).await?;
    }
    let reply = set_availability(context, reference, "drain", drain).await?;
    if flags.detach {
        return Ok(false);
    }
    let mut condition = DrainWait::new(&reply.id, name_or_reference(&reply.name, reference));
    let waited =
        wait(&context.client, &mut condition, total_timeout(drain.deadline, flags), reply.index, flags.quiet).await?;
    Ok(waited == WaitOutcome::Reached)
}

/// Reports that the node was not removed because it is still draining.
pub(super) fn print_still_draining(context: &CommandContext, reference: &str) -> Result<(), Failure> {
    let line =
        format!("{reference}  draining; when it is empty, repeat the command or run `goatctl node rm {reference}`");
    context.out.json_or_line(&json!({ "name": reference, "removed": false }), line)
}

/// `state`: the word for the node afterwards.
pub async fn change_availability(context: &CommandContext, node: &str, to: &str, state: &str) -> Result<(), Failure> {
    let reply = set_availability(context, node, to, Drain::default()).await?;
    print(context, &get_node(context, &reply, context.client.timeout()).await?, state)
}

pub async fn label(context: &CommandContext, reference: String, labels: Vec<String>) -> Result<(), Failure> {
    let mut request = SetNodeLabelsRequest { request_id: new_request_id(), reference, ..Default::default() };
    for label in labels {
        match (label.split_once('='), label.strip_suffix('-')) {
            (Some((key, value)), _) => drop(request.set.insert(key.to_owned(), value.to_owned())),
            (None, Some(key)) => request.remove.push(key.to_owned()),
            (None, None) => {
                return Err(Failure::usage(format!(
                    "invalid label {label:?}: use KEY=VALUE to set a label, KEY- to remove it"
                )));
            }
        }
    }
    let reply = context.client.unary(request, Control::set_node_labels).await?;
    let node = get_node(context, &reply, context.client.timeout()).await?;
    let labels = key_value_lines(&node.labels).replace('\n', " ");
    context.out.json_or_line(&NodeRow::from(&node), format_args!("{}  {}  {labels}", node.id, node.name))
}

async fn set_availability(
    context: &CommandContext,
    reference: &str,
    availability: &str,
    drain: Drain,
) -> Result<NodeReply, Failure> {
    let request = SetNodeAvailabilityRequest {
        request_id: new_request_id(),
        reference: reference.to_owned(),
        availability: availability.into(),
        within_ms: drain.deadline.map(duration_ms),
        force: drain.force,
        is_leaving: drain.is_leaving,
    };
    let reply = context.client.unary(request, Control::set_node_availability).await?;
    reply.warnings.iter().for_each(|warning| print_stderr(&format!("warning: {warning}")));
    Ok(reply)
}

/// Reads the node after an accepted change.
async fn get_node(context: &CommandContext, reply: &NodeReply, within: Duration) -> Result<Node, Failure> {
    let request = GetNodeRequest { read: None, reference: reply.id.clone() };
    let got = context.client.unary_with_timeout(within, request, Control::get_node);
    got.await.map_err(|failure| failure.after_acceptance(&format!("node {}", reply.id)))
}

fn print(context: &CommandContext, node: &Node, state: &str) -> Result<(), Failure> {
    let line = format!("{}  {}  {state}  {} tasks", node.id, node.name, node.tasks);
    context.out.json_or_line(&NodeRow::from(node), line)
}

pub async fn update(
    context: &CommandContext,
    reference: String,
    availability: Option<String>,
    added: Vec<(String, String)>,
    removed: Vec<String>,
) -> Result<(), Failure> {
    if availability.as_deref() == Some("drain") {
        confirm_data_loss(context, &reference, false).await?;
        stranded::confirm(context, &reference, false, false).await?;
    }
    let key = |key: String| format!("{OPERATOR_LABEL_PREFIX}{key}");
    let request = SetNodeLabelsRequest {
        request_id: new_request_id(),
        reference: reference.clone(),
        set: added.into_iter().map(|(name, value)| (key(name), value)).collect(),
        remove: removed.into_iter().map(key).collect(),
    };
    let mut reply = context.client.unary(request, Control::set_node_labels).await?;
    if let Some(availability) = availability {
        reply = set_availability(context, &reference, &availability, Drain::default()).await?;
    }
    print(context, &get_node(context, &reply, context.client.timeout()).await?, "updated")
}
