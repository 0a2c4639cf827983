//! The client in whose name a request runs. The gate sets it for the request's future, and methods ask for it here.
//!
//! Without it, every function fails: work that was moved to another task cannot act with more rights by mistake.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, Shared};
use futures::{FutureExt, Stream, StreamExt, stream};
use goat_core::codec::SAFETY_FORMAT;
use goat_core::model::RequestId;
use goat_core::model::access::{ClientRole, Grant, Requester, RequesterKind};
use goat_core::model::audit::AuditRecord;
use goat_core::state::command::{AccessChange, Action, Outcome, Refusal};
use goat_core::state::{Denial, grant_of, needs_role};
use goat_system::clock;
use goat_tls::{Caller, Role};
use parking_lot::Mutex;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::raft::Group;
use crate::raft::group_cell::GroupCell;
use crate::raft::proposer::Applied;

/// The beginning of the names of workers that use the Docker API for their tasks.
pub(super) const NODE_PREFIX: &str = "node:";
/// Interval at which an open stream checks that its client still has its rights.
const RIGHTS_CHECK_INTERVAL: Duration = Duration::from_millis(250);

tokio::task_local! {
    static CURRENT: RequestContext;
}

/// One request of a client. Clones share it.
#[derive(Debug, Clone)]
pub struct RequestContext {
    by: Requester,
    /// The end of a certificate with a fixed term (Unix seconds).
    fixed_end_s: Option<u64>,
    /// Whether the caller is a user. Strangers and workers must not be able to write to the log.
    is_user: bool,
    /// Whether another manager has checked and recorded the request.
    is_forwarded: bool,
    group_cell: GroupCell,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The words for a refusal, and whether a failure is recorded as well.
    description: Option<(AuditRecord, bool)>,
    /// Whether the state has refused a command, and so recorded the refusal.
    is_recorded: bool,
}

impl RequestContext {
    pub(super) fn kind_of(caller: &Caller) -> RequesterKind {
        match caller.subject.as_deref().filter(|subject| subject.role == Role::Client) {
            Some(subject) if subject.id.starts_with(NODE_PREFIX) => RequesterKind::SharedSocket,
            Some(_) if caller.terms.is_restricted => RequesterKind::RestrictedClient,
            Some(_) => RequesterKind::Client,
            None => RequesterKind::Operator,
        }
    }

    /// Workers and callers without a certificate get only to methods that check them themselves.
    pub(crate) fn new(caller: &Caller, group_cell: GroupCell) -> Self {
        let subject = caller.subject.as_deref();
        let name = match subject {
            Some(subject) if subject.role == Role::Client => subject.id.clone(),
            Some(subject) => format!("{}:{}", subject.role, subject.id),
            None if !caller.is_plaintext => "token:manager".into(),
            None if caller.address.is_none() => "local:socket".into(),
            None => "local:plaintext".into(),
        };
        let address = caller.address.map(|address| address.ip().to_canonical().to_string()).unwrap_or_default();
        Self {
            by: Requester { name, kind: Self::kind_of(caller), address, uses_docker_api: false },
            fixed_end_s: caller.terms.fixed_end_s,
            is_user: caller.is_plaintext || subject.is_some_and(|subject| subject.role != Role::Worker),
            is_forwarded: false,
            group_cell,
            progress: Arc::default(),
        }
    }

    pub(super) fn with_headers(self, headers: &http::HeaderMap) -> Self {
        Self {
            is_forwarded: self.by.kind == RequesterKind::Operator && headers.contains_key(goat_proto::FORWARDED),
            ..self
        }
    }

    pub(crate) fn for_docker_api(mut self) -> Self {
        self.by.uses_docker_api = true;
        self
    }

    /// Returns the context of the request that this task serves.
    pub(crate) fn current() -> Result<Self, Status> {
        CURRENT.try_with(Clone::clone).map_err(|_| Status::internal("the caller's identity is missing"))
    }

