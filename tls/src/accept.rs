//! Incoming connections: concurrent handshakes, identification of callers, and connection limits per class of callers.
//!
//! ```text
//! TCP ─► first byte ─► handshake ─► class and key ─► permit of the class ─► the class's server
//!  │         │            │ at most Limits::max_handshakes of each at a time, divided fairly among source addresses
//!  └─────────┴────────────┴── on a thread of its own, with lower priority
//! ```
//! Connections are always accepted immediately: in the kernel's queue, members would wait behind other callers.
//!
//! A handshake uses more processor time than most requests, and anyone who can reach the port can start one. Therefore
//! handshakes use at most one thread, and the kernel prefers the threads of established connections.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_stream::Stream as StreamTrait;
use tokio_util::either::Either;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::warn;

use crate::caller::{Caller, CallerClass};
use crate::connection_limit::{ConnectionLimit, ConnectionLimiter, ConnectionPermit, Key, source_network};
use crate::handshake_thread;
use crate::network::{Connection, Listener, set_nodelay};
use crate::stream::{Inner, Stream};
use crate::subject::Role;
use crate::transport::Transport;

/// Delay after a failed accept, for example when no file descriptors are left.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Minimum interval between log messages about refused connections.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of connections of one class that wait for their server.
const MAX_QUEUED_CONNECTIONS: usize = 16;

/// Limits for callers.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Time limit of a handshake.
    pub handshake_timeout: Duration,
    /// Maximum number of concurrent handshakes, and separately of connections that have not sent anything yet. Beyond
    /// it, the oldest one of the source address with the most is closed.
    pub max_handshakes: usize,
    /// A younger handshake is not aborted for another one of the same source address. Otherwise a source with too many
    /// connections would never complete any. Does not protect connections that have not sent anything yet.
    pub handshake_min_age: Duration,
    /// Limit per manager id.
    pub managers: ConnectionLimit,
    /// Limit per worker id.
    pub workers: ConnectionLimit,
    /// Limit per name in the certificate.
    pub clients: ConnectionLimit,
    /// Limit per source address, for callers without a valid certificate.
    pub unauthenticated: ConnectionLimit,
    /// Limit per source address, for an unencrypted listener.
    pub plaintext: ConnectionLimit,
}

impl Limits {
    /// Returns the connection limit of a class.
    pub const fn limit(&self, class: CallerClass) -> ConnectionLimit {
        match class {
            CallerClass::Manager => self.managers,
            CallerClass::Worker => self.workers,
            CallerClass::Client => self.clients,
            CallerClass::Unauthenticated => self.unauthenticated,
            CallerClass::Plaintext => self.plaintext,
        }
    }
}

/// Connections of a listener, for a server. The listener stays open until the last of its `Incoming`s is dropped.
#[derive(Debug)]
pub struct Incoming {
    ready: mpsc::Receiver<io::Result<Stream>>,
    /// The acceptor stops when the last clone is dropped.
    _acceptor: Arc<DropGuard>,
}

impl Incoming {
    /// Starts to accept connections, those of all classes for one server.
    pub fn new(listener: impl Into<Listener>, transport: Transport, limits: Limits) -> Self {
        let (sender, ready) = mpsc::channel(MAX_QUEUED_CONNECTIONS);
        let senders = CallerClass::ALL.map(|_| sender.clone());
        Self { ready, _acceptor: Acceptor::spawn(listener.into(), transport, limits, senders).0 }
    }

    /// Starts to accept connections, those of each class for a separate server. Also returns access to them.
    pub fn by_class(
        listener: impl Into<Listener>,
        transport: Transport,
        limits: Limits,
    ) -> ([(CallerClass, Self); CallerClass::ALL.len()], OpenConnections) {
        let channels = CallerClass::ALL.map(|_| mpsc::channel(MAX_QUEUED_CONNECTIONS));
        let senders = std::array::from_fn(|at| channels[at].0.clone());
        let (acceptor, open) = Acceptor::spawn(listener.into(), transport, limits, senders);
        let mut classes = CallerClass::ALL.into_iter();
        let incoming = channels.map(|(_, ready)| {
            let class = classes.next().expect("there are as many channels as classes");
            (class, Self { ready, _acceptor: acceptor.clone() })
        });
        (incoming, open)
    }
}

impl StreamTrait for Incoming {
    type Item = io::Result<Stream>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.ready.poll_recv(cx)
    }
}

type ConnectionSender = mpsc::Sender<io::Result<Stream>>;

#[derive(Debug, Clone)]
struct Acceptor {
    transport: Transport,
    handshake_timeout: Duration,
    handshakes: ConnectionLimiter,
    open: OpenConnections,
    /// In the order of [`CallerClass::ALL`].
    ready: [ConnectionSender; CallerClass::ALL.len()],
}

impl Acceptor {
    fn spawn(
        listener: Listener,
        transport: Transport,
        limits: Limits,
        ready: [ConnectionSender; CallerClass::ALL.len()],
    ) -> (Arc<DropGuard>, OpenConnections) {
        let open = OpenConnections::new(limits);
        let limit = ConnectionLimit::closing_oldest(limits.max_handshakes, limits.max_handshakes);
        let silent = ConnectionLimiter::new(limit);
        let handshakes = ConnectionLimiter::new(ConnectionLimit { min_age: limits.handshake_min_age, ..limit });
        let handshake_timeout = limits.handshake_timeout;
        let acceptor = Self { transport, handshake_timeout, handshakes, open: open.clone(), ready };
        let stop = CancellationToken::new();
        let has_own_thread = matches!(listener, Listener::Tcp(_));
        let accepting = accept(listener, acceptor, silent, Handle::current());
        let accepting = stop.clone().run_until_cancelled_owned(accepting);
        if has_own_thread {
            handshake_thread::run(accepting);
        } else {
            // A simulation is single-threaded.
            tokio::spawn(accepting);
        }
        (Arc::new(stop.drop_guard()), open)
    }

