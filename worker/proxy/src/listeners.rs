//! The listening sockets: opens them, takes them from a predecessor, and accepts connections.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

use crate::activity::Activity;
use crate::connection::Server;
use crate::exchange::Client;
use crate::headers::Peer;
use crate::shared::Shared;
use crate::table::Table;

/// Further connections wait in the kernel. Each may need a second descriptor, for its task.
const MAX_CONNECTIONS: usize = 30_000;
const BACKLOG: i32 = 4_096;
/// Pause after an error such as a lack of file descriptors.
const ERROR_PAUSE: Duration = Duration::from_millis(20);

/// An address, or `None` for all, and a port.
type ListenAddress = (Option<IpAddr>, u16);

pub(crate) struct Listeners {
    shared: Arc<Shared>,
    server: Arc<Server>,
    permits: Arc<Semaphore>,
    open: BTreeMap<ListenAddress, (Arc<TcpListener>, AbortOnDropHandle<()>)>,
}

impl Listeners {
    pub fn new(shared: Arc<Shared>, server: Server) -> Self {
        Self {
            shared,
            server: Arc::new(server),
            permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            open: BTreeMap::new(),
        }
    }

    pub fn inherit(&mut self, descriptor: OwnedFd) -> io::Result<()> {
        let listener = TcpListener::from_std(descriptor.into())?;
        let address = listener.local_addr()?;
        self.start((Some(address.ip()).filter(|ip| !ip.is_unspecified()), address.port()), listener);
        Ok(())
    }

    /// Listens on the ports of the table, and on no other. Returns the problems.
    pub fn follow(&mut self, table: &Table) -> Vec<String> {
        let wanted = [table.http_port, table.https_port].map(|port| (table.listen, port));
        self.open.retain(|place, _| wanted.contains(place));
        let mut problems = Vec::new();
        for place in wanted {
            if !self.open.contains_key(&place) {
                match listen(place) {
                    Ok(listener) => self.start(place, listener),
                    Err(error) => problems.push(problem_of(place.1, &error)),
                }
            }
        }
        problems
    }

    pub fn descriptors(&self) -> Vec<BorrowedFd<'_>> {
        self.open.values().map(|(listener, _)| listener.as_fd()).collect()
    }

    fn start(&mut self, place: ListenAddress, listener: TcpListener) {
        let listener = Arc::new(listener);
        let accepting =
            accept(listener.clone(), place.1, self.shared.clone(), self.server.clone(), self.permits.clone());
        let task = tokio::spawn(accepting);
        self.open.insert(place, (listener, AbortOnDropHandle::new(task)));
    }
}

fn problem_of(port: u16, error: &io::Error) -> String {
    let remedy = match error.kind() {
        ErrorKind::PermissionDenied => "run the agent as root",
        _ => "stop the program that uses it",
    };
    format!(
        "cannot listen on port {port}: {error}; {remedy}, or choose other ports with `goatctl cluster settings \
         --http-port N --https-port N`"
    )
}

fn listen((address, port): ListenAddress) -> io::Result<TcpListener> {
    let (socket, address) = match address {
        Some(ip) => (Socket::new(Domain::for_address(SocketAddr::new(ip, port)), Type::STREAM, None)?, ip),
        None => match Socket::new(Domain::IPV6, Type::STREAM, None) {
            Ok(socket) => socket.set_only_v6(false).map(|()| (socket, Ipv6Addr::UNSPECIFIED.into()))?,
            Err(_) => (Socket::new(Domain::IPV4, Type::STREAM, None)?, Ipv4Addr::UNSPECIFIED.into()),
        },
    };
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SocketAddr::new(address, port).into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

async fn accept(
    listener: Arc<TcpListener>,
    port: u16,
    shared: Arc<Shared>,
    server: Arc<Server>,
    permits: Arc<Semaphore>,
) {
    while let Ok(permit) = permits.clone().acquire_owned().await {
        let Ok((stream, from)) = listener.accept().await else {
            tokio::time::sleep(ERROR_PAUSE).await;
            continue;
        };
        let peer = Peer::new(from.ip().to_canonical(), port == shared.router().table.https_port);
        let client = Client { shared: shared.clone(), peer, activity: Arc::new(Activity::new()), _permit: permit };
        shared.connections.spawn(server.clone().serve(stream, Arc::new(client)));
    }
}
