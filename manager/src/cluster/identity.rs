//! The gRPC service for joining, certificates, join tokens and the certificate authority, on any manager.

use std::str::FromStr;

use goat_core::model::audit::AuditRecord;
use goat_core::model::{ClusterId, JoinRole, NodeId, Secret};
use goat_core::state::command::{Action, Answer, Refusal};
use goat_core::state::{Client, Rotation, Security};
use goat_proto::v1::identity_server::Identity as IdentityService;
use goat_proto::{convert, v1};
use goat_tls::token::{is_same_secret, new_secret};
use goat_tls::{Caller, JoinToken, Role, Subject, credentials};
use tonic::{Request, Response, Status, async_trait};
use tracing::info;

use crate::api::{Reply, clients, propose};
use crate::leader::dispatcher::SessionManager;
use crate::leader::rotation::members_behind;
use crate::raft::Group;
use crate::raft::group_cell::GroupCell;
use crate::rpc::invalid_argument;
use crate::security::issue::{SignedCertificate, new_authority, sign};
use crate::security::join_rate_limit::JoinRateLimiter;
use crate::security::requester;

/// Clients in one reply.
const CLIENTS_PER_PAGE: usize = 1_000;

/// The identity service.
#[derive(Debug, Clone)]
pub struct Identity {
    group_cell: GroupCell,
    sessions: SessionManager,
    join_limiter: JoinRateLimiter,
}

impl Identity {
    pub fn new(group_cell: GroupCell, sessions: SessionManager) -> Self {
        Self { group_cell, sessions, join_limiter: JoinRateLimiter::default() }
    }

    /// The group and its security configuration after a linearizable read; `None` if the cluster is not encrypted.
    async fn read_security(&self) -> Result<(Group, Option<Security>), Status> {
        let group = self.group_cell.linearized().await?;
        let security = group.view().read().security().cloned();
        Ok((group, security))
    }

    /// Like [`Identity::read_security`], for a method that needs an encrypted cluster.
    async fn require_security(&self) -> Result<(Group, Security), Status> {
        let (group, security) = self.read_security().await?;
        Ok((group, security.ok_or_else(no_encryption)?))
    }

    /// Like [`Identity::read_security`], for a caller with this join secret. A secret that is wrong according to this
    /// manager's own state is counted before a quorum read checks for a newer one.
    async fn check_join_secret(
        &self,
        caller: Option<&Caller>,
        role: JoinRole,
        secret: &str,
    ) -> Result<(Group, Option<Security>), Status> {
        let is_known = check_secret(self.group_cell.joined()?.view().read().security(), role, secret).is_ok();
        if !is_known {
            self.join_limiter.record_failure(caller, role_name(role))?;
        }
        let (group, security) = self.read_security().await?;
        check_secret(security.as_ref(), role, secret)?;
        Ok((group, security))
    }
}

fn no_encryption() -> Status {
    Status::failed_precondition("this cluster runs with --plaintext: it has no certificates and no join tokens")
}

/// Checks that the secret is valid for joining in that role.
fn check_secret(security: Option<&Security>, role: JoinRole, secret: &str) -> Result<(), Status> {
    let Some(security) = security else { return Ok(()) };
    if is_same_secret(security.secrets.for_role(role).expose(), secret) {
        return Ok(());
    }
    let role_name = role_name(role);
    Err(Status::permission_denied(format!(
        "the join token is not valid for a {role_name}: it was replaced by a newer one, or is for another role; \
         `goatctl cluster join-token {role_name}` prints the current one"
    )))
}

/// Checks that a worker with an expired certificate may renew it: only while its node exists. The removal of a node is
/// remembered only for as long as its certificate could be valid.
fn check_node(group: &Group, subject: &Subject) -> Result<(), Status> {
    let node: NodeId = convert::parse("node_id", &subject.id)?;
    if group.view().read().node(node).is_some() {
        return Ok(());
    }
    Err(Status::permission_denied(format!(
        "the certificate has expired, and the node {node} no longer exists: let the machine join with an empty data \
         directory"
    )))
}

fn check_not_removed(group: &Group, subject: &Subject) -> Result<(), Status> {
    let node: NodeId = convert::parse("node_id", &subject.id)?;
    if group.view().read().is_revoked(node) {
        return Err(Status::permission_denied(format!("node {node} was removed from the cluster")));
    }
    Ok(())
}

const fn role_name(role: JoinRole) -> &'static str {
    match role {
        JoinRole::Manager => "manager",
        JoinRole::Worker => "worker",
    }
}

