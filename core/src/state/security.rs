//! Certificate authorities and the secrets of join tokens.
//!
//! A rotation of the authority has three steps, so that no member ever meets a certificate that it does not trust:
//! ```text
//!  announced  all members trust both authorities; the old one still signs
//!  signing    the new one signs; all members renew their certificates
//!  done       the old one is removed, and its certificates are no longer trusted
//! ```

use serde::{Deserialize, Serialize};

use super::apply::{Apply, ApplyResult, check_version};
use super::command::{Answer, Refusal};
use super::keys::{Key, LoadError};
use super::{clients, revocations};
use crate::codec::{self, Versioned, is_default};
use crate::model::{Authority, JoinRole, JoinSecrets, Secret, Version};

/// Well above the size of a certificate or a key in PEM.
const MAX_PEM_BYTES: usize = 16 << 10;
const MAX_SECRET_BYTES: usize = 256;

/// The row with authorities and join secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Security {
    /// The trusted authorities, oldest first: one, or two during a rotation.
    pub authorities: Vec<Authority>,
    /// Index of the authority that signs.
    signer: usize,
    pub secrets: JoinSecrets,
    /// The version at which the current signer began to sign; 0 for the first authority, and under the first format.
    #[serde(default, skip_serializing_if = "is_default")]
    signs_since: Version,
    /// The version of the last change.
    pub version: Version,
}

impl Versioned for Security {}

/// The progress of a rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rotation {
    None,
    Announced,
    Signing,
}

impl Security {
    /// Returns the authority that signs.
    pub fn signer(&self) -> &Authority {
        &self.authorities[self.signer.min(self.authorities.len() - 1)]
    }

    /// Returns the certificates of all trusted authorities (PEM).
    pub fn trusted_certificates(&self) -> String {
        self.authorities.iter().map(|authority| authority.certificate.as_str()).collect()
    }

    pub fn rotation(&self) -> Rotation {
        match (self.authorities.len(), self.signer) {
            (0 | 1, _) => Rotation::None,
            (_, 0) => Rotation::Announced,
            _ => Rotation::Signing,
        }
    }
}

pub(super) fn init_security(apply: &mut Apply<'_>, authority: &Authority, secrets: &JoinSecrets) -> ApplyResult {
    if apply.state.security.is_some() {
        return Err(Refusal::Impossible { what: "the cluster has a certificate authority already".into() });
    }
    check_authority(authority)?;
    for invited in [JoinRole::Manager, JoinRole::Worker] {
        check_secret(secrets.for_role(invited))?;
    }
    let authorities = vec![authority.clone()];
    put_security(
        apply,
        Security { authorities, signer: 0, secrets: secrets.clone(), signs_since: Version(0), version: Version(0) },
    )
}

pub(super) fn rotate_secret(apply: &mut Apply<'_>, invited: JoinRole, secret: &Secret) -> ApplyResult {
    check_secret(secret)?;
    let mut security = security(apply)?;
    match invited {
        JoinRole::Manager => security.secrets.manager = secret.clone(),
        JoinRole::Worker => security.secrets.worker = secret.clone(),
    }
    put_security(apply, security)
}

pub(super) fn announce_authority(apply: &mut Apply<'_>, authority: &Authority) -> ApplyResult {
    check_authority(authority)?;
    let mut security = security(apply)?;
    if security.rotation() != Rotation::None {
        let what = "the certificate authority is being rotated already; `goatctl cluster ca` says how far it is";
        return Err(Refusal::Impossible { what: what.into() });
    }
    security.authorities.push(authority.clone());
    put_security(apply, security)
}

/// `seen`: the version that the request is based on, so that it cannot advance a different rotation.
pub(super) fn advance_rotation(apply: &mut Apply<'_>, seen: Version) -> ApplyResult {
    let mut security = security(apply)?;
    check_version(seen, security.version)?;
    match security.rotation() {
        Rotation::None => {
            return Err(Refusal::Impossible { what: "the certificate authority is not being rotated".into() });
        }
        Rotation::Announced => {
            security.signer = security.authorities.len() - 1;
            security.signs_since = if apply.state.has_first_format() { Version(0) } else { apply.version };
            clients::mark_clients_before_signer(apply);
        }
        Rotation::Signing => {
            security.authorities.drain(..security.signer);
            security.signer = 0;
            // 0 if the rotation began under the first format: the next rotation deletes those revocations.
            revocations::prune_revoked_before(apply, security.signs_since);
            clients::prune_clients_before_signer(apply);
        }
    }
    put_security(apply, security)
}

fn security(apply: &Apply<'_>) -> Result<Security, Refusal> {
    let what = || "the cluster has no certificate authority: its managers run with --plaintext".to_owned();
    apply.state.security.clone().ok_or_else(|| Refusal::Impossible { what: what() })
}

fn put_security(apply: &mut Apply<'_>, mut security: Security) -> ApplyResult {
    security.version = apply.version;
    apply.write(Key::Security, &security);
    apply.state.security = Some(security);
    apply.changes.security = true;
    Ok(Answer::Nothing)
}

pub(super) fn read(value: &[u8]) -> Result<Security, LoadError> {
    let security: Security = codec::decode("security row", value)?;
    if security.authorities.is_empty() {
        return Err(LoadError::Inconsistent("the security row has no certificate authority".into()));
    }
    if security.signer >= security.authorities.len() {
        return Err(LoadError::Inconsistent("the signing certificate authority is missing".into()));
    }
    Ok(security)
}

fn check_authority(authority: &Authority) -> Result<(), Refusal> {
    check("certificate", &authority.certificate, MAX_PEM_BYTES)?;
    check("key", authority.key.expose(), MAX_PEM_BYTES)
}

fn check_secret(secret: &Secret) -> Result<(), Refusal> {
    check("secret", secret.expose(), MAX_SECRET_BYTES)
}

fn check(field: &str, text: &str, most: usize) -> Result<(), Refusal> {
    if text.is_empty() || text.len() > most {
        let problem = format!("{} bytes, where 1 to {most} are expected", text.len());
        return Err(Refusal::Invalid { field: field.into(), problem });
    }
    Ok(())
}
