//! Checks networks, slices, virtual IPs and the addresses of tasks, from the rows alone.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::{Violation, has_ended};
use crate::endpoints::{Entry, entries_in};
use crate::model::{Desired, Network, NodeId, Task, TaskId, TaskState};
use crate::state::{AddressRow, State};

const ALL: std::ops::RangeInclusive<Ipv4Addr> = Ipv4Addr::UNSPECIFIED..=Ipv4Addr::BROADCAST;

/// The network and the node of each slice, by gateway.
type Slices<'a> = BTreeMap<Ipv4Addr, (&'a Network, NodeId)>;

fn serves(task: &Task) -> bool {
    (task.state, task.desired) == (TaskState::Running, Desired::Running) && !task.fenced
}

/// Whether a backup may have frozen the task, and another replica can take its connections.
fn may_be_spared(state: &State, task: &Task) -> bool {
    let mut pauses = state.active_transfers().filter(|row| row.pauses_tasks() && task.node == Some(row.node));
    pauses.any(|row| state.tasks_mounting(&row.volumes).any(|paused| paused.id == task.id))
        && state.tasks_of_service(task.service).any(|other| other.id != task.id && serves(other))
}

pub(super) fn check(state: &State, found: &mut Vec<Violation>) {
    let mut wrong = |address, problem| found.push(Violation::Address { address, problem });
    let slices = check_rows(state, &mut wrong);
    let mut holders: BTreeMap<Ipv4Addr, TaskId> = BTreeMap::new();
    let live = || state.tasks().filter(|task| task.node.is_some() && !has_ended(task));
    for (task, address) in live().flat_map(|task| task.addresses.iter().map(move |address| (task, *address))) {
        if holders.insert(address, task.id).is_some() {
            wrong(address, "is held by two tasks");
        }
        if network_of(&slices, task, address).is_none() {
            wrong(address, "is not for tasks, or not in a slice of its task's node");
        }
    }
    for (address, entry) in entries_in(state, ALL) {
        let Entry::Endpoint(endpoint) = entry else { continue };
        let task = state.task(endpoint.task);
        let is_spared = !endpoint.is_ready && task.is_some_and(|task| may_be_spared(state, task));
        if holders.get(&address) != Some(&endpoint.task) {
            wrong(address, "is an endpoint of a task that does not hold it");
        } else if endpoint.is_ready != task.is_some_and(serves) && !is_spared {
            wrong(address, "is a ready endpoint of a task that does not serve, or the reverse");
        }
    }
    if !state.address_holders(ALL).eq(holders) {
        found.push(Violation::Index { problem: "the holders of addresses differ from the rows".into() });
    }
    for task in live().filter(|task| task.desired == Desired::Running) {
        let networks = task.addresses.iter().filter_map(|address| network_of(&slices, task, *address));
        let names = networks.map(|network| network.name.as_str());
        if state.spec_of(task).is_some_and(|spec| !spec.cluster_networks().eq(names)) {
            found.push(Violation::Task { task: task.id, problem: "does not have one address in each of its networks" });
        }
    }
}

/// Returns the network of an address that the task's node may give to a task.
fn network_of<'a>(slices: &Slices<'a>, task: &Task, address: Ipv4Addr) -> Option<&'a Network> {
    let (gateway, (network, node)) = slices.range(..address).next_back()?;
    let last = gateway.to_bits() | u32::MAX.checked_shr(network.slice_prefix.into())?;
    let attached = if network.is_attachable { u32::MAX.checked_shr(u32::from(network.slice_prefix) + 2)? } else { 0 };
    (task.node == Some(*node) && address.to_bits() < last - attached).then_some(*network)
}

fn check_rows<'a>(state: &'a State, wrong: &mut impl FnMut(Ipv4Addr, &'static str)) -> Slices<'a> {
    let (mut slices, mut names, mut owners) = (Slices::new(), BTreeSet::new(), BTreeSet::new());
    let mut current: Option<&Network> = None;
    for (address, row) in state.address_plan().rows() {
        match (row, current.filter(|network| network.subnet.contains(&address))) {
            (AddressRow::Network(_), Some(_)) => wrong(address, "begins a subnet inside another one"),
            (AddressRow::Network(network), None) => {
                if address != network.subnet.network() || !names.insert(&network.name) {
                    wrong(address, "has a network with another subnet, or with a name that is taken");
                }
                current = Some(network);
            }
            (_, None) => wrong(address, "is in no network"),
            (AddressRow::VirtualIp { service }, Some(network)) => {
                let is_only = owners.insert((&network.name, true, service.bits()));
                let slice = state.address_plan().row(network.gateway_of(address));
                if !is_only || state.service(*service).is_none() || matches!(slice, Some(AddressRow::Slice { .. })) {
                    wrong(address, "is a virtual IP in a node's slice, of no service, or the second of a service");
                }
            }
            (AddressRow::LastVirtualIp { address: last }, Some(network)) => {
                if address != network.virtual_range().broadcast() || !network.subnet.contains(last) {
                    wrong(address, "is not the end of a range of virtual IPs, or names an address of another network");
                }
            }
            (AddressRow::Slice { node, is_further, .. }, Some(network)) => {
                let is_gateway = address == network.gateway_of(address) && !network.virtual_range().contains(&address);
                let has_one_first = match is_further {
                    true => state.address_plan().gateway(network, *node).is_some(),
                    false => owners.insert((&network.name, false, node.bits())),
                };
                if !has_one_first || state.node(*node).is_none() || !is_gateway {
                    wrong(
                        address,
                        "is a slice at a wrong place, of no node, or of a node without exactly one first slice",
                    );
                }
                slices.insert(address, (network, *node));
            }
        }
    }
    slices
}
