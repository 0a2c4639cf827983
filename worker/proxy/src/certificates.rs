//! The certificates by host, and the TLS settings for clients.

use std::collections::HashMap;
use std::sync::Arc;

use goat_tls::server_certificate::ServerCertificate;
use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::table::{Certificates, PemCertificate};

#[derive(Debug, Default)]
pub(crate) struct CertificateStore(RwLock<HashMap<String, (PemCertificate, Arc<CertifiedKey>)>>);

impl CertificateStore {
    /// Replaces all certificates. Returns the problems of those that cannot be used.
    pub fn replace(&self, certificates: Certificates) -> Vec<String> {
        let mut loaded = HashMap::new();
        let mut problems = Vec::new();
        for (host, pem) in certificates {
            let known = self.0.read().get(&host).filter(|(known, _)| *known == pem).map(|(_, key)| key.clone());
            match known.map_or_else(|| ServerCertificate::parse(&pem.chain, &pem.key).map(|it| it.certified_key), Ok) {
                Ok(key) => _ = loaded.insert(host, (pem, key)),
                Err(error) => problems.push(format!("cannot serve {host}: {error}")),
            }
        }
        *self.0.write() = loaded;
        problems
    }

    /// Returns the settings for TLS 1.2 and 1.3.
    pub fn server_config(self: Arc<Self>) -> Result<ServerConfig, rustls::Error> {
        let builder = ServerConfig::builder_with_provider(goat_tls::transport::provider());
        let mut config = builder.with_safe_default_protocol_versions()?.with_no_client_auth().with_cert_resolver(self);
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        config.ticketer = rustls::crypto::ring::Ticketer::new()?;
        Ok(config)
    }
}

impl ResolvesServerCert for CertificateStore {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.read().get(hello.server_name()?.trim_end_matches('.')).map(|(_, key)| key.clone())
    }
}
