//! Enforces the [rules] for gRPC and for the Docker API, and records refusals of clients.

mod first_message;

use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Either};
use goat_core::model::access::RequesterKind;
use goat_core::model::audit::AuditRecord;
use goat_core::state::command::Refusal;
use goat_proto::rules::{self, Callers, ClientRule, Rule};
use goat_system::task_set::TaskSet;
use goat_tls::{Caller, Role, Subject};
use tonic::body::Body;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};
use tower_layer::Layer;
use tower_service::Service;
use tracing::instrument::{Instrument as _, Instrumented};

use super::refusals::RefusalLog;
use super::requester::{NODE_PREFIX, RequestContext};
use crate::raft::Group;
use crate::raft::group_cell::GroupCell;
use first_message::FirstMessage;

/// Time that this manager gets to learn of a new role, before it denies a request by the earlier one.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Admits or refuses requests. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Gate {
    group_cell: GroupCell,
    refusals: RefusalLog,
}

impl Gate {
    pub fn new(group_cell: GroupCell, tasks: TaskSet) -> Self {
        Self { group_cell, refusals: RefusalLog::new(tasks) }
    }

    /// Checks that the caller is a member of the cluster whose kind of certificate allows the method.
    fn check_certificate(&self, path: &str, caller: &Caller) -> Result<(), Status> {
        if let (Some(subject), Some(group)) = (caller.certificate_subject(), self.group_cell.group()) {
            check_member(path, subject, &group)?;
        }
        check(path, caller)
    }

    /// Checks the certificate, and then the client's role.
    pub(crate) async fn admit(&self, path: &str, caller: &Caller, context: &RequestContext) -> Result<(), Status> {
        self.check_certificate(path, caller)?;
        let rule = client_rule(path);
        if context.check(|grant| rule.check(grant)).is_ok() {
            return Ok(());
        }
        // Without a leader, the state of this manager decides.
        let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, self.group_cell.linearized()).await;
        context.check(|grant| rule.check(grant)).map(drop)
    }

    /// Records a request that was denied, or a change that has failed without a command. `describe` names the request, unless its
    /// method has done so.
    pub(crate) async fn record_refusal(
        &self,
        path: &str,
        context: &RequestContext,
        describe: impl FnOnce() -> AuditRecord,
        status: &Status,
    ) {
        let (record, is_change) = match context.description() {
            Some((record, is_change)) => (Some(record), is_change),
            None => (None, client_rule(path).is_recorded),
        };
        let is_refused = match status.code() {
            Code::PermissionDenied => true,
            // Clients repeat these, and the outcome is not known.
            Code::Ok | Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => false,
            _ => is_change,
        };
        if let Some(group) = self.group_cell.group().filter(|_| is_refused && context.needs_record()) {
            self.refusals.add(&group, context.requester(), record.unwrap_or_else(describe), status).await;
        }
    }

    async fn serve<S>(self, mut inner: S, caller: Caller, request: http::Request<Body>) -> Result<S::Response, S::Error>
    where
        S: Service<http::Request<Body>, Response = http::Response<Body>>,
    {
        let path = request.uri().path().to_owned();
        let context = RequestContext::new(&caller, self.group_cell.clone()).with_headers(request.headers());
        let rule = rules::find(&path);
        let first = FirstMessage::default();
        let describe = || match rule {
            Some(rule) => rule.describe(&first.bytes()),
            None => AuditRecord::new("unknown request", ""),
        };
        if let Err(status) = self.admit(&path, &caller, &context).await {
            if context.needs_record() && rule.is_some_and(Rule::reads_request) {
                first.read(request.into_body()).await;
            }
            self.record_refusal(&path, &context, describe, &status).await;
            return Ok(status.into_http());
        }
        let span = request_span(&request);
        let is_described = rule.is_some_and(Rule::reads_request) && context.needs_record();
        let request = if is_described { request.map(|body| first.watch(body)) } else { request };
        let response = context.clone().scope(inner.call(request).instrument(span)).await?;
        if let Some(status) = Status::from_header_map(response.headers()) {
            self.record_refusal(&path, &context, describe, &status).await;
        }
        Ok(response)
    }
}

