//! Nodes: list, get, drain, activate, label, remove; and their volumes.

use goat_core::model::{Availability, MAX_OPERATOR_LABELS, Node, NodeId, NodeState, RequestId};
use goat_core::state::State;
use goat_core::state::command::{Action, Answer, Outcome};
use goat_core::volumes::node_data::{self, DataAtStake};
use goat_proto::{convert, v1};
use tonic::Status;

use super::lookup::{self, Access};
use super::pages::{page, range_after};
use super::{Control, read_info, with_read_index};
use crate::raft::Group;
use crate::read_model;
use crate::rpc::check_size;

fn reply((answer, index): (Answer, u64), name: String) -> Result<v1::NodeReply, Status> {
    match answer {
        Answer::Node { id, version } => {
            Ok(v1::NodeReply { id: id.to_string(), version: version.0, index, name, warnings: Vec::new() })
        }
        other => Err(Status::already_exists(format!("the request id was already used for another request: {other:?}"))),
    }
}

pub(super) async fn list(control: &Control, request: v1::ListNodesRequest) -> Result<v1::ListNodesReply, Status> {
    let (group, read) = control.group_for_read(request.read).await?;
    let state = group.view().read();
    let read = read_info(read, &state);
    let rows = state.nodes_in(range_after::<NodeId>(&request.page)?);
    let (nodes, next) = page(rows, |row: &Node| read_model::node(&state, row), |row: &Node| row.id.to_string());
    Ok(v1::ListNodesReply { read: Some(read), nodes, next })
}

pub(super) async fn get(control: &Control, request: v1::GetNodeRequest) -> Result<v1::Node, Status> {
    let (group, _) = control.group_for_read(request.read).await?;
    let state = group.view().read();
    Ok(read_model::node(&state, lookup::node(&state, &request.reference, Access::Read)?))
}

/// The node that a change is for, and its name. See the same function for services about retries.
async fn resolve_node(control: &Control, request_id: &str, reference: &str) -> Result<(Group, NodeId, String), Status> {
    let (group, read) = control.group_for_read(None).await?;
    let request = convert::parse("request_id", request_id)?;
    let (id, name) = {
        let state = group.view().read();
        let id = match state.cached_response(request) {
            Some(Outcome::Done(Answer::Node { id, .. })) => *id,
            Some(_) => NodeId::from_bits(0),
            None => with_read_index(lookup::node(&state, reference, Access::Change), read, &state)?.id,
        };
        (id, state.node(id).map(|node| node.name.clone()).unwrap_or_default())
    };
    Ok((group, id, name))
}

/// Refuses a change that loses data without the user's consent. Returns the warnings. A retry is not checked, since its
/// outcome is known.
fn check_data(
    group: &Group,
    request_id: &str,
    node: NodeId,
    consent: Result<(), &str>,
    at_stake: impl FnOnce(&State, &Node) -> DataAtStake,
) -> Result<Vec<String>, Status> {
    let request = convert::parse("request_id", request_id)?;
    let state = group.view().read();
    let DataAtStake { loss, warnings } = state.node(node).map(|node| at_stake(&state, node)).unwrap_or_default();
    match (loss, consent) {
        (Some(loss), Err(remedy)) if state.cached_response(request).is_none() => {
            Err(Status::failed_precondition(format!("{loss}; {remedy}")))
        }
        (loss, _) => Ok(loss.into_iter().chain(warnings).collect()),
    }
}

pub(super) async fn set_availability(
    control: &Control,
    request: v1::SetNodeAvailabilityRequest,
) -> Result<v1::NodeReply, Status> {
    let (group, node, name) = resolve_node(control, &request.request_id, &request.reference).await?;
    let availability: Availability = convert::parse_enum("availability", &request.availability)?;
    let remedy = match request.is_leaving {
        true => {
            "save the data first, move volumes with `goatctl node drain NODE --move-volumes`, or leave without it: `goatctl cluster leave --force`"
        }
        false => "name the volume to keep its data, or drain without it: `goatctl node drain --force`",
    };
    let at_stake = |state: &State, node: &Node| match availability {
        Availability::Drain if request.is_leaving => {
            node_data::of_removal(state, node).and(node_data::of_drain(state, node))
        }
        Availability::Drain => node_data::of_drain(state, node),
        Availability::Active | Availability::Pause => DataAtStake::default(),
    };
    let warnings = check_data(&group, &request.request_id, node, request.force.then_some(()).ok_or(remedy), at_stake)?;
    let action = match (availability, request.within_ms) {
        (Availability::Drain, Some(within_ms)) => Action::DrainNode { node, within_ms },
        (availability, _) => Action::SetAvailability { node, availability },
    };
    Ok(v1::NodeReply { warnings, ..reply(control.mutate(&group, &request.request_id, action).await?, name)? })
}

