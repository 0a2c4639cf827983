//! Services: create, update, scale, remove, list. `revisions` has what concerns their history.

use goat_core::capacity;
use goat_core::codec::REVISIONS_FORMAT;
use goat_core::model::validate::{validate_note, validate_submitted};
use goat_core::model::{ChangeNote, ServiceId, ServiceSpec};
use goat_core::state::Service;
use goat_core::state::command::{Action, Answer, Outcome};
use goat_proto::{READ_INDEX, convert, v1};
use tonic::Status;

use super::lookup::{self, Access};
use super::pages::{page, range_after};
use super::{Control, read_info, with_index, with_read_index};
use crate::raft::Group;

fn spec_of(spec: Option<v1::ServiceSpec>) -> Result<Box<ServiceSpec>, Status> {
    let spec = spec.ok_or_else(|| Status::invalid_argument("spec: is missing"))?;
    let spec = ServiceSpec::try_from(spec)?;
    validate_submitted(&spec).map_err(|invalid| Status::invalid_argument(invalid.to_string()))?;
    Ok(Box::new(spec))
}

/// Returns what is recorded with the change of a service.
pub(super) fn note(group: &Group, author: String, message: String) -> Result<ChangeNote, Status> {
    note_since(REVISIONS_FORMAT, group, author, message)
}

/// Returns what is recorded with a change. Managers of earlier versions do not know authors, so that none is recorded
/// until the cluster uses the `format` that contains them.
pub(super) fn note_since(format: u8, group: &Group, author: String, message: String) -> Result<ChangeNote, Status> {
    let has_authors = group.view().read().format() >= format;
    let note = ChangeNote { author: if has_authors { author } else { String::new() }, message };
    validate_note(&note).map_err(|invalid| Status::invalid_argument(invalid.to_string()))?;
    Ok(note)
}

pub(super) fn reply((answer, index): (Answer, u64), name: String) -> Result<v1::ServiceReply, Status> {
    match answer {
        Answer::Service { id, version } => {
            Ok(v1::ServiceReply { id: id.to_string(), version, index, name, is_unchanged: false })
        }
        other => Err(Status::already_exists(format!("the request id was already used for another request: {other:?}"))),
    }
}

pub(super) async fn create(
    control: &Control,
    request: v1::CreateServiceRequest,
    author: String,
) -> Result<v1::ServiceReply, Status> {
    let group = control.group()?;
    let (id, spec) = (ServiceId::from_bits(rand::random()), spec_of(request.spec)?);
    check_capacity(control, &group, &request.request_id, &[(id, spec.concurrent_replicas())]).await?;
    let name = spec.name.clone();
    let action = Action::CreateService { id, spec, note: note(&group, author, String::new())? };
    reply(control.mutate(&group, &request.request_id, action).await?, name)
}

/// Refuses a change that makes more tasks than the nodes can hold. `changes`: the services with their new numbers of
/// replicas. A retry is not checked, since its outcome is known.
pub(super) async fn check_capacity(
    control: &Control,
    group: &Group,
    request_id: &str,
    changes: &[(ServiceId, u32)],
) -> Result<(), Status> {
    let request = convert::parse("request_id", request_id)?;
    let check = || {
        let state = group.view().read();
        if state.cached_response(request).is_some() { Ok(()) } else { capacity::check(&state, changes) }
    };
    if check().is_ok() {
        return Ok(());
    }
    // This manager may be behind, and a node that has just joined counts.
    let (_, read) = control.group_for_read(None).await?;
    check().map_err(|exceeded| with_index(Status::resource_exhausted(exceeded.to_string()), READ_INDEX, read.index))
}

