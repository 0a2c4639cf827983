//! Networks across nodes, and the plan of their addresses.
//!
//! ```text
//! 10.255.0.0/16   the subnet of a network; the subnets of a cluster never overlap
//! ├ 10.255.0.0/20    virtual IPs, one for each service
//! ├ 10.255.16.0/24   the slice of one node: .1 is its gateway, .2 to .254 are for its tasks
//! ├ 10.255.17.0/24   the slice of another node
//! ```
//! A node whose slice is full takes a further one, and so do the virtual IPs.
//!
//! An IPv6 address is the network's IPv6 prefix with the IPv4 address as its last 32 bits, so it needs no plan of its own.

mod node;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

pub use ipnet::{Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

use super::{Driver, NetworkAttachment, Port, Protocol, Route, ServiceSpec};
use crate::codec::is_default;

pub use node::{WireGuardPeer, tunnel_address_of};

/// The network through which ingress ports reach their tasks. It is created with the first such port.
pub const INGRESS: &str = "ingress";
/// Names that Docker gives its own networks.
pub const BUILT_IN_NETWORKS: [&str; 3] = ["bridge", "host", "none"];
/// The label with which an agent declares that it supports networks.
pub const NETWORKS_LABEL: &str = "node.networks";
/// The value of [`NETWORKS_LABEL`] for an agent that cannot configure the kernel. It serves only ingress ports.
pub const PROXY_ONLY: &str = "proxy";
/// The label of an agent that supports further slices, and answers probes of its tunnels.
pub const FURTHER_SLICES_LABEL: &str = "node.further-slices";
/// The label with the address at which a node receives tunneled packets, if that is not the node's address.
pub const TUNNEL_ADDRESS_LABEL: &str = "network.address";
/// The UDP port of the tunnel between nodes (RFC 7348).
pub const VXLAN_PORT: u16 = 4_789;
/// The TCP port on which nodes report their endpoints to each other, and accept connections of each other's proxies.
pub const PEER_PORT: u16 = 4_789;
/// The label with the subnets in 10.0.0.0/8 that a machine uses, separated by commas. The cluster does not choose those.
pub const USED_SUBNETS_LABEL: &str = "node.used-subnets";
/// The label with which an agent declares its public key for WireGuard.
pub const WIREGUARD_KEY_LABEL: &str = "node.wireguard-key";
/// The label with the UDP port on which a node receives encrypted packets, if that is not [`WIREGUARD_PORT`].
pub const WIREGUARD_PORT_LABEL: &str = "network.wireguard-port";
/// Not WireGuard's usual port, which a VPN of the machine may have.
pub const WIREGUARD_PORT: u16 = 4_788;
/// Maximum number of networks in a cluster.
pub const MAX_NETWORKS: usize = 250;
/// A subnet has at most 2 to the power of this number of slices.
pub const MAX_SLICE_BITS: u8 = 12;
/// Virtual IPs get a sixteenth of the subnet.
const VIRTUAL_RANGE_BITS: u8 = 4;
/// A bridge of Linux has fewer ports.
const MAX_ADDRESSES_PER_NODE: usize = 1_024;
/// Attached containers get a quarter of each slice.
const ATTACHED_RANGE_BITS: u8 = 2;

/// A network's row. It never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// A DNS label, unique in the cluster.
    pub name: String,
    pub subnet: Ipv4Net,
    /// The prefix length of each node's slice.
    pub slice_prefix: u8,
    /// Whether the network has no route to anything outside of it.
    pub is_internal: bool,
    /// 0 lets each node derive it from its interface.
    pub mtu: u32,
    pub labels: BTreeMap<String, String>,
    pub created_at_ms: u64,
    /// Whether packets between nodes use WireGuard instead of VXLAN.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_encrypted: bool,
    /// Whether each node has the network, so that containers of `docker run` can join it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_attachable: bool,
    /// `None` without IPv6. Its prefix length is at most 96.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ipv6_subnet: Option<Ipv6Net>,
}

