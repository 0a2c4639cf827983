//! Connections to the other managers, one per purpose and shared by all users with that purpose. All calls on a
//! connection share its flow-control window and its queue in the kernel, so slow traffic (entries, snapshots) must not
//! share a connection with urgent traffic (heartbeats, votes).

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use goat_proto::MAX_MESSAGE_BYTES;
use goat_proto::v1::control_client::ControlClient;
use goat_proto::v1::dispatcher_client::DispatcherClient;
use goat_proto::v1::exec_client::ExecClient;
use goat_proto::v1::files_client::FilesClient;
use goat_proto::v1::identity_client::IdentityClient;
use goat_proto::v1::presence_client::PresenceClient;
use goat_proto::v1::raft_client::RaftClient;
use goat_proto::v1::{ProgressReply, ProgressRequest};
use goat_tls::{Connector, Role, Transport};
use parking_lot::Mutex;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use super::call_stream::CallStream;
use crate::raft::timing::OPEN_CONNECTION_TIMEOUT;

/// TCP and TLS take three round trips, 900 ms at the longest supported one, and the kernel repeats a lost SYN after 1
/// s.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A connection without any reply for interval + timeout is closed, and the next call opens a new one.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// On a bulk connection a ping waits behind the data that is queued in the kernel: 2 MiB at 1 Mbit/s. The peer's
/// heartbeats show whether it is alive.
const BULK_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// Raft's heartbeats and votes.
    Raft,
    /// Raft's log entries.
    Log,
    /// Raft's snapshots.
    Snapshot,
    /// All other traffic: forwarded requests, reads, sessions.
    Requests,
}

impl Purpose {
    const fn keepalive_timeout(self) -> Duration {
        match self {
            Self::Raft | Self::Requests => KEEPALIVE_TIMEOUT,
            Self::Log | Self::Snapshot => BULK_KEEPALIVE_TIMEOUT,
        }
    }
}

/// Flow-control window of a connection that carries a single stream.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// Number of connections kept. Beyond it, connections to workers are dropped.
const MAX_CHANNELS: usize = 512;

/// The address is not of the form HOST:PORT.
#[derive(Debug, thiserror::Error)]
#[error("{address:?} is not an address: HOST:PORT is expected")]
pub struct Error {
    address: String,
    #[source]
    source: tonic::transport::Error,
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        Self::unavailable(error.to_string())
    }
}

/// The settings that all connections have.
fn endpoint(address: &str, keepalive_timeout: Duration) -> Result<Endpoint, Error> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    let endpoint = endpoint.map_err(|source| Error { address: address.to_owned(), source })?;
    Ok(endpoint
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(keepalive_timeout)
        .keep_alive_while_idle(true))
}

type Key = (Purpose, Role, String);

/// gRPC clients by address.
#[derive(Debug, Clone)]
pub struct Peers {
    transport: Transport,
    connector: Connector,
    channels: Arc<Mutex<Channels>>,
}

#[derive(Debug, Default)]
struct Channels {
    by_key: HashMap<Key, Connection<Channel>>,
    next_id: u64,
}

/// A connection, and the means to make calls on it.
#[derive(Debug, Clone)]
pub(crate) struct Connection<C> {
    pub id: ChannelId,
    pub client: C,
    /// For its frequent call: appends, or forwarded commands for [`Purpose::Requests`].
    pub stream: Arc<CallStream>,
}

/// Distinguishes a connection from its replacement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChannelId(u64);

impl Peers {
    /// `bind_source`: the local address of outgoing connections; `None` lets the system choose.
    pub fn new(transport: Transport, bind_source: Option<IpAddr>) -> Self {
        let connector = Connector::new(transport.clone(), Role::Manager, bind_source, CONNECT_TIMEOUT);
        Self { transport, connector, channels: Arc::default() }
    }

    /// The digest of the trust configuration behind this manager's certificate; empty in plaintext.
    pub fn trust_digest(&self) -> String {
        self.transport.credentials().map(|credentials| credentials.trust_digest()).unwrap_or_default()
    }

    fn channel(&self, address: &str) -> Result<Channel, Error> {
        self.channel_to(Purpose::Requests, Role::Manager, address)
    }

    fn channel_to(&self, purpose: Purpose, role: Role, address: &str) -> Result<Channel, Error> {
        self.identified_channel(purpose, role, address).map(|connection| connection.client)
    }

    fn identified_channel(&self, purpose: Purpose, role: Role, address: &str) -> Result<Connection<Channel>, Error> {
        let key = (purpose, role, address.to_owned());
        let mut channels = self.channels.lock();
        if let Some(connection) = channels.by_key.get(&key) {
            return Ok(connection.clone());
        }
        let endpoint = endpoint(address, purpose.keepalive_timeout())?;
        let channel = self.connector.with_role(role).channel(&endpoint);
        if channels.by_key.len() >= MAX_CHANNELS {
            // Workers are pinged rarely. Channels in use stay open, since their clients hold them.
            channels.by_key.retain(|(_, role, _), _| *role == Role::Manager);
        }
        let connection = Connection { id: ChannelId(channels.next_id), client: channel, stream: Arc::default() };
        channels.next_id += 1;
        channels.by_key.insert(key, connection.clone());
        Ok(connection)
    }

