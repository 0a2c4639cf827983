//! The endpoint table as one node uses it: its own slices, the way to the others, and the endpoints that get connections.
//! Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::Ipv4Addr;

use goat_core::endpoints::{Endpoint, EndpointTable, Entry, ServiceEntry, SliceEntry};
use goat_core::model::network::Ipv4Net;
use goat_core::model::{ClusterId, Network, NodeId, Protocol, TaskId};

use super::liveness::{EndpointState, Liveness};
use crate::runtime::docker::networks::network_name;

/// The beginning of the names of the interfaces of all agents.
pub(crate) const INTERFACE_PREFIX: &str = "gt";
/// The beginning of the names of the tables of all agents. The node's id follows.
pub(crate) const TABLE_PREFIX: &str = "goat_";

/// The networks in which this node has a slice.
#[derive(Debug, Clone, Default)]
pub(crate) struct View {
    /// The networks that the kernel has.
    pub networks: Vec<LocalNetwork>,
    /// The ingress network, if only the proxy serves it.
    pub proxied: Option<LocalNetwork>,
}

#[derive(Debug, Clone)]
pub(crate) struct LocalNetwork {
    pub network: Network,
    pub gateway: Ipv4Addr,
    /// This node's end of the tunnel.
    pub tunnel_address: Ipv4Addr,
    /// The nodes, by gateway.
    pub slices: BTreeMap<Ipv4Addr, SliceEntry>,
    /// This node's slices.
    pub own_slices: Vec<Ipv4Net>,
    /// The parts of the subnet with virtual IPs.
    pub virtual_ranges: BTreeSet<Ipv4Net>,
    /// The slices of other nodes that have a route, with their ends of the tunnel.
    pub remote_slices: BTreeMap<Ipv4Net, Ipv4Addr>,
    /// By virtual IP.
    pub services: BTreeMap<Ipv4Addr, ServiceEntry>,
    /// The virtual IPs for each name and alias.
    pub names: HashMap<String, Vec<Ipv4Addr>>,
    pub endpoints: BTreeMap<Ipv4Addr, Endpoint>,
    pub states: BTreeMap<Ipv4Addr, EndpointState>,
    /// The endpoints that get new connections, by service.
    backends: HashMap<String, Vec<Ipv4Addr>>,
}

/// An ingress port that has endpoints for this node.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct IngressPort {
    /// The address and port of the endpoints that get its connections.
    pub backends: Vec<(Ipv4Addr, u16)>,
    /// Whether an endpoint may be on another node, so that the client's address must be replaced.
    pub is_translated: bool,
    /// Whether the proxy serves the port, because the kernel cannot reach one of the endpoints.
    pub is_proxied: bool,
}

impl View {
    /// Returns the view of a node that has made no observations.
    pub fn of(table: &EndpointTable, node: NodeId) -> Self {
        Self::with_liveness(table, node, &Liveness::default())
    }

    pub fn with_liveness(table: &EndpointTable, node: NodeId, liveness: &Liveness) -> Self {
        let local = |entry: &Entry| match entry {
            Entry::Network(network) => LocalNetwork::of(table, network, node, liveness),
            _ => None,
        };
        let (mut proxied, networks): (Vec<_>, _) = table.values().filter_map(local).partition(LocalNetwork::is_proxied);
        Self { networks, proxied: proxied.pop() }
    }

    pub fn all(&self) -> impl Iterator<Item = &LocalNetwork> {
        self.networks.iter().chain(&self.proxied)
    }

    pub fn is_empty(&self) -> bool {
        self.all().next().is_none()
    }

    pub fn ingress(&self) -> Option<&LocalNetwork> {
        self.all().find(|local| local.network.is_ingress())
    }

    /// Returns the tasks of a node that have an endpoint, unless `except` is its state.
    pub fn tasks_of(&self, node: NodeId, except: Option<EndpointState>) -> BTreeSet<TaskId> {
        let mut tasks = BTreeSet::new();
        for local in self.all() {
            let gateways = local.slices.iter().filter(|(_, slice)| slice.node == node);
            let endpoints = gateways.flat_map(|(gateway, _)| local.endpoints_in(*gateway));
            let endpoints = endpoints.filter(|(address, _)| local.states.get(*address).copied() != except);
            tasks.extend(endpoints.map(|(_, endpoint)| endpoint.task));
        }
        tasks
    }

    pub fn network_of(&self, address: Ipv4Addr) -> Option<&LocalNetwork> {
        self.networks.iter().find(|local| local.network.subnet.contains(&address))
    }

    pub fn endpoint(&self, address: Ipv4Addr) -> Option<&Endpoint> {
        self.network_of(address)?.endpoints.get(&address)
    }

