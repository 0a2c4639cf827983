//! The subject of a certificate: role, id and cluster, in its fields OU, CN and O.

use std::fmt;
use std::str::FromStr;

use rcgen::{DistinguishedName, DnType};
use rustls::pki_types::{CertificateDer, ServerName};
use x509_parser::prelude::{FromDer, X509Certificate, X509Name};

use crate::Error;

/// The role of a certificate's owner, which determines its permissions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    Manager,
    Worker,
    /// A user of goatctl.
    Client,
}

impl Role {
    pub const ALL: [Self; 3] = [Self::Manager, Self::Worker, Self::Client];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Manager => "manager",
            Self::Worker => "worker",
            Self::Client => "client",
        }
    }

    /// The TLS server name shared by all members of this role.
    pub(crate) const fn host_name(self) -> &'static str {
        match self {
            Self::Manager => "manager.goat",
            Self::Worker => "worker.goat",
            Self::Client => "client.goat",
        }
    }

    pub(crate) fn server_name(self) -> ServerName<'static> {
        ServerName::try_from(self.host_name()).expect("the names are valid host names")
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Role {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        Self::ALL
            .into_iter()
            .find(|role| role.as_str() == text)
            .ok_or_else(|| Error::malformed("a role", format!("{text:?} is not manager, worker or client")))
    }
}

/// The owner of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    pub role: Role,
    /// The manager id, worker node id or client name.
    pub id: String,
    /// The cluster's id.
    pub cluster: String,
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} of cluster {}", self.role, self.id, self.cluster)
    }
}

impl Subject {
    /// Returns the subject in the form that a certificate contains.
    pub(crate) fn name(&self) -> DistinguishedName {
        let mut name = DistinguishedName::new();
        name.push(DnType::OrganizationName, self.cluster.as_str());
        name.push(DnType::OrganizationalUnitName, self.role.as_str());
        name.push(DnType::CommonName, self.id.as_str());
        name
    }

    /// Reads the subject of a certificate that is already verified, or one's own.
    pub fn of(certificate: &CertificateDer<'_>) -> Result<Self, Error> {
        let parsed = parse(certificate)?;
        let name = parsed.subject();
        Ok(Self {
            role: single_value(name.iter_organizational_unit().map(|part| part.as_str()), "role")?.parse()?,
            id: single_value(name.iter_common_name().map(|part| part.as_str()), "id")?,
            cluster: single_value(name.iter_organization().map(|part| part.as_str()), "cluster")?,
        })
    }
}

/// Returns the start and the end of a certificate's validity, in Unix seconds.
pub fn validity(certificate: &CertificateDer<'_>) -> Result<(u64, u64), Error> {
    let parsed = parse(certificate)?;
    let seconds = |time: x509_parser::time::ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0);
    Ok((seconds(parsed.validity().not_before), seconds(parsed.validity().not_after)))
}

/// Returns the issuer's name and the certificate's own name, in DER, for comparison.
pub(crate) fn issuer_and_subject(certificate: &CertificateDer<'_>) -> Result<(Vec<u8>, Vec<u8>), Error> {
    let parsed = parse(certificate)?;
    let raw = |name: &X509Name<'_>| name.as_raw().to_vec();
    Ok((raw(parsed.issuer()), raw(parsed.subject())))
}

pub(crate) fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    let (rest, parsed) =
        X509Certificate::from_der(certificate).map_err(|error| Error::malformed("a certificate", error))?;
    if !rest.is_empty() {
        return Err(Error::malformed("a certificate", "it has trailing data"));
    }
    Ok(parsed)
}

fn single_value<'a, E>(mut parts: impl Iterator<Item = Result<&'a str, E>>, what: &str) -> Result<String, Error> {
    match (parts.next(), parts.next()) {
        (Some(Ok(part)), None) => Ok(part.to_owned()),
        _ => Err(Error::malformed("a certificate", format!("its subject does not name one {what}"))),
    }
}
