//! Limits the connections to a manager: their number by class of callers, and the memory that a connection may hold.
//! Each class has its own server, and so its own HTTP/2 settings.
//!
//! A connection holds at most its flow-control window of unread bytes and, per stream, one header list and one
//! incomplete message. Each service limits the size of its messages.
//!
//! Closes the connections of removed managers, removed workers and revoked clients. [`crate::security::gate`] refuses their new
//! requests; streams that they have opened before would continue.

use std::collections::HashSet;
use std::convert::Infallible;
use std::time::Duration;

use futures::future::try_join_all;
use goat_tls::{CallerClass, ConnectionLimit, Incoming, Limits, Listener, OpenConnections, Transport};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::{Error, Server};
use tower_layer::Stack;
use tracing::info;

use crate::observability::metrics::rpc::RpcMetrics;
use crate::raft::group_cell::GroupCell;
use crate::security::gate::{Gate, is_revoked};

/// Connections of each class.
pub const LIMITS: Limits = Limits {
    handshake_timeout: Duration::from_secs(5),
    max_handshakes: 256,
    // A handshake takes one round trip, and waits for the other 255.
    handshake_min_age: Duration::from_secs(2),
    managers: ConnectionLimit::refusing_new(1_024, 256),
    // A session, the session that replaces it, a renewal, and one connection per log stream.
    workers: ConnectionLimit::refusing_new(16_384, 40),
    clients: ConnectionLimit::refusing_new(2_048, 1_024),
    unauthenticated: ConnectionLimit {
        // A request to join needs two round trips of 300 ms after the handshake.
        min_age: Duration::from_secs(1),
        lifetime: Some(Duration::from_secs(20)),
        ..ConnectionLimit::closing_oldest(64, 64)
    },
    plaintext: ConnectionLimit::refusing_new(8_192, 8_192),
};
const KEEPALIVE: Duration = Duration::from_secs(5);
/// A session of one of 10,000 workers needs only one ping between two heartbeats.
const WORKER_KEEPALIVE: Duration = Duration::from_secs(15);

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A connection's HTTP/2 settings.
#[derive(Debug, Clone, Copy)]
struct Settings {
    /// Concurrent requests.
    streams: u32,
    stream_window_bytes: u32,
    connection_window_bytes: u32,
    header_bytes: u32,
    /// Time from a request's header to its response. `None`: streams may be unlimited.
    request: Option<Duration>,
}

const KIB: u32 = 1 << 10;
const MIB: u32 = 1 << 20;

const fn settings(class: CallerClass) -> Settings {
    let member = Settings {
        streams: 4_096,
        stream_window_bytes: MIB,
        connection_window_bytes: 8 * MIB,
        header_bytes: 16 * KIB,
        request: None,
    };
    match class {
        // Relayed sessions and forwarded requests share a connection: an unread stream must not block the others.
        CallerClass::Manager | CallerClass::Plaintext => member,
        CallerClass::Client => Settings { streams: 512, connection_window_bytes: 2 * MIB, ..member },
        CallerClass::Worker => Settings {
            streams: 8,
            // The log streams of earlier versions share the session's connection: an unread stream must not block the
            // session.
            stream_window_bytes: 128 * KIB,
            connection_window_bytes: 384 * KIB,
            header_bytes: 8 * KIB,
            request: None,
        },
        // A request to join has about 1 KiB.
        CallerClass::Unauthenticated => Settings {
            streams: 4,
            stream_window_bytes: 32 * KIB,
            connection_window_bytes: 64 * KIB,
            header_bytes: 8 * KIB,
            request: Some(Duration::from_secs(10)),
        },
    }
}

/// Serves the connections of all classes until `stop` is cancelled. `group_cell`: the group that knows the callers
/// whose access has ended.
pub async fn serve(
    listener: Listener,
    transport: Transport,
    routes: Routes,
    layer: Stack<Gate, RpcMetrics>,
    group_cell: GroupCell,
    stop: CancellationToken,
) -> Result<(), Error> {
    let (incoming, connections) = Incoming::by_class(listener, transport, LIMITS);
    let servers = incoming.map(|(class, incoming)| {
        let settings = settings(class);
        let mut server = Server::builder()
            .layer(layer.clone())
            .max_concurrent_streams(settings.streams)
            .initial_stream_window_size(settings.stream_window_bytes)
            .initial_connection_window_size(settings.connection_window_bytes)
            .http2_max_header_list_size(settings.header_bytes)
            .http2_keepalive_interval(Some(if class == CallerClass::Worker { WORKER_KEEPALIVE } else { KEEPALIVE }))
            .http2_keepalive_timeout(Some(KEEPALIVE));
        if let Some(request) = settings.request {
            server = server.timeout(request);
        }
        server.add_routes(routes.clone()).serve_with_incoming_shutdown(incoming, stop.clone().cancelled_owned())
    });
    tokio::select! {
        outcome = try_join_all(servers) => outcome.map(drop),
        never = close_connections(group_cell, connections) => match never {},
    }
}

/// Closes connections from the second check after the revocation on. By then, the caller has received the response to
/// its last request, which may have been the revocation itself.
pub async fn close_connections(group_cell: GroupCell, connections: OpenConnections) -> Infallible {
    let mut revoked_before = HashSet::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(group) = group_cell.group() else { continue };
        let callers = connections.callers().into_iter();
        let revoked: HashSet<_> = callers.filter(|(role, id)| is_revoked(*role, id, &group)).collect();
        for (role, id) in revoked.intersection(&revoked_before) {
            info!(%role, id, "closing the connections of a caller that was removed or revoked");
            connections.close(*role, id);
        }
        revoked_before = revoked;
    }
}
