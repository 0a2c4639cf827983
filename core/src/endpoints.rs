//! The endpoint table: everything that a node must know about its networks, derived from the state.
//!
//! Each entry has an address as its key, so a change of the table is a list of addresses with their new entries. A node
//! gets the entries of the networks in which it has a slice.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::model::docker_names::{STACK_LABEL, TaskNames};
use crate::model::network::{TaskAddress, WireGuardPeer};
use crate::model::template::Values;
use crate::model::{
    Driver, EndpointMode, Network, Node, NodeId, NodeState, Port, Protocol, ServiceId, ServiceSpec, Task, TaskId,
    Version,
};
use crate::state::{AddressRow, State};

/// The longest name in DNS (RFC 1035).
const MAX_NAME_BYTES: usize = 253;
/// The part of a container's id that is its default host name.
const SHORT_ID_CHARS: usize = 12;

/// The entries of some networks, by address.
pub type EndpointTable = BTreeMap<Ipv4Addr, Entry>;

/// The meaning of an address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    /// At the first address of its subnet.
    Network(Network),
    /// At its virtual IP.
    Service(ServiceEntry),
    /// At its gateway.
    Slice(SliceEntry),
    Endpoint(Endpoint),
}

/// The names of a service in a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceEntry {
    pub name: String,
    pub aliases: Vec<String>,
    pub mode: EndpointMode,
    /// The first published port of each protocol, for SRV records.
    #[serde(default)]
    pub ports: Vec<Port>,
    /// Empty if the service belongs to no stack.
    #[serde(default)]
    pub stack: String,
}

/// The node that has a slice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SliceEntry {
    pub node: NodeId,
    pub node_name: String,
    pub tunnel_address: Ipv4Addr,
    /// Whether the leader receives the node's heartbeats. It applies to all endpoints in the slice.
    pub is_connected: bool,
    /// Whether the slice exists only in the agent's proxy, without a bridge and a tunnel; only in the ingress network.
    #[serde(default)]
    pub is_proxied: bool,
    /// Only in encrypted networks. Without it, other nodes have no route to the slice.
    #[serde(default)]
    pub wireguard: Option<WireGuardPeer>,
    /// Whether the node has its gateway in another slice.
    #[serde(default)]
    pub is_further: bool,
    /// Whether the node's gateway answers pings from the tunnel.
    #[serde(default)]
    pub answers_probes: bool,
}

/// A task that has not ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    pub task: TaskId,
    pub service: String,
    pub slot: u32,
    /// Whether the task may get new connections.
    pub is_ready: bool,
    /// Whether the node's DNS server looks up names outside of the cluster for the task. It does not if the task has
    /// servers of its own, or only internal networks.
    pub forwards_names: bool,
    /// The task's ingress ports; only in the ingress network.
    pub ports: Vec<Port>,
    /// Whether only the task's own node sends the connections of these ports to the task.
    #[serde(default)]
    pub is_traffic_local: bool,
    /// Whether the task is a process. It has no interface with this address, so only proxies reach it.
    #[serde(default)]
    pub is_process: bool,
    /// The names of this task alone, as in Swarm: its name, its host name, and the short id of its container.
    #[serde(default)]
    pub names: Vec<String>,
    /// The version of the task's spec, which selects the ports of its [routes](crate::routes::sites); 0 without routes.
    #[serde(default)]
    pub routed_version: Version,
}

/// Returns the entry for an address.
pub fn entry_at(state: &State, address: Ipv4Addr) -> Option<Entry> {
    let network = state.address_plan().network_of(address)?;
    match state.address_plan().row(address) {
        Some(AddressRow::Network(_)) => Some(Entry::Network(network.clone())),
        Some(AddressRow::VirtualIp { service }) => service_entry(state, network, *service).map(Entry::Service),
        Some(AddressRow::LastVirtualIp { .. }) => None,
        Some(AddressRow::Slice { node, is_further, .. }) => {
            slice_entry(state, network, *node, *is_further).map(Entry::Slice)
        }
        None => endpoint(state, network, state.address_holders(address..=address).next()?.1).map(Entry::Endpoint),
    }
}

fn service_entry(state: &State, network: &Network, id: ServiceId) -> Option<ServiceEntry> {
    let spec = &state.service(id).filter(|service| !service.removed)?.spec;
    let attachment = spec.attachments().find(|attachment| attachment.name == network.name)?;
    let first_port = |protocol: &Protocol| spec.published_ports().find(|port| port.protocol == *protocol).copied();
    Some(ServiceEntry {
        name: spec.name.clone(),
        aliases: attachment.aliases.clone(),
        mode: spec.routing.endpoint_mode,
        ports: [Protocol::Tcp, Protocol::Udp].iter().filter_map(first_port).collect(),
        stack: spec.labels.get(STACK_LABEL).filter(|name| name.len() <= MAX_NAME_BYTES).cloned().unwrap_or_default(),
    })
}

