//! Gives slices to nodes, virtual IPs to services, and addresses to tasks.
//!
//! A task gets its addresses with its node, and holds them until it has ended. They are always in that node's slices, so a
//! lost task that still runs shares no address with a task of another node.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::address_plan::AddressRow;
use super::apply::Apply;
use super::keys::address_key;
use super::{Service, State};
use crate::codec;
use crate::model::network::INGRESS;
use crate::model::{Network, Node, NodeId, NodeState, ServiceId, ServiceSpec, Task};

pub(super) fn put_row(apply: &mut Apply<'_>, address: Ipv4Addr, row: AddressRow) {
    if apply.state.address_plan.row(address).is_none() {
        record_change(apply, address, &row);
    }
    apply.write(address_key(address), codec::encode(&row));
    apply.state.address_plan.insert(address, row);
}

pub(super) fn delete_row(apply: &mut Apply<'_>, address: Ipv4Addr) {
    if let Some(row) = apply.state.address_plan.remove(address) {
        record_change(apply, address, &row);
        apply.delete(address_key(address));
    }
}

fn record_change(apply: &mut Apply<'_>, address: Ipv4Addr, row: &AddressRow) {
    apply.changes.addresses.push(address);
    if let AddressRow::Slice { node, .. } = row {
        apply.changes.slice_owners.push(*node);
    }
}

/// The number of addresses that the earlier steps of a plan take, by network and node.
#[derive(Debug, Default)]
pub struct AddressClaims(BTreeMap<String, BTreeMap<NodeId, usize>>);

impl AddressClaims {
    pub(crate) fn add(&mut self, node: NodeId, spec: &ServiceSpec) {
        for name in spec.cluster_networks() {
            *self.0.entry(name.to_owned()).or_default().entry(node).or_default() += 1;
        }
    }

    /// Whether the node has, or can get, a further address in each network of the spec.
    pub(crate) fn allow(&self, state: &State, node: &Node, spec: &ServiceSpec) -> bool {
        let (plan, nothing) = (&state.address_plan, BTreeMap::new());
        let has_address = |network: &Network| {
            let claims = self.0.get(&network.name).unwrap_or(&nothing);
            let claimed = claims.get(&node.id).copied().unwrap_or(0);
            let held = |gateway| state.index.addresses.range(gateway..=network.slice_of(gateway).broadcast()).count();
            let new_slices = || claims.keys().filter(|other| plan.gateway(network, **other).is_none()).count();
            match plan.gateway(network, node.id) {
                Some(gateway) => held(gateway) + claimed < network.tasks_per_slice(),
                None if claimed > 0 => claimed < network.tasks_per_slice(),
                None => plan.slices(network).count() + new_slices() < network.gateways().len(),
            }
        };
        let fits = |network: &Network| node.supports_encryption_of(network) && has_address(network);
        spec.cluster_networks().all(|name| node.supports_networks_of(spec) && plan.network(name).is_some_and(fits))
    }
}

/// Whether the addresses of a lost task are free, and still in slices of its node.
pub(super) fn can_keep_addresses(state: &State, task: &Task) -> bool {
    task.addresses.iter().all(|address| {
        let gateway = state.address_plan.network_of(*address).map(|network| network.gateway_of(*address));
        let slice = gateway.and_then(|gateway| state.address_plan.row(gateway));
        matches!(slice, Some(AddressRow::Slice { node, .. }) if Some(*node) == task.node)
            && !state.index.addresses.contains_key(address)
    })
}

/// Gives a task its addresses on a node that [`AddressClaims::allow`] allows.
pub(super) fn assign_addresses(apply: &mut Apply<'_>, task: &mut Task, node: NodeId) {
    let names = apply.state.spec_of(task).into_iter().flat_map(|spec| spec.cluster_networks());
    let networks: Vec<Network> = names.filter_map(|name| apply.state.address_plan.network(name).cloned()).collect();
    task.addresses = networks.iter().filter_map(|network| next_address(apply, network, node)).collect();
}

fn next_address(apply: &mut Apply<'_>, network: &Network, node: NodeId) -> Option<Ipv4Addr> {
    let gateway = ensure_slice(apply, network, node)?;
    let AddressRow::Slice { last_address, .. } = apply.state.address_plan.row(gateway)? else { return None };
    let is_free = |address: &Ipv4Addr| !apply.state.index.addresses.contains_key(address);
    let address = in_turn(gateway, *last_address, network.end_of_tasks(gateway)).find(is_free)?;
    put_row(apply, gateway, AddressRow::Slice { node, last_address: address });
    Some(address)
}

/// Returns the addresses between `before` and `end`, both excluded, beginning after `last`.
fn in_turn(before: Ipv4Addr, last: Ipv4Addr, end: Ipv4Addr) -> impl Iterator<Item = Ipv4Addr> {
    let [first, next] = [before, last].map(|address| address.to_bits().saturating_add(1));
    (next..end.to_bits()).chain(first..next).map(Ipv4Addr::from_bits)
}