fn client_rule(path: &str) -> ClientRule {
    rules::find(path).map_or(ClientRule::ANY_ROLE, Rule::for_clients)
}

fn request_span(request: &http::Request<Body>) -> tracing::Span {
    let header = goat_observe::traces::extract(request.headers());
    let method = request.uri().path();
    goat_observe::remote_span!(header, "request", "otel.name" = method, "otel.kind" = "server")
}

impl<S> Layer<S> for Gate {
    type Service = GatedService<S>;

    fn layer(&self, inner: S) -> GatedService<S> {
        GatedService { inner, gate: self.clone() }
    }
}

/// The service that [`Gate`] creates.
#[derive(Debug, Clone)]
pub struct GatedService<S> {
    inner: S,
    gate: Gate,
}

impl<S> Service<http::Request<Body>> for GatedService<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<BoxFuture<'static, Result<Self::Response, Self::Error>>, Instrumented<S::Future>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let refuse = |status: Status| Either::Left(std::future::ready(Ok(status.into_http())).boxed());
        let Some(caller) = request.extensions().get::<Caller>() else {
            return refuse(Status::internal("the caller's identity is missing"));
        };
        let path = request.uri().path();
        let is_client =
            matches!(RequestContext::kind_of(caller), RequesterKind::Client | RequesterKind::RestrictedClient);
        // The messages of Raft and of workers have no requester, and wait for nothing.
        let callers = rules::find(path).map(|rule| rule.callers);
        if !is_client && matches!(callers, None | Some(Callers::Managers | Callers::Workers)) {
            if let Err(status) = self.gate.check_certificate(path, caller) {
                return refuse(status);
            }
            let span = request_span(&request);
            return Either::Right(self.inner.call(request).instrument(span));
        }
        let is_tunnel = path == rules::Docker::OpenTunnel.path;
        let caller = if is_tunnel { docker_caller(caller, &self.gate.group_cell) } else { caller.clone() };
        // The clone may not be ready.
        let clone = self.inner.clone();
        let ready = std::mem::replace(&mut self.inner, clone);
        Either::Left(self.gate.clone().serve(ready, caller, request).boxed())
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
        Some(
            Subject { role: Role::Client, id: format!("{NODE_PREFIX}{}", node.name), cluster: worker.cluster.clone() }
                .into(),
        )
    };
    Caller { subject: as_client().or_else(|| caller.subject.clone()), ..caller.clone() }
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

/// Checks the kind of the caller's certificate against the table.
#[deny(clippy::wildcard_enum_match_arm)]
pub fn check(path: &str, caller: &Caller) -> Result<(), Status> {
    let Some(rule) = rules::find(path) else {
        return Err(Status::unimplemented(format!("there is no {path} on this manager")));
    };
    // Plaintext is allowed only on loopback, at the user's request.
    if caller.is_plaintext {
        return Ok(());
    }
    let role = caller.subject.as_ref().map(|subject| subject.role);
    let is_allowed = match rule.callers {
        Callers::Anyone => true,
        Callers::AnyCertificate => caller.certificate_subject().is_some(),
        Callers::Managers => role == Some(Role::Manager),
        Callers::Workers => matches!(role, Some(Role::Manager | Role::Worker)),
        Callers::Clients(_) => matches!(role, Some(Role::Manager | Role::Client)),
    };
    if is_allowed {
        return Ok(());
    }
    match &caller.subject {
        Some(subject) => {
            Err(Status::permission_denied(format!("a certificate for a {} does not allow {path}", subject.role)))
        }
        None if caller.expired.is_some() => Err(Status::unauthenticated(
            "this worker's certificate has expired or is not valid yet, by this manager's clock: the worker requests a \
             new one by itself; if that takes more than a minute, check this clock",
        )),
        None => Err(Status::unauthenticated(
            "the caller has no certificate: give goatctl its credentials (--credentials FILE, or a context), or let the \
             machine join",
        )),
    }
}

#[cfg(test)]
mod tests;
