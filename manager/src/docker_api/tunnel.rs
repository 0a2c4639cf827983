//! Connections to the Docker Engine API within gRPC streams. `goatctl context serve-docker` opens one for each client of its socket.
//!
//! ```text
//! docker ─ Unix socket ─► goatctl ─ Docker/OpenTunnel ─► any manager that has contact with a leader
//! ```

use std::io;

use futures::{StreamExt, TryStreamExt};
use goat_proto::v1::TunnelData;
use goat_proto::v1::docker_server::Docker;
use goat_tls::Caller;
use tokio_util::io::{ReaderStream, StreamReader};
use tonic::{Request, Response, Status, Streaming, async_trait};

use super::Backend;
use super::listener::spawn_connection;
use crate::api::exec::first_message;
use crate::api::{Reply, ReplyStream};
use crate::rpc::quota::Quota;
use crate::rpc::streams::until_stopped;

const MAX_DATA_BYTES: usize = 64 << 10;
/// Tunnels in all, and of one caller.
const MAX_TUNNELS: (usize, usize) = (1_024, 256);

/// The service.
#[derive(Debug, Clone)]
pub struct Tunnels {
    backend: Backend,
    quota: Quota,
}

impl Tunnels {
    pub fn new(backend: Backend) -> Self {
        Self { backend, quota: Quota::new(MAX_TUNNELS.0, MAX_TUNNELS.1) }
    }
}

fn limit_reached() -> Status {
    let (total, each) = MAX_TUNNELS;
    Status::resource_exhausted(format!(
        "the limit of connections to the Docker API is reached: {each} for one client, and {total} for this manager; close some"
    ))
}

#[async_trait]
impl Docker for Tunnels {
    type OpenTunnelStream = ReplyStream<TunnelData>;

    async fn open_tunnel(&self, request: Request<Streaming<TunnelData>>) -> Reply<Self::OpenTunnelStream> {
        let caller = request.extensions().get::<Caller>().cloned();
        let caller = caller.ok_or_else(|| Status::internal("the caller's identity is missing"))?;
        let client = caller.subject.as_ref().map_or("", |subject| &subject.id);
        let (permit, mut inputs) = (self.quota.take(client).map_err(|_| limit_reached())?, request.into_inner());
        if !first_message(&mut inputs).await?.data.is_empty() {
            return Err(Status::invalid_argument("data: the first message must be empty"));
        }
        self.backend.group_cell.linearized().await?;
        let reader = StreamReader::new(inputs.map_ok(|message| message.data).map_err(io::Error::other));
        let (writer, outputs) = tokio::io::duplex(MAX_DATA_BYTES);
        spawn_connection(&self.backend, tokio::io::join(reader, writer), caller, ());
        let outputs = ReaderStream::with_capacity(outputs, MAX_DATA_BYTES).map(move |data| {
            let _permit = &permit;
            Ok(TunnelData { data: data? })
        });
        Ok(Response::new(until_stopped(outputs, self.backend.tasks.cancelled()).boxed()))
    }
}
