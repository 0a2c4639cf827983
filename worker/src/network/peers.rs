//! Connections to the agents of other nodes, on TCP port 4789. They do not depend on managers.
//!
//! A node keeps a connection to each node with ready endpoints. That node reports its tasks whenever they change. The two
//! kernels exchange keepalives, so an agent that is slow or restarts does not look like a lost machine.
//!
//! | request | bytes | reply |
//! | --- | --- | --- |
//! | watch | node (8), 0 (8), 0 (2) | reports: a count (4), and the id (8) of each task that is not being stopped |
//! | forward | node (8), task (8), port (2) | [`CONNECTED`], then the bytes of the task's connection |

pub(super) mod proxy;
pub(super) mod server;
pub(super) mod tunnels;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::Ipv4Addr;
use std::time::Duration;

use futures::future::{AbortHandle, FutureExt, abortable};
use futures::stream::{FuturesUnordered, StreamExt};
use goat_core::model::network::PEER_PORT;
use goat_core::model::{NodeId, TaskId};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::plan::liveness::Peer;
use super::plan::view::View;
use super::{Networks, OwnNode};

/// The first byte of the reply to a request to forward.
pub(super) const CONNECTED: u8 = 1;
/// Maximum number of nodes that one node watches. The leader alone reports the state of further ones.
const MAX_WATCHED: usize = 512;
/// More than a node can have.
const MAX_REPORTED_TASKS: u32 = 1 << 16;
/// TCP repeats a lost SYN after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2_500);
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);
/// A machine is unreachable after it has missed two probes in a row, 2 to 3 s after its loss.
const WATCH_KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(1)).with_interval(Duration::from_secs(1)).with_retries(2);
/// Ends other connections a minute after their other end has vanished.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(30)).with_interval(Duration::from_secs(10)).with_retries(3);
const BACKLOG: u32 = 1_024;

/// The first message of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Request {
    /// The expected node. Another one at its address closes the connection.
    pub node: NodeId,
    /// The task and its port; `None` requests reports.
    pub target: Option<(TaskId, u16)>,
}

impl Request {
    pub fn encode(self) -> Vec<u8> {
        let (task, port) = self.target.map_or((0, 0), |(task, port)| (task.bits(), port));
        [&self.node.bits().to_be_bytes()[..], &task.to_be_bytes(), &port.to_be_bytes()].concat()
    }

    pub async fn read(stream: &mut TcpStream) -> io::Result<Self> {
        let (node, task, port) = (stream.read_u64().await?, stream.read_u64().await?, stream.read_u16().await?);
        Ok(Self { node: NodeId::from_bits(node), target: (port > 0).then(|| (TaskId::from_bits(task), port)) })
    }

    /// Opens a connection with this request.
    pub async fn send(self, own: &OwnNode, address: Ipv4Addr) -> io::Result<TcpStream> {
        let socket = own.host.enter(|| socket_from(own.address, address))?;
        let mut stream = timeout(CONNECT_TIMEOUT, socket.connect((address, PEER_PORT).into())).await??;
        configure(&stream)?;
        stream.write_all(&self.encode()).await?;
        Ok(stream)
    }
}

/// Returns a socket whose connection to a node has this source. It is bound only if the route has another one: a bound port
/// cannot be used for other destinations, and is blocked for a minute after its connection.
fn socket_from(source: Ipv4Addr, node: Ipv4Addr) -> io::Result<TcpSocket> {
    let (route, socket) = (std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?, TcpSocket::new_v4()?);
    if route.connect((node, PEER_PORT)).is_err() || route.local_addr()?.ip() != source {
        socket.bind((source, 0).into())?;
    }
    Ok(socket)
}

/// Sets the options of a connection that the agent forwards.
pub(super) fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE)
}

/// Opens a listener, and records the problem if that fails.
pub(super) fn listen(networks: &Networks, own: &OwnNode, address: Ipv4Addr, port: u16) -> Option<TcpListener> {
    let listener = own.host.enter(|| {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((address, port).into())?;
        socket.listen(BACKLOG)
    });
    let problem = listener.as_ref().err().map(|error| {
        let remedy = match error.kind() {
            ErrorKind::PermissionDenied => "choose a port above 1023, or give the agent CAP_NET_BIND_SERVICE",
            _ => "stop the program that uses the port, or give the worker another address",
        };
        format!("cannot listen on {address}:{port}: {error}; {remedy}")
    });
    networks.set_port_problem(port, problem);
    listener.ok()
}