/// The certificate and the authorities; both empty in an unencrypted cluster.
fn sign_if_encrypted(
    security: Option<&Security>,
    cluster: ClusterId,
    request: &[u8],
    role: Role,
    id: &str,
) -> Result<SignedCertificate, Status> {
    match security {
        None => Ok(SignedCertificate { certificate: String::new(), authorities: String::new() }),
        Some(security) => sign(security, cluster, request, role, id).map_err(invalid_argument),
    }
}

#[async_trait]
impl IdentityService for Identity {
    async fn join_manager(&self, request: Request<v1::JoinManagerRequest>) -> Reply<v1::JoinManagerReply> {
        let caller = request.extensions().get::<Caller>().cloned();
        let request = request.into_inner();
        let (group, security) = self.check_join_secret(caller.as_ref(), JoinRole::Manager, &request.secret).await?;
        let cluster = group.cluster_id();
        let sign = |id: u64| {
            sign_if_encrypted(security.as_ref(), cluster, &request.certificate_request, Role::Manager, &id.to_string())
        };
        // Checked before an id is assigned, so that an invalid certificate request has no effect.
        sign(0)?;
        let (name, address) = (request.name, request.address);
        let action = Action::AddManager { name: name.clone(), address: address.clone() };
        let Answer::Manager { id, .. } = propose(&group, &request.request_id, action).await? else {
            return Err(Status::internal("the command returned an unexpected response"));
        };
        info!(name, manager_id = id, address, "a manager is joining");
        let SignedCertificate { certificate, authorities } = sign(id)?;
        Ok(Response::new(v1::JoinManagerReply { cluster_id: cluster.to_string(), id, certificate, authorities }))
    }

