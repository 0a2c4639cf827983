//! The connections to one port of a task: a pool for HTTP/1.1, and one with HTTP/2 for gRPC.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use goat_system::clock;
use http::{Request, Response, Version};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper::rt::Executor as _;
use hyper_util::rt::{TokioExecutor, TokioIo};
use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::body::RequestBody;
use crate::headers::MAX_HEAD_BYTES;
use crate::table::Target;

/// TCP repeats a lost SYN after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after a failed connection in which other tasks are preferred.
const AVOID_FOR_MS: u64 = 3_000;
/// Shorter than the idle limits of common servers, which would close a connection just as a request is sent.
pub(crate) const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for a response that a task has sent before its end.
const LAST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(10)).with_interval(Duration::from_secs(5)).with_retries(3);
/// Hundreds of calls whose clients do not read leave room for others.
const GRPC_CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
const GRPC_STREAM_WINDOW_BYTES: u32 = 128 << 10;
const MAX_RESPONSE_HEADERS: usize = 256;

pub(crate) type Sender = http1::SendRequest<RequestBody>;

#[derive(Debug)]
pub(crate) struct Backend {
    pub target: Target,
    gone: CancellationToken,
    /// With the time of their last use, the newest last.
    pool: Mutex<Vec<(Sender, Instant)>>,
    grpc: Mutex<Option<http2::SendRequest<RequestBody>>>,
    avoided_until_ms: AtomicU64,
}

pub(crate) enum SendError {
    /// The task has received nothing.
    Unsent(Box<Request<RequestBody>>),
    /// The task may have acted on the request.
    Unanswered,
    /// The client has not sent its whole body.
    IncompleteBody,
}

impl From<TrySendError<Request<RequestBody>>> for SendError {
    fn from(mut error: TrySendError<Request<RequestBody>>) -> Self {
        match error.take_message() {
            Some(request) => Self::Unsent(Box::new(request)),
            None if RequestBody::has_caused(error.error()) => Self::IncompleteBody,
            None => Self::Unanswered,
        }
    }
}

impl Backend {
    pub fn new(target: Target, gone: CancellationToken) -> Self {
        Self { target, gone, pool: Mutex::default(), grpc: Mutex::default(), avoided_until_ms: AtomicU64::new(0) }
    }

    pub fn is_avoided(&self) -> bool {
        let until_ms = self.avoided_until_ms.load(Ordering::Relaxed);
        until_ms > 0 && clock::boot_ms() < until_ms
    }

    /// Returns when the task has ended, or its node is lost.
    pub async fn wait_until_gone(&self) {
        self.gone.cancelled().await;
        sleep(LAST_RESPONSE_TIMEOUT).await;
    }

    /// Sends a request with its version of HTTP. Returns the response, and the connection to [release](Self::release) after it.
    pub async fn send(&self, request: Request<RequestBody>) -> Result<(Response<Incoming>, Option<Sender>), SendError> {
        if request.version() == Version::HTTP_2 {
            let Ok(mut sender) = Box::pin(self.grpc_sender()).await else {
                return Err(SendError::Unsent(Box::new(request)));
            };
            return Ok((Box::pin(self.unless_gone(sender.try_send_request(request))).await?, None));
        }
        let sender = match self.take_pooled() {
            Some(sender) => Ok(sender),
            None => Box::pin(self.new_sender()).await,
        };
        let Ok(mut sender) = sender else { return Err(SendError::Unsent(Box::new(request))) };
        Ok((self.unless_gone(sender.try_send_request(request)).await?, Some(sender)))
    }

    async fn unless_gone<T>(
        &self,
        response: impl Future<Output = Result<T, impl Into<SendError>>>,
    ) -> Result<T, SendError> {
        tokio::select! {
            biased;
            response = response => response.map_err(Into::into),
            () = self.wait_until_gone() => Err(SendError::Unanswered),
        }
    }

    pub fn release(&self, sender: Sender) {
        if !sender.is_closed() {
            self.pool.lock().push((sender, Instant::now()));
        }
    }

    fn take_pooled(&self) -> Option<Sender> {
        let mut pool = self.pool.lock();
        // A connection is not ready before both bodies have ended.
        let at = pool.iter().rposition(|(sender, _)| sender.is_ready())?;
        Some(pool.remove(at)).filter(|(_, used_at)| used_at.elapsed() < POOL_IDLE_TIMEOUT).map(|(sender, _)| sender)
    }

    pub fn close_idle(&self) {
        self.pool.lock().retain(|(_, used_at)| used_at.elapsed() < POOL_IDLE_TIMEOUT);
    }

    async fn new_sender(&self) -> io::Result<Sender> {
        let mut builder = http1::Builder::new();
        // Some servers read only headers with capitals.
        builder.title_case_headers(true).max_buf_size(2 * MAX_HEAD_BYTES).max_headers(MAX_RESPONSE_HEADERS);
        let (sender, connection) = builder.handshake(self.connect().await?).await.map_err(io::Error::other)?;
        TokioExecutor::new().execute(connection.with_upgrades());
        Ok(sender)
    }

    async fn grpc_sender(&self) -> io::Result<http2::SendRequest<RequestBody>> {
        let known = self.grpc.lock().clone();
        if let Some(sender) = known.filter(|sender| !sender.is_closed()) {
            return Ok(sender);
        }
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.initial_connection_window_size(GRPC_CONNECTION_WINDOW_BYTES);
        builder.initial_stream_window_size(GRPC_STREAM_WINDOW_BYTES).max_header_list_size(MAX_HEAD_BYTES as u32);
        let (sender, connection) = builder.handshake(self.connect().await?).await.map_err(io::Error::other)?;
        TokioExecutor::new().execute(connection);
        *self.grpc.lock() = Some(sender.clone());
        Ok(sender)
    }

    async fn connect(&self) -> io::Result<TokioIo<TcpStream>> {
        let stream = timeout(CONNECT_TIMEOUT, open(&self.target)).await.unwrap_or_else(|late| Err(late.into()));
        let until_ms = if stream.is_ok() { 0 } else { clock::boot_ms() + AVOID_FOR_MS };
        self.avoided_until_ms.store(until_ms, Ordering::Relaxed);
        stream.map(TokioIo::new)
    }
}

async fn open(target: &Target) -> io::Result<TcpStream> {
    let socket = if target.address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(source) = target.source {
        // A port that is chosen with the destination can be used for other destinations, too.
        setsockopt(&socket, sockopt::IpBindAddressNoPort, &true)?;
        socket.bind(SocketAddr::new(source, 0))?;
    }
    let mut stream = socket.connect(target.address).await?;
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
    if let Some(relay) = &target.relay {
        stream.write_all(&relay.request).await?;
        if stream.read_u8().await? != relay.reply {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
    }
    Ok(stream)
}
