//! Serves one connection of a client: TLS, then HTTP/1 or HTTP/2.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use goat_system::linger;
use http::Version;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use crate::activity::{HEAD_TIMEOUT, WatchedStream};
use crate::body::STALL_TIMEOUT;
use crate::exchange::Client;
use crate::forward;
use crate::headers::MAX_HEAD_BYTES;

/// Open requests on one connection with HTTP/2.
const MAX_STREAMS: u32 = 128;
/// The bytes that a client may send ahead on one such connection.
const WINDOW_BYTES: u32 = 1 << 20;
/// The bytes of one response that wait for such a client.
const MAX_SEND_BUFFER_BYTES: usize = 64 << 10;
/// Time after which a replaced proxy tells clients with HTTP/2 to use a new connection. Most have ended theirs by then.
const GO_AWAY_AFTER: Duration = Duration::from_secs(60);
/// Time for a client to close an idle connection on request.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(30)).with_interval(Duration::from_secs(10));

/// The settings of all connections.
pub(crate) struct Server {
    tls: TlsAcceptor,
    http: auto::Builder<TokioExecutor>,
}

impl Server {
    pub fn new(tls: rustls::ServerConfig) -> Self {
        let mut http = auto::Builder::new(TokioExecutor::new());
        // `Activity` has the time limits.
        http.http1().max_buf_size(MAX_HEAD_BYTES).header_read_timeout(None);
        http.http2()
            .max_concurrent_streams(MAX_STREAMS)
            .max_header_list_size(MAX_HEAD_BYTES as u32)
            .initial_connection_window_size(WINDOW_BYTES)
            .initial_stream_window_size(WINDOW_BYTES / 2)
            .max_send_buf_size(MAX_SEND_BUFFER_BYTES);
        Self { tls: Arc::new(tls).into(), http }
    }

    pub async fn serve(self: Arc<Self>, stream: TcpStream, client: Arc<Client>) -> io::Result<()> {
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
        SockRef::from(&stream).set_tcp_user_timeout(Some(STALL_TIMEOUT))?;
        if !client.peer.is_tls {
            linger::serve(stream, |stream| self.serve_http(stream, client.clone())).await;
            return Ok(());
        }
        let handshake = Box::pin(async { timeout(HEAD_TIMEOUT, self.tls.accept(stream)).await?.map(Box::new) });
        let stream = handshake.await.inspect_err(|_| {
            client.shared.meters.failed_handshakes.fetch_add(1, Ordering::Relaxed);
        })?;
        linger::serve(stream, |stream| self.serve_http(stream, client.clone())).await;
        Ok(())
    }

    async fn serve_http(&self, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, client: Arc<Client>) {
        let activity = &client.activity;
        let is_http2 = AtomicBool::new(false);
        let service = service_fn(|request: http::Request<_>| {
            is_http2.store(request.version() == Version::HTTP_2, Ordering::Relaxed);
            // hyper keeps room for this future in each idle connection.
            Box::pin(forward::handle(client.clone(), request))
        });
        let stream = TokioIo::new(WatchedStream { stream, activity: activity.clone() });
        let mut connection = pin!(self.http.serve_connection_with_upgrades(stream, service));
        // With HTTP/1, the next response ends the connection. Closing it between requests could lose one.
        let is_replaced = async {
            client.shared.draining.cancelled().await;
            sleep(GO_AWAY_AFTER).await;
            is_http2.load(Ordering::Relaxed)
        };
        tokio::select! {
            biased;
            _ = &mut connection => return,
            () = activity.wait_until_overdue() => {}
            true = is_replaced => {}
        }
        connection.as_mut().graceful_shutdown();
        activity.set_deadline(CLOSE_TIMEOUT);
        tokio::select! {
            _ = connection => {}
            () = activity.wait_until_overdue() => {}
        }
    }
}
