//! Three endpoints over plain HTTP: liveness, readiness and metrics. They contain no secrets and change nothing, so
//! that any monitoring system can read them; the network decides who can reach them.
//!
//! Each connection serves one request, with limits on time, size and the number of connections. A connection beyond the
//! limit closes the oldest connection of the source address with the most connections, so that slow clients do not
//! block others.

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use prometheus_client::encoding::prometheus_text::CONTENT_TYPE;
use prometheus_client::registry::Registry;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};
use tracing::warn;

use crate::metric::render;

/// Maximum number of concurrent connections.
const MAX_CONNECTIONS: usize = 128;
/// Time limit of a connection, including the response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(15);
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_HEADER_BYTES: usize = 16 << 10;
const MAX_HEADERS: usize = 64;
/// Delay after a failed accept, for example when no file descriptors are left.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Reports whether the program can serve.
#[async_trait]
pub trait Readiness: fmt::Debug + Send + Sync + 'static {
    /// Returns a description of the state: `Ok` if the program is ready, `Err` with the reason if it is not.
    async fn ready(&self) -> Result<String, String>;
}

/// The data behind the endpoints.
#[derive(Debug, Clone)]
pub struct HttpEndpoints {
    /// The name of the program.
    pub program: &'static str,
    pub version: &'static str,
    pub readiness: Arc<dyn Readiness>,
    pub registry: Arc<Registry>,
}

/// The open connections. Dropping this value aborts them.
#[derive(Debug, Default)]
struct Connections {
    running: JoinSet<()>,
    /// Oldest first.
    open: VecDeque<(IpAddr, AbortHandle)>,
}

impl Connections {
    /// Waits until a connection ends. Never returns while there are no connections.
    async fn ended(&mut self) {
        let Some(ended) = self.running.join_next_with_id().await else { return std::future::pending().await };
        let id = ended.map_or_else(|error| error.id(), |(id, ())| id);
        self.open.retain(|(_, connection)| connection.id() != id);
    }

    fn add(&mut self, source: IpAddr, connection: impl Future<Output = ()> + Send + 'static) {
        if self.open.len() >= MAX_CONNECTIONS
            && let Some(at) = self.oldest_of_largest()
            && let Some((_, oldest)) = self.open.remove(at)
        {
            oldest.abort();
        }
        self.open.push_back((source, self.running.spawn(connection)));
    }

    /// The oldest connection of the source address with the most connections.
    fn oldest_of_largest(&self) -> Option<usize> {
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for (source, _) in &self.open {
            *counts.entry(*source).or_default() += 1;
        }
        let most = counts.values().copied().max()?;
        self.open.iter().position(|(source, _)| counts.get(source) == Some(&most))
    }
}

/// Serves the endpoints until the future is dropped.
pub async fn serve(listener: TcpListener, endpoints: HttpEndpoints) {
    let router = router(endpoints);
    let mut connections = Connections::default();
    loop {
        let (stream, address) = tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            },
            () = connections.ended() => continue,
        };
        let router = router.clone();
        connections.add(address.ip(), async move {
            // Errors only mean that the client disconnected or was too slow.
            let _ = tokio::time::timeout(CONNECTION_TIMEOUT, serve_connection(stream, router)).await;
        });
    }
}

async fn serve_connection(stream: TcpStream, router: Router) -> Result<(), hyper::Error> {
    http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(MAX_HEADER_BYTES)
        .max_headers(MAX_HEADERS)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router))
        .await
}

/// The state shared by the request handlers.
#[derive(Debug, Clone)]
struct EndpointState {
    endpoints: HttpEndpoints,
    /// Limits rendering of metrics to one response at a time, so that many scrapers do not use up the program's
    /// processor time.
    render_permit: Arc<Semaphore>,
}

impl EndpointState {
    fn new(endpoints: HttpEndpoints) -> Self {
        Self { endpoints, render_permit: Arc::new(Semaphore::new(1)) }
    }
}

fn router(endpoints: HttpEndpoints) -> Router {
    Router::new()
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .with_state(EndpointState::new(endpoints))
}

/// The response itself shows that the async runtime is running.
async fn healthz(State(EndpointState { endpoints, .. }): State<EndpointState>) -> String {
    format!("ok: {} {} is alive\n", endpoints.program, endpoints.version)
}

async fn readyz(State(EndpointState { endpoints, .. }): State<EndpointState>) -> (StatusCode, String) {
    match endpoints.readiness.ready().await {
        Ok(text) => (StatusCode::OK, format!("ready: {text}\n")),
        Err(text) => (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {text}\n")),
    }
}

async fn metrics(State(EndpointState { endpoints, render_permit }): State<EndpointState>) -> Response {
    // The permit is held until rendering ends, even if the client disconnects.
    let permit = render_permit.acquire_owned().await;
    // Rendering locks the state and reads from the database, so it must not run on the async runtime's threads.
    let made = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        render(&endpoints.registry)
    })
    .await;
    match made {
        Ok(Ok(text)) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
        _ => (StatusCode::INTERNAL_SERVER_ERROR, "cannot render the metrics\n").into_response(),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[derive(Debug)]
    struct AlwaysReady;

    #[async_trait]
    impl Readiness for AlwaysReady {
        async fn ready(&self) -> Result<String, String> {
            Ok("it is".into())
        }
    }

    fn endpoints() -> HttpEndpoints {
        HttpEndpoints { program: "a", version: "1", readiness: Arc::new(AlwaysReady), registry: Arc::default() }
    }

    #[tokio::test]
    async fn metrics_are_rendered_for_one_request_at_a_time() {
        let state = EndpointState::new(endpoints());
        let render_permit = state.render_permit.clone().acquire_owned().await.expect("the semaphore is never closed");
        let mut readers = JoinSet::new();
        for _ in 0..8 {
            readers.spawn(metrics(State(state.clone())));
        }
        let early = tokio::time::timeout(Duration::from_millis(100), readers.join_next()).await;
        assert!(early.is_err(), "metrics were rendered concurrently: {early:?}");
        drop(render_permit);
        for answer in readers.join_all().await {
            assert_eq!(answer.status(), StatusCode::OK);
        }
    }

    async fn get_readyz(address: std::net::SocketAddr) -> String {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind("127.0.0.2:0".parse().expect("an address")).expect("a free port");
        let mut stream = socket.connect(address).await.expect("it listens");
        stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: a\r\n\r\n").await.expect("sent");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("answered");
        answer
    }

    #[tokio::test]
    async fn silent_connections_do_not_block_other_clients() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        let server = tokio::spawn(serve(listener, endpoints()));
        let mut silent = Vec::new();
        for _ in 0..2 * MAX_CONNECTIONS {
            silent.push(TcpStream::connect(address).await.expect("it listens"));
        }
        let answer =
            tokio::time::timeout(HEADER_TIMEOUT / 2, get_readyz(address)).await.expect("the response arrives in time");
        assert!(answer.contains("ready: it is"), "{answer}");
        server.abort();
    }
}
