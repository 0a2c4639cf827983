//! Issues and renews the certificates of clients, and the gRPC service for their roles and the audit log.

use std::time::Duration;

use goat_core::model::access::Grant;
use goat_core::model::audit::{AuditEntry, AuditOutcome};
use goat_core::state::command::{AccessChange, Action};
use goat_core::state::{AuditLog, FIRST_CLIENT_NAME, MAX_CLIENT_NAME_BYTES, Security};
use goat_proto::v1;
use goat_proto::v1::access_server::Access as AccessService;
use goat_system::clock;
use goat_tls::{ClientTerms, Role};
use tonic::{Request, Response, Status, async_trait};
use tracing::info;

use super::{Reply, lookup, propose, propose_as};
use crate::raft::Group;
use crate::raft::group_cell::GroupCell;
use crate::rpc::invalid_argument;
use crate::security::issue::{SignedCertificate, lifetime, sign_for_client};
use crate::security::requester::{RequestContext, has_audit_log};

const ENTRIES_PER_PAGE: usize = 1_000;

/// The service.
#[derive(Debug, Clone)]
pub struct AccessControl(pub GroupCell);

pub(crate) fn check_name(name: &str) -> Result<(), Status> {
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte);
    if name.is_empty() || name.len() > MAX_CLIENT_NAME_BYTES || !name.bytes().all(is_name) {
        return Err(Status::invalid_argument("name: must have 1 to 64 characters of a-z, A-Z, 0-9, - _ . and @"));
    }
    Ok(())
}

/// Returns the end (Unix seconds) of a validity that a user has chosen.
fn fixed_end_s(valid_for_ms: u64) -> Result<Option<u64>, Status> {
    let wanted = Duration::from_millis(valid_for_ms);
    let most = lifetime(Role::Client);
    if wanted > most {
        let problem =
            format!("{valid_for_ms} ms are over the limit of 365 days; leave it out for a renewable certificate");
        return Err(Status::invalid_argument(format!("valid_for: {problem}")));
    }
    Ok((valid_for_ms > 0).then(|| (clock::now_ms() + valid_for_ms).div_ceil(1_000)))
}

/// Records a certificate of an unchanged role, if the cluster's format supports that. Refuses a revoked name.
async fn record_certificate(group: &Group, name: &str, expires_at_ms: u64) -> Result<(), Status> {
    if group.view().read().has_first_format() {
        return Ok(());
    }
    propose_as(group, None, Action::IssueClient { name: name.to_owned(), expires_at_ms }).await.map(drop)
}

pub(crate) async fn issue(
    group: &Group,
    security: &Security,
    request: v1::IssueClientRequest,
) -> Result<v1::RenewReply, Status> {
    let v1::IssueClientRequest { name, certificate_request, grant, valid_for_ms } = request;
    let current = || group.view().read().client(&name).map(|client| client.grant.clone()).unwrap_or_default();
    let grant = grant.map(Grant::try_from).transpose()?.unwrap_or_else(current);
    let terms = ClientTerms { is_restricted: !grant.is_admin(), fixed_end_s: fixed_end_s(valid_for_ms)? };
    let (issued, expires_at_ms) =
        sign_for_client(security, group.cluster_id(), &certificate_request, &name, terms).map_err(invalid_argument)?;
    if grant.is_admin() && !has_audit_log(group) {
        record_certificate(group, &name, expires_at_ms).await?;
    } else {
        let change = AccessChange::IssueClient { name: name.clone(), expires_at_ms, grant: grant.clone() };
        propose_as(group, None, Action::ChangeAccess(change)).await?;
    }
    info!(name, role = %grant, "issued a client's certificate");
    Ok(v1::RenewReply {
        certificate: issued.certificate,
        authorities: issued.authorities,
        grant: Some((&grant).into()),
    })
}

/// A certificate with a fixed term keeps its end: its renewal only follows a rotation of the authority.
pub(crate) async fn renew(
    group: &Group,
    security: &Security,
    name: &str,
    request: &[u8],
    fixed_end_s: Option<u64>,
) -> Result<SignedCertificate, Status> {
    let terms = ClientTerms { is_restricted: !RequestContext::current()?.grant()?.is_admin(), fixed_end_s };
    let (issued, expires_at_ms) =
        sign_for_client(security, group.cluster_id(), request, name, terms).map_err(invalid_argument)?;
    record_certificate(group, name, expires_at_ms).await?;
    Ok(issued)
}

