//! `cluster issue-client`, `cluster client` and `whoami`: users' certificates and roles.

use goat_core::model::access::Grant;
use goat_proto::v1::{
    self, Client, IssueClientRequest, ListClientsRequest, RevokeClientRequest, SetRoleRequest, WhoAmIRequest,
};
use goat_tls::credentials::CertificateRequest;
use serde_json::json;

use crate::cli::{ClientCommand, GrantFlags, IssueClientArgs};
use crate::client::{AccessClient, IdentityClient, new_request_id};
use crate::command_context::CommandContext;
use crate::exit::{Failure, print_stderr};
use crate::output::{local_time, rfc3339};
use crate::values::duration_ms;

pub async fn run(context: &CommandContext, command: ClientCommand) -> Result<(), Failure> {
    match command {
        ClientCommand::Ls { quiet } => ls(context, quiet).await,
        ClientCommand::SetRole { name, grant } => set_role(context, name, grant).await,
        ClientCommand::Revoke { name } => revoke(context, name).await,
    }
}

async fn ls(context: &CommandContext, quiet: bool) -> Result<(), Failure> {
    let out = context.out;
    let clients = clients(context).await?;
    if quiet {
        return out.names(clients.iter().map(|client| &client.name));
    }
    let grant = |client: &Client| client.grant.clone().unwrap_or_else(|| (&Grant::default()).into());
    let to_json = |client: &Client| {
        json!({
            "name": client.name,
            "role": grant(client).role,
            "stacks": grant(client).stacks,
            "rights": grant(client).rights,
            "issued_at": rfc3339(client.issued_at_ms),
            "expires_at": rfc3339(client.expires_at_ms),
            "revoked_at": rfc3339(client.revoked_at_ms),
        })
    };
    let row = |client: &Client| {
        let [issued, expires, revoked] =
            [client.issued_at_ms, client.expires_at_ms, client.revoked_at_ms].map(local_time);
        vec![client.name.clone(), issued, expires, revoked, grant_text(&grant(client))]
    };
    out.list(&clients, to_json, &["NAME", "ISSUED", "EXPIRES", "REVOKED", "ROLE"], row)
}

async fn clients(context: &CommandContext) -> Result<Vec<Client>, Failure> {
    let mut clients: Vec<Client> = Vec::new();
    loop {
        let request =
            ListClientsRequest { after: clients.last().map(|client| client.name.clone()).unwrap_or_default() };
        let page = context.client.unary(request, IdentityClient::list_clients).await?;
        let is_last = !page.more || page.clients.is_empty();
        clients.extend(page.clients);
        if is_last {
            return Ok(clients);
        }
    }
}

async fn revoke(context: &CommandContext, name: String) -> Result<(), Failure> {
    let request = RevokeClientRequest { request_id: new_request_id(), name: name.clone() };
    context.client.unary(request, IdentityClient::revoke_client).await?;
    context.out.json_or_line(&json!({ "name": name, "revoked": true }), format_args!("{name}  revoked"))
}

/// A role that this goatctl does not know is shown by its name.
pub(super) fn grant_text(grant: &v1::Grant) -> String {
    Grant::try_from(grant.clone()).map_or_else(|_| grant.role.clone(), |known| known.to_string())
}

/// Returns the grant in a manager's answer. A role that this goatctl does not know counts as a viewer's.
pub fn known_grant(grant: Option<v1::Grant>) -> Grant {
    grant.unwrap_or_default().try_into().unwrap_or_else(|_| Grant::viewer())
}

fn grant_json(name: &str, v1::Grant { role, stacks, rights }: &v1::Grant) -> serde_json::Value {
    json!({ "name": name, "role": role, "stacks": stacks, "rights": rights })
}

fn to_wire(GrantFlags { role, stacks, rights }: GrantFlags) -> Option<v1::Grant> {
    Some(v1::Grant { role: role?, stacks, rights })
}

pub async fn issue(context: &CommandContext, args: IssueClientArgs) -> Result<(), Failure> {
    let IssueClientArgs { name, file, grant, valid_for } = args;
    if file.exists() {
        return Err(Failure::usage(format!("{} already exists", file.display())));
    }
    let failed = |error: goat_tls::Error| Failure::failed(error.to_string());
    let own = CertificateRequest::new().map_err(failed)?;
    let request = IssueClientRequest {
        name: name.clone(),
        certificate_request: own.as_bytes().to_vec().into(),
        grant: to_wire(grant),
        valid_for_ms: valid_for.map_or(0, duration_ms),
    };
    let has_limits = request.grant.as_ref().is_some_and(|grant| grant.role != "admin") || valid_for.is_some();
    let reply = context.client.unary(request, IdentityClient::issue_client).await?;
    // The key is dropped, so the certificate of an administrator that such a manager has signed is useless.
    if has_limits && reply.grant.is_none() {
        return Err(Failure::failed("this manager knows neither roles nor --valid-for; no file was written")
            .with_hint("upgrade the managers, and run `goatctl cluster upgrade`"));
    }
    let credentials = own.into_credentials(&reply.certificate, &reply.authorities).map_err(failed)?;
    credentials.save(&file).map_err(failed)?;
    let role = grant_text(&reply.grant.unwrap_or_else(|| (&Grant::default()).into()));
    print_stderr(&format!("{role}; valid until {}", local_time(credentials.validity().1 * 1_000)));
    context.out.line(format_args!("{name}  {}", file.display()))
}

async fn set_role(context: &CommandContext, name: String, flags: GrantFlags) -> Result<(), Failure> {
    let grant = to_wire(flags).unwrap_or_default();
    let request = SetRoleRequest { request_id: new_request_id(), name: name.clone(), grant: Some(grant.clone()) };
    let reply = context.client.unary(request, AccessClient::set_role).await?;
    if reply.is_unknown {
        print_stderr(&format!(
            "warning: no certificate of {name} is known; check the name with `goatctl cluster client ls`"
        ));
    }
    context.out.json_or_line(&grant_json(&name, &grant), format_args!("{name}  {}", grant_text(&grant)))
}

/// Returns the user, as the managers know it.
pub async fn identify(client: &crate::client::Client) -> Result<v1::WhoAmIReply, Failure> {
    client.unary(WhoAmIRequest {}, AccessClient::who_am_i).await
}

pub async fn whoami(context: &CommandContext) -> Result<(), Failure> {
    let reply = identify(&context.client).await?;
    let grant = reply.grant.unwrap_or_default();
    let expires_at_ms = context.client.expires_at_ms();
    if context.out.is_json() {
        let mut row = grant_json(&reply.name, &grant);
        row["address"] = json!(reply.address);
        row["expires_at"] = json!(expires_at_ms.and_then(rfc3339));
        return context.out.json(&row);
    }
    context.out.page(&[
        ("Name", reply.name),
        ("Role", grant_text(&grant)),
        ("Address", reply.address),
        ("Valid until", expires_at_ms.map(local_time).unwrap_or_default()),
    ])
}
