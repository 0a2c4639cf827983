//! Connections to servers outside of the cluster.

use goat_tls::server_certificate::read_certificates;
use hyper_rustls::HttpsConnectorBuilder;
use hyper_rustls::builderstates::WantsSchemes;
use rustls::{ClientConfig, RootCertStore};

/// Trusts the system's authorities, and those in a PEM text. Blocks while it reads the system's.
pub(super) fn connector(authorities: &str) -> Result<HttpsConnectorBuilder<WantsSchemes>, rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots.add_parsable_certificates(read_certificates(authorities).unwrap_or_default());
    let config = ClientConfig::builder_with_provider(goat_tls::transport::provider());
    let config = config.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth();
    Ok(HttpsConnectorBuilder::new().with_tls_config(config))
}
