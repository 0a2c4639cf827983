//! Connections to managers.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use goat_tls::connect::root_cause;
use goat_tls::{Connector, Credentials, Role, Transport};
use tonic::transport::{Channel, Endpoint};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// Connects to managers as this worker.
#[derive(Debug, Clone)]
pub struct ManagerConnector {
    transport: Transport,
    bind_source: Option<IpAddr>,
}

impl ManagerConnector {
    pub const fn new(transport: Transport, bind_source: Option<IpAddr>) -> Self {
        Self { transport, bind_source }
    }

    /// The current credentials; `None` if connections are unencrypted.
    pub fn credentials(&self) -> Option<Arc<Credentials>> {
        self.transport.credentials()
    }

    /// Opens a connection that is closed if the manager does not answer pings. The error names the address.
    pub async fn open(&self, address: &str) -> Result<Channel, String> {
        let pinged = endpoint(address)?
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_INTERVAL)
            .keep_alive_while_idle(true);
        self.connect(address, pinged).await
    }

    /// Opens a connection without pings. A session has heartbeats, whose rate the leader controls.
    pub async fn open_for_session(&self, address: &str) -> Result<Channel, String> {
        self.connect(address, endpoint(address)?).await
    }

    async fn connect(&self, address: &str, endpoint: Endpoint) -> Result<Channel, String> {
        let connector = Connector::new(self.transport.clone(), Role::Manager, self.bind_source, CONNECT_TIMEOUT);
        endpoint.connect_with_connector(connector).await.map_err(|error| root_cause(address, &error))
    }
}

/// The manager and the term of the current session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CurrentSession {
    pub manager: String,
    pub term: u64,
}

fn endpoint(address: &str) -> Result<Endpoint, String> {
    Endpoint::from_shared(format!("http://{address}")).map_err(|error| format!("{address}: {error}"))
}
