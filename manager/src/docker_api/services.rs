//! `/services`, and `/distribution`, with which clients pin the image of a service.

use bollard_stubs::models::{self as docker, ServiceUpdateStatusStateEnum as UpdateStatus};
use goat_core::model::access::Grant;
use goat_core::model::file::login_names;
use goat_core::model::image::canonical_reference;
use goat_core::model::pushed_image::parse_spec_digest;
use goat_core::model::validate::validate_submitted;
use goat_core::model::{Revision, ServiceSpec, TaskState, UpdateState};
use goat_core::state::{Service, State};
use goat_proto::convert::{WireEnum, mode_name};
use goat_proto::known_fields::declare;
use goat_proto::v1;
use goat_proto::v1::control_server::Control as _;
use goat_proto::v1::files_server::Files as _;
use http::StatusCode;
use prost::Message;
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::filters::Filters;
use super::request::Call;
use super::response::{self, ARRAY, Reply, after, page, time, value, version};
use super::spec::{self, Translation, own_name};
use super::{json, logins, new_request_id, out_of_sequence, wait_while};
use crate::api::lookup::{self, Access};
use crate::api::services::spec_warnings;

/// Returns the service with this id or name. The name is Docker's or GOAT's. A service that is being removed is not found.
pub(super) fn find<'a>(state: &'a State, reference: &str, access: Access) -> Result<&'a Service, Status> {
    let renamed = state.service_by_name(&own_name(reference)).filter(|row| row.spec.docker_name() == reference);
    match renamed.map_or_else(|| lookup::service(state, reference, access), Ok) {
        Ok(row) if !row.removed => Ok(row),
        Err(status) if status.code() != Code::NotFound => Err(status),
        _ => Err(Status::not_found(format!("service {reference} not found"))),
    }
}

/// Returns the revision that a rollback restores if the last change has replaced tasks.
fn previous_revision<'a>(state: &'a State, row: &Service) -> Option<&'a Revision> {
    let is_other = |revision: &&Revision| revision.spec_version != row.spec_version;
    state.revisions(row.id).iter().rev().filter(is_other).find(|revision| revision.state != UpdateState::Failed)
}

/// Returns `None` after a change that replaced no tasks, as Swarm does: clients stop waiting when they see `completed`.
fn update_status(state: &State, row: &Service) -> Option<docker::ServiceUpdateStatus> {
    if row.spec.job.is_some() {
        return super::job_status::of_job(state, row);
    }
    let revision = state.revisions(row.id).last().filter(|last| last.number > 1)?;
    let (status, message) = match (revision.state, revision.restores.is_some()) {
        (UpdateState::Updating, false) => (UpdateStatus::UPDATING, "update in progress"),
        (UpdateState::Updating, true) => (UpdateStatus::ROLLBACK_STARTED, "rollback in progress"),
        (UpdateState::Paused, false) => (UpdateStatus::PAUSED, "update paused"),
        (UpdateState::Paused, true) => (UpdateStatus::ROLLBACK_PAUSED, "rollback paused"),
        _ if revision.version != row.version => return None,
        (_, false) => (UpdateStatus::COMPLETED, "update completed"),
        (_, true) => (UpdateStatus::ROLLBACK_COMPLETED, "rollback completed"),
    };
    let reason = revision.error.as_ref().or(revision.restores.map(|_| &revision.note.message));
    let reason = reason.filter(|reason| !reason.is_empty()).map(|reason| format!(": {reason}"));
    Some(docker::ServiceUpdateStatus {
        state: Some(status),
        started_at: Some(time(revision.started_at_ms)),
        completed_at: revision.finished_at_ms.map(time),
        message: Some(message.to_owned() + &reason.unwrap_or_default()),
    })
}

fn task_counts(state: &State, row: &Service) -> docker::ServiceServiceStatus {
    let completed = state.runs(row.id).last().map_or(0, |run| {
        let newest = state.slots(row.id).filter_map(|(_, tasks)| state.task(*tasks.last()?));
        newest.filter(|task| task.run == run.number && task.state == TaskState::Complete).count()
    });
    docker::ServiceServiceStatus {
        running_tasks: Some(state.running(row.id).into()),
        desired_tasks: Some(state.wanted_tasks(row).into()),
        completed_tasks: Some(completed as u64),
    }
}