fn slice_entry(state: &State, network: &Network, id: NodeId, is_further: bool) -> Option<SliceEntry> {
    let node = state.node(id)?;
    Some(SliceEntry {
        node: id,
        node_name: node.name.clone(),
        tunnel_address: node.tunnel_address()?,
        is_connected: node.state == NodeState::Ready,
        is_proxied: network.is_ingress() && node.proxies_ingress(),
        wireguard: network.is_encrypted.then(|| node.wireguard_peer()).flatten(),
        is_further,
        answers_probes: node.supports_further_slices(),
    })
}

fn endpoint(state: &State, network: &Network, id: TaskId) -> Option<Endpoint> {
    let task = state.task(id)?;
    let spec = state.spec_of(task)?;
    let mut networks = task.addresses.iter().filter_map(|address| state.address_plan().network_of(*address));
    Some(Endpoint {
        task: id,
        service: spec.name.clone(),
        slot: task.slot,
        is_ready: state.takes_connections(task),
        forwards_names: spec.container.dns.is_empty() && networks.any(|network| !network.is_internal),
        ports: if network.is_ingress() { spec.routing.ingress_ports.clone() } else { Vec::new() },
        is_traffic_local: network.is_ingress() && spec.routing.is_traffic_local,
        is_process: spec.driver == Driver::Process,
        names: if network.is_ingress() { Vec::new() } else { names_of(state, task, spec) },
        routed_version: if spec.routing.routes.is_empty() { Version(0) } else { task.spec_version },
    })
}

/// Returns the values of a task's placeholders to a function.
pub fn with_task_names<T>(state: &State, task: &Task, spec: &ServiceSpec, read: impl FnOnce(TaskNames<'_>) -> T) -> T {
    let node = task.node.and_then(|id| state.node(id)).map_or((NodeId::from_bits(0), ""), |node| (node.id, &node.name));
    let own = Values { service: (task.service, &spec.name), node, task: task.id, slot: task.slot };
    let docker_name = spec.unusual_task_name(task.slot, task.node, task.id);
    read(TaskNames { own, docker_name: docker_name.as_deref(), labels: &spec.labels })
}

fn names_of(state: &State, task: &Task, spec: &ServiceSpec) -> Vec<String> {
    let host = with_task_names(state, task, spec, |names| names.expand(&spec.container.hostname));
    let short_id = task.container_id.as_deref().and_then(|id| id.get(..SHORT_ID_CHARS)).unwrap_or_default();
    let names = [spec.docker_task_name(task.slot, task.node, task.id), host, short_id.to_owned()];
    names.into_iter().filter(|name| (1..=MAX_NAME_BYTES).contains(&name.len())).collect()
}

/// Returns the entries in a range of addresses, in order.
pub fn entries_in(state: &State, addresses: RangeInclusive<Ipv4Addr>) -> impl Iterator<Item = (Ipv4Addr, Entry)> {
    let mut rows = state.address_plan().rows_in(addresses.clone()).map(|(address, _)| address).peekable();
    let mut tasks = state.address_holders(addresses).map(|(address, _)| address).peekable();
    let merged = std::iter::from_fn(move || match (rows.peek(), tasks.peek()) {
        (Some(row), Some(task)) if row < task => rows.next(),
        _ => tasks.next().or_else(|| rows.next()),
    });
    merged.filter_map(|address| Some((address, entry_at(state, address)?)))
}

/// Returns the whole table of a node.
pub fn table_of(state: &State, node: NodeId) -> EndpointTable {
    let networks =
        state.address_plan().gateways_of(node).filter_map(|gateway| state.address_plan().network_of(gateway));
    networks.flat_map(|network| entries_in(state, network.addresses())).collect()
}

/// Groups changed addresses by network, and returns each group with the nodes that have the network in their table.
pub fn receivers(state: &State, changed: &[Ipv4Addr]) -> Vec<(Vec<NodeId>, Vec<Ipv4Addr>)> {
    let plan = state.address_plan();
    let mut groups: BTreeMap<&str, (Vec<NodeId>, Vec<Ipv4Addr>)> = BTreeMap::new();
    for (network, address) in changed.iter().filter_map(|address| Some((plan.network_of(*address)?, *address))) {
        let nodes = || (plan.slices(network).map(|(_, node)| node).collect(), Vec::new());
        groups.entry(&network.name).or_insert_with(nodes).1.push(address);
    }
    groups.into_values().collect()
}

/// Returns the addresses of a task's interfaces with their networks, for its worker. A task that proxies reach has no
/// interface in the ingress network.
pub fn addresses_of(state: &State, task: &Task) -> Vec<TaskAddress> {
    let is_proxied = || {
        state.spec_of(task).is_some_and(|spec| spec.driver == Driver::Process)
            || task.node.and_then(|node| state.node(node)).is_some_and(Node::proxies_ingress)
    };
    let with_network = |address: &Ipv4Addr| {
        let network =
            state.address_plan().network_of(*address).filter(|network| !(network.is_ingress() && is_proxied()))?;
        Some(TaskAddress {
            network: network.name.clone(),
            address: *address,
            gateway: state.address_plan().gateway(network, task.node?).unwrap_or(network.gateway_of(*address)),
            ipv6_address: network.ipv6_of(*address),
            is_attachable: network.is_attachable,
        })
    };
    task.addresses.iter().filter_map(with_network).collect()
}
