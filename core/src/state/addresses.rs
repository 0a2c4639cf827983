//! Gives slices to nodes, virtual IPs to services, and addresses to tasks.
//!
//! A task gets its addresses with its node, and holds them until it has ended. They are always in that node's slices, so a
//! lost task that still runs shares no address with a task of another node.

use std::net::Ipv4Addr;
use std::ops::Range;

use super::address_plan::AddressRow;
use super::apply::Apply;
use super::keys::Key;
use super::slices::{free_slices, slices_in_use, virtual_slices};
use super::{Service, State};
use crate::codec;
use crate::model::network::{INGRESS, Ipv4Net};
use crate::model::{Network, Node, NodeId, NodeState, ServiceId, Task};

pub(super) fn put_row(apply: &mut Apply<'_>, address: Ipv4Addr, row: AddressRow) {
    if apply.state.address_plan.row(address).is_none() {
        record_change(apply, address, &row);
    }
    apply.write(Key::Address(address), &row);
    apply.state.address_plan.insert(address, row);
}

pub(super) fn delete_row(apply: &mut Apply<'_>, address: Ipv4Addr) {
    if let Some(row) = apply.state.address_plan.remove(address) {
        record_change(apply, address, &row);
        apply.delete(Key::Address(address));
    }
}

fn record_change(apply: &mut Apply<'_>, address: Ipv4Addr, row: &AddressRow) {
    apply.changes.addresses.push(address);
    if let AddressRow::Slice { node, .. } = row {
        apply.changes.slice_owners.push(*node);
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

/// Gives a task its addresses on a node that [`super::AddressClaims::allow`] allows.
pub(super) fn assign_addresses(apply: &mut Apply<'_>, task: &mut Task, node: NodeId) {
    let names = apply.state.spec_of(task).into_iter().flat_map(|spec| spec.cluster_networks());
    let networks: Vec<Network> = names.filter_map(|name| apply.state.address_plan.network(name).cloned()).collect();
    task.addresses = networks.iter().filter_map(|network| next_address(apply, network, node)).collect();
}

fn next_address(apply: &mut Apply<'_>, network: &Network, node: NodeId) -> Option<Ipv4Addr> {
    let own = slices_in_use(apply.state, network, apply.state.node(node)?);
    let address = match own.iter().find_map(|gateway| free_address(apply.state, network, *gateway)) {
        Some(address) => address,
        None => {
            let gateway = take_slice(apply, network, node)?;
            free_address(apply.state, network, gateway)?
        }
    };
    let gateway = network.gateway_of(address);
    let is_further = apply.state.address_plan.gateway(network, node) != Some(gateway);
    put_row(apply, gateway, AddressRow::Slice { node, last_address: address, is_further });
    Some(address)
}

fn free_address(state: &State, network: &Network, gateway: Ipv4Addr) -> Option<Ipv4Addr> {
    let AddressRow::Slice { last_address, .. } = state.address_plan.row(gateway)? else { return None };
    let is_free = |address: &Ipv4Addr| !state.index.addresses.contains_key(address);
    let addresses = gateway.to_bits() + 1..network.end_of_tasks(gateway).to_bits();
    in_turn(&[addresses], *last_address).find(is_free)
}

/// Returns the addresses in sorted ranges, beginning after `last`.
fn in_turn(ranges: &[Range<u32>], last: Ipv4Addr) -> impl Iterator<Item = Ipv4Addr> {
    let within = |from: u32, to: u32| ranges.iter().flat_map(move |range| range.start.max(from)..range.end.min(to));
    let next = last.to_bits().saturating_add(1);
    within(next, u32::MAX).chain(within(0, next)).map(Ipv4Addr::from_bits)
}

/// Gives a node a free slice, preferably an unused one of its own. Returns its gateway; `None` if none is left.
fn take_slice(apply: &mut Apply<'_>, network: &Network, node: NodeId) -> Option<Ipv4Addr> {
    let (plan, free) = (&apply.state.address_plan, free_slices(apply.state, network));
    if let Some(own) = plan.further_slices_of(node, network.addresses()).find(|own| free.contains(own)) {
        return Some(own);
    }
    let (gateway, is_further) = (*free.first()?, plan.gateway(network, node).is_some());
    give_slice(apply, gateway, node, is_further);
    Some(gateway)
}

fn give_slice(apply: &mut Apply<'_>, gateway: Ipv4Addr, node: NodeId, is_further: bool) {
    delete_row(apply, gateway);
    put_row(apply, gateway, AddressRow::Slice { node, last_address: gateway, is_further });
}

/// Returns a free virtual IP. If there is none, it frees a slice for further ones; admission has shown that it may.
fn next_virtual_ip(apply: &mut Apply<'_>, network: &Network) -> Option<Ipv4Addr> {
    let of_range = |range: Ipv4Net| range.network().to_bits()..range.broadcast().to_bits();
    let ranges = [network.virtual_range()].into_iter().chain(virtual_slices(apply.state, network));
    let ranges: Vec<_> = ranges.map(of_range).collect();
    let is_free = |address: &Ipv4Addr| apply.state.address_plan.row(*address).is_none();
    let found = in_turn(&ranges, last_virtual_ip(apply.state, network)).find(is_free);
    if found.is_some() || apply.state.format() < codec::SAFETY_FORMAT {
        return found;
    }
    let gateway = free_slices(apply.state, network).into_iter().max()?;
    delete_row(apply, gateway);
    in_turn(&[of_range(network.slice_of(gateway))], last_virtual_ip(apply.state, network)).next()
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
        if let Some(address) = next_virtual_ip(apply, &network) {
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
    let free = free_slices(apply.state, network);
    for (node, gateway) in nodes.map(|node| node.id).zip(free).collect::<Vec<_>>() {
        give_slice(apply, gateway, node, false);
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
    for gateway in
        unused.into_iter().flat_map(|ingress| plan.rows_in_slices(ingress)).map(|(at, _)| at).collect::<Vec<_>>()
    {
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
            node.supports_further_slices(),
        )
    };
    if apply.state.node(node.id).map(announced) != Some(announced(node)) {
        apply.changes.addresses.extend(plan.all_slices_of(node.id));
    }
    let is_on_all_nodes =
        |network: &Network| network.is_attachable || (network.is_ingress() && plan.services(network).next().is_some());
    let is_missing = |network: &&Network| {
        is_on_all_nodes(network) && plan.gateway(network, node.id).is_none() && can_join(node, network)
    };
    for network in plan.networks().filter(is_missing).cloned().collect::<Vec<_>>() {
        take_slice(apply, &network, node.id);
    }
}

pub(super) fn on_node_deleted(apply: &mut Apply<'_>, id: NodeId) {
    for gateway in apply.state.address_plan.all_slices_of(id).collect::<Vec<_>>() {
        delete_row(apply, gateway);
    }
}
