//! `/secrets` and `/configs`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bollard_stubs::models as docker;
use bytes::Bytes;
use data_encoding::BASE64;
use goat_core::model::{FileKind, StoredFile};
use goat_core::state::State;
use goat_core::state::command::{Action, FileChange};
use goat_proto::v1;
use goat_proto::v1::files_server::Files as _;
use http::StatusCode;
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::request::Call;
use super::response::{self, JSON, Reply, time, value, version};
use super::spec::{TEMPLATE_LABEL, file_id};
use super::{new_request_id, only_match, out_of_sequence, wait_while};

/// Only the labels of a file change, and the last change wins.
const VERSION: u64 = 1;
const TEMPLATE_DRIVER: &str = "golang";

async fn find(call: &Call, kind: FileKind, reference: &str) -> Result<Arc<StoredFile>, Status> {
    let group = call.backend.group().await?;
    let named = group.view().read().file(kind, reference).cloned();
    let files = || Vec::from_iter(group.view().read().files(kind).cloned());
    let file = named.or_else(|| only_match(files().into_iter(), reference, |file| file_id(file)));
    file.ok_or_else(|| Status::not_found(format!("{kind} {reference} not found")))
}

async fn describe(call: &Call, file: &StoredFile) -> Result<Value, Status> {
    let mut labels: HashMap<_, _> = file.labels.clone().into_iter().collect();
    let templating = labels.remove(TEMPLATE_LABEL).map(|name| docker::Driver { name, options: None });
    let mut data = None;
    let grant = call.context.grant()?;
    let group = call.backend.local_group()?;
    if file.kind == FileKind::Config && group.view().read().authorize_file(&grant, file.kind, &file.name).is_ok() {
        let request = v1::GetConfigRequest { name: file.name.clone() };
        data = Some(BASE64.encode(&call.rpc(request, |request| call.backend.files.get_config(request)).await?.data));
    }
    // A secret has the same fields as a config.
    Ok(value(&docker::Config {
        id: Some(file_id(file)),
        version: version(VERSION),
        created_at: Some(time(file.created_at_ms)),
        updated_at: Some(time(file.created_at_ms)),
        spec: Some(docker::ConfigSpec { name: Some(file.name.clone()), labels: Some(labels), data, templating }),
    }))
}

pub(super) async fn list(call: Call, kind: FileKind) -> Reply {
    let (filters, group) = (call.filters(&["id", "label", "name", "names"])?, call.backend.group().await?);
    let mut files = Vec::from_iter(group.view().read().files(kind).cloned());
    files.retain(|file| {
        filters.any("id", |start| file_id(file).starts_with(start))
            && filters.begins("name", &file.name)
            && filters.equals("names", &file.name)
            && filters.labels("label", |key| file.labels.get(key).map(String::as_str))
    });
    response::streamed(JSON, |body| async move {
        let mut separator = "";
        body.send("[").await;
        for file in files {
            match describe(&call, &file).await {
                Ok(file) => body.send(format!("{}{file}", std::mem::replace(&mut separator, ","))).await,
                // Removed in the meantime.
                Err(status) if status.code() == Code::NotFound => {}
                Err(status) => return Err(status),
            }
        }
        body.send("]\n").await;
        Ok(())
    })
}

pub(super) async fn inspect(call: Call, kind: FileKind) -> Reply {
    let file = find(&call, kind, &call.reference).await?;
    response::ok(&describe(&call, &file).await?)
}

/// Returns the request that creates the file in the body.
fn read(call: &Call, kind: FileKind) -> Result<v1::CreateFileRequest, Status> {
    let spec = call.json::<docker::SecretSpec>(&[])?;
    if spec.driver.is_some_and(|driver| !driver.name.is_empty()) {
        return Err(Status::unimplemented("Driver: GOAT stores secrets itself and has no plugins; send the content"));
    }
    let mut labels = spec.labels.unwrap_or_default();
    match spec.templating.map(|driver| driver.name).as_deref() {
        None | Some("") => {}
        Some(TEMPLATE_DRIVER) => drop(labels.insert(TEMPLATE_LABEL.into(), TEMPLATE_DRIVER.into())),
        Some(_) => return Err(Status::invalid_argument(format!("Templating: the only driver is {TEMPLATE_DRIVER}"))),
    }
    let data = BASE64.decode(spec.data.unwrap_or_default().as_bytes());
    let data = Bytes::from(data.map_err(|_| Status::invalid_argument("Data: expected base64"))?);
    let (request_id, name) = (new_request_id(), spec.name.unwrap_or_default());
    Ok(v1::CreateFileRequest { request_id, kind: kind.as_str().into(), name, labels, data })
}

pub(super) async fn create(call: Call, kind: FileKind) -> Reply {
    let request = read(&call, kind)?;
    let (name, group) = (request.name.clone(), call.backend.group().await?);
    if group.view().read().file(kind, &name).is_some() {
        return Err(Status::already_exists(format!("{kind} {name} already exists")));
    }
    call.rpc(request, |request| call.backend.files.create_file(request)).await?;
    response::created(&json!({ "ID": file_id(&*find(&call, kind, &name).await?) }))
}

/// Changes the labels. All else must stay as it is.
pub(super) async fn update(call: Call, kind: FileKind) -> Reply {
    let (request, file) = (read(&call, kind)?, find(&call, kind, &call.reference).await?);
    if call.number::<u64>("version")? != VERSION {
        return Err(out_of_sequence());
    }
    let labels: BTreeMap<_, _> = request.labels.clone().into_iter().collect();
    let is_same = request.name == file.name
        && labels.get(TEMPLATE_LABEL) == file.labels.get(TEMPLATE_LABEL)
        && (request.data.is_empty()
            || call.rpc(request, |request| call.backend.files.compare_file(request)).await?.is_equal);
    if !is_same {
        let problem = format!("only the labels of {kind} {} can change; create one with another name", file.name);
        return Err(Status::invalid_argument(problem));
    }
    if labels != file.labels {
        let action = Action::ChangeFiles(FileChange::SetLabels { kind, name: file.name.clone(), labels });
        let (group, request_id) = (call.backend.group().await?, new_request_id());
        super::retry(|| call.backend.control.mutate(&group, &request_id, action.clone())).await?;
    }
    response::empty(StatusCode::OK)
}

/// Whether only services that are being removed use the file.
fn is_being_released(state: &State, file: &StoredFile) -> bool {
    let mut users = state.services_needing(file.kind, &file.name).peekable();
    users.peek().is_some() && users.all(|row| row.removed)
}

/// As in Swarm, earlier revisions do not prevent the removal, unless a task or an unfinished update needs them.
pub(super) async fn remove(call: Call, kind: FileKind) -> Reply {
    let file = find(&call, kind, &call.reference).await?;
    wait_while(&call.backend.local_group()?, |state| is_being_released(state, &file)).await;
    let (request_id, name) = (new_request_id(), file.name.clone());
    let request = v1::RemoveFileRequest { request_id, kind: kind.as_str().into(), name, force: true };
    call.rpc(request, |request| call.backend.files.remove_file(request)).await?;
    response::empty(StatusCode::NO_CONTENT)
}
