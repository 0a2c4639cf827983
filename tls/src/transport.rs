//! The current credentials of a member as TLS settings. They can be replaced at any time: open connections keep the old
//! settings, new connections use the new ones.

use std::sync::Arc;

use parking_lot::RwLock;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};

use crate::Error;
use crate::authority::digest_of;
use crate::credentials::Credentials;
use crate::expired_client::ExpiredClientVerifier;
use crate::network::Network;
use crate::subject::Subject;

const ALPN: &[u8] = b"h2";
const HTTP1_ALPN: &[u8] = b"http/1.1";

/// The TLS settings and the network of this process. Cheap to clone; all clones see the credentials set by
/// [`Transport::replace`].
#[derive(Debug, Clone)]
pub struct Transport {
    /// `None` if connections are unencrypted.
    tls: Option<Arc<RwLock<CurrentConfig>>>,
    network: Network,
}

#[derive(Debug, Clone)]
struct CurrentConfig {
    credentials: Arc<Credentials>,
    /// The application protocol of incoming connections.
    served: &'static [u8],
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Transport {
    /// No encryption and no identification of callers. Only for loopback, and only if the user asked for it.
    pub const fn plaintext() -> Self {
        Self { tls: None, network: Network::TCP }
    }

    pub fn new(credentials: Credentials) -> Result<Self, Error> {
        Self::serving(credentials, ALPN)
    }

    /// Returns the settings of a server that speaks HTTP/1.1 instead of gRPC.
    pub fn for_http1(credentials: Credentials) -> Result<Self, Error> {
        Self::serving(credentials, HTTP1_ALPN)
    }

    fn serving(credentials: Credentials, protocol: &'static [u8]) -> Result<Self, Error> {
        let current = RwLock::new(CurrentConfig::new(credentials, protocol)?);
        Ok(Self { tls: Some(Arc::new(current)), network: Network::TCP })
    }

    /// Returns the same settings on another network.
    #[must_use]
    pub fn with_network(self, network: Network) -> Self {
        Self { network, ..self }
    }

    /// The network that connections use.
    pub const fn network(&self) -> &Network {
        &self.network
    }

    /// Uses the given credentials for new connections. If they are invalid, the current ones stay in use.
    pub fn replace(&self, credentials: Credentials) -> Result<(), Error> {
        if let Some(current) = &self.tls {
            let served = current.read().served;
            *current.write() = CurrentConfig::new(credentials, served)?;
        }
        Ok(())
    }

    pub const fn is_plaintext(&self) -> bool {
        self.tls.is_none()
    }

    /// The current credentials; `None` if connections are unencrypted.
    pub fn credentials(&self) -> Option<Arc<Credentials>> {
        Some(self.tls.as_ref()?.read().credentials.clone())
    }

    /// The subject of the own certificate; `None` if connections are unencrypted.
    pub fn subject(&self) -> Option<Subject> {
        Some(self.credentials()?.subject().clone())
    }

    pub(crate) fn client_config(&self) -> Option<Arc<ClientConfig>> {
        Some(self.tls.as_ref()?.read().client.clone())
    }

    pub(crate) fn server_config(&self) -> Option<Arc<ServerConfig>> {
        Some(self.tls.as_ref()?.read().server.clone())
    }
}

#[expect(deprecated, reason = "ring lacks post-quantum key exchange, which docs/gaps.md lists")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

impl CurrentConfig {
    fn new(credentials: Credentials, served: &'static [u8]) -> Result<Self, Error> {
        let mut roots = RootCertStore::empty();
        for authority in credentials.authorities() {
            roots.add(authority.clone())?;
        }
        let roots = Arc::new(roots);
        let mismatch = |error| match error {
            rustls::Error::InconsistentKeys(_) => Error::KeyMismatch { certificate: credentials.subject().to_string() },
            error => Error::Tls(error),
        };
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_root_certificates(roots.clone())
            .with_client_auth_cert(credentials.chain(), credentials.key())
            .map_err(mismatch)?;
        client.alpn_protocols = vec![ALPN.into()];
        // A resumed session would outlive the certificate that it was created with.
        client.resumption = Resumption::disabled();

        let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider())
            // Joining members have no certificate yet. The authorization layer decides which calls they may make.
            .allow_unauthenticated()
            .build()
            .map_err(|error| Error::malformed("the authorities", error))?;
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(Arc::new(ExpiredClientVerifier(verifier)))
            .with_single_cert(credentials.chain(), credentials.key())
            .map_err(mismatch)?;
        server.alpn_protocols = vec![served.into()];
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(Self { credentials: Arc::new(credentials), served, client: Arc::new(client), server: Arc::new(server) })
    }
}

/// The TLS settings of a joining member: no certificate of its own, and trust in one authority only, identified by its
/// digest.
pub(crate) fn joining_client_config(authority: &str) -> Result<Arc<ClientConfig>, Error> {
    let algorithms = provider().signature_verification_algorithms;
    let verifier = PinnedCaVerifier { authority: authority.to_owned(), algorithms };
    let mut client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    client.alpn_protocols = vec![ALPN.into()];
    client.resumption = Resumption::disabled();
    Ok(Arc::new(client))
}

/// Trusts only the authority whose certificate has the given digest. The server sends that certificate in the
/// handshake.
#[derive(Debug)]
struct PinnedCaVerifier {
    authority: String,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedCaVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let authority = intermediates
            .iter()
            .find(|certificate| digest_of(certificate) == self.authority)
            .ok_or(rustls::Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure))?;
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider())
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?;
        verifier.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("only TLS 1.3 is supported".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        rustls::crypto::verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
