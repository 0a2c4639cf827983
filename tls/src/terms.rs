//! The terms of a client's certificate beyond its subject. They are alternative names, which earlier versions ignore.

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;

use crate::Error;
use crate::subject::{parse, validity};

const RESTRICTED: &str = "restricted.client.goat";
const FIXED_TERM: &str = "fixed-term.client.goat";

/// The default is that of a certificate from before there were roles.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClientTerms {
    /// Whether the client was no administrator at the time of issue. A cluster that has forgotten its role then gives it none.
    pub is_restricted: bool,
    /// The end of the validity (Unix seconds), if no renewal and no open connection may outlast it.
    pub fixed_end_s: Option<u64>,
}

impl ClientTerms {
    pub(crate) fn of(certificate: &CertificateDer<'_>) -> Result<Self, Error> {
        let parsed = parse(certificate)?;
        let names = parsed.subject_alternative_name().map_err(|error| Error::malformed("a certificate", error))?;
        let has =
            |name| names.as_ref().is_some_and(|all| all.value.general_names.contains(&GeneralName::DNSName(name)));
        let (_, end_s) = validity(certificate)?;
        Ok(Self { is_restricted: has(RESTRICTED), fixed_end_s: has(FIXED_TERM).then_some(end_s) })
    }

    /// Returns the alternative names that state the terms.
    pub fn names(self) -> Vec<String> {
        let names = [(RESTRICTED, self.is_restricted), (FIXED_TERM, self.fixed_end_s.is_some())];
        names.into_iter().filter(|(_, applies)| *applies).map(|(name, _)| name.to_owned()).collect()
    }
}
