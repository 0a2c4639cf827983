//! The listeners of the Docker Engine API, their limits, and the certificate that Docker's clients verify.
//!
//! The manager's own certificate names no host. This listener has a second one with the manager's host names and addresses. It
//! exists only in memory, and follows a rotation of the authority.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use futures::{FutureExt, StreamExt};
use goat_system::linger;
use goat_system::private_socket::PrivateSocket;
use goat_tls::{Caller, ConnectionLimit, Credentials, Incoming, Limits, Listener, Network, Transport};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tonic::transport::server::Connected;
use tracing::{info, warn};

use super::{Backend, RETRY_INTERVAL, routes};
use crate::api::connections::{self, close_connections};
use crate::config::Config;
use crate::duty::Duty;
use crate::security::issue::{desired_trust_digest, issue_for_hosts};

const LIMITS: Limits = Limits {
    managers: ConnectionLimit::refusing_new(64, 64),
    // Workers use tunnels.
    workers: connections::LIMITS.unauthenticated,
    clients: ConnectionLimit::refusing_new(1_024, 256),
    plaintext: ConnectionLimit::DISABLED,
    ..connections::LIMITS
};
const MAX_SOCKET_CONNECTIONS: usize = 512;
/// Time limit for the header of a request, and so for an idle connection.
const HEADER_TIMEOUT: Duration = Duration::from_secs(120);
/// Headers may contain a login with a token of several KiB.
const MAX_HEADER_BYTES: usize = 64 << 10;
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Opens the configured listeners, and serves them until the backend's tasks are stopped.
pub async fn start(config: &Config, backend: Backend) -> anyhow::Result<()> {
    let mut servers = Vec::new();
    if let Some(at) = config.docker_listen {
        let listener = Network::TCP.listen(at).await.with_context(|| {
            format!("cannot listen on {at}: change `docker_listen`, or stop the program that uses this address")
        })?;
        let mut hosts = ["localhost", "127.0.0.1", "::1"].map(str::to_owned).to_vec();
        hosts.extend(Some(at.ip()).filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()));
        hosts.extend(config.docker_names.iter().cloned());
        servers.push(serve_tcp(listener, hosts, backend.clone()).boxed());
    }
    if let Some(path) = &config.docker_socket {
        let listener = PrivateSocket::bind(path)
            .with_context(|| format!("cannot listen on {}: change `docker_socket`", path.display()))?;
        servers.push(serve_socket(listener, backend.clone()).boxed());
    }
    if !servers.is_empty() {
        backend.tasks.spawn_duty(Duty::DockerApi, futures::future::select_all(servers).map(drop));
    }
    Ok(())
}

/// The users of the socket can read the data directory anyway.
async fn serve_socket(socket: PrivateSocket, backend: Backend) {
    let permits = Arc::new(Semaphore::new(MAX_SOCKET_CONNECTIONS));
    // Further connections wait in the kernel.
    while let Ok(permit) = permits.clone().acquire_owned().await {
        let caller = Caller { is_plaintext: true, ..Caller::default() };
        spawn_connection(&backend, socket.accept().await, caller, permit);
    }
}

async fn serve_tcp(listener: Listener, hosts: Vec<String>, backend: Backend) {
    let mut certificate = ServerCertificate { backend: backend.clone(), hosts, issued: None };
    // Connections wait in the kernel until the state with the authority is loaded.
    let Ok(transport) = Transport::for_http1(certificate.next(RETRY_INTERVAL).await) else { return };
    let (classes, open) = Incoming::by_class(listener, transport.clone(), LIMITS);
    let mut incoming = futures::stream::select_all(classes.map(|(_, incoming)| incoming));
    let accept = async {
        while let Some(Ok(stream)) = incoming.next().await {
            let caller = stream.connect_info();
            spawn_connection(&backend, stream, caller, ());
        }
    };
    let renew = async { while transport.replace(certificate.next(CERTIFICATE_CHECK_INTERVAL).await).is_ok() {} };
    tokio::select! {
        () = accept => {}
        () = renew => {}
        never = close_connections(backend.group_cell.clone(), open) => match never {},
    }
}

/// Serves a connection, and holds `permit` until it ends or becomes a raw stream.
pub(super) fn spawn_connection<S>(backend: &Backend, stream: S, caller: Caller, permit: impl Send + 'static)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let shared = backend.clone();
    let service =
        service_fn(move |request| routes::answer(shared.clone(), caller.clone(), request).map(Ok::<_, Infallible>));
    // Errors only mean that the client disconnected, was too slow, or does not speak HTTP.
    let connection = linger::serve(stream, |stream| {
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .max_buf_size(MAX_HEADER_BYTES)
            .title_case_headers(true)
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades()
    });
    backend.tasks.spawn("docker connection", connection.map(move |()| drop(permit)));
}

/// Issues the listener's certificates.
struct ServerCertificate {
    backend: Backend,
    /// Without the manager's advertised address, which can change.
    hosts: Vec<String>,
    /// The last certificate, and the advertised host in it.
    issued: Option<(Credentials, Option<String>)>,
}

impl ServerCertificate {
    /// Waits until a new certificate is due, and returns it.
    async fn next(&mut self, interval: Duration) -> Credentials {
        loop {
            match self.issue_if_due() {
                Ok(Some(credentials)) => return credentials,
                Ok(None) => tokio::time::sleep(interval).await,
                Err(error) => {
                    warn!(%error, "cannot issue the certificate of the Docker API, retrying");
                    tokio::time::sleep(5 * CERTIFICATE_CHECK_INTERVAL).await;
                }
            }
        }
    }

    fn issue_if_due(&mut self) -> Result<Option<Credentials>, goat_tls::Error> {
        let Some(group) = self.backend.group_cell.group() else { return Ok(None) };
        let Some(security) = group.view().read().security().cloned() else { return Ok(None) };
        let advertised =
            group.view().directory().address(group.id()).map(|address| super::nodes::host_of(address).to_owned());
        let digest = desired_trust_digest(&security)?;
        let is_current = |(own, host): &(Credentials, _)| {
            *host == advertised && own.trust_digest() == digest && !own.needs_renewal(SystemTime::now())
        };
        if self.issued.as_ref().is_some_and(is_current) {
            return Ok(None);
        }
        let hosts: Vec<_> = self.hosts.iter().chain(&advertised).cloned().collect();
        let credentials = issue_for_hosts(&security, group.cluster_id(), group.id(), &hosts)?;
        info!(hosts = hosts.join(","), "issued the certificate of the Docker API");
        self.issued = Some((credentials.clone(), advertised));
        Ok(Some(credentials))
    }
}