fn describe(state: &State, row: &Service, spec: Value, has_counts: bool, grant: &Grant) -> Value {
    let run = state.runs(row.id).last();
    let mut service = value(&docker::Service {
        id: Some(row.id.to_string()),
        version: version(row.version.0),
        created_at: Some(time(row.created_at_ms)),
        updated_at: Some(time(row.updated_at_ms)),
        spec: None,
        endpoint: Some(spec::network::endpoint(state, row)),
        update_status: update_status(state, row),
        service_status: has_counts.then(|| task_counts(state, row)),
        job_status: row.spec.job.as_ref().map(|_| docker::ServiceJobStatus {
            job_iteration: version(run.map_or(0, |run| run.number.into())),
            last_execution: run.map(|run| time(run.started_at_ms)),
        }),
    });
    service["Spec"] = spec;
    let of_revision = || {
        let previous = state.spec(row.id, previous_revision(state, row)?.spec_version)?;
        // Its rollback keeps the number of replicas.
        Some(ServiceSpec { mode: row.spec.mode, ..(**previous).clone() })
    };
    if let Some(previous) = row.spec_before_settings().or_else(of_revision) {
        service["PreviousSpec"] = spec::write(state, &grant.visible_spec(&previous));
    }
    service
}

fn is_selected(filters: &Filters, row: &Service) -> bool {
    !row.removed
        && filters.begins("id", &row.id.to_string())
        && filters.begins("name", row.spec.docker_name())
        && filters.equals("mode", mode_name(&row.spec).wire_name())
        && filters.equals("runtime", "container")
        && filters.labels("label", |key| row.spec.labels.get(key).map(String::as_str))
}

pub(super) async fn list(call: Call) -> Reply {
    let (filters, has_counts) = (call.filters(&["id", "label", "mode", "name", "runtime"])?, call.flag("status"));
    let group = call.backend.group().await?;
    let grant = call.context.grant()?;
    response::list(group, ARRAY, move |state, last| {
        let selected = |row: &Service| {
            let spec = is_selected(&filters, row).then(|| spec::write(state, &grant.visible_spec(&row.spec)))?;
            // GOAT's labels include those of the containers.
            let has_labels = filters.labels("label", |key| spec["Labels"][key].as_str());
            has_labels.then(|| describe(state, row, spec, has_counts, &grant))
        };
        page(state.services_in(after(last)), |row| row.id, selected)
    })
}

pub(super) async fn inspect(call: Call) -> Reply {
    let group = call.backend.group().await?;
    let grant = call.context.grant()?;
    let state = group.view().read();
    let row = find(&state, &call.reference, Access::Read)?;
    let write = if call.flag("insertDefaults") { spec::write_with_defaults } else { spec::write };
    response::ok(&describe(&state, row, write(&state, &grant.visible_spec(&row.spec)), false, &grant))
}

/// Returns the warnings of a valid spec, and stores the login that the request contains.
async fn prepare(call: &Call, translation: &Translation, unknown: &[String]) -> Result<Vec<String>, Status> {
    validate_submitted(&translation.spec).map_err(|invalid| Status::invalid_argument(invalid.to_string()))?;
    if let Some(login) = logins::from_header(call)? {
        let [name, _] = login_names(&translation.spec.image);
        let (labels, data) = ([("username".into(), login.username.clone())].into(), login.encode_to_vec().into());
        let request =
            v1::CreateFileRequest { request_id: new_request_id(), kind: "registry".into(), name, labels, data };
        call.rpc(request, |request| call.backend.files.create_file(request)).await?;
    }
    let unknown = unknown.iter().map(|field| format!("{field} is ignored: GOAT does not know this field"));
    let of_spec = spec_warnings(&call.backend.local_group()?, &translation.spec);
    Ok(unknown.chain(translation.warnings.iter().cloned()).chain(of_spec).collect())
}

pub(super) async fn create(call: Call) -> Reply {
    let (mut submitted, unknown) = json::parse::<docker::ServiceSpec>(&call.body)?;
    submitted.name =
        submitted.name.filter(|name| !name.is_empty()).or_else(|| Some(format!("service-{:.6}", new_request_id())));
    let group = call.backend.group().await?;
    let translation = spec::read(&group.view().read(), submitted, None)?;
    let (warnings, spec) = (prepare(&call, &translation, &unknown).await?, translation.spec);
    wait_while(&group, |state| state.service_by_name(&spec.name).is_some_and(|row| row.removed)).await;
    let request = v1::CreateServiceRequest { request_id: new_request_id(), spec: Some(spec.into()) };
    let reply = call.rpc(request, |request| call.backend.control.create_service(request)).await?;
    let warnings = (!warnings.is_empty()).then_some(warnings);
    response::created(&value(&docker::ServiceCreateResponse { id: Some(reply.id), warnings }))
}

/// Returns the audit's words for a refusal of [`update`].
pub(super) fn update_words(call: &Call) -> String {
    if call.text("rollback") == "previous" { "service rollback" } else { "service update" }.into()
}

