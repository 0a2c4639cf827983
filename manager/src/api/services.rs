//! Services with their revisions, and the runs of jobs.

use goat_core::capacity;
use goat_core::model::validate::{
    data_warnings, docker_socket_warning, name_warnings, validate_note, validate_submitted, validate_writers,
};
use goat_core::model::{ChangeNote, ServiceId, ServiceSpec, Version};
use goat_core::orchestrator::status::ServiceStatus;
use goat_core::state::Service;
use goat_core::state::command::{Action, Answer, Outcome};
use goat_proto::{READ_INDEX, convert, v1};
use tonic::Status;

use super::lookup::{self, Access};
use super::pages::{page, range_after};
use super::{Control, read_info, with_index, with_read_index};
use crate::raft::Group;
use crate::read_model;
use crate::rpc::invalid_argument;
use crate::security::requester;

/// Slots that are examined while the state is locked once.
const MAX_SLOTS_PER_LOCK: usize = 1_000;

fn spec_of(spec: Option<v1::ServiceSpec>) -> Result<Box<ServiceSpec>, Status> {
    let spec = spec.ok_or_else(|| Status::invalid_argument("spec: is missing"))?;
    let spec = ServiceSpec::try_from(spec)?;
    validate_submitted(&spec).map_err(invalid_argument)?;
    Ok(Box::new(spec))
}

/// Refuses a spec that gives data two writers. Returns the warnings about it.
fn check_data(group: &Group, id: ServiceId, spec: &ServiceSpec) -> Result<Vec<String>, Status> {
    let current = group.view().read().service(id).map(|service| service.spec.clone());
    validate_writers(spec, current.as_deref()).map_err(invalid_argument)?;
    Ok(spec_warnings(group, spec))
}

pub(crate) fn spec_warnings(group: &Group, spec: &ServiceSpec) -> Vec<String> {
    let is_shared = group.view().read().settings().share_docker_api;
    let of_socket = docker_socket_warning(spec).filter(|_| !is_shared);
    data_warnings(spec).into_iter().chain(name_warnings(spec)).chain(of_socket).collect()
}

/// Returns what is recorded with the change of a service. The first format has no authors.
pub(super) fn note(group: &Group, author: String, message: String) -> Result<ChangeNote, Status> {
    let has_authors = !group.view().read().has_first_format();
    let note = ChangeNote { author: if has_authors { author } else { String::new() }, message };
    validate_note(&note).map_err(invalid_argument)?;
    Ok(note)
}

