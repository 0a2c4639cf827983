//! A member's key, its certificate, and the authorities that it trusts, in one PEM file so that they are always
//! consistent.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;
use std::{fmt, fs, io};

use goat_system::atomic_file::{self, Durability};
use rcgen::{CertificateParams, KeyPair};
use ring::digest::{SHA256, digest};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::Error;
use crate::authority::{digest_of, encode_pem, fingerprint, pem, unix_s};
use crate::subject::{Subject, issuer_and_subject, validity};

/// A private key and a request for its certificate.
pub struct CertificateRequest {
    key: KeyPair,
    request: Vec<u8>,
}

impl fmt::Debug for CertificateRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request").finish_non_exhaustive()
    }
}

impl CertificateRequest {
    /// Creates a request with a new key.
    pub fn new() -> Result<Self, Error> {
        let key = KeyPair::generate()?;
        // The signer sets the subject.
        let request = CertificateParams::default().serialize_request(&key)?.der().to_vec();
        Ok(Self { key, request })
    }

    /// The request to be signed (PKCS #10, DER).
    pub fn as_bytes(&self) -> &[u8] {
        &self.request
    }

    /// Combines the key with the signed certificate and the authorities to trust (both PEM).
    pub fn into_credentials(self, certificate: &str, authorities: &str) -> Result<Credentials, Error> {
        let own = first_certificate(certificate)?;
        Credentials::from_pem(&format!("{}{}{authorities}", self.key.serialize_pem(), pem(&own)))
    }
}

/// A key, its certificate, and the authorities to trust.
#[derive(Clone)]
pub struct Credentials {
    key: Arc<PrivateKeyDer<'static>>,
    certificate: CertificateDer<'static>,
    authorities: Vec<CertificateDer<'static>>,
    subject: Subject,
    /// Unix seconds.
    validity: (u64, u64),
    /// Heartbeats and status replies carry it.
    trust_digest: OnceLock<String>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("subject", &self.subject)
            .field("valid", &self.validity)
            .finish_non_exhaustive()
    }
}