/// Returns the gateway of the node's slice; `None` if the node has none and none is left.
fn ensure_slice(apply: &mut Apply<'_>, network: &Network, node: NodeId) -> Option<Ipv4Addr> {
    let plan = &apply.state.address_plan;
    if let Some(gateway) = plan.gateway(network, node) {
        return Some(gateway);
    }
    let gateway = network.gateways().find(|gateway| plan.row(*gateway).is_none())?;
    put_row(apply, gateway, AddressRow::Slice { node, last_address: gateway });
    Some(gateway)
}

/// Returns the number of services that a network has virtual IPs for.
pub(super) fn virtual_ip_count(network: &Network) -> usize {
    (network.virtual_range().hostmask().to_bits() as usize).saturating_sub(1)
}

/// Gives a service a virtual IP in each of its networks. With the first ingress port, every node gets a slice.
pub(super) fn on_service_written(apply: &mut Apply<'_>, service: &Service) {
    apply.changes.addresses.extend(apply.state.address_plan.virtual_ips_of(service.id));
    for name in service.spec.cluster_networks() {
        let plan = &apply.state.address_plan;
        let Some(network) = plan.network(name).cloned() else { continue };
        if plan.virtual_ips_of(service.id).any(|address| network.subnet.contains(&address)) {
            continue;
        }
        let is_first = plan.services(&network).next().is_none();
        let mut addresses = in_turn(
            network.subnet.network(),
            last_virtual_ip(apply.state, &network),
            network.virtual_range().broadcast(),
        );
        if let Some(address) = addresses.find(|address| plan.row(*address).is_none()) {
            put_row(apply, address, AddressRow::VirtualIp { service: service.id });
            set_last_virtual_ip(apply, &network, address);
        }
        if network.is_ingress() && is_first {
            give_slices_to_all(apply, &network);
        }
    }
}

/// Returns the virtual IP that was given last, or else the highest one in use.
fn last_virtual_ip(state: &State, network: &Network) -> Ipv4Addr {
    match state.address_plan.row(network.virtual_range().broadcast()) {
        Some(AddressRow::LastVirtualIp { address }) => *address,
        _ => state.address_plan.services(network).last().map_or(network.subnet.network(), |(address, _)| address),
    }
}

fn set_last_virtual_ip(apply: &mut Apply<'_>, network: &Network, address: Ipv4Addr) {
    if apply.state.format() >= codec::SAFETY_FORMAT {
        put_row(apply, network.virtual_range().broadcast(), AddressRow::LastVirtualIp { address });
    }
}

/// Whether a node can use a slice of the ingress network, or of an attachable one, in which it has no task.
fn can_join(node: &Node, network: &Network) -> bool {
    node.supports_ingress() && node.supports_encryption_of(network) && (network.is_ingress() || !node.proxies_ingress())
}

pub(super) fn give_slices_to_all(apply: &mut Apply<'_>, network: &Network) {
    let plan = &apply.state.address_plan;
    let nodes = apply.state.nodes().filter(|node| can_join(node, network) && plan.gateway(network, node.id).is_none());
    let free = network.gateways().filter(|gateway| plan.row(*gateway).is_none());
    for (node, gateway) in nodes.map(|node| node.id).zip(free).collect::<Vec<_>>() {
        put_row(apply, gateway, AddressRow::Slice { node, last_address: gateway });
    }
}

/// Releases the virtual IPs of a service. After the last service with ingress ports, no node needs an ingress slice.
pub(super) fn on_service_deleted(apply: &mut Apply<'_>, id: ServiceId) {
    for address in apply.state.address_plan.virtual_ips_of(id).collect::<Vec<_>>() {
        // The network may be older than that row.
        if let Some(network) = apply.state.address_plan.network_of(address).cloned() {
            set_last_virtual_ip(apply, &network, last_virtual_ip(apply.state, &network));
        }
        delete_row(apply, address);
    }
    let plan = &apply.state.address_plan;
    let unused = plan.network(INGRESS).filter(|ingress| plan.services(ingress).next().is_none());
    for (gateway, _) in unused.into_iter().flat_map(|ingress| plan.slices(ingress)).collect::<Vec<_>>() {
        delete_row(apply, gateway);
    }
}

/// Must be called before the node's row is replaced.
pub(super) fn on_node_written(apply: &mut Apply<'_>, node: &Node) {
    let plan = &apply.state.address_plan;
    if plan.rows().next().is_none() {
        return;
    }
    let announced = |node: &Node| {
        (
            node.state == NodeState::Ready,
            node.tunnel_address(),
            node.proxies_ingress(),
            node.wireguard_peer(),
            node.name.clone(),
        )
    };
    if apply.state.node(node.id).map(announced) != Some(announced(node)) {
        apply.changes.addresses.extend(plan.gateways_of(node.id));
    }
    let is_on_all_nodes =
        |network: &Network| network.is_attachable || (network.is_ingress() && plan.services(network).next().is_some());
    let is_missing = |network: &&Network| {
        is_on_all_nodes(network) && plan.gateway(network, node.id).is_none() && can_join(node, network)
    };
    for network in plan.networks().filter(is_missing).cloned().collect::<Vec<_>>() {
        ensure_slice(apply, &network, node.id);
    }
}

pub(super) fn on_node_deleted(apply: &mut Apply<'_>, id: NodeId) {
    for gateway in apply.state.address_plan.gateways_of(id).collect::<Vec<_>>() {
        delete_row(apply, gateway);
    }
}
