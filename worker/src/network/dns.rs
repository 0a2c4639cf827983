//! The DNS server on the gateway of each network. Docker's resolver in each container forwards to it.

pub mod standby;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::future::{AbortHandle, abortable};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::plan::names::{Reaction, react};
use super::{AUDIT_INTERVAL, ERROR_PAUSE, Networks, Progress, Status, machine};
use crate::runtime::host::Host;

/// Queries of one network that wait for another server. Further ones fail at once; names of the cluster are still answered.
const MAX_FORWARDED: usize = 256;
/// TCP connections of one network. Further ones are closed.
const MAX_CONNECTIONS: usize = 64;
const MAX_DATAGRAM_BYTES: usize = 4_096;
/// Time limit of one of the machine's servers. Docker's resolver waits for 4 s in all.
const UPSTREAM_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Time limit of a TCP connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The sockets of one gateway. They do not block.
#[derive(Debug)]
pub(crate) struct Sockets {
    pub udp: std::net::UdpSocket,
    pub tcp: std::net::TcpListener,
}

#[derive(Debug)]
pub(super) struct Server<'a> {
    host: &'a Host,
    networks: &'a Networks,
    udp: UdpSocket,
    tcp: TcpListener,
}

fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

impl Sockets {
    pub fn bind(host: &Host, gateway: Ipv4Addr) -> io::Result<Self> {
        let address = SocketAddr::from((gateway, machine::DNS_PORT));
        host.enter(|| {
            let tcp = TcpSocket::new_v4()?;
            tcp.set_reuseaddr(true)?;
            tcp.bind(address)?;
            Ok(Self { udp: bind_udp(address)?.into_std()?, tcp: tcp.listen(MAX_CONNECTIONS as u32)?.into_std()? })
        })
    }
}

impl<'a> Server<'a> {
    pub fn new(host: &'a Host, networks: &'a Networks, sockets: Sockets) -> io::Result<Self> {
        Ok(Self { host, networks, udp: UdpSocket::from_std(sockets.udp)?, tcp: TcpListener::from_std(sockets.tcp)? })
    }

    /// Serves until it is dropped.
    pub async fn run(self) {
        tokio::join!(self.serve_udp().boxed(), self.serve_tcp().boxed());
    }

    fn react(&self, client: SocketAddr, message: &[u8], is_udp: bool) -> Option<Reaction> {
        let IpAddr::V4(client) = client.ip() else { return None };
        let reaction = react(&self.networks.view(), client, message, is_udp)?;
        if matches!(reaction, Reaction::Reply(_)) {
            self.networks.meters.count_query("answered");
        }
        Some(reaction)
    }

    async fn serve_udp(&self) {
        let (mut buffer, mut forwarded) = (vec![0; MAX_DATAGRAM_BYTES], FuturesUnordered::new());
        loop {
            let (reply, client) = tokio::select! {
                Some(answered) = forwarded.next() => answered,
                received = self.udp.recv_from(&mut buffer) => {
                    let Ok((length, client)) = received else {
                        sleep(ERROR_PAUSE).await;
                        continue;
                    };
                    match self.react(client, &buffer[..length], true) {
                        Some(Reaction::Forward(failure)) if forwarded.len() < MAX_FORWARDED => {
                            let query = buffer[..length].to_vec();
                            let answer = async move { (self.forward(&query, true).await.unwrap_or(failure), client) };
                            forwarded.push(answer.boxed());
                            continue;
                        }
                        Some(Reaction::Forward(failure)) => {
                            self.networks.meters.count_query("failed");
                            (failure, client)
                        }
                        Some(Reaction::Reply(reply)) => (reply, client),
                        None => continue,
                    }
                }
            };
            if let Err(error) = self.udp.send_to(&reply, client).await {
                debug!(%client, %error, "a DNS reply could not be sent");
            }
        }
    }