impl Credentials {
    /// Parses a private key, followed by its certificate and the certificates of the authorities.
    pub fn from_pem(text: &str) -> Result<Self, Error> {
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes())
            .map_err(|error| Error::malformed("the private key", describe_pem_error(&error)))?;
        let mut certificates = certificates(text)?.into_iter();
        let certificate =
            certificates.next().ok_or_else(|| Error::malformed("the credentials", "they contain no certificate"))?;
        let authorities: Vec<_> = certificates.collect();
        if authorities.is_empty() {
            return Err(Error::malformed("the credentials", "they contain no authority's certificate"));
        }
        let subject = Subject::of(&certificate)?;
        let validity = validity(&certificate)?;
        Ok(Self { key: Arc::new(key), certificate, authorities, subject, validity, trust_digest: OnceLock::new() })
    }

    /// Returns the form that [`Credentials::from_pem`] reads. Includes the private key.
    pub fn to_pem(&self) -> String {
        let mut text = encode_pem("PRIVATE KEY", self.key.secret_der());
        text += &pem(&self.certificate);
        text + &self.authorities_pem()
    }

    /// Returns the names and contents of the files that Docker's clients read from `DOCKER_CERT_PATH`.
    pub fn docker_files(&self) -> [(&'static str, String); 3] {
        let key = encode_pem("PRIVATE KEY", self.key.secret_der());
        [("ca.pem", self.authorities_pem()), ("cert.pem", pem(&self.certificate)), ("key.pem", key)]
    }

    /// The certificates of the authorities (PEM).
    pub fn authorities_pem(&self) -> String {
        self.authorities.iter().map(pem).collect()
    }

    /// Reads a file that [`Credentials::save`] wrote. Refuses a file that other users can read. Returns `None` if the
    /// file does not exist.
    pub fn load(path: &Path) -> Result<Option<Self>, Error> {
        let file = |source| Error::File { path: path.to_owned(), source };
        let metadata = match fs::metadata(path) {
            Ok(metadata) => metadata,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(file(error)),
        };
        let mode = metadata.permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            return Err(Error::Exposed { path: path.to_owned(), mode });
        }
        let text = fs::read_to_string(path).map_err(file)?;
        Self::from_pem(&text).map(Some).map_err(|error| Error::File {
            path: path.to_owned(),
            source: io::Error::new(io::ErrorKind::InvalidData, error.to_string()),
        })
    }

    /// Replaces the file atomically and syncs it, with mode 0600. After a crash, the file has either the old or the new
    /// content.
    pub fn save(&self, path: &Path) -> Result<(), Error> {
        atomic_file::replace(path, self.to_pem().as_bytes(), Durability::Machine)
            .map_err(|source| Error::File { path: path.to_owned(), source })
    }

    /// Whether a renewal would not extend the validity.
    pub fn has_fixed_term(&self) -> bool {
        crate::ClientTerms::of(&self.certificate).is_ok_and(|terms| terms.fixed_end_s.is_some())
    }

    pub fn subject(&self) -> &Subject {
        &self.subject
    }

    /// The start and the end of the certificate's validity, in Unix seconds.
    pub const fn validity(&self) -> (u64, u64) {
        self.validity
    }

    /// Returns the digest of the authority that signed the certificate, or `None` if that authority is not trusted.
    pub fn issuer_digest(&self) -> Option<String> {
        let (issuer, _) = issuer_and_subject(&self.certificate).ok()?;
        let is_issuer =
            |authority: &&CertificateDer<'_>| issuer_and_subject(authority).is_ok_and(|(_, subject)| subject == issuer);
        self.authorities.iter().find(is_issuer).map(digest_of)
    }

    /// Returns the digests of the trusted authorities, sorted.
    pub fn trusted_cas(&self) -> Vec<String> {
        let mut digests: Vec<_> = self.authorities.iter().map(digest_of).collect();
        digests.sort();
        digests
    }

    /// Returns a digest of the certificate's issuer and the trusted authorities, for comparison.
    pub fn trust_digest(&self) -> String {
        let compute = || trust_digest(&self.issuer_digest().unwrap_or_default(), &self.trusted_cas());
        self.trust_digest.get_or_init(compute).clone()
    }

    /// Whether the certificate should be renewed, which is the case in the last third of its validity. A certificate
    /// that is not valid yet was created while a clock was wrong, and must be renewed as well.
    pub fn needs_renewal(&self, now: SystemTime) -> bool {
        let (now, (from, to)) = (unix_s(now), self.validity);
        now < from || now >= from + (to.saturating_sub(from)) / 3 * 2
    }

    /// Returns the same key and certificate with other trusted authorities (PEM).
    pub fn with_trust(&self, authorities: &str) -> Result<Self, Error> {
        let authorities = certificates(authorities)?;
        if authorities.is_empty() {
            return Err(Error::malformed("the authorities", "there are none"));
        }
        Ok(Self { authorities, trust_digest: OnceLock::new(), ..self.clone() })
    }

    pub(crate) fn key(&self) -> PrivateKeyDer<'static> {
        self.key.clone_key()
    }

    /// The certificates to send in a handshake: the own certificate and those of the authorities, which joining members
    /// check against their token.
    pub(crate) fn chain(&self) -> Vec<CertificateDer<'static>> {
        std::iter::once(&self.certificate).chain(&self.authorities).cloned().collect()
    }

    pub(crate) fn authorities(&self) -> &[CertificateDer<'static>] {
        &self.authorities
    }
}

/// Returns the [`Credentials::trust_digest`] of members whose certificate is signed by `signer` and who trust
/// `authorities` (both PEM).
pub fn trust_digest_of(signer: &str, authorities: &str) -> Result<String, Error> {
    let signer = ca_digests(signer)?.pop().unwrap_or_default();
    Ok(trust_digest(&signer, &ca_digests(authorities)?))
}

fn trust_digest(signer: &str, believed: &[String]) -> String {
    let text = format!("{signer} {}", believed.join(" "));
    fingerprint(&digest(&SHA256, text.as_bytes()).as_ref()[..10])
}

/// Returns the digests of the authorities in a PEM text, sorted like [`Credentials::trusted_cas`].
pub fn ca_digests(authorities: &str) -> Result<Vec<String>, Error> {
    let mut digests: Vec<_> = certificates(authorities)?.iter().map(digest_of).collect();
    digests.sort();
    Ok(digests)
}

fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    CertificateDer::pem_slice_iter(text.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(|error| Error::malformed("a certificate", describe_pem_error(&error)))
}

fn describe_pem_error(error: &pem::Error) -> String {
    match error {
        pem::Error::MissingSectionEnd { .. } => "it is truncated; copy the file again".into(),
        other => other.to_string(),
    }
}

fn first_certificate(text: &str) -> Result<CertificateDer<'static>, Error> {
    certificates(text)?.into_iter().next().ok_or_else(|| Error::malformed("the certificate", "there is none"))
}