    /// Returns the network of an attached container of this node.
    pub fn network_of_attached(&self, address: Ipv4Addr) -> Option<&LocalNetwork> {
        self.network_of(address).filter(|local| local.attached_range().is_some_and(|range| range.contains(&address)))
    }

    /// Returns the networks with names in which a task of this node has an address.
    pub fn networks_of(&self, task: TaskId) -> impl Iterator<Item = &LocalNetwork> {
        let named = self.networks.iter().filter(|local| !local.network.is_ingress());
        named.filter(move |local| local.local_endpoints().any(|(_, endpoint)| endpoint.task == task))
    }
}

impl LocalNetwork {
    /// `None` if the node has no slice.
    fn of(table: &EndpointTable, network: &Network, node: NodeId, liveness: &Liveness) -> Option<Self> {
        let (mut slices, mut services, mut endpoints) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for (address, entry) in table.range(network.addresses()) {
            match entry {
                Entry::Network(_) => {}
                Entry::Slice(slice) => _ = slices.insert(*address, slice.clone()),
                Entry::Service(service) => _ = services.insert(*address, service.clone()),
                Entry::Endpoint(endpoint) => _ = endpoints.insert(*address, endpoint.clone()),
            }
        }
        let (gateway, own) = slices.iter().find(|(_, slice)| slice.node == node && !slice.is_further)?;
        let own_slices = slices.iter().filter(|(_, slice)| slice.node == node).map(|(at, _)| network.slice_of(*at));
        let further = services.keys().filter(|address| !network.virtual_range().contains(*address));
        let virtual_ranges = further.map(|address| network.slice_of(*address)).chain([network.virtual_range()]);
        // Two nodes with one address: the earlier one has been replaced, and its slice leads nowhere.
        let remote =
            slices.iter().filter(|(_, slice)| slice.tunnel_address != own.tunnel_address || slice.is_connected);
        let remote = remote.filter(|(_, slice)| slice.node != node && !slice.is_proxied);
        let remote = remote.filter(|(_, slice)| slice.wireguard.is_some() || !network.is_encrypted);
        let mut names: HashMap<String, Vec<Ipv4Addr>> = HashMap::new();
        for (address, service) in &services {
            for name in service.aliases.iter().chain([&service.name]) {
                names.entry(name.to_ascii_lowercase()).or_default().push(*address);
            }
        }
        let state = |(address, endpoint): (&Ipv4Addr, _)| {
            Some((*address, liveness.state_of(endpoint, slices.get(&network.gateway_of(*address))?, node)))
        };
        let states = endpoints.iter().filter_map(state).collect();
        Some(Self {
            network: network.clone(),
            gateway: *gateway,
            tunnel_address: own.tunnel_address,
            own_slices: own_slices.collect(),
            virtual_ranges: virtual_ranges.collect(),
            remote_slices: remote.map(|(gateway, slice)| (network.slice_of(*gateway), slice.tunnel_address)).collect(),
            backends: choose_backends(&endpoints, &states),
            slices,
            states,
            services,
            names,
            endpoints,
        })
    }

    /// Whether an address is in a slice of this node.
    pub fn is_local(&self, address: Ipv4Addr) -> bool {
        self.own_slices.iter().any(|slice| slice.contains(&address))
    }

    pub fn attached_range(&self) -> Option<Ipv4Net> {
        self.network.attached_range(self.gateway)
    }

    /// Returns the gateway with the prefix length of the subnet.
    pub fn bridge_address(&self) -> Ipv4Net {
        Ipv4Net::new(self.gateway, self.network.subnet.prefix_len()).expect("the length is a subnet's")
    }

    pub fn local_endpoints(&self) -> impl Iterator<Item = (&Ipv4Addr, &Endpoint)> {
        self.own_slices.iter().flat_map(|slice| self.endpoints_in(slice.network()))
    }

    /// Returns the endpoints in the slice with this gateway.
    pub fn endpoints_in(&self, gateway: Ipv4Addr) -> impl Iterator<Item = (&Ipv4Addr, &Endpoint)> {
        self.endpoints.range(gateway..=self.network.slice_of(gateway).broadcast())
    }

    /// Returns the node whose slice contains an address.
    pub fn node_of(&self, address: Ipv4Addr) -> Option<&SliceEntry> {
        self.slices.get(&self.network.gateway_of(address))
    }

    fn is_proxied(&self) -> bool {
        self.node_of(self.gateway).is_some_and(|own| own.is_proxied)
    }

    /// Whether the kernel cannot reach an endpoint, so that connections go through the agent of its node.
    pub fn needs_proxy(&self, address: Ipv4Addr) -> bool {
        self.is_proxied()
            || self.endpoints.get(&address).is_some_and(|endpoint| endpoint.is_process)
            || self.node_of(address).is_some_and(|slice| slice.is_proxied)
    }