    /// Runs `work` as part of this request.
    pub(crate) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }

    pub(crate) const fn requester(&self) -> &Requester {
        &self.by
    }

    pub(crate) const fn is_forwarded(&self) -> bool {
        self.is_forwarded
    }

    /// Returns the client's grant by this manager's present state. Takes no lock of the state.
    pub(crate) fn grant(&self) -> Result<Grant, Status> {
        if self.fixed_end_s.is_some_and(|end_s| clock::now_ms() / 1_000 > end_s) {
            return Err(denied(
                self.by.name.clone(),
                "its certificate has expired; an admin can issue a new one".into(),
            ));
        }
        let directory = self.group_cell.group().map(|group| group.view().directory());
        let (client, settings) = match &directory {
            Some(directory) => (directory.client(&self.by.name), directory.settings()),
            None if self.by.kind == RequesterKind::Operator => return Ok(Grant::default()),
            None => return Err(Status::unavailable("this manager is starting, and does not know the roles yet")),
        };
        grant_of(&self.by, client, settings).map_err(|reason| denied(self.by.name.clone(), reason))
    }

    /// Returns the grant if `check` accepts it.
    pub(crate) fn check(&self, check: impl FnOnce(&Grant) -> Result<(), Denial>) -> Result<Grant, Status> {
        let grant = self.grant()?;
        check(&grant).map_err(|reason| denied(format!("{} ({grant})", self.by.name), reason))?;
        Ok(grant)
    }

    pub(crate) fn require(&self, role: ClientRole) -> Result<Grant, Status> {
        self.check(|grant| if grant.role >= role { Ok(()) } else { Err(needs_role(role)) })
    }

    /// Sets the words with which a denial is recorded, and with `is_change` any failure.
    pub(crate) fn describe(&self, record: AuditRecord, is_change: bool) {
        self.progress.lock().description = Some((record, is_change));
    }

    pub(super) fn description(&self) -> Option<(AuditRecord, bool)> {
        self.progress.lock().description.clone()
    }

    pub(crate) fn needs_record(&self) -> bool {
        self.is_user && !self.is_forwarded && !self.progress.lock().is_recorded
    }

    /// Returns the action as this client's. Earlier formats have neither roles nor an audit log.
    pub(crate) fn sign(&self, group: &Group, action: Action) -> Action {
        match has_audit_log(group) {
            true => Action::Requested { by: Box::new(self.by.clone()), action: Box::new(action) },
            false => action,
        }
    }

    /// Records something that changes no row, before it is done. If that fails, it must not be done.
    pub(crate) async fn record(&self, group: &Group, record: AuditRecord) -> Result<(), Status> {
        if self.is_forwarded {
            return Ok(());
        }
        append_record(group, &self.by, record).await
    }

    /// Returns the error with which a stream ends, once the client has lost any of its present rights.
    pub(crate) fn loss_of_rights(&self) -> impl Future<Output = Status> + Send + use<> {
        let context = self.clone();
        let before = self.grant();
        async move {
            if context.by.kind == RequesterKind::Operator {
                return std::future::pending().await;
            }
            let keeps_rights = |grant: &Grant| match before.as_ref().is_ok_and(|before| grant.includes(before)) {
                true => Ok(()),
                false => Err("its role has changed since the request began".to_owned()),
            };
            loop {
                if let Err(status) = context.check(keeps_rights) {
                    return status;
                }
                tokio::time::sleep(RIGHTS_CHECK_INTERVAL).await;
            }
        }
    }

    /// Returns the same stream, which ends with an error at the [loss of rights](Self::loss_of_rights).
    pub(crate) fn while_allowed<T, S>(&self, items: S) -> impl Stream<Item = Result<T, Status>> + Send + use<T, S>
    where
        T: Send,
        S: Stream<Item = Result<T, Status>> + Send,
    {
        until_loss(items, self.loss_of_rights())
    }
}

/// One [loss of rights](RequestContext::loss_of_rights) for several streams, so that none ends before the others know the reason.
pub(crate) struct SharedLoss(Shared<BoxFuture<'static, Status>>);

impl SharedLoss {
    pub(crate) fn new(context: &RequestContext) -> Self {
        Self(context.loss_of_rights().boxed().shared())
    }

    /// Like [`RequestContext::while_allowed`].
    pub(crate) fn while_allowed<T, S>(&self, items: S) -> impl Stream<Item = Result<T, Status>> + Send + use<T, S>
    where
        T: Send,
        S: Stream<Item = Result<T, Status>> + Send,
    {
        until_loss(items, self.0.clone())
    }
}

/// Returns the same stream, which ends with the error that `loss` returns. That error precedes items that are ready at the same time.
fn until_loss<T: Send>(
    items: impl Stream<Item = Result<T, Status>> + Send,
    loss: impl Future<Output = Status> + Send,
) -> impl Stream<Item = Result<T, Status>> + Send {
    let items = Box::pin(items).take_until(Box::pin(loss));
    stream::unfold(Some(items), |items| async move {
        let mut items = items?;
        match items.next().await {
            Some(item) => Some((item, Some(items))),
            None => Some((Err(items.take_result()?), None)),
        }
    })
}

fn denied(client: String, reason: Denial) -> Status {
    Status::permission_denied(Refusal::Denied { client, reason }.to_string())
}

pub(crate) fn has_audit_log(group: &Group) -> bool {
    group.view().directory().format() >= SAFETY_FORMAT
}

pub(super) async fn append_record(group: &Group, by: &Requester, record: AuditRecord) -> Result<(), Status> {
    if !has_audit_log(group) {
        return Ok(());
    }
    let action = Box::new(Action::ChangeAccess(AccessChange::Record(record.shortened())));
    // The id lets the proposal be repeated during an election.
    let request = Some(RequestId::from_bits(rand::random()));
    let applied = group.propose(request, Action::Requested { by: Box::new(by.clone()), action }).await;
    applied.map(drop).map_err(|error| error.into_status(group))
}

/// Returns the grant of the current request.
pub(crate) fn grant() -> Result<Grant, Status> {
    RequestContext::current()?.grant()
}

/// Proposes an action in the name of the current request's client.
pub(crate) async fn propose(group: &Group, request: Option<RequestId>, action: Action) -> Result<Applied, Status> {
    let context = RequestContext::current()?;
    let applied =
        group.propose(request, context.sign(group, action)).await.map_err(|error| error.into_status(group))?;
    context.progress.lock().is_recorded = matches!(applied.outcome, Outcome::Refused(_));
    Ok(applied)
}

/// Checks again that the client is an administrator, and records its request. Call it after a linearizable read.
pub(crate) async fn record_for_admin(group: &Group, record: AuditRecord) -> Result<(), Status> {
    let context = RequestContext::current()?;
    context.require(ClientRole::Admin)?;
    context.record(group, record).await
}

/// Returns a request to another manager on behalf of a client, which that manager does not record again.
pub(crate) fn forwarded<T>(message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert(goat_proto::FORWARDED, MetadataValue::from_static("true"));
    request
}
