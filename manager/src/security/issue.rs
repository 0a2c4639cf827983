//! Signs certificates with the authority in the replicated state, on any manager.

use std::time::{Duration, SystemTime};

use goat_core::model::{self, ClusterId, Secret};
use goat_core::state::Security;
use goat_tls::credentials::CertificateRequest;
use goat_tls::{Authority, ClientTerms, Credentials, Error, Role, Subject, Validity};

const DAY: Duration = Duration::from_secs(24 * 3_600);

/// Validity of a certificate. Members renew theirs automatically; a client's user has to do it.
pub const fn lifetime(role: Role) -> Duration {
    match role {
        Role::Manager | Role::Worker => Duration::from_secs(DAY.as_secs() * 90),
        Role::Client => Duration::from_secs(DAY.as_secs() * 365),
    }
}

/// A certificate and the authorities to trust, both as PEM.
#[derive(Debug)]
pub struct SignedCertificate {
    pub certificate: String,
    pub authorities: String,
}

/// Creates a certificate authority with a new key.
pub fn new_authority(cluster: ClusterId) -> Result<model::Authority, Error> {
    let authority = Authority::new(&cluster.to_string(), SystemTime::now())?;
    Ok(model::Authority { certificate: authority.certificate().to_owned(), key: Secret::new(authority.key()) })
}

/// Signs a request (PKCS #10, DER) for that role and id.
pub fn sign(
    security: &Security,
    cluster: ClusterId,
    request: &[u8],
    role: Role,
    id: &str,
) -> Result<SignedCertificate, Error> {
    let signer = security.signer();
    let authority = Authority::from_pem(&signer.certificate, signer.key.expose())?;
    let subject = Subject { role, id: id.to_owned(), cluster: cluster.to_string() };
    let validity = Validity::for_duration(SystemTime::now(), lifetime(role));
    let certificate = authority.sign(request, &subject, validity)?;
    Ok(SignedCertificate { certificate, authorities: security.trusted_certificates() })
}

/// Signs a client's request with these terms. Returns the certificate and its end (Unix ms).
pub fn sign_for_client(
    security: &Security,
    cluster: ClusterId,
    request: &[u8],
    name: &str,
    terms: ClientTerms,
) -> Result<(SignedCertificate, u64), Error> {
    let signer = security.signer();
    let authority = Authority::from_pem(&signer.certificate, signer.key.expose())?;
    let subject = Subject { role: Role::Client, id: name.to_owned(), cluster: cluster.to_string() };
    let usual = Validity::for_duration(SystemTime::now(), lifetime(Role::Client));
    let validity = Validity { not_after: terms.fixed_end_s.unwrap_or(usual.not_after), ..usual };
    let certificate = authority.sign_for_hosts(request, &subject, validity, &terms.names())?;
    Ok((SignedCertificate { certificate, authorities: security.trusted_certificates() }, validity.not_after * 1_000))
}

/// Creates credentials with a new key.
pub fn issue(security: &Security, cluster: ClusterId, role: Role, id: &str) -> Result<Credentials, Error> {
    let request = CertificateRequest::new()?;
    let issued = sign(security, cluster, request.as_bytes(), role, id)?;
    request.into_credentials(&issued.certificate, &issued.authorities)
}

/// Creates credentials for a manager's server whose clients verify one of these host names or IP addresses.
pub fn issue_for_hosts(
    security: &Security,
    cluster: ClusterId,
    id: u64,
    hosts: &[String],
) -> Result<Credentials, Error> {
    let (request, signer) = (CertificateRequest::new()?, security.signer());
    let authority = Authority::from_pem(&signer.certificate, signer.key.expose())?;
    let subject = Subject { role: Role::Manager, id: id.to_string(), cluster: cluster.to_string() };
    let validity = Validity::for_duration(SystemTime::now(), lifetime(Role::Manager));
    let certificate = authority.sign_for_hosts(request.as_bytes(), &subject, validity, hosts)?;
    request.into_credentials(&certificate, &security.trusted_certificates())
}

/// The digest of the trust configuration that members should have now.
pub fn desired_trust_digest(security: &Security) -> Result<String, Error> {
    goat_tls::credentials::trust_digest_of(&security.signer().certificate, &security.trusted_certificates())
}
