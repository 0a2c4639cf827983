//! Answers pings of managers and other workers, and pings other workers on their behalf.

use std::sync::Arc;
use std::time::Duration;

use goat_core::model::NodeId;
use goat_proto::v1;
use goat_proto::v1::presence_server::{Presence, PresenceServer};
use goat_tls::{Caller, ConnectionLimit, Connector, Incoming, Limits, Listener, Role, Transport};
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::{Request, Response, Status, async_trait};
use tracing::error;

use super::FIRST_RESPONSE_TIMEOUT;
use crate::lease::Lease;

const REQUEST: Duration = Duration::from_secs(2);
const MAX_CONCURRENT: usize = 32;
/// For managers, and the few workers that know this one. No other clients are expected.
const LIMITS: Limits = Limits {
    handshake_timeout: Duration::from_secs(2),
    max_handshakes: 64,
    handshake_min_age: Duration::from_secs(1),
    managers: ConnectionLimit::refusing_new(64, 8),
    workers: ConnectionLimit::refusing_new(128, 4),
    clients: ConnectionLimit::DISABLED,
    unauthenticated: ConnectionLimit::DISABLED,
    plaintext: ConnectionLimit::refusing_new(256, 256),
};
/// Per connection.
const STREAMS: u32 = 32;
/// Received and unread bytes per connection.
const WINDOW_BYTES: u32 = 64 << 10;
const HEADER_BYTES: u32 = 8 << 10;
/// Requests consist of two short texts.
const MAX_BYTES: usize = 4 << 10;

#[derive(Debug)]
struct PresenceService {
    node: NodeId,
    lease: Arc<Lease>,
    connector: Connector,
}

/// Roles that may ping this agent.
const MEMBERS: &[Role] = &[Role::Manager, Role::Worker];
/// Roles that may make this agent connect to another address: a compromised worker could scan the network that way.
const MANAGERS: &[Role] = &[Role::Manager];

fn admit<T>(request: &Request<T>, roles: &[Role]) -> Result<(), Status> {
    match request.extensions().get::<Caller>() {
        Some(Caller { is_plaintext: true, .. }) => Ok(()),
        Some(Caller { subject: Some(subject), .. }) if roles.contains(&subject.role) => Ok(()),
        _ => Err(Status::permission_denied("the caller's certificate does not allow this request")),
    }
}

#[async_trait]
impl Presence for PresenceService {
    async fn ping(&self, request: Request<v1::PingRequest>) -> Result<Response<v1::PingReply>, Status> {
        admit(&request, MEMBERS)?;
        let wanted = &request.get_ref().node_id;
        let own = self.node.to_string();
        if !wanted.is_empty() && *wanted != own {
            return Err(Status::not_found(format!("this is node {own}")));
        }
        Ok(Response::new(v1::PingReply { node_id: own, grant_age_ms: self.lease.grant_age_ms() }))
    }

    async fn ping_for(&self, request: Request<v1::PingForRequest>) -> Result<Response<v1::PingForReply>, Status> {
        admit(&request, MANAGERS)?;
        let v1::PingForRequest { node_id, address } = request.into_inner();
        let node: NodeId = goat_proto::convert::parse("node_id", &node_id)?;
        // The request ends earlier if the leader does not wait that long.
        let channel = super::channel(&self.connector, &address, FIRST_RESPONSE_TIMEOUT)
            .map_err(|error| Status::invalid_argument(format!("address: {address:?}: {error}")))?;
        let reached = super::ping(channel, node, FIRST_RESPONSE_TIMEOUT).await.is_some();
        Ok(Response::new(v1::PingForReply { reached }))
    }
}

/// Serves pings, and the agent's `other` services, until the future is dropped.
pub async fn serve(
    listener: Listener,
    node: NodeId,
    lease: Arc<Lease>,
    transport: Transport,
    connector: Connector,
    other: Routes,
) {
    let service = PresenceServer::new(PresenceService { node, lease, connector })
        .max_decoding_message_size(MAX_BYTES)
        .max_encoding_message_size(MAX_BYTES);
    let served = Server::builder()
        .timeout(REQUEST)
        .concurrency_limit_per_connection(MAX_CONCURRENT)
        .max_concurrent_streams(STREAMS)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .http2_max_header_list_size(HEADER_BYTES)
        .tcp_nodelay(true)
        .http2_keepalive_interval(Some(REQUEST))
        .http2_keepalive_timeout(Some(REQUEST))
        .add_routes(other.add_service(service))
        .serve_with_incoming(Incoming::new(listener, transport, LIMITS))
        .await;
    if let Err(error) = served {
        error!(%error, "the ping service has ended");
    }
}

#[cfg(test)]
mod tests {
    use goat_tls::Subject;

    use super::*;

    #[test]
    fn only_managers_can_make_an_agent_ping_another_address() {
        let request = |role| {
            let mut request = Request::new(());
            let subject = Some(Arc::new(Subject { role, id: "2".into(), cluster: "c".into() }));
            request.extensions_mut().insert(Caller { subject, ..Caller::default() });
            request
        };
        let admitted =
            |roles| [Role::Manager, Role::Worker, Role::Client].map(|role| admit(&request(role), roles).is_ok());
        assert_eq!(admitted(MEMBERS), [true, true, false]);
        assert_eq!(admitted(MANAGERS), [true, false, false]);
        assert!(admit(&Request::new(()), MEMBERS).is_err(), "a caller without a certificate");
    }
}