pub(super) async fn set_labels(control: &Control, request: v1::SetNodeLabelsRequest) -> Result<v1::NodeReply, Status> {
    for (field, count) in [("set", request.set.len()), ("remove", request.remove.len())] {
        if count > MAX_OPERATOR_LABELS {
            return Err(Status::invalid_argument(format!(
                "{field}: {count} labels are over the limit of {MAX_OPERATOR_LABELS} for one request; use several \
                 requests"
            )));
        }
    }
    let (group, node, name) = resolve_node(control, &request.request_id, &request.reference).await?;
    let action = Action::SetNodeLabels { node, set: request.set.into_iter().collect(), remove: request.remove };
    reply(control.mutate(&group, &request.request_id, action).await?, name)
}

pub(super) async fn remove(control: &Control, request: v1::RemoveNodeRequest) -> Result<v1::NodeReply, Status> {
    let (group, node, name) = resolve_node(control, &request.request_id, &request.reference).await?;
    let row = group.view().read().node(node).map(|node| (node.state, node.version));
    let action = match row {
        Some((NodeState::Ready, _)) if request.powered_off => {
            return Err(Status::failed_precondition(format!(
                "powered_off: the machine of node {name} is not off, since its worker is connected; remove it with `force` instead"
            )));
        }
        Some((NodeState::Disconnected, seen_version)) if request.powered_off => {
            Action::SetNodeState { node, seen_version, state: NodeState::Down }
        }
        Some((NodeState::Ready | NodeState::Disconnected, _)) if request.force => Action::RevokeNode { node },
        _ => Action::RemoveNode { node },
    };
    let is_forced = request.force || request.abandons_volumes;
    let at_stake = |state: &State, node: &Node| {
        let is_in_service = node.state != NodeState::Down && node.availability != Availability::Drain;
        // The first is refused in any case. The second completes a forced removal, for which clients do not repeat `force`.
        match (is_in_service && !is_forced && !request.powered_off) || state.is_revoked(node.id) {
            true => DataAtStake::default(),
            false => node_data::of_removal(state, node),
        }
    };
    let remedy =
        "save the data first, or remove the node with --force; its services then wait for a worker with their data";
    let warnings = check_data(&group, &request.request_id, node, is_forced.then_some(()).ok_or(remedy), at_stake)?;
    Ok(v1::NodeReply { warnings, ..reply(control.mutate(&group, &request.request_id, action).await?, name)? })
}

pub(super) async fn list_volumes(
    control: &Control,
    request: v1::ListVolumesRequest,
) -> Result<v1::ListVolumesReply, Status> {
    /// Pairs of a volume and a service that are compared while the state is locked once.
    const MAX_WORK: usize = 20_000;
    let after = request.page.split_once('/').and_then(|(node, name)| Some((name.to_owned(), node.parse().ok()?)));
    if after.is_none() && !request.page.is_empty() {
        return Err(super::pages::invalid_token(&request.page));
    }
    let (group, _) = control.group_for_read(None).await?;
    let state = group.view().read();
    let most = (MAX_WORK / state.services().len().max(1)).clamp(1, 500);
    let rows = state.volumes().with_paths_after(after).filter(|row| request.with_paths || !row.name.starts_with('/'));
    let volumes: Vec<_> = rows.take(most).map(|row| read_model::volume(&state, row)).collect();
    let next = volumes.get(most - 1).map(|last| format!("{}/{}", last.node_id, last.name)).unwrap_or_default();
    Ok(v1::ListVolumesReply { volumes, next })
}

pub(super) async fn forget_volume(
    control: &Control,
    request: v1::ForgetVolumeRequest,
) -> Result<v1::ForgetVolumeReply, Status> {
    convert::parse::<RequestId>("request_id", &request.request_id)?;
    check_size("name", request.name.len(), goat_core::model::volume::MAX_NAME_BYTES)?;
    let action = Action::RemoveVolume { name: request.name, node: convert::parse("node_id", &request.node_id)? };
    control.mutate(&control.group()?, &request.request_id, action).await.map(|_| v1::ForgetVolumeReply {})
}