/// The request for a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewNetwork {
    pub name: String,
    /// `None` lets the cluster choose.
    pub subnet: Option<Ipv4Net>,
    /// `None` divides the subnet's bits evenly between nodes and their tasks.
    pub slice_prefix: Option<u8>,
    pub is_internal: bool,
    pub mtu: u32,
    pub labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_encrypted: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_attachable: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_ipv6: bool,
    /// `None` lets the cluster choose. Only with `has_ipv6`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ipv6_subnet: Option<Ipv6Net>,
}

/// A change of the cluster's networks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkChange {
    Create(NewNetwork),
    /// Refused while a service uses the network.
    Remove {
        name: String,
    },
}

impl Network {
    pub fn is_ingress(&self) -> bool {
        self.name == INGRESS
    }

    /// Returns all addresses of the subnet.
    pub fn addresses(&self) -> RangeInclusive<Ipv4Addr> {
        self.subnet.network()..=self.subnet.broadcast()
    }

    /// Returns the part of the subnet for virtual IPs: a sixteenth, but at least the size of a slice.
    pub fn virtual_range(&self) -> Ipv4Net {
        prefix_of(
            self.subnet.network(),
            self.subnet.prefix_len().saturating_add(VIRTUAL_RANGE_BITS).min(self.slice_prefix),
        )
    }

    /// Returns the slice that contains an address.
    pub fn slice_of(&self, address: Ipv4Addr) -> Ipv4Net {
        prefix_of(address, self.slice_prefix)
    }

    /// Returns the gateway of the slice that contains an address.
    pub fn gateway_of(&self, address: Ipv4Addr) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.slice_of(address).network().to_bits() | 1)
    }

    /// Returns the gateways of all slices that nodes can get.
    pub fn gateways(&self) -> impl ExactSizeIterator<Item = Ipv4Addr> + use<> {
        let first = self.virtual_range().broadcast().to_bits().saturating_add(2);
        let size = self.slice_of(self.subnet.network()).hostmask().to_bits() as usize + 1;
        (first..self.subnet.broadcast().to_bits()).step_by(size).map(Ipv4Addr::from_bits)
    }

    /// Returns the part of a slice in which Docker chooses the addresses of attached containers.
    pub fn attached_range(&self, gateway: Ipv4Addr) -> Option<Ipv4Net> {
        let length = self.slice_prefix.saturating_add(ATTACHED_RANGE_BITS);
        self.is_attachable.then(|| prefix_of(self.slice_of(gateway).broadcast(), length))
    }

    /// Returns the first address of a slice that is after those for tasks.
    pub fn end_of_tasks(&self, gateway: Ipv4Addr) -> Ipv4Addr {
        self.attached_range(gateway).map_or(self.slice_of(gateway).broadcast(), |range| range.network())
    }

    /// Returns the number of tasks for which a slice has addresses.
    pub fn tasks_per_slice(&self) -> usize {
        let first = self.subnet.network();
        (self.end_of_tasks(first).to_bits().saturating_sub(first.to_bits()) as usize).saturating_sub(2)
    }

    /// Returns the number of slices that one node can use.
    pub fn slices_per_node(&self) -> usize {
        (MAX_ADDRESSES_PER_NODE >> 32_u8.saturating_sub(self.slice_prefix)).max(1)
    }

    /// Returns the IPv6 address that belongs to an address of the subnet; `None` without IPv6.
    pub fn ipv6_of(&self, address: Ipv4Addr) -> Option<Ipv6Addr> {
        Some(Ipv6Addr::from_bits(self.ipv6_subnet?.network().to_bits() | u128::from(address.to_bits())))
    }

    /// Returns the IPv6 addresses that belong to a part of the subnet; `None` without IPv6.
    pub fn ipv6_range_of(&self, range: Ipv4Net) -> Option<Ipv6Net> {
        Ipv6Net::new(self.ipv6_of(range.addr())?, range.prefix_len() + 96).ok()
    }
}

fn prefix_of(address: Ipv4Addr, length: u8) -> Ipv4Net {
    Ipv4Net::new(address, length.min(32)).expect("the length is at most 32").trunc()
}

