//! Client certificates: names for which certificates were issued, their roles, and revoked names.
//!
//! A revoked name is rejected and no further certificate is issued for it. Rows do not expire by time. They are deleted
//! when the authority that signed the certificates is removed, because the certificates are not trusted any more.

use serde::{Deserialize, Serialize};

use super::State;
use super::apply::{Apply, ApplyResult};
use super::command::{AccessChange, Action, Answer, Refusal};
use super::keys::Key;
use crate::codec::{SAFETY_FORMAT, SECOND_RELEASE_FORMAT, Versioned, is_default};
use crate::model::access::{Grant, Requester, RequesterKind};

/// Maximum number of client names in the table.
pub const MAX_CLIENTS: usize = 10_000;
/// Maximum length of a client's name.
pub const MAX_CLIENT_NAME_BYTES: usize = 64;
/// The name in the certificate that a new cluster gives its creator. It has no row until it is renewed.
pub const FIRST_CLIENT_NAME: &str = "admin";

/// A client's row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Client {
    pub name: String,
    /// When the newest certificate of this name was issued (Unix ms); `None` if it was issued before managers recorded
    /// this.
    pub issued_at_ms: Option<u64>,
    /// When the newest certificate of this name expires (Unix ms).
    pub expires_at_ms: Option<u64>,
    /// When the name was revoked (Unix ms).
    pub revoked_at_ms: Option<u64>,
    /// Whether the certificates were signed by an authority that does not sign any more.
    #[serde(default)]
    predates_signer: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub grant: Grant,
}

impl Versioned for Client {
    fn format(&self) -> u8 {
        if self.grant.is_admin() { SECOND_RELEASE_FORMAT } else { SAFETY_FORMAT }
    }
}

pub(super) fn issue_client(apply: &mut Apply<'_>, name: &str, expires_at_ms: u64) -> ApplyResult {
    let client = named_client(apply, name)?;
    record_certificate(apply, client, expires_at_ms)
}

fn record_certificate(apply: &mut Apply<'_>, mut client: Client, expires_at_ms: u64) -> ApplyResult {
    let name = &client.name;
    if client.revoked_at_ms.is_some() {
        let what = format!("client {name} was revoked: issue a certificate for another name");
        return Err(Refusal::Impossible { what });
    }
    client.issued_at_ms = Some(apply.now_ms);
    // An earlier certificate may outlast one with a short validity.
    let earlier = client.expires_at_ms.filter(|_| apply.state.format() >= SAFETY_FORMAT && !client.predates_signer);
    client.expires_at_ms = earlier.max(Some(expires_at_ms));
    client.predates_signer = false;
    put_client(apply, client)
}

pub(super) fn change_access(apply: &mut Apply<'_>, change: &AccessChange) -> ApplyResult {
    let (name, grant) = match change {
        AccessChange::IssueClient { name, grant, .. } | AccessChange::SetGrant { name, grant } => (name, grant),
        AccessChange::Record(_) => return Err(Refusal::Impossible { what: "a record needs its requester".into() }),
    };
    if let Some((field, problem)) = grant.find_problem() {
        return Err(Refusal::Invalid { field: field.into(), problem });
    }
    let client = Client { grant: grant.clone(), ..named_client(apply, name)? };
    match change {
        AccessChange::IssueClient { expires_at_ms, .. } => record_certificate(apply, client, *expires_at_ms),
        _ if client.revoked_at_ms.is_some() => Err(Refusal::Impossible { what: format!("client {name} was revoked") }),
        _ => put_client(apply, client),
    }
}

