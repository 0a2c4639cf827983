//! Serves the TCP ingress ports that the kernel cannot: on nodes without root or with a loopback address, and for processes.
//!
//! ```text
//! client ─► proxy ─┬─► a task of this node
//!                  └─► the peer server of another node ─► a task of that node
//! ```
//! If a task does not accept the connection, the proxy tries another one.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use goat_core::model::network::PEER_PORT;
use goat_core::model::{NodeId, TaskId};
use rand::seq::SliceRandom;
use tokio::io::{AsyncReadExt, copy_bidirectional};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_stream::StreamMap;
use tokio_stream::wrappers::TcpListenerStream;
use tokio_util::either::Either;
use tracing::debug;

use super::Request;
use crate::network::plan::view::{LocalNetwork, View};
use crate::network::{AUDIT_INTERVAL, ERROR_PAUSE, Networks, OwnNode, peers};
use crate::runtime::relay::TaskConnection;

/// Connections of clients on all ports. Further ones are closed.
const MAX_CONNECTIONS: usize = 4_096;
/// Maximum number of tasks that are tried for one connection.
const MAX_ATTEMPTS: usize = 8;
/// Time limit for a connection to one task.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A port of a task on some node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target {
    node: NodeId,
    node_address: Ipv4Addr,
    task: TaskId,
    port: u16,
}

impl Target {
    pub fn of(ingress: &LocalNetwork, address: Ipv4Addr, port: u16) -> Option<Self> {
        let (slice, endpoint) = (ingress.node_of(address)?, ingress.endpoints.get(&address)?);
        Some(Self { node: slice.node, node_address: slice.tunnel_address, task: endpoint.task, port })
    }

    pub async fn connect(self, networks: &Networks, own: &OwnNode) -> io::Result<TaskConnection> {
        if self.node == own.id {
            return connect_local(networks, own, self.task, self.port).await;
        }
        let request = Request { node: self.node, target: Some((self.task, self.port)) };
        let mut stream = request.send(own, self.node_address).await.map_err(|error| {
            io::Error::other(format!("the agent at {}:{PEER_PORT} does not answer: {error}", self.node_address))
        })?;
        match timeout(CONNECT_TIMEOUT, stream.read_u8()).await? {
            Ok(peers::CONNECTED) => Ok(stream.into()),
            _ => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }
}

/// Connects to a port of a task that runs on this node.
pub(crate) async fn connect_local(
    networks: &Networks,
    own: &OwnNode,
    task: TaskId,
    port: u16,
) -> io::Result<TaskConnection> {
    let not_running = || io::Error::other("the task does not run");
    let (meta, known) = networks.running.lock().get(&task).cloned().ok_or_else(not_running)?;
    let connecting = async {
        let runtime = own.runtimes.get(meta.driver).ok_or_else(not_running)?;
        let address = match known {
            Some(address) => address,
            None => runtime.address_of(&meta).await.map_err(io::Error::other)?,
        };
        io::Result::Ok((address.connect(port).await?, address))
    };
    let result = timeout(CONNECT_TIMEOUT, connecting).await.unwrap_or_else(|late| Err(late.into()));
    if let Some((_, known)) = networks.running.lock().get_mut(&task) {
        *known = result.as_ref().ok().map(|(_, address)| address.clone());
    }
    let (connection, _) = result?;
    if let Either::Left(stream) = &connection.stream {
        peers::configure(stream)?;
    }
    Ok(connection)
}

fn proxied_ports(view: &View) -> BTreeMap<u16, Vec<Target>> {
    let Some(ingress) = view.ingress() else { return BTreeMap::new() };
    let targets = |backends: Vec<(Ipv4Addr, u16)>| {
        backends.into_iter().filter_map(|(address, port)| Target::of(ingress, address, port)).collect()
    };
    let ports = ingress.ingress_ports().into_iter().filter(|(_, found)| found.is_proxied);
    ports.map(|((_, port), found)| (port, targets(found.backends))).collect()
}

/// Listens on each port while it has endpoints, until it is dropped. Open connections outlive their listener.
pub(crate) async fn serve(networks: &Networks, own: &OwnNode) {
    // Several nodes with loopback addresses may share a machine.
    let address = if own.address.is_loopback() { own.address } else { Ipv4Addr::UNSPECIFIED };
    let (mut listeners, mut connections) = (StreamMap::new(), FuturesUnordered::new());
    let mut ports = BTreeMap::new();
    let mut views = networks.view.subscribe();
    loop {
        let view = views.borrow_and_update().clone();
        let before = std::mem::replace(&mut ports, proxied_ports(&view));
        for port in before.keys().filter(|port| !ports.contains_key(port)) {
            listeners.remove(port);
            networks.set_port_problem(*port, None);
        }
        for &port in ports.keys() {
            if !listeners.contains_key(&port)
                && let Some(listener) = peers::listen(networks, own, address, port)
            {
                listeners.insert(port, TcpListenerStream::new(listener));
            }
        }
        let mut changed = timeout(AUDIT_INTERVAL, views.changed()).boxed();
        loop {
            tokio::select! {
                _ = &mut changed => break,
                Some(_) = connections.next() => {}
                Some((port, accepted)) = listeners.next() => match accepted {
                    Ok(client) if connections.len() < MAX_CONNECTIONS => {
                        let targets = ports.get(&port).cloned().unwrap_or_default();
                        connections.push(forward(networks, own, client, targets).boxed());
                    }
                    Ok(_) => networks.meters.count_connection("refused"),
                    Err(_) => sleep(ERROR_PAUSE).await,
                },
            }
        }
    }
}

async fn forward(
    networks: &Networks,
    own: &OwnNode,
    mut client: TcpStream,
    mut targets: Vec<Target>,
) -> io::Result<()> {
    peers::configure(&client)?;
    targets.shuffle(&mut rand::rng());
    targets.truncate(MAX_ATTEMPTS);
    targets.shrink_to_fit();
    for target in targets {
        match target.connect(networks, own).await {
            Ok(mut connection) => {
                networks.meters.count_connection("forwarded");
                return copy_bidirectional(&mut client, &mut connection.stream).await.map(drop);
            }
            Err(error) => debug!(task_id = %target.task, %error, "a task did not accept a connection of the proxy"),
        }
    }
    networks.meters.count_connection("failed");
    Ok(())
}