/// Whether two subnets share an address.
pub fn overlaps(a: Ipv4Net, b: Ipv4Net) -> bool {
    a.contains(&b.network()) || b.contains(&a.network())
}

/// How connections reach the tasks of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Routing {
    pub endpoint_mode: EndpointMode,
    /// Ports on which every node accepts connections for the service.
    pub ingress_ports: Vec<Port>,
    /// Whether a node sends the connections of the ingress ports only to its own tasks, which then see the client's address.
    #[serde(skip_serializing_if = "is_default")]
    pub is_traffic_local: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub routes: Vec<Route>,
}

/// The addresses to which the name of a service resolves.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EndpointMode {
    /// One virtual IP, whose connections are spread over the ready tasks.
    #[default]
    Vip,
    /// The addresses of all ready tasks.
    Dnsrr,
}

impl ServiceSpec {
    /// Returns the attachments to networks of the cluster.
    pub fn attachments(&self) -> impl Iterator<Item = &NetworkAttachment> {
        self.container.networks.iter().filter(|attachment| attachment.is_cluster_wide)
    }

    /// Returns the networks of the cluster in which each task needs an address. [`INGRESS`] comes last.
    pub fn cluster_networks(&self) -> impl Iterator<Item = &str> {
        let ingress = self.uses_ingress().then_some(INGRESS);
        self.attachments().map(|attachment| attachment.name.as_str()).chain(ingress)
    }

    /// Whether the service has an ingress port or a route.
    pub fn uses_ingress(&self) -> bool {
        !self.routing.ingress_ports.is_empty() || !self.routing.routes.is_empty()
    }

    /// Whether the spec has a health check, a port or a route, which a program that runs once does not need.
    pub fn is_evidently_server(&self) -> bool {
        self.health.is_some() || self.published_ports().next().is_some() || !self.routing.routes.is_empty()
    }

    /// Whether its tasks are meant to end, as those of a job, a step or a migration.
    pub fn runs_once(&self) -> bool {
        self.job.is_some()
            || self.is_marked_as_awaited()
            || (self.restart.condition == super::RestartCondition::No && !self.is_evidently_server())
    }

    /// Like [`Self::runs_once`], with the services that are never restarted although they look like servers.
    pub fn may_run_once(&self) -> bool {
        self.runs_once() || self.restart.condition == super::RestartCondition::No
    }

    pub fn is_marked_as_awaited(&self) -> bool {
        self.labels.contains_key(super::docker_names::AWAITED_LABEL)
    }

    pub fn uses_cluster_networks(&self) -> bool {
        self.cluster_networks().next().is_some()
    }

    /// Returns the host ports and the ingress ports.
    pub fn published_ports(&self) -> impl Iterator<Item = &Port> {
        self.ports.iter().chain(&self.routing.ingress_ports)
    }

    /// Returns the ports that each task occupies on its node. A process listens there on the targets of its ingress ports
    /// and routes.
    pub fn host_ports(&self) -> Vec<Port> {
        let mut ports = self.ports.clone();
        let of_route = |route: &Route| Port {
            host_port: route.port,
            container_port: route.port,
            protocol: Protocol::Tcp,
            host_ip: None,
        };
        let targets = self.routing.ingress_ports.iter().copied().chain(self.routing.routes.iter().map(of_route));
        for port in targets.filter(|_| self.driver == Driver::Process) {
            if !ports.iter().any(|other| (other.host_port, other.protocol) == (port.container_port, port.protocol)) {
                ports.push(Port { host_port: port.container_port, ..port });
            }
        }
        ports
    }

    pub(super) fn published_ports_mut(&mut self) -> impl Iterator<Item = &mut Port> {
        self.ports.iter_mut().chain(&mut self.routing.ingress_ports)
    }
}

/// The address of a task in one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskAddress {
    pub network: String,
    pub address: Ipv4Addr,
    pub gateway: Ipv4Addr,
    pub ipv6_address: Option<Ipv6Addr>,
    /// See [`Network::is_attachable`].
    pub is_attachable: bool,
}
