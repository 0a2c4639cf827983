//! The peer of a connection, as its certificate identifies it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use rustls::pki_types::CertificateDer;

use crate::Error;
use crate::authority::unix_s;
use crate::connection_limit::{Key, source_network};
use crate::subject::{Role, Subject, validity};
use crate::terms::ClientTerms;

/// Classes of callers, by the certificate presented in the handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallerClass {
    Manager,
    Worker,
    Client,
    /// No certificate, or one that is not valid now.
    Unauthenticated,
    /// The listener is unencrypted, so the caller is unknown.
    Plaintext,
}

impl CallerClass {
    pub const ALL: [Self; 5] = [Self::Manager, Self::Worker, Self::Client, Self::Unauthenticated, Self::Plaintext];
}

impl From<Role> for CallerClass {
    fn from(role: Role) -> Self {
        match role {
            Role::Manager => Self::Manager,
            Role::Worker => Self::Worker,
            Role::Client => Self::Client,
        }
    }
}

/// The peer of a connection. Each request carries it in its extensions.
#[derive(Debug, Clone, Default)]
pub struct Caller {
    /// `None` if the caller presented no valid certificate, or if the connection is unencrypted.
    pub subject: Option<Arc<Subject>>,
    /// A worker whose certificate has expired or is not valid yet. It may only request a new certificate.
    pub expired: Option<Arc<Subject>>,
    pub is_plaintext: bool,
    pub address: Option<SocketAddr>,
    pub terms: ClientTerms,
}

impl Caller {
    pub(crate) fn unauthenticated(address: SocketAddr, is_plaintext: bool) -> Self {
        Self { is_plaintext, address: Some(address), ..Self::default() }
    }

    /// The caller that presented this certificate, which the handshake has verified.
    pub(crate) fn from_certificate(certificate: &CertificateDer<'_>, address: SocketAddr) -> Result<Self, Error> {
        let caller = Self { terms: ClientTerms::of(certificate)?, ..Self::unauthenticated(address, false) };
        let subject = Some(Arc::new(Subject::of(certificate)?));
        let (from, to) = validity(certificate)?;
        let is_valid = (from..=to).contains(&unix_s(SystemTime::now()));
        Ok(if is_valid { Self { subject, ..caller } } else { Self { expired: subject, ..caller } })
    }

    pub fn class(&self) -> CallerClass {
        match &self.subject {
            None if self.is_plaintext => CallerClass::Plaintext,
            None => CallerClass::Unauthenticated,
            Some(subject) => subject.role.into(),
        }
    }

    pub(crate) fn limit_key(&self, address: SocketAddr) -> Key {
        match &self.subject {
            Some(subject) => Key::Id(subject.id.clone()),
            None => Key::Source(source_network(address.ip())),
        }
    }

    /// The subject of the caller's certificate, whether or not it is valid now.
    pub fn certificate_subject(&self) -> Option<&Arc<Subject>> {
        self.subject.as_ref().or(self.expired.as_ref())
    }
}