pub(super) fn encode_report(tasks: &BTreeSet<TaskId>) -> Vec<u8> {
    let ids = tasks.iter().flat_map(|task| task.bits().to_be_bytes());
    (tasks.len() as u32).to_be_bytes().into_iter().chain(ids).collect()
}

async fn read_report(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<BTreeSet<TaskId>> {
    let (count, mut tasks) = (stream.read_u32().await?, BTreeSet::new());
    if count > MAX_REPORTED_TASKS {
        return Err(ErrorKind::InvalidData.into());
    }
    for _ in 0..count {
        tasks.insert(TaskId::from_bits(stream.read_u64().await?));
    }
    Ok(tasks)
}

/// Returns the other nodes to whose endpoints this node may send connections, with their addresses.
fn watched_nodes(view: &View, own: NodeId) -> BTreeSet<(NodeId, Ipv4Addr)> {
    let mut nodes = BTreeSet::new();
    for local in view.all() {
        let is_used = |gateway| local.endpoints_in(gateway).any(|(_, found)| found.is_ready && !found.is_traffic_local);
        let slices = local.slices.iter().filter(|(gateway, slice)| slice.node != own && is_used(**gateway));
        nodes.extend(slices.map(|(_, slice)| (slice.node, slice.tunnel_address)));
    }
    nodes.into_iter().take(MAX_WATCHED).collect()
}

/// Keeps the liveness of other nodes current, until it is dropped.
pub(super) async fn watch_all(networks: &Networks, own: &OwnNode) {
    let (mut handles, mut watches) = (BTreeMap::<_, AbortHandle>::new(), FuturesUnordered::new());
    let mut views = networks.view.subscribe();
    loop {
        let view = views.borrow_and_update().clone();
        let wanted = watched_nodes(&view, own.id);
        handles.iter().filter(|(peer, _)| !wanted.contains(peer)).for_each(|(_, handle)| handle.abort());
        handles.retain(|peer, _| wanted.contains(peer));
        for &(node, address) in &wanted {
            handles.entry((node, address)).or_insert_with(|| {
                let (watching, handle) = abortable(watch(networks, own, node, address).boxed());
                watches.push(watching);
                handle
            });
        }
        let nodes: BTreeSet<_> = wanted.iter().map(|(node, _)| *node).collect();
        networks.liveness.send_if_modified(|liveness| {
            let before = liveness.peers.len();
            liveness.peers.retain(|node, _| nodes.contains(node));
            liveness.peers.len() < before
        });
        tokio::select! {
            Some(_) = watches.next() => {}
            _ = views.changed() => {}
        }
    }
}

async fn watch(networks: &Networks, own: &OwnNode, node: NodeId, address: Ipv4Addr) {
    let update = |change: &dyn Fn(&mut Peer)| {
        networks.liveness.send_if_modified(|liveness| {
            let peer = liveness.peers.entry(node).or_default();
            let before = peer.clone();
            change(peer);
            match (before.is_unreachable, peer.is_unreachable) {
                (false, true) => {
                    warn!(%node, %address, port = PEER_PORT, "a node does not answer: avoiding its endpoints")
                }
                (true, false) => info!(%node, %address, "a node answers again"),
                _ => {}
            }
            *peer != before
        });
    };
    loop {
        let on_report = |tasks: BTreeSet<TaskId>| {
            let absent = &networks.view().tasks_of(node, None) - &tasks;
            update(&|peer| *peer = Peer { is_unreachable: false, absent: absent.clone() });
        };
        let Err(error) = receive_reports(own, node, address, on_report).await;
        match error.kind() {
            ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => {
                update(&|peer| peer.is_unreachable = true);
            }
            // An agent has closed the connection, so the machine runs.
            ErrorKind::UnexpectedEof => update(&|peer| peer.is_unreachable = false),
            // A machine without an agent refuses connections. Its tasks run, unless it has been restarted.
            _ => {}
        }
        sleep(RECONNECT_PAUSE).await;
    }
}

async fn receive_reports(
    own: &OwnNode,
    node: NodeId,
    address: Ipv4Addr,
    on_report: impl Fn(BTreeSet<TaskId>),
) -> io::Result<std::convert::Infallible> {
    let stream = Request { node, target: None }.send(own, address).await?;
    SockRef::from(&stream).set_tcp_keepalive(&WATCH_KEEPALIVE)?;
    // Keepalives are not sent while the request is not acknowledged.
    SockRef::from(&stream).set_tcp_user_timeout(Some(CONNECT_TIMEOUT))?;
    let mut stream = BufReader::new(stream);
    loop {
        on_report(read_report(&mut stream).await?);
    }
}
