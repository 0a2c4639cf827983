//! Outgoing connections.

use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use rustls::{CertificateError, ClientConfig};
use tokio::net::lookup_host;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;
use tonic::transport::{Channel, Endpoint};

use crate::network::{Connection, Network, set_nodelay};
use crate::subject::Role;
use crate::token::JoinToken;
use crate::transport::{Transport, joining_client_config};

/// Connects to members of one role.
#[derive(Debug, Clone)]
pub struct Connector {
    settings: Settings,
    role: Role,
    bind_source: Option<IpAddr>,
    timeout: Duration,
}

#[derive(Debug, Clone)]
enum Settings {
    Member(Transport),
    Joining(Arc<ClientConfig>),
}

impl Connector {
    /// Creates a connector to members of `role`. `bind_source` is the local address to bind to; `None` lets the system
    /// choose. `timeout` covers TCP connect and TLS handshake together.
    pub const fn new(transport: Transport, role: Role, bind_source: Option<IpAddr>, timeout: Duration) -> Self {
        Self { settings: Settings::Member(transport), role, bind_source, timeout }
    }

    /// Creates a connector to managers for a member that has a join token but no certificate yet.
    pub fn for_joining(
        token: &JoinToken,
        bind_source: Option<IpAddr>,
        timeout: Duration,
    ) -> Result<Self, crate::Error> {
        Ok(Self {
            settings: Settings::Joining(joining_client_config(&token.authority)?),
            role: Role::Manager,
            bind_source,
            timeout,
        })
    }

    /// Returns the same connector for members of another role.
    #[must_use]
    pub fn with_role(&self, role: Role) -> Self {
        Self { role, ..self.clone() }
    }

    /// Returns a channel that connects on first use. `endpoint` is always `http://HOST:PORT`; this connector encrypts.
    pub fn channel(&self, endpoint: &Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(self.clone())
    }

    /// Whether no process listens at `address` (`HOST:PORT`), so that its machine refuses TCP connections.
    pub async fn is_refused(&self, address: &str) -> bool {
        let Ok(uri) = format!("http://{address}").parse() else { return false };
        let connecting = tokio::time::timeout(self.timeout, self.open_connection(&uri));
        matches!(connecting.await, Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused)
    }

    fn config(&self) -> Option<Arc<ClientConfig>> {
        match &self.settings {
            Settings::Member(transport) => transport.client_config(),
            Settings::Joining(config) => Some(config.clone()),
        }
    }

    async fn connect(self, uri: Uri) -> Result<Stream, Error> {
        let address = uri.authority().map(ToString::to_string).unwrap_or_default();
        let connecting = async {
            let stream = self.open_connection(&uri).await?;
            set_nodelay(&stream)?;
            match self.config() {
                None => Ok(Either::Left(stream)),
                Some(config) => {
                    let connector = TlsConnector::from(config);
                    Ok(Either::Right(Box::new(connector.connect(self.role.server_name(), stream).await?)))
                }
            }
        };
        let connected = tokio::time::timeout(self.timeout, connecting).await.unwrap_or_else(|_| {
            let problem = format!("not connected within {} ms", self.timeout.as_millis());
            Err(io::Error::new(io::ErrorKind::TimedOut, problem))
        });
        connected.map_err(|source| Error::new(&address, self.role, source))
    }

    async fn open_connection(&self, uri: &Uri) -> io::Result<Connection> {
        let host = uri.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']');
        let mut last = None;
        for address in lookup_host((host, uri.port_u16().unwrap_or(80))).await? {
            match self.network().connect(address, self.bind_source).await {
                Ok(stream) => return Ok(stream),
                Err(error) => last = Some(error),
            }
        }
        Err(last.unwrap_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("{host} has no address"))))
    }

    fn network(&self) -> &Network {
        match &self.settings {
            Settings::Member(transport) => transport.network(),
            Settings::Joining(_) => &Network::TCP,
        }
    }
}

impl tower_service::Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.clone();
        Box::pin(async move { connector.connect(uri).await.map(TokioIo::new) })
    }
}

/// A connection, unencrypted or encrypted.
pub type Stream = Either<Connection, Box<TlsStream<Connection>>>;

/// A failed connection. The text names the address, the cause and the remedy.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    text: String,
    tls: Option<String>,
    source: io::Error,
}

impl Error {
    fn new(address: &str, role: Role, source: io::Error) -> Self {
        let tls = source.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
        let tls = tls.map(|error| explain_tls_error(error, role));
        let text = format!("{address}: {}", tls.clone().unwrap_or_else(|| source.to_string()));
        Self { text, tls, source }
    }

    /// Describes the TLS error without the address. `None` if the error is not a TLS error.
    pub fn tls(&self) -> Option<String> {
        self.tls.clone()
    }
}

/// Describes the innermost error of a failed call, which is the most specific one, together with the address.
pub fn root_cause(address: &str, error: &(dyn std::error::Error + 'static)) -> String {
    let mut innermost = error;
    loop {
        if let Some(error) = innermost.downcast_ref::<Error>() {
            return error.to_string();
        }
        match innermost.source() {
            Some(source) => innermost = source,
            None => break,
        }
    }
    // A status received from the server has no source; its message is the whole description.
    match innermost.downcast_ref::<tonic::Status>() {
        Some(status) => format!("{address}: {}", status.message()),
        None => format!("{address}: {innermost}"),
    }
}

/// The error when a joining member reaches a cluster with another authority. Retrying does not help.
pub const WRONG_AUTHORITY: &str = "its certificate authority is not the one of the join token";

/// Describes a TLS error and its remedy for an operator.
pub fn explain_tls_error(error: &rustls::Error, role: Role) -> String {
    use rustls::Error as Tls;
    match error {
        Tls::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            "its certificate has expired according to this machine's clock: check the clock; if it is right, start the \
              server, which renews its certificate, or let it join again"
                .into()
        }
        Tls::InvalidCertificate(CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. }) => {
            "its certificate is not valid yet according to this machine's clock: correct the clock".into()
        }
        Tls::InvalidCertificate(CertificateError::UnknownIssuer) => {
            "its certificate was signed by another cluster's authority, or by one that has been rotated out: check the \
             address; if it is right, get new credentials"
                .into()
        }
        Tls::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => {
            format!("its certificate is not a {role}'s: check the address")
        }
        Tls::InvalidCertificate(CertificateError::ApplicationVerificationFailure) => format!(
            "{WRONG_AUTHORITY}: check the address; if it is right, get a new token with `goatctl cluster join-token`"
        ),
        Tls::InvalidMessage(_) => "it does not use TLS: check whether it was started with --plaintext".into(),
        error => error.to_string(),
    }
}
