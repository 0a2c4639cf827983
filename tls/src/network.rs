//! The network below all connections: TCP, or a simulated network.

use std::fmt::Debug;
use std::future::{Future, poll_fn};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio_util::either::Either;

/// Connections that wait in the kernel. With the default of 128, some workers would reach a new leader only with their second
/// attempt, a second later.
const BACKLOG: u32 = 1_024;

/// The future type of the object-safe traits below.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// A connection of a network other than TCP.
pub trait RawStream: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> RawStream for T {}

/// A connection before encryption.
pub type Connection = Either<TcpStream, Box<dyn RawStream>>;

/// A network other than TCP, such as a simulated one.
pub trait NetworkBackend: Debug + Send + Sync {
    /// Connects to an address.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, Box<dyn RawStream>>;

    /// Listens on an address.
    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn BackendListener>>;
}

/// A listener of a [`NetworkBackend`].
pub trait BackendListener: Debug + Send {
    /// Returns the next connection and its peer address. Cancel-safe: dropping the future loses no connection.
    fn accept(&mut self) -> BoxFuture<'_, (Box<dyn RawStream>, SocketAddr)>;
}

/// The network that a process uses. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Network(Option<Arc<dyn NetworkBackend>>);

impl Network {
    /// TCP of the operating system.
    pub const TCP: Self = Self(None);

    /// A network other than TCP.
    pub fn with_backend(backend: Arc<dyn NetworkBackend>) -> Self {
        Self(Some(backend))
    }

    /// Connects to an address. `source` is the local address to bind to; networks other than TCP ignore it.
    pub(crate) async fn connect(&self, address: SocketAddr, source: Option<IpAddr>) -> io::Result<Connection> {
        if let Some(backend) = &self.0 {
            return backend.connect(address).await.map(Either::Right);
        }
        let socket = socket_for(address)?;
        if let Some(source) = source.filter(|source| source.is_ipv4() == address.is_ipv4()) {
            socket.bind(SocketAddr::new(source, 0))?;
        }
        socket.connect(address).await.map(Either::Left)
    }

    /// Listens on an address.
    pub async fn listen(&self, address: SocketAddr) -> io::Result<Listener> {
        match &self.0 {
            Some(backend) => backend.listen(address).map(Listener::Backend),
            None => {
                let socket = socket_for(address)?;
                socket.set_reuseaddr(true)?;
                socket.bind(address)?;
                socket.listen(BACKLOG).map(Listener::Tcp)
            }
        }
    }
}

fn socket_for(address: SocketAddr) -> io::Result<TcpSocket> {
    if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }
}

/// Accepts connections.
#[derive(Debug)]
pub enum Listener {
    Tcp(TcpListener),
    Backend(Box<dyn BackendListener>),
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl Listener {
    /// Returns the next connection. The runtime `io` polls its socket, whichever runtime calls this method.
    pub(crate) async fn accept(&mut self, io: &Handle) -> io::Result<(Connection, SocketAddr)> {
        match self {
            Self::Tcp(listener) => {
                let accepted = poll_fn(|cx| {
                    let _io = io.enter();
                    listener.poll_accept(cx)
                });
                let (stream, address) = accepted.await?;
                Ok((Either::Left(stream), address))
            }
            Self::Backend(listener) => {
                let (stream, address) = listener.accept().await?;
                Ok((Either::Right(stream), address))
            }
        }
    }
}

/// Disables Nagle's algorithm, so that small messages are sent immediately.
pub(crate) fn set_nodelay(connection: &Connection) -> io::Result<()> {
    match connection {
        Either::Left(stream) => stream.set_nodelay(true),
        Either::Right(_) => Ok(()),
    }
}