    /// The peer's Raft service, for requests that a follower forwards.
    pub fn raft(&self, address: &str) -> Result<RaftClient<Channel>, Error> {
        self.raft_for(Purpose::Requests, address).map(|connection| connection.client)
    }

    /// The peer's Raft service, and the connection that its calls use.
    pub(crate) fn raft_for(&self, purpose: Purpose, address: &str) -> Result<Connection<RaftClient<Channel>>, Error> {
        let Connection { id, client, stream } = self.identified_channel(purpose, Role::Manager, address)?;
        let client = RaftClient::new(client)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        Ok(Connection { id, client, stream })
    }

    /// Whether no process listens at a manager's address: its machine refuses connections.
    pub async fn is_refused(&self, address: &str) -> bool {
        self.connector.is_refused(address).await
    }

    /// The peer's dispatcher, for relaying the session of a worker that cannot reach the leader.
    pub fn dispatcher(&self, address: &str) -> Result<DispatcherClient<Channel>, Error> {
        Ok(DispatcherClient::new(self.channel(address)?)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES))
    }

    /// A connection for a single stream, so that a reader that stalls blocks no other stream.
    fn stream_channel(&self, address: &str) -> Result<Channel, Error> {
        let endpoint = endpoint(address, KEEPALIVE_TIMEOUT)?
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(STREAM_WINDOW_BYTES);
        Ok(self.connector.with_role(Role::Manager).channel(&endpoint))
    }

    /// The peer's dispatcher on a separate connection, for a log stream.
    pub fn dispatcher_for_stream(&self, address: &str) -> Result<DispatcherClient<Channel>, Error> {
        Ok(DispatcherClient::new(self.stream_channel(address)?))
    }

    /// The peer's control service on a separate connection, for a log stream.
    pub fn control_for_stream(&self, address: &str) -> Result<ControlClient<Channel>, Error> {
        Ok(ControlClient::new(self.stream_channel(address)?))
    }

    /// The peer's service for commands on a separate connection, for one command.
    pub fn exec_for_stream(&self, address: &str) -> Result<ExecClient<Channel>, Error> {
        Ok(ExecClient::new(self.stream_channel(address)?))
    }

    /// The ping service of a manager or a worker.
    pub fn presence(&self, role: Role, address: &str) -> Result<PresenceClient<Channel>, Error> {
        Ok(PresenceClient::new(self.channel_to(Purpose::Requests, role, address)?))
    }

    /// Drops the connection, which may be dead, so that the next request opens a new one.
    pub fn forget(&self, role: Role, address: &str) {
        self.channels.lock().by_key.remove(&(Purpose::Requests, role, address.to_owned()));
    }

    /// Drops the connection to a manager for this purpose if it is still `failed`. A call that fails late must not drop
    /// the connection that has replaced its own.
    pub fn forget_failed(&self, purpose: Purpose, address: &str, failed: ChannelId) {
        let key = (purpose, Role::Manager, address.to_owned());
        let mut channels = self.channels.lock();
        if channels.by_key.get(&key).is_some_and(|connection| connection.id == failed) {
            channels.by_key.remove(&key);
        }
    }

    /// The peer's service for secrets.
    pub fn files(&self, address: &str) -> Result<FilesClient<Channel>, Error> {
        Ok(FilesClient::new(self.channel(address)?))
    }

    /// The peer's service for certificates and join tokens.
    pub fn identity(&self, address: &str) -> Result<IdentityClient<Channel>, Error> {
        Ok(IdentityClient::new(self.channel(address)?))
    }

    /// The peer's control service, for calls that only the leader answers.
    pub fn control(&self, address: &str) -> Result<ControlClient<Channel>, Error> {
        Ok(ControlClient::new(self.channel(address)?)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES))
    }
}

/// The progress of the manager at `address`; `None` if it does not answer. `from`: the id of the manager that asks.
pub async fn fetch_progress(peers: &Peers, from: u64, address: &str) -> Option<ProgressReply> {
    let mut client = peers.raft(address).ok()?;
    let reply =
        tokio::time::timeout(OPEN_CONNECTION_TIMEOUT, client.progress(ProgressRequest { from })).await.ok()?.ok()?;
    Some(reply.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn beyond_the_limit_only_connections_to_managers_are_kept() {
        const MANAGER: &str = "127.0.0.1:7700";
        let peers = Peers::new(Transport::plaintext(), None);
        peers.raft(MANAGER).expect("the address is valid");
        for port in 1..=2 * MAX_CHANNELS {
            peers.presence(Role::Worker, &format!("127.0.0.2:{port}")).expect("the address is valid");
        }
        let kept: Vec<Key> = peers.channels.lock().by_key.keys().cloned().collect();
        assert!(kept.len() <= MAX_CHANNELS, "{}", kept.len());
        assert!(kept.contains(&(Purpose::Requests, Role::Manager, MANAGER.to_owned())));
    }
}
