//! The gRPC service for secrets and configs, on any manager. It encrypts contents before they are replicated, and decrypts
//! them for the workers that run a task with them.
//!
//! ```text
//! goatctl ─ content ─► CreateFile ─ seal ─► log, rows, snapshots      (only encrypted contents)
//! worker  ─ task id ─► GetTaskFiles ◄─ open ─ rows                    (only for the node of the task)
//! ```

pub(super) mod keys;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::security::credentials::login_for;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use goat_core::model::audit::{AuditRecord, words};
use goat_core::model::{FileKind, MAX_FILE_BYTES, NodeId, ServiceSpec, StoredFile, TaskId};
use goat_core::state::State;
use goat_core::state::command::FileChange;
use goat_proto::convert;
use goat_proto::v1::files_server::Files as FilesService;
use goat_proto::v1::{
    CompareFileReply, CreateFileReply, CreateFileRequest, FileInfo, GetConfigReply, GetConfigRequest,
    GetTaskFilesRequest, ListFilesReply, ListFilesRequest, LockStatus, RemoveFileReply, RemoveFileRequest,
    RotateKeyRequest, TaskFile, TaskLogin, UnlockRequest,
};
use goat_tls::{Caller, Role};
use tonic::{Request, Response, Status, async_trait};

use super::Reply;
use crate::raft::Group;
use crate::raft::group_cell::GroupCell;
use crate::rpc::check_size;
use crate::rpc::quota::{Permit, Quota};
use crate::security::data_keys::{content, new_file};
use crate::security::requester::RequestContext;

/// Services that a list names for each file. The whole list fits into one message.
const MAX_SHOWN_SERVICES: usize = 20;
/// Requests of one worker for the files of tasks that are served at the same time.
const MAX_REQUESTS_PER_NODE: usize = 64;

/// The service.
#[derive(Debug, Clone)]
pub struct Files {
    group_cell: GroupCell,
    quota: Quota,
}

impl Files {
    pub fn new(group_cell: GroupCell) -> Self {
        Self { group_cell, quota: Quota::new(usize::MAX, MAX_REQUESTS_PER_NODE) }
    }

    /// Returns the spec of a task that has not ended, if the caller is its node.
    async fn spec_of_own_task(
        &self,
        request: Request<GetTaskFilesRequest>,
    ) -> Result<(Group, Arc<ServiceSpec>, Option<Permit>), Status> {
        // Unknown without encryption.
        let subject = request.extensions().get::<Caller>().and_then(|caller| caller.subject.clone());
        let worker = subject.filter(|subject| subject.role == Role::Worker);
        let permit = worker.as_ref().map(|worker| self.quota.take(&worker.id)).transpose();
        let permit = permit.map_err(|_| Status::unavailable("too many requests for the files of tasks are open"))?;
        let task: TaskId = convert::parse("task_id", &request.into_inner().task_id)?;
        let node: Option<NodeId> = worker.map(|worker| convert::parse("node", &worker.id)).transpose()?;
        let group = self.group_cell.linearized().await?;
        let spec = {
            let state = group.view().read();
            let found = state.task(task).filter(|task| node.is_none_or(|node| task.node == Some(node)));
            let found = found.filter(|task| !task.state.is_terminal());
            let spec = found.and_then(|task| state.spec_of(task));
            let spec = spec.ok_or_else(|| Status::not_found(format!("task {task} does not run on this node")))?;
            spec.clone()
        };
        Ok((group, spec, permit))
    }
}

/// Returns the content of a file that the client may change.
fn own_content(group: &Group, kind: FileKind, name: &str) -> Result<Vec<u8>, Status> {
    let context = RequestContext::current()?;
    context.describe(AuditRecord::new(words::of_file_read(kind), name), false);
    context.check(|grant| group.view().read().authorize_file(grant, kind, name))?;
    content(group, kind, name)
}