pub(super) fn reply((answer, index): (Answer, u64), name: String) -> Result<v1::ServiceReply, Status> {
    match answer {
        Answer::Service { id, version } => {
            Ok(v1::ServiceReply { id: id.to_string(), version: version.0, index, name, ..Default::default() })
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
    let (id, mut spec) = (ServiceId::from_bits(rand::random()), spec_of(request.spec)?);
    let warnings = check_data(&group, id, &spec)?;
    spec.resolve_defaults(None);
    choose_ports(&group, [&mut *spec]);
    check_capacity(control, &group, &request.request_id, &[(id, spec.concurrent_replicas())]).await?;
    let name = spec.name.clone();
    let action = Action::CreateService { id, spec, note: note(&group, author, String::new())? };
    let reply = reply(control.mutate(&group, &request.request_id, action).await?, name)?;
    Ok(v1::ServiceReply { warnings, ..reply })
}

/// Chooses the host ports that specs leave to the cluster. Two concurrent requests may get the same port; the scheduler then keeps
/// their tasks on different nodes.
pub(super) fn choose_ports<'a>(group: &Group, specs: impl IntoIterator<Item = &'a mut ServiceSpec>) {
    let mut taken = None;
    let numbers = |service: &Service| service.spec.published_ports().map(|port| port.host_port).collect::<Vec<_>>();
    let published = || group.view().read().services().flat_map(numbers).collect();
    for spec in specs.into_iter().filter(|spec| spec.published_ports().any(|port| port.host_port == 0)) {
        spec.choose_ports(taken.get_or_insert_with(published));
    }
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
    let group = control.group()?;
    let (group, id, name) = match lookup::service_at_version(&group, &request.reference, request.seen_version).await {
        Some((id, name)) => (group, id, name),
        None => resolve_service(control, &request.request_id, &request.reference).await?,
    };
    let mut spec = spec_of(request.spec)?;
    let warnings = check_data(&group, id, &spec)?;
    spec.resolve_defaults(group.view().read().service(id).map(|service| &*service.spec));
    choose_ports(&group, [&mut *spec]);
    check_capacity(control, &group, &request.request_id, &[(id, spec.concurrent_replicas())]).await?;
    let is_same = |current: &ServiceSpec| !request.force && *current == *spec;
    let is_unchanged = is_unchanged(&group, &request.request_id, id, is_same)?;
    let (seen_version, force, note) =
        (request.seen_version.map(Version), request.force, note(&group, author, request.message)?);
    let action = Action::UpdateService { id, seen_version, spec, force, note };
    let reply = reply(control.mutate(&group, &request.request_id, action).await?, name)?;
    Ok(v1::ServiceReply { is_unchanged, warnings, ..reply })
}

pub(super) async fn scale(control: &Control, request: v1::ScaleServiceRequest) -> Result<v1::ServiceReply, Status> {
    let (group, id, name) = resolve_service(control, &request.request_id, &request.reference).await?;
    let most = group.view().read().service(id).map_or(u32::MAX, |service| service.spec.max_concurrent());
    check_capacity(control, &group, &request.request_id, &[(id, request.replicas.min(most))]).await?;
    let is_unchanged = is_unchanged(&group, &request.request_id, id, |current| current.replicas() == request.replicas)?;
    let action = Action::ScaleService { id, replicas: request.replicas };
    let reply = reply(control.mutate(&group, &request.request_id, action).await?, name)?;
    let warnings = group.view().read().service(id).map(|service| data_warnings(&service.spec)).unwrap_or_default();
    Ok(v1::ServiceReply { is_unchanged, warnings, ..reply })
}

pub(super) async fn remove(control: &Control, request: v1::RemoveServiceRequest) -> Result<v1::ServiceReply, Status> {
    let (group, id, name) = resolve_service(control, &request.request_id, &request.reference).await?;
    reply(control.mutate(&group, &request.request_id, Action::RemoveService { id }).await?, name)
}

pub(super) async fn list(control: &Control, request: v1::ListServicesRequest) -> Result<v1::ListServicesReply, Status> {
    let (group, read) = control.group_for_read(request.read).await?;
    let grant = requester::grant()?;
    let state = group.view().read();
    let show = |row: &Service| read_model::service(&state, row, &grant);
    let rows = state.services_in(range_after::<ServiceId>(&request.page)?);
    let (services, next) = page(rows, show, |row: &Service| row.id.to_string());
    Ok(v1::ListServicesReply { read: Some(read_info(read, &state)), services, next })
}

pub(super) async fn get(control: &Control, request: v1::GetServiceRequest) -> Result<v1::Service, Status> {
    let (group, read) = control.group_for_read(request.read).await?;
    let grant = requester::grant()?;
    let state = group.view().read();
    let row = with_read_index(lookup::service(&state, &request.reference, Access::Read), read, &state)?;
    Ok(v1::Service { read: Some(read_info(read, &state)), ..read_model::service(&state, row, &grant) })
}

pub(super) async fn status(
    control: &Control,
    request: v1::GetServiceStatusRequest,
) -> Result<v1::ServiceStatus, Status> {
    let (group, _) = control.group_for_read(None).await?;
    let grant = requester::grant()?;
    let mut status = ServiceStatus::since(&group.view().read(), request.since_index);
    loop {
        {
            let state = group.view().read();
            let row = lookup::service(&state, &request.reference, Access::Read)?;
            if !status.add_slots(&state, row, MAX_SLOTS_PER_LOCK) {
                return Ok(read_model::service_status(&state, row, &status, &grant));
            }
        }
        tokio::task::yield_now().await;
    }
}

pub(super) async fn list_revisions(
    control: &Control,
    request: v1::ListRevisionsRequest,
) -> Result<v1::ListRevisionsReply, Status> {
    let (group, read) = control.group_for_read(request.read).await?;
    let grant = requester::grant()?;
    let state = group.view().read();
    let id = with_read_index(lookup::service(&state, &request.reference, Access::Read), read, &state)?.id;
    let visible = |version| state.spec(id, version).map(|spec| grant.visible_spec(spec));
    let revisions = state.revisions(id).iter();
    let revisions =
        revisions.map(|revision| convert::revision(revision, visible(revision.spec_version).as_deref())).collect();
    Ok(v1::ListRevisionsReply { read: Some(read_info(read, &state)), revisions })
}

pub(super) async fn roll_back(
    control: &Control,
    request: v1::RollBackServiceRequest,
    author: String,
) -> Result<v1::ServiceReply, Status> {
    let (group, id, name) = resolve_service(control, &request.request_id, &request.reference).await?;
    let note = note(&group, author, request.message)?;
    let action = Action::RollBackService { id, to: request.revision, note };
    reply(control.mutate(&group, &request.request_id, action).await?, name)
}

pub(super) async fn set_paused(
    control: &Control,
    request: v1::SetUpdatePausedRequest,
) -> Result<v1::ServiceReply, Status> {
    let (group, id, name) = resolve_service(control, &request.request_id, &request.reference).await?;
    let action = Action::SetUpdatePaused { id, paused: request.paused };
    reply(control.mutate(&group, &request.request_id, action).await?, name)
}

pub(super) async fn start_run(
    control: &Control,
    request: v1::StartRunRequest,
    author: String,
) -> Result<v1::ServiceReply, Status> {
    let (group, id, name) = resolve_service(control, &request.request_id, &request.reference).await?;
    let action = Action::StartRun { id, note: note(&group, author, request.message)? };
    reply(control.mutate(&group, &request.request_id, action).await?, name)
}

pub(super) async fn stop_run(control: &Control, request: v1::StopRunRequest) -> Result<v1::ServiceReply, Status> {
    let (group, id, name) = resolve_service(control, &request.request_id, &request.reference).await?;
    reply(control.mutate(&group, &request.request_id, Action::StopRun { id }).await?, name)
}

pub(super) async fn list_runs(control: &Control, request: v1::ListRunsRequest) -> Result<v1::ListRunsReply, Status> {
    let (group, read) = control.group_for_read(request.read).await?;
    let state = group.view().read();
    let id = with_read_index(lookup::service(&state, &request.reference, Access::Read), read, &state)?.id;
    let runs = state.runs(id).iter().map(convert::run).collect();
    Ok(v1::ListRunsReply { read: Some(read_info(read, &state)), runs })
}
