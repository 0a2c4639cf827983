//! Client certificates: names for which certificates were issued, and revoked names.
//!
//! A revoked name is rejected and no further certificate is issued for it. Rows do not expire by time. They are deleted
//! when the authority that signed the certificates is removed, because the certificates are not trusted any more.

use serde::{Deserialize, Serialize};

use super::apply::{Apply, ApplyResult};
use super::change::RowChange;
use super::command::{Answer, Refusal};
use super::keys::client_key;
use crate::codec::{self, SECOND_RELEASE_FORMAT, Versioned};

/// Maximum number of client names in the table.
pub const MAX_CLIENTS: usize = 10_000;
/// Maximum length of a client's name.
pub const MAX_CLIENT_NAME_BYTES: usize = 64;

/// A client's row.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
}

impl Versioned for Client {
    fn format(&self) -> u8 {
        SECOND_RELEASE_FORMAT
    }
}

pub(super) fn issue_client(apply: &mut Apply<'_>, name: &str, expires_at_ms: u64) -> ApplyResult {
    let mut client = named_client(apply, name)?;
    if client.revoked_at_ms.is_some() {
        let what = format!("client {name} was revoked: issue a certificate for another name");
        return Err(Refusal::Impossible { what });
    }
    client.issued_at_ms = Some(apply.now_ms);
    client.expires_at_ms = Some(expires_at_ms);
    client.predates_signer = false;
    put_client(apply, client)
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
        apply.delete(client_key(&name));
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
    Ok(Client {
        name: name.to_owned(),
        issued_at_ms: None,
        expires_at_ms: None,
        revoked_at_ms: None,
        predates_signer: false,
    })
}

fn put_client(apply: &mut Apply<'_>, client: Client) -> ApplyResult {
    write_client(apply, client);
    apply.changes.security = true;
    Ok(Answer::Nothing)
}

fn write_client(apply: &mut Apply<'_>, client: Client) {
    apply.rows.push(row(&client));
    apply.state.clients.insert(client.name.clone(), client);
}

pub(super) fn row(client: &Client) -> RowChange {
    RowChange { key: client_key(&client.name), value: Some(codec::encode(client)) }
}