/// Describes the files of a kind.
fn describe(state: &State, kind: FileKind) -> Vec<FileInfo> {
    let mut users: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for service in state.services() {
        for file in service.spec.files.iter().filter(|file| file.kind == kind) {
            let users = users.entry(&file.name).or_default();
            if users.len() < MAX_SHOWN_SERVICES {
                users.push(service.spec.name.clone());
            }
        }
    }
    let info = |file: &Arc<StoredFile>| FileInfo {
        name: file.name.clone(),
        labels: file.labels.clone().into_iter().collect(),
        created_at_ms: file.created_at_ms,
        size_bytes: file.size_bytes,
        services: users.get(file.name.as_str()).cloned().unwrap_or_default(),
    };
    state.files(kind).map(info).collect()
}

#[async_trait]
impl FilesService for Files {
    async fn create_file(&self, request: Request<CreateFileRequest>) -> Reply<CreateFileReply> {
        let CreateFileRequest { request_id, kind, name, labels, data } = request.into_inner();
        let kind: FileKind = convert::parse_enum("kind", &kind)?;
        check_size("data", data.len(), MAX_FILE_BYTES)?;
        let group = self.group_cell.linearized().await?;
        let mut file = new_file(&group, kind, name, &data).await?;
        file.labels = labels.into_iter().collect();
        keys::propose(&group, Some(convert::parse("request_id", &request_id)?), FileChange::Create { file }).await?;
        Ok(Response::new(CreateFileReply {}))
    }

    async fn compare_file(&self, request: Request<CreateFileRequest>) -> Reply<CompareFileReply> {
        let CreateFileRequest { kind, name, data, .. } = request.into_inner();
        let stored = own_content(&self.group_cell.linearized().await?, convert::parse_enum("kind", &kind)?, &name)?;
        Ok(Response::new(CompareFileReply { is_equal: stored == data }))
    }

    async fn rotate_key(&self, request: Request<RotateKeyRequest>) -> Reply<LockStatus> {
        keys::rotate(&self.group_cell.linearized().await?, request.into_inner()).await.map(Response::new)
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Reply<LockStatus> {
        let group = self.group_cell.linearized().await?;
        let status = keys::unlock(&group, request.into_inner()).await?;
        RequestContext::current()?.record(&group, AuditRecord::new("cluster unlock", "")).await?;
        Ok(Response::new(status))
    }

    async fn list_files(&self, request: Request<ListFilesRequest>) -> Reply<ListFilesReply> {
        let kind = convert::parse_enum("kind", &request.into_inner().kind)?;
        let group = self.group_cell.linearized().await?;
        let files = describe(&group.view().read(), kind);
        Ok(Response::new(ListFilesReply { files }))
    }

    async fn get_config(&self, request: Request<GetConfigRequest>) -> Reply<GetConfigReply> {
        let group = self.group_cell.linearized().await?;
        let data = own_content(&group, FileKind::Config, &request.into_inner().name)?;
        Ok(Response::new(GetConfigReply { data: data.into() }))
    }

    async fn remove_file(&self, request: Request<RemoveFileRequest>) -> Reply<RemoveFileReply> {
        let RemoveFileRequest { request_id, kind, name, force } = request.into_inner();
        let kind = convert::parse_enum("kind", &kind)?;
        let change = FileChange::Remove { kind, name, force };
        keys::propose(&self.group_cell.linearized().await?, Some(convert::parse("request_id", &request_id)?), change)
            .await?;
        Ok(Response::new(RemoveFileReply {}))
    }

    async fn get_task_login(&self, request: Request<GetTaskFilesRequest>) -> Reply<TaskLogin> {
        let (group, spec, _permit) = self.spec_of_own_task(request).await?;
        Ok(Response::new(TaskLogin { login: login_for(&group, &spec.image)? }))
    }

    type GetTaskFilesStream = BoxStream<'static, Result<TaskFile, Status>>;

    async fn get_task_files(&self, request: Request<GetTaskFilesRequest>) -> Reply<Self::GetTaskFilesStream> {
        let (group, spec, permit) = self.spec_of_own_task(request).await?;
        // One content at a time is decrypted, when the previous one was sent.
        let contents = stream::iter(spec.files.clone()).map(move |file| {
            let _permit = &permit;
            content(&group, file.kind, &file.name).map(|data| TaskFile { data: data.into() })
        });
        Ok(Response::new(contents.boxed()))
    }
}
