//! Defines which role may call which method. Methods that are not in the table are refused.

use std::task::{Context, Poll};

use goat_core::state::command::Refusal;
use goat_tls::{Caller, Role, Subject};
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataValue;
use tower_layer::Layer;
use tower_service::Service;
use tracing::instrument::{Instrument as _, Instrumented};

use crate::raft::Group;
use crate::raft::group_cell::GroupCell;

const MANAGER: &[Role] = &[Role::Manager];
const WORKER: &[Role] = &[Role::Worker, Role::Manager];
const CLIENT: &[Role] = &[Role::Client, Role::Manager];
const MEMBER: &[Role] = &[Role::Manager, Role::Worker];

/// The callers that may use a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AllowedCallers {
    /// Callers with a certificate for one of these roles.
    Roles(&'static [Role]),
    /// Callers with any certificate, even an expired one.
    AnyCertificate,
    /// All callers: the method itself checks a join token.
    Anyone,
}

/// Managers may also call the methods of workers and clients that they forward to the leader.
pub const RULES: &[(&str, AllowedCallers)] = &[
    ("/goat.v1.Raft/Append", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/AppendStream", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/Vote", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/PreVote", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/InstallSnapshot", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/TransferLeader", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/Propose", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/ProposeBatch", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/ProposeStream", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/ReadIndex", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/Progress", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/FindCaller", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Raft/WatchProcess", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Dispatcher/Session", AllowedCallers::Roles(WORKER)),
    ("/goat.v1.Dispatcher/PushLogs", AllowedCallers::Roles(WORKER)),
    ("/goat.v1.Dispatcher/FindOrphans", AllowedCallers::Roles(WORKER)),
    ("/goat.v1.Docker/OpenTunnel", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Exec/RunCommand", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Exec/AttachCommand", AllowedCallers::Roles(WORKER)),
    ("/goat.v1.Files/CreateFile", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Files/ListFiles", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Files/GetConfig", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Files/RemoveFile", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Files/CompareFile", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Files/RotateKey", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Files/Unlock", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Files/GetTaskFiles", AllowedCallers::Roles(WORKER)),
    ("/goat.v1.Files/GetTaskLogin", AllowedCallers::Roles(WORKER)),
    ("/goat.v1.Images/PlanPush", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Images/AddImage", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Images/ListImages", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Images/RemoveImage", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Images/FindImage", AllowedCallers::Roles(WORKER)),
    ("/goat.v1.Routes/ListRoutes", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Routes/ListCertificates", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Routes/AddCertificate", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Routes/RemoveCertificate", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Routes/RetryOrder", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Transfers/MoveVolumes", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Transfers/BackUpVolume", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Transfers/RestoreVolume", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Transfers/CancelTransfer", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Transfers/ListTransfers", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Transfers/SetBackups", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Transfers/ListBackupSettings", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Outlook/WhatIf", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Outlook/ChangeWebhook", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Stacks/CheckStack", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Stacks/RecordVolume", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Networks/CreateNetwork", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Networks/ListNetworks", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Networks/GetNetwork", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Networks/RemoveNetwork", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Presence/Ping", AllowedCallers::Roles(MEMBER)),
    ("/goat.v1.Presence/PingFor", AllowedCallers::Roles(MANAGER)),
    ("/goat.v1.Identity/JoinManager", AllowedCallers::Anyone),
    ("/goat.v1.Identity/JoinWorker", AllowedCallers::Anyone),
    ("/goat.v1.Identity/Renew", AllowedCallers::AnyCertificate),
    ("/goat.v1.Identity/IssueClient", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Identity/ListClients", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Identity/RevokeClient", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Identity/GetJoinToken", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Identity/GetAuthority", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Identity/RotateAuthority", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/CreateService", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/UpdateService", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/ScaleService", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/RollBackService", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/SetUpdatePaused", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/ListRevisions", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/StopTask", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/PlanRebalance", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/StartRun", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/StopRun", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/ListRuns", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/RemoveService", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/ResolveImage", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/CheckLogin", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/ListServices", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/GetService", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/GetServiceStatus", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/ChangeSettings", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/ListVolumes", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/ForgetVolume", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/ListTasks", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/GetTask", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/TaskLogs", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/ListNodes", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/GetNode", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/SetNodeLabels", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/SetNodeAvailability", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/RemoveNode", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/Freeze", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/UpgradeCluster", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/GetStatus", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/WatchEvents", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/SaveSnapshot", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/GetDebug", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/RestoreServices", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/ListPeers", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/SetManager", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/SetManagerAddress", AllowedCallers::Roles(CLIENT)),
    ("/goat.v1.Control/TransferLeader", AllowedCallers::Roles(CLIENT)),
];

/// Enforces [`RULES`].
#[derive(Debug, Clone)]
pub struct GateLayer {
    group_cell: GroupCell,
}

impl GateLayer {
    pub const fn new(group_cell: GroupCell) -> Self {
        Self { group_cell }
    }
}

impl<S> Layer<S> for GateLayer {
    type Service = Gate<S>;

    fn layer(&self, inner: S) -> Gate<S> {
        Gate { inner, group_cell: self.group_cell.clone() }
    }
}

/// See [`GateLayer`].
#[derive(Debug, Clone)]
pub struct Gate<S> {
    inner: S,
    group_cell: GroupCell,
}

impl<S, B> Service<http::Request<B>> for Gate<S>
where
    S: Service<http::Request<B>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future =
        futures::future::Either<futures::future::Ready<Result<Self::Response, Self::Error>>, Instrumented<S::Future>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        match self.authorize(&request) {
            Ok(()) => {
                let header = goat_observe::traces::extract(request.headers());
                let method = request.uri().path();
                let span = goat_observe::remote_span!(header, "request", "otel.name" = method, "otel.kind" = "server");
                futures::future::Either::Right(self.inner.call(request).instrument(span))
            }
            Err(status) => futures::future::Either::Left(futures::future::ready(Ok(status.into_http()))),
        }
    }
}

impl<S> Gate<S> {
    fn authorize<B>(&self, request: &http::Request<B>) -> Result<(), Status> {
        let path = request.uri().path();
        let caller = request.extensions().get::<Caller>();
        let caller = caller.ok_or_else(|| Status::internal("the caller's identity is missing"))?;
        if path == "/goat.v1.Docker/OpenTunnel" {
            return authorize(path, &docker_caller(caller, &self.group_cell), &self.group_cell);
        }
        authorize(path, caller, &self.group_cell)
    }
}

/// Returns the identity of a caller of the Docker API. A worker with which the cluster shares that API counts as the client
/// `node:NAME`, a name that no certificate has.
pub(crate) fn docker_caller(caller: &Caller, group_cell: &GroupCell) -> Caller {
    let as_client = || {
        let (worker, group) = caller.subject.as_ref().filter(|it| it.role == Role::Worker).zip(group_cell.group())?;
        check_member("", worker, &group).ok()?;
        let state = group.view().read();
        let node = state.node(worker.id.parse().ok()?).filter(|node| state.shares_docker_api_with(node.id))?;
        Some(Subject { role: Role::Client, id: format!("node:{}", node.name), cluster: worker.cluster.clone() }.into())
    };
    Caller { subject: as_client().or_else(|| caller.subject.clone()), ..caller.clone() }
}

/// Checks that the caller is a member of the cluster whose role allows the method.
pub(crate) fn authorize(path: &str, caller: &Caller, group_cell: &GroupCell) -> Result<(), Status> {
    if let (Some(subject), Some(group)) = (caller.certificate_subject(), group_cell.group()) {
        check_member(path, subject, &group)?;
    }
    check(path, caller)
}

/// Checks that the caller belongs to this cluster and was neither removed nor revoked.
fn check_member(path: &str, subject: &Subject, group: &Group) -> Result<(), Status> {
    let own = group.cluster_id().to_string();
    if subject.cluster != own {
        let text = format!("this is cluster {own}, and the certificate belongs to cluster {}", subject.cluster);
        return Err(Status::permission_denied(text));
    }
    // A removed manager may still ask for the progress, whose reply reports the removal.
    let is_progress_request = subject.role == Role::Manager && path == "/goat.v1.Raft/Progress";
    if is_progress_request || !is_revoked(subject.role, &subject.id, group) {
        return Ok(());
    }
    Err(match subject.role {
        Role::Manager => Status::permission_denied(format!("manager {} was removed from the cluster", subject.id)),
        Role::Client => Status::permission_denied(format!(
            "the certificate of {} was revoked: issue one for another name (`goatctl cluster issue-client`)",
            subject.id
        )),
        Role::Worker => removed_node_status(&subject.id),
    })
}

/// Whether the manager or the worker was removed, or the client was revoked. Takes no lock of the state.
pub(crate) fn is_revoked(role: Role, id: &str, group: &Group) -> bool {
    match role {
        Role::Manager => id.parse().is_ok_and(|id| group.is_removed(id)),
        Role::Client => group.view().directory().is_client_revoked(id),
        Role::Worker => id.parse().is_ok_and(|id| group.view().directory().is_revoked(id)),
    }
}

/// The status for a removed worker, which then stops its tasks.
fn removed_node_status(id: &str) -> Status {
    let id = id.parse().expect("only valid ids are revoked");
    let mut status = Status::permission_denied(Refusal::NodeRemoved { id }.to_string());
    status.metadata_mut().insert(goat_proto::REMOVED, MetadataValue::from_static("true"));
    status
}

/// Checks a call against the table.
pub fn check(path: &str, caller: &Caller) -> Result<(), Status> {
    let rule = RULES.iter().find(|(known, _)| *known == path).map(|(_, allowed)| *allowed);
    let Some(allowed) = rule else {
        return Err(Status::unimplemented(format!("there is no {path} on this manager")));
    };
    // Plaintext is allowed only on loopback, at the user's request.
    if caller.is_plaintext {
        return Ok(());
    }
    match (allowed, &caller.subject) {
        (AllowedCallers::Anyone, _) => Ok(()),
        (AllowedCallers::AnyCertificate, _) if caller.certificate_subject().is_some() => Ok(()),
        (AllowedCallers::Roles(roles), Some(subject)) if roles.contains(&subject.role) => Ok(()),
        (_, Some(subject)) => {
            Err(Status::permission_denied(format!("a certificate for a {} does not allow {path}", subject.role)))
        }
        (_, None) if caller.expired.is_some() => Err(Status::unauthenticated(
            "this worker's certificate has expired or is not valid yet, by this manager's clock: the worker requests a \
             new one by itself; if that takes more than a minute, check this clock",
        )),
        (_, None) => Err(Status::unauthenticated(
            "the caller has no certificate: give goatctl its credentials (--credentials FILE, or a context), or let the \
             machine join",
        )),
    }
}

#[cfg(test)]
mod tests;