pub(super) async fn update(call: Call) -> Reply {
    let (seen, group) = (call.number::<u64>("version")?, call.backend.group().await?);
    let (row, previous) = {
        let state = group.view().read();
        let row = find(&state, &call.reference, Access::Change)?;
        (row.clone(), previous_revision(&state, row).map(|revision| revision.number))
    };
    if row.version.0 != seen {
        return Err(out_of_sequence());
    }
    match call.text("rollback") {
        "" | "none" => {}
        "previous" => return roll_back(&call, &row, previous).await,
        _ => return Err(Status::invalid_argument("rollback: expected previous or none")),
    }
    let (submitted, unknown) = json::parse(&call.body)?;
    let mut translation = spec::read(&group.view().read(), submitted, Some(&row.spec))?;
    keep_digest(&call, &row.spec, &mut translation).await;
    let warnings = prepare(&call, &translation, &unknown).await?;
    replace_spec(&call, &row, translation.spec, translation.replaces_tasks).await?;
    response::ok(&json!({ "Warnings": (!warnings.is_empty()).then_some(warnings) }))
}

/// Fails if the service has changed since `row` was read.
async fn replace_spec(call: &Call, row: &Service, spec: ServiceSpec, force: bool) -> Result<(), Status> {
    let request = v1::UpdateServiceRequest {
        request_id: new_request_id(),
        reference: row.id.to_string(),
        seen_version: Some(row.version.0),
        spec: Some(spec.into()),
        force,
        message: String::new(),
    };
    let reply = call.rpc(request, |request| call.backend.control.update_service(declare(request))).await;
    reply.map(drop).map_err(|status| if status.code() == Code::Aborted { out_of_sequence() } else { status })
}

/// Takes back the last change, as Swarm does, also if it has replaced no tasks.
async fn roll_back(call: &Call, row: &Service, previous_revision: Option<u32>) -> Reply {
    let reference = row.id.to_string();
    match (row.spec_before_settings(), previous_revision) {
        (Some(spec), _) => replace_spec(call, row, spec, false).await?,
        (None, None) => {
            return Err(Status::failed_precondition(format!("service {reference} does not have a previous spec")));
        }
        (None, revision) => {
            let request = v1::RollBackServiceRequest {
                request_id: new_request_id(),
                reference,
                revision,
                message: String::new(),
            };
            call.rpc(request, |request| call.backend.control.roll_back_service(request)).await?;
        }
    }
    response::ok(&json!({ "Warnings": null }))
}

/// Keeps the digest of a tag that cannot be resolved now. Clients then submit the tag alone, as they do to unpin it.
async fn keep_digest(call: &Call, current: &ServiceSpec, translation: &mut Translation) {
    let spec = &mut translation.spec;
    let is_unpinned = current.image_digest.is_some() && spec.image_digest.is_none();
    if !is_unpinned || canonical_reference(&spec.image) != canonical_reference(&current.image) {
        return;
    }
    let request = v1::ResolveImageRequest { image: spec.image.clone() };
    let reply = call.rpc(request, |request| call.backend.control.resolve_image(request)).await;
    // Without its digest, nodes would not find a pushed image.
    if current.pushed_digest().is_none() && reply.is_ok_and(|reply| reply.is_local || !reply.digest.is_empty()) {
        return;
    }
    spec.image.clone_from(&current.image);
    spec.image_digest.clone_from(&current.image_digest);
    translation.warnings.push(format!("{} keeps the digest that it had, since its tag cannot be resolved", spec.image));
}

pub(super) async fn remove(call: Call) -> Reply {
    let group = call.backend.group().await?;
    let reference = find(&group.view().read(), &call.reference, Access::Change)?.id.to_string();
    let request = v1::RemoveServiceRequest { request_id: new_request_id(), reference };
    call.rpc(request, |request| call.backend.control.remove_service(request)).await?;
    response::empty(StatusCode::OK)
}

/// Returns only the digest. Without platforms, clients add no constraints.
pub(super) async fn resolve_image(call: Call) -> Reply {
    let request = v1::ResolveImageRequest { image: call.reference.clone() };
    let reply = call.rpc(request, |request| call.backend.control.resolve_image(request)).await?;
    if reply.digest.is_empty() {
        return Err(Status::not_found(format!("{}: {}", call.reference, reply.problem)));
    }
    let digest = parse_spec_digest(&reply.digest).map_or(reply.digest.clone(), |digest| format!("sha256:{digest}"));
    response::ok(&json!({ "Descriptor": { "digest": digest }, "Platforms": [] }))
}