    /// Performs the handshake of a connection and passes it to its server.
    async fn establish(self, connection: Connection, address: SocketAddr, silent: ConnectionPermit) -> io::Result<()> {
        let handshake = async {
            run_until_closed(&silent, wait_for_first_byte(&connection)).await?;
            let Some(permit) = self.handshakes.try_acquire(silent.key().clone()) else {
                return Err(overloaded());
            };
            drop(silent);
            let established = run_until_closed(&permit, handshake(connection, address, &self.transport)).await?;
            Ok((established, permit))
        };
        let established = tokio::time::timeout(self.handshake_timeout, handshake).await;
        let ((inner, caller), _handshake) =
            established.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the handshake timed out"))??;
        let class = caller.class();
        let (limiter, ready) = (self.open.of_class(class), &self.ready[class as usize]);
        let Some(permit) = limiter.try_acquire(caller.limit_key(address)) else {
            let problem = format!("too many connections of class {class:?}");
            return Err(io::Error::new(io::ErrorKind::ConnectionRefused, problem));
        };
        // Sending fails if the server has stopped.
        let _ = ready.send(Ok(Stream::new(inner, caller, permit, limiter.lifetime()))).await;
        Ok(())
    }
}

fn overloaded() -> io::Error {
    io::Error::other("too many concurrent handshakes")
}

/// Runs the work of a connection until it finishes or the connection must close in favour of another one.
async fn run_until_closed<T>(permit: &ConnectionPermit, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::select! {
        biased;
        () = permit.closed.cancelled() => Err(overloaded()),
        done = work => done,
    }
}

/// Waits until the caller has sent at least one byte.
async fn wait_for_first_byte(connection: &Connection) -> io::Result<()> {
    match connection {
        Either::Left(stream) => stream.peek(&mut [0]).await.map(drop),
        Either::Right(_) => Ok(()),
    }
}

/// Accepts connections until it is cancelled. `io` is the runtime that polls their sockets.
async fn accept(mut listener: Listener, acceptor: Acceptor, silent: ConnectionLimiter, io: Handle) {
    let (refused, mut refusals) = mpsc::channel::<(SocketAddr, io::Error)>(1);
    let mut last_logged: Option<Instant> = None;
    // Dropping the set aborts the connections that are being established.
    let mut running = JoinSet::new();
    loop {
        let (connection, address) = tokio::select! {
            accepted = listener.accept(&io) => match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            },
            Some(_) = running.join_next() => continue,
            Some((address, error)) = refusals.recv() => {
                if last_logged.is_none_or(|last_logged| last_logged.elapsed() >= REFUSAL_LOG_INTERVAL) {
                    warn!(%address, %error, "refused a connection");
                    last_logged = Some(Instant::now());
                }
                continue;
            }
        };
        let Some(permit) = silent.try_acquire(Key::Source(source_network(address.ip()))) else { continue };
        let (acceptor, refused) = (acceptor.clone(), refused.clone());
        running.spawn(async move {
            match acceptor.establish(connection, address, permit).await {
                Ok(()) => {}
                // Usually a port scan or a health check that only connects.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                Err(error) => drop(refused.try_send((address, error))),
            }
        });
    }
}

async fn handshake(connection: Connection, address: SocketAddr, transport: &Transport) -> io::Result<(Inner, Caller)> {
    set_nodelay(&connection)?;
    let Some(config) = transport.server_config() else {
        return Ok((Either::Left(connection), Caller::unauthenticated(address, true)));
    };
    let stream = TlsAcceptor::from(config).accept(connection).await?;
    let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let caller = match certificate {
        Some(certificate) => Caller::from_certificate(certificate, address)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?,
        None => Caller::unauthenticated(address, false),
    };
    Ok((Either::Right(Box::new(stream)), caller))
}

/// The established connections of a listener, so that those of a caller whose access has ended can be closed.
#[derive(Debug, Clone)]
pub struct OpenConnections {
    /// In the order of [`CallerClass::ALL`].
    classes: Arc<[ConnectionLimiter; CallerClass::ALL.len()]>,
}

impl OpenConnections {
    pub(crate) fn new(limits: Limits) -> Self {
        Self { classes: Arc::new(CallerClass::ALL.map(|class| ConnectionLimiter::new(limits.limit(class)))) }
    }

    pub(crate) fn of_class(&self, class: CallerClass) -> &ConnectionLimiter {
        &self.classes[class as usize]
    }

    /// Returns the role and the id of each caller that is connected with a valid certificate.
    pub fn callers(&self) -> Vec<(Role, String)> {
        let of_role = |role: Role| self.of_class(role.into()).ids().into_iter().map(move |id| (role, id));
        Role::ALL.into_iter().flat_map(of_role).collect()
    }

    /// Closes all connections of a caller, with their requests and streams.
    pub fn close(&self, role: Role, id: &str) {
        self.of_class(role.into()).close_all(id);
    }
}
