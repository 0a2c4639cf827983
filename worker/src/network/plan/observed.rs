//! The interfaces and routes that the kernel has, and their conflicts with networks. Pure.

use std::net::{IpAddr, Ipv4Addr};

use goat_core::model::Network;
use goat_core::model::network::{Ipv4Net, TUNNEL_ADDRESS_LABEL, overlaps};
use goat_core::model::validate::routing::MIN_IPV6_MTU;
use serde::Deserialize;
use serde_json::Value;

use super::view::{LocalNetwork, Naming};

/// The headers of IPv4, UDP, VXLAN and the inner Ethernet frame.
const VXLAN_OVERHEAD_BYTES: u32 = 50;
/// The headers of IPv4, UDP and WireGuard, and the authentication tag.
const WIREGUARD_OVERHEAD_BYTES: u32 = 60;
/// Jumbo frames. The loopback interface has a much larger MTU.
const MAX_FOUND_MTU: u32 = 9_000;

/// Returns the largest packet that fits into a tunnel.
pub(crate) const fn tunnel_mtu(is_encrypted: bool, interface_mtu: u32) -> u32 {
    interface_mtu.saturating_sub(if is_encrypted { WIREGUARD_OVERHEAD_BYTES } else { VXLAN_OVERHEAD_BYTES })
}

/// Returns the MTU of a network's bridge and containers.
pub(crate) const fn network_mtu(network: &Network, interface_mtu: u32) -> u32 {
    if network.mtu > 0 { network.mtu } else { tunnel_mtu(network.is_encrypted, interface_mtu) }
}

/// An item of `ip -json -details address`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Interface {
    pub ifname: String,
    flags: Vec<String>,
    mtu: u32,
    pub address: String,
    pub master: Option<String>,
    pub linkinfo: Value,
    pub addr_info: Vec<Value>,
}

impl Interface {
    /// Returns an interface that was just created.
    pub fn named(name: &str) -> Self {
        Self { ifname: name.into(), ..Self::default() }
    }

    pub fn is_up_with(&self, mtu: u32) -> bool {
        self.mtu == mtu && self.flags.iter().any(|flag| flag == "UP")
    }

    pub fn has_address(&self, address: Ipv4Addr) -> bool {
        self.addr_info.iter().any(|info| info["local"] == address.to_string())
    }
}

/// An item of `ip -json route`, `ip -json neighbour` or `bridge -json fdb`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    pub dst: String,
    pub dev: String,
    pub gateway: Option<String>,
    #[serde(alias = "lladdr")]
    pub mac: String,
}

impl Record {
    pub fn destination(&self) -> Option<Ipv4Net> {
        self.dst.parse().ok().or_else(|| self.dst.parse::<Ipv4Addr>().ok().map(Ipv4Net::from))
    }
}

/// The state of the kernel.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    pub interfaces: Vec<Interface>,
    pub routes: Vec<Record>,
    /// The machine's DNS servers. They are often reached by the default route, and a subnet must not hide them.
    pub resolvers: Vec<IpAddr>,
    /// Of the tunnel.
    pub neighbours: Vec<Record>,
    pub forwarding: Vec<Record>,
}

impl Observed {
    pub fn interface(&self, name: &str) -> Option<&Interface> {
        self.interfaces.iter().find(|interface| interface.ifname == name)
    }

    /// Returns the MTU of the interface with the node's address.
    pub fn interface_mtu(&self, address: Ipv4Addr) -> Option<u32> {
        let is_its = |interface: &&Interface| {
            interface.has_address(address) || (address.is_loopback() && interface.ifname == "lo")
        };
        self.interfaces.iter().find(is_its).map(|found| found.mtu.min(MAX_FOUND_MTU))
    }

    /// Returns the reason why a network cannot work on this machine.
    pub fn find_conflict(&self, local: &LocalNetwork, naming: &Naming, interface_mtu: u32) -> Option<String> {
        let (name, subnet) = (&local.network.name, local.network.subnet);
        if let Some(conflict) = find_mtu_conflict(&local.network, interface_mtu) {
            return Some(conflict);
        }
        let mut ends = local.remote_slices.values().flat_map(|remote| [*remote, local.tunnel_address]);
        if ends.any(|end| end.is_loopback()) || local.remote_slices.values().any(|end| *end == local.tunnel_address) {
            return Some(format!(
                "the nodes of the network {name} have loopback addresses, or the same one; each needs a Docker daemon and an \
                 address of its own (the option address, or the label {TUNNEL_ADDRESS_LABEL})"
            ));
        }
        if let Some(server) = self.resolvers.iter().find(|ip| matches!(ip, IpAddr::V4(ip) if subnet.contains(ip))) {
            return Some(format!(
                "the subnet {subnet} of the network {name} contains this machine's DNS server {server}; create it with another --subnet"
            ));
        }
        // A wider route through a gateway, such as that of a VPN, only loses the addresses of the subnet.
        let collides = |route: &&Record| {
            let is_hit = |to: Ipv4Net| {
                subnet.contains(&to) || (route.gateway.is_none() && to.prefix_len() >= 8 && overlaps(to, subnet))
            };
            !route.dev.starts_with(&naming.prefix) && route.destination().is_some_and(is_hit)
        };
        let Record { dst, dev, .. } = self.routes.iter().find(collides)?;
        if Naming::is_interface_of_agent(dev) {
            return Some(format!(
                "the subnet {subnet} of the network {name} overlaps {dev}, which belongs to another worker on this machine; \
                 if this one has replaced it, run `goatctl node rm --force` for it, or, if it was in another cluster, remove \
                 its Docker containers and networks, and reboot"
            ));
        }
        Some(format!(
            "the subnet {subnet} of the network {name} overlaps this machine's route {dst} on {dev}; create it with another --subnet"
        ))
    }
}

fn find_mtu_conflict(network: &Network, interface_mtu: u32) -> Option<String> {
    let (name, mtu, most) = (&network.name, network.mtu, tunnel_mtu(network.is_encrypted, interface_mtu));
    if mtu > most {
        return Some(format!(
            "the mtu {mtu} of the network {name} is over the {most} that this node can tunnel; lower it"
        ));
    }
    (network.ipv6_subnet.is_some() && most < MIN_IPV6_MTU).then(|| {
        format!(
            "this node can tunnel {most} bytes, and IPv6 needs {MIN_IPV6_MTU}; create the network {name} without it"
        )
    })
}
