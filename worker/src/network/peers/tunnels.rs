//! Finds blocked tunnels: pings the gateways of other nodes through them. The kernels answer, also without an agent.
//!
//! The result is only reported. A machine may drop pings, and pass everything else.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use goat_core::model::NodeId;
use goat_core::model::network::VXLAN_PORT;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep_until, timeout_at};
use tracing::{info, warn};

use super::MAX_WATCHED;
use crate::network::plan::view::View;
use crate::network::{Networks, OwnNode, wait_for};
use crate::runtime::host::Host;

const INTERVAL: Duration = Duration::from_secs(5);
/// Number of unanswered probes in a row after which a tunnel counts as blocked.
const MAX_MISSES: u32 = 3;
/// An echo request of ICMP (RFC 792): type, code, checksum, identifier, sequence number.
const REQUEST: [u8; 8] = [8, 0, 0x90, 0x8b, b'g', b't', 0, 0];
const ECHO_REPLY: u8 = 0;

/// The other end of a tunnel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TunnelEnd {
    pub node: NodeId,
    pub udp_port: u16,
}

/// The gateways to ping, by the own gateway in their network. Each tunnel to a node is probed in one network.
type Targets = BTreeMap<Ipv4Addr, BTreeMap<Ipv4Addr, TunnelEnd>>;

fn targets(view: &View) -> Targets {
    let (mut targets, mut ends) = (Targets::new(), BTreeSet::new());
    for local in &view.networks {
        for (gateway, slice) in &local.slices {
            let has_route = local.remote_slices.contains_key(&local.network.slice_of(*gateway));
            let udp_port = slice.wireguard.as_ref().map_or(VXLAN_PORT, |peer| peer.port);
            let end = TunnelEnd { node: slice.node, udp_port };
            let answers = slice.is_connected && slice.answers_probes && !slice.is_further;
            if has_route && answers && ends.len() < MAX_WATCHED && ends.insert(end) {
                targets.entry(local.gateway).or_default().insert(*gateway, end);
            }
        }
    }
    targets
}

/// Returns the ends that have not answered until the deadline.
async fn probe(
    host: &Host,
    own_gateway: Ipv4Addr,
    mut silent: BTreeMap<Ipv4Addr, TunnelEnd>,
    deadline: Instant,
) -> io::Result<Vec<TunnelEnd>> {
    let socket = host.enter(|| {
        let socket = Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(Protocol::ICMPV4))?;
        socket.bind(&SocketAddr::from((own_gateway, 0)).into())?;
        UdpSocket::from_std(socket.into())
    })?;
    for gateway in silent.keys() {
        // A packet that the firewall rejects is not answered either.
        let _ = socket.send_to(&REQUEST, (*gateway, 0)).await;
    }
    let mut packet = [0; 128];
    while !silent.is_empty() {
        let Ok(received) = timeout_at(deadline, socket.recv_from(&mut packet)).await else { break };
        let (_, sender) = received?;
        let header_bytes = usize::from(packet[0] & 0xf) * 4;
        if let (IpAddr::V4(sender), ECHO_REPLY) = (sender.ip(), packet[header_bytes]) {
            silent.remove(&sender);
        }
    }
    Ok(silent.into_values().collect())
}

/// Keeps `blocked_tunnel` current, until it is dropped.
pub(crate) async fn probe_all(networks: &Networks, own: &OwnNode) {
    let mut misses = BTreeMap::<TunnelEnd, u32>::new();
    loop {
        if misses.is_empty() {
            wait_for(&networks.view, |view| !targets(view).is_empty()).await;
        }
        let deadline = Instant::now() + INTERVAL;
        let probes = targets(&networks.view()).into_iter().map(|(from, to)| probe(&own.host, from, to, deadline));
        // Without a socket, the network is not set up, which is a condition of the node.
        let silent = join_all(probes).await.into_iter().flatten().flatten();
        misses = silent.map(|end| (end, misses.get(&end).map_or(1, |count| count.saturating_add(1)))).collect();
        let blocked = misses.iter().find(|(_, count)| **count >= MAX_MISSES).map(|(end, _)| *end);
        match (networks.blocked_tunnel.send_replace(blocked), blocked) {
            (None, Some(end)) => {
                warn!(node_id = %end.node, port = end.udp_port, "no packets pass the tunnel to a node")
            }
            (Some(_), None) => info!("packets pass all tunnels again"),
            _ => {}
        }
        sleep_until(deadline).await;
    }
}