    async fn serve_tcp(&self) {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(_) = connections.next() => {}
                accepted = self.tcp.accept() => match accepted {
                    Ok((stream, client)) if connections.len() < MAX_CONNECTIONS => {
                        connections.push(timeout(CONNECTION_TIMEOUT, self.serve_connection(stream, client)).boxed());
                    }
                    Ok(_) => {}
                    Err(_) => sleep(ERROR_PAUSE).await,
                },
            }
        }
    }

    async fn serve_connection(&self, mut stream: TcpStream, client: SocketAddr) -> io::Result<()> {
        loop {
            let query = read_message(&mut stream).await?;
            let reply = match self.react(client, &query, false) {
                Some(Reaction::Reply(reply)) => reply,
                Some(Reaction::Forward(failure)) => self.forward(&query, false).await.unwrap_or(failure),
                None => return Ok(()),
            };
            write_message(&mut stream, &reply).await?;
        }
    }

    /// Returns the first reply of the machine's own servers.
    async fn forward(&self, query: &[u8], is_udp: bool) -> Option<Vec<u8>> {
        for server in machine::dns_servers().await {
            if let Ok(Ok(reply)) = timeout(UPSTREAM_TIMEOUT, self.ask(server, query, is_udp)).await {
                self.networks.meters.count_query("forwarded");
                return Some(reply);
            }
        }
        self.networks.meters.count_query("failed");
        None
    }

    async fn ask(&self, server: SocketAddr, query: &[u8], is_udp: bool) -> io::Result<Vec<u8>> {
        if !is_udp {
            let socket = self.host.enter(if server.is_ipv4() { TcpSocket::new_v4 } else { TcpSocket::new_v6 })?;
            let mut stream = socket.connect(server).await?;
            write_message(&mut stream, query).await?;
            return read_message(&mut stream).await;
        }
        let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let (socket, mut reply) = (self.host.enter(|| bind_udp((any, 0).into()))?, vec![0; MAX_DATAGRAM_BYTES]);
        socket.connect(server).await?;
        socket.send(query).await?;
        let length = socket.recv(&mut reply).await?;
        reply.truncate(length);
        Ok(reply)
    }
}

async fn read_message(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut message = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut message).await?;
    Ok(message)
}

async fn write_message(stream: &mut TcpStream, message: &[u8]) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await
}

/// Runs a DNS server on each gateway that exists. `inherited` has the sockets of an earlier agent.
pub(super) async fn serve_all(networks: &Networks, host: &Host, mut inherited: BTreeMap<Ipv4Addr, Sockets>) {
    let (mut handles, mut servers) = (BTreeMap::<Ipv4Addr, AbortHandle>::new(), FuturesUnordered::new());
    loop {
        let (wanted, mut problem) = (named_gateways(&networks.status()), None);
        handles.iter().filter(|(gateway, _)| !wanted.contains(gateway)).for_each(|(_, handle)| handle.abort());
        handles.retain(|gateway, _| wanted.contains(gateway));
        for gateway in &wanted {
            let Entry::Vacant(entry) = handles.entry(*gateway) else { continue };
            let sockets = inherited.remove(gateway).map_or_else(|| Sockets::bind(host, *gateway), Ok);
            match sockets.and_then(|sockets| Server::new(host, networks, sockets)) {
                Ok(server) => {
                    let (serving, handle) = abortable(server.run().boxed());
                    servers.push(serving);
                    entry.insert(handle);
                }
                Err(error) => {
                    let remedy = "another DNS server must not listen on all addresses";
                    problem = Some(format!("cannot listen on {gateway}:53: {error}; {remedy}"));
                }
            }
        }
        inherited.retain(|gateway, _| networks.view().networks.iter().any(|local| local.gateway == *gateway));
        networks.names.send_replace(Progress { ready: handles.keys().copied().collect(), problem, is_clean: true });
        tokio::select! {
            Some(_) = servers.next() => {}
            _ = networks.wait_for_status(|now| named_gateways(now) != wanted) => {}
            () = sleep(AUDIT_INTERVAL) => {}
        }
    }
}

fn named_gateways(status: &Status) -> BTreeSet<Ipv4Addr> {
    let named = status.view.networks.iter().filter(|local| !local.network.is_ingress());
    named.map(|local| local.gateway).filter(|gateway| status.kernel.ready.contains(gateway)).collect()
}