/// Refuses a request that would leave no administrator, or whose new certificate would change the role of earlier ones.
pub(super) fn check_request(state: &State, by: &Requester, action: &Action) -> Result<(), Refusal> {
    let what = match action {
        Action::ChangeAccess(AccessChange::IssueClient { name, grant, .. }) => {
            let is_known = *name == by.name || name == FIRST_CLIENT_NAME;
            let current =
                state.client(name).map(|client| client.grant.clone()).or_else(|| is_known.then(Grant::default));
            let Some(current) = current.filter(|current| current != grant) else { return Ok(()) };
            format!(
                "all certificates of {name} share a role, which is {current}: choose another name, or change it with \
                 `goatctl cluster client set-role`"
            )
        }
        Action::ChangeAccess(AccessChange::SetGrant { grant, .. }) if grant.is_admin() => return Ok(()),
        Action::ChangeAccess(AccessChange::SetGrant { name, .. }) | Action::RevokeClient { name }
            if is_last_admin(state, by, name) =>
        {
            format!(
                "{name} is the last known admin: first create another with `goatctl cluster issue-client NAME --role admin`"
            )
        }
        _ => return Ok(()),
    };
    Err(Refusal::Impossible { what })
}

/// Certificates from before the table have no row. The request of such an administrator shows that it exists.
fn is_last_admin(state: &State, by: &Requester, name: &str) -> bool {
    let is_admin = |client: &Client| client.grant.is_admin() && client.revoked_at_ms.is_none();
    let is_valid = |client: &Client| client.expires_at_ms.is_some_and(|at_ms| at_ms > state.clock_ms());
    let is_client = matches!(by.kind, RequesterKind::Client | RequesterKind::RestrictedClient);
    let has_other = (is_client && by.name != name)
        || state.clients().any(|other| other.name != name && is_admin(other) && is_valid(other));
    !has_other && state.client(name).map_or(name == FIRST_CLIENT_NAME || name == by.name, is_admin)
}

/// Revokes a name. It may be missing in the table, because earlier versions did not record issued certificates.
pub(super) fn revoke_client(apply: &mut Apply<'_>, name: &str) -> ApplyResult {
    let mut client = named_client(apply, name)?;
    client.revoked_at_ms.get_or_insert(apply.now_ms);
    put_client(apply, client)
}

/// Marks all clients after another authority has begun to sign: their certificates are from an earlier one.
pub(super) fn mark_clients_before_signer(apply: &mut Apply<'_>) {
    let clients: Vec<Client> = apply.state.clients.values().cloned().collect();
    for client in clients {
        write_client(apply, Client { predates_signer: true, ..client });
    }
}

/// Deletes the clients whose certificates were signed by an authority that is now removed.
pub(super) fn prune_clients_before_signer(apply: &mut Apply<'_>) {
    let names: Vec<String> = apply
        .state
        .clients
        .values()
        .filter(|client| client.predates_signer)
        .map(|client| client.name.clone())
        .collect();
    for name in names {
        apply.delete(Key::Client(&name));
        apply.state.clients.remove(&name);
    }
}

fn named_client(apply: &Apply<'_>, name: &str) -> Result<Client, Refusal> {
    if name.is_empty() || name.len() > MAX_CLIENT_NAME_BYTES {
        let problem = format!("{} bytes, and 1 to {MAX_CLIENT_NAME_BYTES} are allowed", name.len());
        return Err(Refusal::Invalid { field: "name".into(), problem });
    }
    if let Some(client) = apply.state.clients.get(name) {
        return Ok(client.clone());
    }
    if apply.state.clients.len() >= MAX_CLIENTS {
        let what = format!(
            "{MAX_CLIENTS} names of clients are known, and more are not allowed: `goatctl cluster ca rotate` forgets them all"
        );
        return Err(Refusal::Impossible { what });
    }
    Ok(Client { name: name.to_owned(), ..Client::default() })
}

fn put_client(apply: &mut Apply<'_>, client: Client) -> ApplyResult {
    write_client(apply, client);
    apply.changes.security = true;
    Ok(Answer::Nothing)
}

fn write_client(apply: &mut Apply<'_>, client: Client) {
    apply.write(Key::Client(&client.name), &client);
    apply.state.clients.insert(client.name.clone(), client);
}