fn is_selected(request: &v1::ListAuditRequest, AuditEntry { number, at_ms, by, record }: &AuditEntry) -> bool {
    let begins = |text: &str, start: &str, separator| {
        start.is_empty() || text.strip_prefix(start).is_some_and(|rest| rest.is_empty() || rest.starts_with(separator))
    };
    let equals = |text: &str, wanted: &str| wanted.is_empty() || text == wanted;
    *at_ms >= request.since_ms
        && (request.before == 0 || *number < request.before)
        && equals(&by.name, &request.client)
        && equals(&record.stack, &request.stack)
        && equals(record.outcome.as_str(), &request.outcome)
        && begins(&record.action, &request.action, ' ')
        && record.target.split(", ").any(|target| begins(target, &request.target, '.'))
}

fn check_filters(request: &v1::ListAuditRequest) -> Result<(), Status> {
    let v1::ListAuditRequest { client, action, target, stack, outcome, tail, .. } = request;
    for (field, text) in [("client", client), ("action", action), ("target", target), ("stack", stack)] {
        lookup::check_length(field, text)?;
    }
    if !outcome.is_empty() && AuditOutcome::ALL.iter().all(|known| known.as_str() != outcome) {
        return Err(Status::invalid_argument(format!("outcome: \"{outcome:.40}\" is none of done, failed, denied")));
    }
    match tail.filter(|tail| *tail as usize > ENTRIES_PER_PAGE) {
        Some(tail) => Err(Status::invalid_argument(format!(
            "tail: {tail} is over the limit of {ENTRIES_PER_PAGE}; list all entries"
        ))),
        None => Ok(()),
    }
}

fn page(log: &AuditLog, request: &v1::ListAuditRequest) -> v1::ListAuditReply {
    let mut selected = log.after(request.after).filter(|entry| is_selected(request, entry));
    let mut reply = v1::ListAuditReply { examined: log.newest(), ..Default::default() };
    if let Some(tail) = request.tail {
        reply.entries = selected.rev().take(tail as usize).map(Into::into).collect();
        reply.entries.reverse();
        return reply;
    }
    reply.entries = selected.by_ref().take(ENTRIES_PER_PAGE).map(Into::into).collect();
    if let Some(next) = selected.next() {
        (reply.examined, reply.more) = (next.number - 1, true);
    }
    reply
}

#[async_trait]
impl AccessService for AccessControl {
    async fn who_am_i(&self, _: Request<v1::WhoAmIRequest>) -> Reply<v1::WhoAmIReply> {
        // A change of the role that has just been acknowledged counts.
        if self.0.group().is_some_and(|group| group.live_leader().is_some()) {
            self.0.linearized().await?;
        }
        let context = RequestContext::current()?;
        let by = context.requester().clone();
        Ok(Response::new(v1::WhoAmIReply {
            name: by.name,
            address: by.address,
            grant: Some((&context.grant()?).into()),
        }))
    }

    async fn set_role(&self, request: Request<v1::SetRoleRequest>) -> Reply<v1::SetRoleReply> {
        let v1::SetRoleRequest { request_id, name, grant } = request.into_inner();
        check_name(&name)?;
        let grant = Grant::try_from(grant.unwrap_or_default())?;
        let group = self.0.linearized().await?;
        let is_unknown = {
            let state = group.view().read();
            state
                .security()
                .ok_or_else(|| Status::failed_precondition("this cluster runs with --plaintext: it has no roles"))?;
            name != FIRST_CLIENT_NAME && state.client(&name).is_none_or(|client| client.issued_at_ms.is_none())
        };
        propose(&group, &request_id, Action::ChangeAccess(AccessChange::SetGrant { name, grant })).await?;
        Ok(Response::new(v1::SetRoleReply { is_unknown }))
    }

    async fn list_audit(&self, request: Request<v1::ListAuditRequest>) -> Reply<v1::ListAuditReply> {
        let mut request = request.into_inner();
        check_filters(&request)?;
        let group = self.0.linearized().await?;
        if !has_audit_log(&group) {
            return Err(Status::failed_precondition(
                "the audit log needs a newer data format: run `goatctl cluster upgrade`",
            ));
        }
        let context = RequestContext::current()?;
        let own = &context.requester().name;
        let is_own = request.client.is_empty() || request.client == *own;
        let others = |grant: &Grant| {
            (is_own || grant.is_admin()).then_some(()).ok_or("only an admin reads the entries of others".into())
        };
        if !context.check(others)?.is_admin() {
            request.client.clone_from(own);
        }
        let log = group.view().read().audit().clone();
        Ok(Response::new(page(&log, &request)))
    }
}
