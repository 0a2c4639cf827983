//! Counts the addresses that nodes and services can still get in a network. Changes nothing.
//!
//! Each node has a first slice, which stays. From format 13 on, it takes further ones when that is full, and the virtual IPs take
//! slices from the end of the subnet when their range is full. A further slice is free again as soon as nothing uses it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::State;
use super::address_plan::AddressRow;
use crate::codec::SAFETY_FORMAT;
use crate::model::network::Ipv4Net;
use crate::model::{Network, Node, NodeId, NodeState, ServiceSpec, Task, TaskState};

fn held_addresses(state: &State, network: &Network, gateway: Ipv4Addr) -> impl Iterator<Item = Ipv4Addr> {
    state.index.addresses.range(gateway..=network.slice_of(gateway).broadcast()).map(|(address, _)| *address)
}

/// Whether no task can be running in a slice. A lost task holds no address, but may still use it.
fn is_unused(state: &State, network: &Network, gateway: Ipv4Addr, node: NodeId) -> bool {
    let slice = network.slice_of(gateway);
    let may_run = |task: &Task| task.state == TaskState::Lost && task.addresses.iter().any(|own| slice.contains(own));
    held_addresses(state, network, gateway).next().is_none()
        && state.node(node).is_some_and(|node| node.state == NodeState::Ready)
        && !state.tasks_of_node(node).any(may_run)
}

/// Returns the gateways of the slices that can be taken. Those that belong to no node come first.
pub(super) fn free_slices(state: &State, network: &Network) -> Vec<Ipv4Addr> {
    let (mut taken, mut unused) = (BTreeSet::new(), Vec::new());
    for (address, row) in state.address_plan.rows_in_slices(network) {
        taken.insert(network.gateway_of(address));
        if matches!(row, AddressRow::Slice { node, is_further: true, .. } if is_unused(state, network, address, *node))
        {
            unused.push(address);
        }
    }
    network.gateways().filter(|gateway| !taken.contains(gateway)).chain(unused).collect()
}

fn can_grow(state: &State, node: &Node) -> bool {
    state.format() >= SAFETY_FORMAT && node.supports_further_slices()
}

/// Returns the gateways of the slices in which a node gives addresses, without its unused further ones.
pub(super) fn slices_in_use(state: &State, network: &Network, node: &Node) -> Vec<Ipv4Addr> {
    let further = state.address_plan.further_slices_of(node.id, network.addresses());
    let further = further.filter(|gateway| can_grow(state, node) && !is_unused(state, network, *gateway, node.id));
    state.address_plan.gateway(network, node.id).into_iter().chain(further).collect()
}

/// Returns the slices that contain virtual IPs.
pub(super) fn virtual_slices(state: &State, network: &Network) -> BTreeSet<Ipv4Net> {
    let rows =
        state.address_plan.rows_in_slices(network).filter(|(_, row)| matches!(row, AddressRow::VirtualIp { .. }));
    rows.map(|(address, _)| network.slice_of(address)).collect()
}

/// Returns the first node of a network that would not reach a virtual IP in a slice.
pub(super) fn node_without_further_slices<'a>(state: &'a State, network: &Network) -> Option<&'a Node> {
    let mut nodes = state.address_plan.slices(network).filter_map(|(_, node)| state.node(node));
    nodes.find(|node| !node.supports_further_slices())
}

/// Returns the number of services in a network's virtual range.
pub(super) fn virtual_range_capacity(network: &Network) -> usize {
    (network.virtual_range().hostmask().to_bits() as usize).saturating_sub(1)
}

/// Returns the number of services that a network has virtual IPs for. They take at most half of the subnet.
pub(super) fn service_capacity(state: &State, network: &Network) -> usize {
    let size = |range: Ipv4Net| range.hostmask().to_bits() as usize + 1;
    let slice_size = size(network.slice_of(network.subnet.network()));
    let mut slices = virtual_slices(state, network).len();
    if state.format() >= SAFETY_FORMAT && node_without_further_slices(state, network).is_none() {
        let most = (size(network.subnet) / 2).saturating_sub(size(network.virtual_range())) / slice_size;
        slices = most.min(slices + free_slices(state, network).len());
    }
    virtual_range_capacity(network) + slices * (slice_size - 1)
}

/// The addresses that the earlier steps of a plan take, by network.
#[derive(Debug, Default)]
pub struct AddressClaims(BTreeMap<String, NetworkClaims>);

#[derive(Debug, Default)]
struct NetworkClaims {
    addresses: BTreeMap<NodeId, usize>,
    slices: usize,
}

impl NetworkClaims {
    /// Returns the number of slices that the node has if it must take one for its next address.
    fn slices_if_full(&self, state: &State, network: &Network, node: &Node) -> Option<usize> {
        let (own, per_slice) = (slices_in_use(state, network, node), network.tasks_per_slice().max(1));
        let held: usize = own.iter().map(|gateway| held_addresses(state, network, *gateway).count()).sum();
        let taken = held + self.addresses.get(&node.id).copied().unwrap_or(0);
        (taken >= own.len() * per_slice && taken.is_multiple_of(per_slice)).then_some(taken / per_slice)
    }

    fn allow(&self, state: &State, network: &Network, node: &Node) -> bool {
        if !node.supports_further_slices() && !virtual_slices(state, network).is_empty() {
            return false;
        }
        let Some(slices) = self.slices_if_full(state, network, node) else { return true };
        let most = if can_grow(state, node) { network.slices_per_node() } else { 1 };
        slices < most && self.slices < free_slices(state, network).len()
    }
}

impl AddressClaims {
    pub(crate) fn add(&mut self, state: &State, node: &Node, spec: &ServiceSpec) {
        for network in spec.cluster_networks().filter_map(|name| state.address_plan.network(name)) {
            let claims = self.0.entry(network.name.clone()).or_default();
            claims.slices += usize::from(claims.slices_if_full(state, network, node).is_some());
            *claims.addresses.entry(node.id).or_default() += 1;
        }
    }

    /// Whether the node has, or can get, a further address in each network of the spec.
    pub(crate) fn allow(&self, state: &State, node: &Node, spec: &ServiceSpec) -> bool {
        let nothing = NetworkClaims::default();
        let fits = |network: &Network| {
            node.supports_encryption_of(network)
                && self.0.get(&network.name).unwrap_or(&nothing).allow(state, network, node)
        };
        let plan = &state.address_plan;
        spec.cluster_networks().all(|name| node.supports_networks_of(spec) && plan.network(name).is_some_and(fits))
    }
}
