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
use parking_lot::Mutex;
use simple_dns::{RCODE, header_buffer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::plan::names::{Reaction, react};
use super::plan::rules::DNS_SERVER_PORT;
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
    /// The machine's server that has answered last. It is asked first.
    upstream: Mutex<Option<SocketAddr>>,
}

fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

impl Sockets {
    pub fn bind(host: &Host, gateway: Ipv4Addr) -> io::Result<Self> {
        let address = SocketAddr::from((gateway, DNS_SERVER_PORT));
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
        let udp = UdpSocket::from_std(sockets.udp)?;
        Ok(Self { host, networks, udp, tcp: TcpListener::from_std(sockets.tcp)?, upstream: Mutex::default() })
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

    /// Returns a reply of the machine's own servers.
    async fn forward(&self, query: &[u8], is_udp: bool) -> Option<Vec<u8>> {
        let ask = |server| self.ask(server, query, is_udp);
        let reply = first_answer(machine::dns_servers().await, &self.upstream, ask).await;
        self.networks.meters.count_query(if reply.is_some() { "forwarded" } else { "failed" });
        reply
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

/// Asks one server after the other, beginning with the `preferred` one, until one neither fails nor refuses. Returns the
/// last reply.
async fn first_answer<F: Future<Output = io::Result<Vec<u8>>>>(
    mut servers: Vec<SocketAddr>,
    preferred: &Mutex<Option<SocketAddr>>,
    ask: impl Fn(SocketAddr) -> F,
) -> Option<Vec<u8>> {
    let (first, mut last_reply) = (*preferred.lock(), None);
    servers.sort_by_key(|server| Some(*server) != first);
    for server in servers {
        let Ok(Ok(reply)) = timeout(UPSTREAM_TIMEOUT, ask(server)).await else { continue };
        if !matches!(header_buffer::rcode(&reply), Ok(RCODE::ServerFailure | RCODE::Refused) | Err(_)) {
            *preferred.lock() = Some(server);
            return Some(reply);
        }
        last_reply = Some(reply);
    }
    last_reply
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
    let mut is_audit = false;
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
                // The bridge of a network that is being replaced goes before the status says so.
                Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable && !is_audit => {}
                Err(error) => {
                    let remedy = "no other program may have this port on all addresses";
                    problem = Some(format!("cannot listen on {gateway}:{DNS_SERVER_PORT}: {error}; {remedy}"));
                }
            }
        }
        inherited.retain(|gateway, _| networks.view().networks.iter().any(|local| local.gateway == *gateway));
        networks.names.send_replace(Progress { ready: handles.keys().copied().collect(), problem, is_clean: true });
        is_audit = tokio::select! {
            Some(_) = servers.next() => false,
            _ = networks.wait_for_status(|now| named_gateways(now) != wanted) => false,
            () = sleep(AUDIT_INTERVAL) => true,
        };
    }
}

fn named_gateways(status: &Status) -> BTreeSet<Ipv4Addr> {
    let named = status.view.networks.iter().filter(|local| !local.network.is_ingress());
    named.map(|local| local.gateway).filter(|gateway| status.kernel.ready.contains(gateway)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn servers_that_are_silent_or_refuse_are_passed_over_and_not_asked_first_again() {
        let servers = Vec::from([1, 2, 3].map(|number| SocketAddr::from(([192, 0, 2, number], number.into()))));
        let (preferred, asked) = (Mutex::default(), Mutex::new(Vec::new()));
        let ask = |server: SocketAddr| {
            asked.lock().push(server.port());
            async move {
                let mut reply = simple_dns::Packet::new_reply(server.port());
                match server.port() {
                    1 => std::future::pending().await,
                    2 => *reply.rcode_mut() = RCODE::Refused,
                    _ => *reply.rcode_mut() = RCODE::NameError,
                }
                Ok(reply.build_bytes_vec().expect("valid"))
            }
        };
        let id = |reply: Option<Vec<u8>>| header_buffer::id(&reply.expect("a reply")).expect("valid");
        assert_eq!(id(first_answer(servers.clone(), &preferred, ask).await), 3);
        assert_eq!(id(first_answer(servers.clone(), &preferred, ask).await), 3);
        assert_eq!(*asked.lock(), [1, 2, 3, 3]);
        assert_eq!(id(first_answer(servers[..2].to_vec(), &preferred, ask).await), 2);
    }
}