/// The service that a change is for, and its name. A retry refers to the service of the first attempt. That service may
/// have been deleted since and then has no name here: the cached response is returned, and the rest of the command is
/// ignored.
pub(super) async fn resolve_service(
    control: &Control,
    request_id: &str,
    reference: &str,
) -> Result<(Group, ServiceId, String), Status> {
    let (group, read) = control.group_for_read(None).await?;
    let request = convert::parse("request_id", request_id)?;
    let (id, name) = {
        let state = group.view().read();
        let id = match state.cached_response(request) {
            Some(Outcome::Done(Answer::Service { id, .. })) => *id,
            Some(_) => ServiceId::from_bits(0),
            None => with_read_index(lookup::service(&state, reference, Access::Change), read, &state)?.id,
        };
        (id, state.service(id).map(|service| service.spec.name.clone()).unwrap_or_default())
    };
    Ok((group, id, name))
}

/// Whether the service already has a spec that satisfies `is_wanted`. Returns `false` for a retry, since the first
/// attempt may have changed the service.
fn is_unchanged(
    group: &Group,
    request_id: &str,
    id: ServiceId,
    is_wanted: impl Fn(&ServiceSpec) -> bool,
) -> Result<bool, Status> {
    let request = convert::parse("request_id", request_id)?;
    let state = group.view().read();
    let is_retry = state.cached_response(request).is_some();
    Ok(!is_retry && state.service(id).is_some_and(|service| is_wanted(&service.spec)))
}

pub(super) async fn update(
    control: &Control,
    request: v1::UpdateServiceRequest,
    author: String,
) -> Result<v1::ServiceReply, Status> {
    let (group, id, name) = resolve_service(control, &request.request_id, &request.reference).await?;
    let spec = spec_of(request.spec)?;
    check_capacity(control, &group, &request.request_id, &[(id, spec.concurrent_replicas())]).await?;
    let is_same = |current: &ServiceSpec| !request.force && *current == *spec;
    let is_unchanged = is_unchanged(&group, &request.request_id, id, is_same)?;
    let (seen_version, force, note) = (request.seen_version, request.force, note(&group, author, request.message)?);
    let action = Action::UpdateService { id, seen_version, spec, force, note };
    let reply = reply(control.mutate(&group, &request.request_id, action).await?, name)?;
    Ok(v1::ServiceReply { is_unchanged, ..reply })
}

pub(super) async fn scale(control: &Control, request: v1::ScaleServiceRequest) -> Result<v1::ServiceReply, Status> {
    let (group, id, name) = resolve_service(control, &request.request_id, &request.reference).await?;
    let most = group.view().read().service(id).map_or(u32::MAX, |service| service.spec.max_concurrent());
    check_capacity(control, &group, &request.request_id, &[(id, request.replicas.min(most))]).await?;
    let is_unchanged = is_unchanged(&group, &request.request_id, id, |current| current.replicas() == request.replicas)?;
    let action = Action::ScaleService { id, replicas: request.replicas };
    let reply = reply(control.mutate(&group, &request.request_id, action).await?, name)?;
    Ok(v1::ServiceReply { is_unchanged, ..reply })
}

pub(super) async fn remove(control: &Control, request: v1::RemoveServiceRequest) -> Result<v1::ServiceReply, Status> {
    let (group, id, name) = resolve_service(control, &request.request_id, &request.reference).await?;
    reply(control.mutate(&group, &request.request_id, Action::RemoveService { id }).await?, name)
}

pub(super) async fn list(control: &Control, request: v1::ListServicesRequest) -> Result<v1::ListServicesReply, Status> {
    let (group, read) = control.group_for_read(request.read).await?;
    let state = group.view().read();
    let show = |row: &Service| convert::service(&state, row);
    let rows = state.services_in(range_after::<ServiceId>(&request.page)?);
    let (services, next) = page(rows, show, |row: &Service| row.id.to_string());
    Ok(v1::ListServicesReply { read: Some(read_info(read, &state)), services, next })
}

pub(super) async fn get(control: &Control, request: v1::GetServiceRequest) -> Result<v1::Service, Status> {
    let (group, read) = control.group_for_read(request.read).await?;
    let state = group.view().read();
    let row = with_read_index(lookup::service(&state, &request.reference, Access::Read), read, &state)?;
    Ok(v1::Service { read: Some(read_info(read, &state)), ..convert::service(&state, row) })
}