    /// Returns the endpoints of a service that get new connections.
    pub fn backends(&self, service: &str) -> &[Ipv4Addr] {
        self.backends.get(service).map_or(&[], Vec::as_slice)
    }

    pub fn all_backends(&self) -> impl Iterator<Item = Ipv4Addr> {
        self.backends.values().flatten().copied()
    }

    pub fn ingress_ports(&self) -> BTreeMap<(Protocol, u16), IngressPort> {
        let mut ports = BTreeMap::<_, IngressPort>::new();
        for (address, endpoint) in self.all_backends().filter_map(|address| self.endpoints.get_key_value(&address)) {
            if endpoint.is_traffic_local && !self.is_local(*address) {
                continue;
            }
            let is_proxied = self.needs_proxy(*address);
            for port in endpoint.ports.iter().filter(|port| !is_proxied || port.protocol == Protocol::Tcp) {
                let found = ports.entry((port.protocol, port.host_port)).or_default();
                found.backends.push((*address, port.container_port));
                found.is_translated |= !endpoint.is_traffic_local;
                found.is_proxied |= is_proxied;
            }
        }
        ports
    }
}

/// Returns the network with the default route of a local task, and its address there. Daemons before API 1.48 accept no
/// priorities, so this is their choice: of the networks that are not internal, those with IPv6 first, and then by name.
pub(crate) fn default_route<'a>(
    task: TaskId,
    networks: impl Iterator<Item = &'a LocalNetwork>,
) -> Option<(&'a LocalNetwork, Ipv4Addr)> {
    let candidates = networks
        .filter(|local| !local.network.is_internal)
        .filter_map(|local| Some((local, *local.local_endpoints().find(|(_, endpoint)| endpoint.task == task)?.0)));
    candidates.min_by_key(|(local, _)| {
        let Network { name, is_attachable, ipv6_subnet, .. } = &local.network;
        (ipv6_subnet.is_none(), local.node_of(local.gateway).map(|own| network_name(own.node, name, *is_attachable)))
    })
}

/// Chooses the endpoints of each service that have the best state.
fn choose_backends(
    endpoints: &BTreeMap<Ipv4Addr, Endpoint>,
    states: &BTreeMap<Ipv4Addr, EndpointState>,
) -> HashMap<String, Vec<Ipv4Addr>> {
    let mut services: BTreeMap<&str, (EndpointState, Vec<Ipv4Addr>)> = BTreeMap::new();
    for (address, endpoint) in endpoints {
        let Some(state) = states.get(address).copied().filter(|state| state.may_serve()) else { continue };
        let (best, addresses) = services.entry(&endpoint.service).or_insert((state, Vec::new()));
        if state < *best {
            (*best, *addresses) = (state, Vec::new());
        }
        addresses.extend((state == *best).then_some(*address));
    }
    services.into_iter().map(|(service, (_, addresses))| (service.to_owned(), addresses)).collect()
}

/// The names and numbers by which this node's objects in the kernel differ from those of other programs and clusters.
#[derive(Debug, Clone)]
pub(crate) struct Naming {
    /// The beginning of the names of all interfaces.
    pub prefix: String,
    pub table: String,
    /// The VXLAN network identifier, which is the same in the whole cluster.
    pub vni: u32,
}

impl Naming {
    pub fn new(cluster: ClusterId, node: NodeId) -> Self {
        let id = node.to_string();
        let prefix = format!("{INTERFACE_PREFIX}{}", &id[id.len() - 4..]);
        Self { prefix, table: format!("{TABLE_PREFIX}{node}"), vni: (cluster.bits() % 0xff_ffff) as u32 + 1 }
    }

    /// Whether the name has the form of a tunnel or a bridge of any agent.
    pub fn is_interface_of_agent(name: &str) -> bool {
        let kind = name.strip_prefix(INTERFACE_PREFIX).and_then(|rest| rest.get(4..));
        kind.is_some_and(|kind| kind == "v" || kind == "w" || (kind.starts_with('b') && kind.len() == 9))
    }

    pub fn tunnel(&self) -> String {
        format!("{}v", self.prefix)
    }

    pub fn encrypted_tunnel(&self) -> String {
        format!("{}w", self.prefix)
    }

    /// Returns the interface that leads to the network's slices on other nodes.
    pub fn tunnel_of(&self, local: &LocalNetwork) -> String {
        if local.network.is_encrypted { self.encrypted_tunnel() } else { self.tunnel() }
    }

    /// Has the 15 characters that Linux allows.
    pub fn bridge(&self, local: &LocalNetwork) -> String {
        format!("{}b{:08x}", self.prefix, local.gateway.to_bits())
    }
}
