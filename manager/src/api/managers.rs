//! Managers: promote, demote, remove, change the address.

use goat_core::membership::{is_quorum, operator_advice};
use goat_core::model::{Manager, ManagerRole};
use goat_core::state::command::Action;
use goat_proto::v1;
use tonic::Status;

use super::peers::peers;
use super::{Control, lookup};
use crate::raft::transport::peers;
use crate::raft::{Group, reads};

pub(super) async fn set_role(control: &Control, request: v1::SetManagerRequest) -> Result<v1::SetManagerReply, Status> {
    let group = control.group()?;
    let standing = parse_standing(&request.standing)?;
    reads::linearize(&group).await.map_err(|error| error.into_status(&group))?;
    let manager = find(&group, &request.reference)?;
    let peers = peers(control, &group).await;
    let becomes = |peer: &v1::Peer| match peer.id == manager.id {
        true => standing == ManagerRole::Voter,
        false => peer.standing == ManagerRole::Voter.as_str(),
    };
    let voters: Vec<_> = peers.iter().filter(|peer| becomes(peer)).collect();
    let reached = voters.iter().filter(|peer| peer.reachable).count();
    let loses_quorum = standing != ManagerRole::Voter && !voters.is_empty() && !is_quorum(reached, voters.len());
    // Two managers that have joined and never run would otherwise each keep the other one from being removed.
    let is_absent_without_vote = peers.iter().any(|peer| peer.id == manager.id && !peer.reachable)
        && group.members().iter().all(|it| it.id != manager.id || !it.is_voter);
    if loses_quorum && !is_absent_without_vote && !request.force {
        let missing: Vec<_> = voters.iter().filter(|peer| !peer.reachable).map(|peer| peer.name.as_str()).collect();
        return Err(Status::failed_precondition(format!(
            "without {}, only {reached} of {} voting managers would be reachable (not {}), and the cluster could not \
             accept changes any more: bring those back or remove them first, or use --force",
            manager.name,
            voters.len(),
            missing.join(", ")
        )));
    }
    let action = Action::SetManager { id: manager.id, role: standing };
    let (_, index) = control.mutate(&group, &request.request_id, action).await?;
    let advice = operator_advice(voters.len()).unwrap_or_default();
    Ok(v1::SetManagerReply { id: manager.id, name: manager.name, index, advice })
}

pub(super) async fn set_address(
    control: &Control,
    request: v1::SetManagerAddressRequest,
) -> Result<v1::SetManagerReply, Status> {
    let group = control.group()?;
    lookup::check_length("address", &request.address)?;
    reads::linearize(&group).await.map_err(|error| error.into_status(&group))?;
    let Manager { id, name, .. } = find(&group, &request.reference)?;
    // This manager is asked as well: the new address may be its own, and no other manager may be reachable there.
    let answer = peers::fetch_progress(group.peers(), group.id(), &request.address).await;
    let is_there = answer.as_ref().is_some_and(|reply| reply.id == id && belongs_to(&group, &reply.cluster_id));
    if !is_there && !request.force {
        let found = match answer {
            Some(reply) if belongs_to(&group, &reply.cluster_id) => format!("manager {} answers there", reply.name),
            Some(_) => "a manager of another cluster answers there".to_owned(),
            None => "no manager answers there".to_owned(),
        };
        return Err(Status::failed_precondition(format!(
            "{}: {found} instead of {name}: start it with `listen` at its new address first, or use --force",
            request.address
        )));
    }
    let action = Action::SetManagerAddress { id, address: request.address };
    let (_, index) = control.mutate(&group, &request.request_id, action).await?;
    Ok(v1::SetManagerReply { id, name, index, advice: String::new() })
}

fn belongs_to(group: &Group, cluster_id: &str) -> bool {
    group.cluster_id().to_string() == cluster_id
}

fn find(group: &Group, reference: &str) -> Result<Manager, Status> {
    lookup::check_length("reference", reference)?;
    let state = group.view().read();
    let is_meant = |manager: &&Manager| manager.name == reference || manager.id.to_string() == reference;
    // A removed manager may have had the same name.
    let found = state.managers().filter(is_meant).max_by_key(|manager| (manager.is_member(), manager.id));
    found.cloned().ok_or_else(|| Status::not_found(format!("no manager {reference:?}")))
}

fn parse_standing(text: &str) -> Result<ManagerRole, Status> {
    [ManagerRole::Voter, ManagerRole::Learner, ManagerRole::Removed]
        .into_iter()
        .find(|standing| standing.as_str() == text)
        .ok_or_else(|| Status::invalid_argument(format!("standing: {text:?} is none of voter, learner, removed")))
}