    async fn join_worker(&self, request: Request<v1::JoinWorkerRequest>) -> Reply<v1::JoinWorkerReply> {
        let caller = request.extensions().get::<Caller>().cloned();
        let request = request.into_inner();
        let (group, security) = self.check_join_secret(caller.as_ref(), JoinRole::Worker, &request.secret).await?;
        let node: NodeId = convert::parse("node_id", &request.node_id)?;
        let known = group.view().read().node(node).map(|known| known.name.clone());
        if let Some(name) = known {
            return Err(Status::already_exists(format!(
                "the node {name} already has this id: if its machine has lost its credentials, run `goatctl node rm \
                 {name}`, then let the machine join with an empty data directory"
            )));
        }
        let cluster = group.cluster_id();
        let issued = sign_if_encrypted(
            security.as_ref(),
            cluster,
            &request.certificate_request,
            Role::Worker,
            &node.to_string(),
        )?;
        info!(node_id = %node, "a worker is joining");
        Ok(Response::new(v1::JoinWorkerReply {
            cluster_id: cluster.to_string(),
            certificate: issued.certificate,
            authorities: issued.authorities,
            managers: group.member_addresses(),
        }))
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> Reply<v1::RenewReply> {
        let caller = request.extensions().get::<Caller>().cloned();
        let (group, security) = self.read_security().await?;
        let subject = caller.as_ref().and_then(Caller::certificate_subject);
        let (Some(subject), Some(security)) = (subject, security) else { return Err(no_encryption()) };
        let is_expired = caller.as_ref().is_some_and(|caller| caller.expired.is_some());
        if is_expired {
            check_node(&group, subject)?;
        }
        // The worker may have been removed since the request was accepted: a certificate signed after a rotation would
        // survive that removal.
        if subject.role == Role::Worker {
            check_not_removed(&group, subject)?;
        }
        let request = request.into_inner().certificate_request;
        let SignedCertificate { certificate, authorities } = match subject.role {
            Role::Client => {
                let fixed_end_s = caller.as_ref().and_then(|caller| caller.terms.fixed_end_s);
                clients::renew(&group, &security, &subject.id, &request, fixed_end_s).await?
            }
            role => sign(&security, group.cluster_id(), &request, role, &subject.id).map_err(invalid_argument)?,
        };
        info!(role = %subject.role, id = subject.id, is_expired, "renewed a certificate");
        Ok(Response::new(v1::RenewReply { certificate, authorities, grant: None }))
    }

    async fn issue_client(&self, request: Request<v1::IssueClientRequest>) -> Reply<v1::RenewReply> {
        let request = request.into_inner();
        clients::check_name(&request.name)?;
        let (group, security) = self.require_security().await?;
        clients::issue(&group, &security, request).await.map(Response::new)
    }

    async fn list_clients(&self, request: Request<v1::ListClientsRequest>) -> Reply<v1::ListClientsReply> {
        let after = request.into_inner().after;
        let (group, _) = self.require_security().await?;
        let state = group.view().read();
        let mut rest = state.clients().filter(|client| client.name > after);
        let clients = rest.by_ref().take(CLIENTS_PER_PAGE).map(client_to_wire).collect();
        Ok(Response::new(v1::ListClientsReply { clients, more: rest.next().is_some() }))
    }

    async fn revoke_client(&self, request: Request<v1::RevokeClientRequest>) -> Reply<v1::RevokeClientReply> {
        let v1::RevokeClientRequest { request_id, name } = request.into_inner();
        let (group, _) = self.require_security().await?;
        propose(&group, &request_id, Action::RevokeClient { name: name.clone() }).await?;
        info!(name, "revoked a client's certificates");
        Ok(Response::new(v1::RevokeClientReply {}))
    }

    async fn get_join_token(&self, request: Request<v1::GetJoinTokenRequest>) -> Reply<v1::GetJoinTokenReply> {
        let v1::GetJoinTokenRequest { request_id, role, rotate } = request.into_inner();
        let role = Role::from_str(&role).map_err(invalid_argument)?;
        let join_role = match role {
            Role::Manager => JoinRole::Manager,
            Role::Worker => JoinRole::Worker,
            Role::Client => return Err(Status::invalid_argument("role: clients do not join")),
        };
        let (group, mut security) = self.require_security().await?;
        if rotate {
            let secret = Secret::new(new_secret().map_err(|error| Status::internal(error.to_string()))?);
            propose(&group, &request_id, Action::RotateJoinSecret { role: join_role, secret }).await?;
            info!(role = role_name(join_role), "replaced a join token");
            // The secret in the state counts, since this may be a retry.
            security = self.require_security().await?.1;
        } else {
            requester::record_for_admin(&group, AuditRecord::new("cluster join-token", role_name(join_role))).await?;
        }
        let authority = digest(&security.signer().certificate)?;
        let token = JoinToken::new(role, authority, security.secrets.for_role(join_role).expose().to_owned());
        Ok(Response::new(v1::GetJoinTokenReply { token: token.expose() }))
    }

    async fn get_authority(&self, request: Request<v1::GetAuthorityRequest>) -> Reply<v1::GetAuthorityReply> {
        let (group, security) = self.require_security().await?;
        if security.rotation() != Rotation::None
            && let Some(leader) = group.leader().filter(|leader| !leader.is_self)
        {
            // Workers report the progress of a rotation only to the leader.
            let mut identity = group.peers().identity(&leader.address)?;
            return identity.get_authority(request.into_inner()).await;
        }
        self.describe(&group, &security).await.map(Response::new)
    }

    async fn rotate_authority(&self, request: Request<v1::RotateAuthorityRequest>) -> Reply<v1::GetAuthorityReply> {
        let (group, _) = self.require_security().await?;
        let authority = new_authority(group.cluster_id()).map_err(|error| Status::internal(error.to_string()))?;
        propose(&group, &request.into_inner().request_id, Action::AnnounceAuthority { authority }).await?;
        info!("started a rotation of the certificate authority");
        let security = self.require_security().await?.1;
        self.describe(&group, &security).await.map(Response::new)
    }
}

fn client_to_wire(client: &Client) -> v1::Client {
    v1::Client {
        name: client.name.clone(),
        issued_at_ms: client.issued_at_ms.unwrap_or(0),
        expires_at_ms: client.expires_at_ms.unwrap_or(0),
        revoked_at_ms: client.revoked_at_ms.unwrap_or(0),
        grant: Some((&client.grant).into()),
    }
}

fn digest(certificate: &str) -> Result<String, Status> {
    let digests = credentials::ca_digests(certificate).map_err(|error| Status::internal(error.to_string()))?;
    digests.into_iter().next().ok_or_else(|| Status::internal("the authority has no certificate"))
}

impl Identity {
    async fn describe(&self, group: &Group, security: &Security) -> Result<v1::GetAuthorityReply, Status> {
        let rotation = security.rotation();
        let waiting_for = match rotation {
            Rotation::None => Vec::new(),
            Rotation::Announced | Rotation::Signing => members_behind(group, &self.sessions, security).await,
        };
        let believed =
            security.authorities.iter().map(|authority| digest(&authority.certificate)).collect::<Result<_, _>>()?;
        Ok(v1::GetAuthorityReply {
            believed,
            signer: digest(&security.signer().certificate)?,
            rotation: match rotation {
                Rotation::None => "none",
                Rotation::Announced => "announced",
                Rotation::Signing => "signing",
            }
            .to_owned(),
            waiting_for,
            version: security.version.0,
        })
    }
}

/// Whether the refusal shows that an interrupted `init` has already applied the command.
pub(crate) const fn is_already_applied(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::ClusterExists { .. } | Refusal::Impossible { .. })
}
