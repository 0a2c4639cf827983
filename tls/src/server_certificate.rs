//! The certificates with which nodes serve routes. They come from public authorities, not from the cluster's.

use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::extensions::GeneralName;

use crate::Error;
use crate::transport::provider;

/// A chain with its private key.
#[derive(Debug)]
pub struct ServerCertificate {
    pub certified_key: Arc<CertifiedKey>,
    /// PEM: only the certificates, even if the given text had a key, too.
    pub chain: String,
    /// The DNS names, in lower case.
    pub hosts: Vec<String>,
    pub issuer: String,
    pub not_before_ms: u64,
    pub not_after_ms: u64,
}

/// Returns the certificates in a PEM text.
///
/// # Errors
/// The text is damaged, or has no certificate.
pub fn read_certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let missing = || Error::malformed("the certificate", "expected PEM, with BEGIN CERTIFICATE");
    found.ok().filter(|found| !found.is_empty()).ok_or_else(missing)
}

impl ServerCertificate {
    /// Reads both from PEM.
    ///
    /// # Errors
    /// One of them is invalid, they do not belong together, or the certificate names no host.
    pub fn parse(chain: &str, key: &str) -> Result<Self, Error> {
        let certificates = read_certificates(chain)?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| {
            Error::malformed("the key", "expected PEM without a passphrase; `openssl pkey` removes one")
        })?;
        let key = provider().key_provider.load_private_key(key).map_err(|_| {
            Error::malformed("the key", "expected RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519")
        })?;
        let certified_key = Arc::new(CertifiedKey::new(certificates.clone(), key));
        let (_, leaf) = x509_parser::parse_x509_certificate(&certificates[0])
            .map_err(|error| Error::malformed("the certificate", error))?;
        let names = leaf.subject_alternative_name().ok().flatten().into_iter().flat_map(|it| &it.value.general_names);
        let host = |name: &GeneralName<'_>| match name {
            GeneralName::DNSName(host) => Some(host.to_ascii_lowercase()),
            _ => None,
        };
        let hosts: Vec<_> = names.filter_map(host).collect();
        let Some(first) = hosts.first() else {
            let problem =
                "it has no DNS name in subjectAltName; the host's own certificate must come first in the chain";
            return Err(Error::malformed("the certificate", problem));
        };
        certified_key.keys_match().map_err(|_| Error::ForeignKey { host: first.clone() })?;
        let issuer = leaf.issuer().iter_common_name().find_map(|name| name.as_str().ok()).unwrap_or_default();
        let ms = |time: x509_parser::time::ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0).saturating_mul(1_000);
        let to_pem = |der: &CertificateDer<'_>| pem::Pem::new("CERTIFICATE", der.to_vec());
        Ok(Self {
            certified_key,
            chain: pem::encode_many(&certificates.iter().map(to_pem).collect::<Vec<_>>()),
            issuer: format!("{issuer:.80}"),
            not_before_ms: ms(leaf.validity().not_before),
            not_after_ms: ms(leaf.validity().not_after),
            hosts,
        })
    }
}

/// Returns a new key for ECDSA with P-256, in PEM.
pub fn new_key() -> Result<String, Error> {
    Ok(rcgen::KeyPair::generate()?.serialize_pem())
}

/// Returns a request for a certificate, in DER.
pub fn signing_request(host: &str, key: &str) -> Result<Vec<u8>, Error> {
    let mut params = rcgen::CertificateParams::new([host.to_owned()])?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    Ok(params.serialize_request(&rcgen::KeyPair::from_pem(key)?)?.der().to_vec())
}
