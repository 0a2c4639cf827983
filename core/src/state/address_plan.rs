//! The table of networks, slices and virtual IPs. Subnets never overlap, so an address is the key of each row.
//!
//! | address | row |
//! | --- | --- |
//! | the first of a subnet | the network |
//! | in the network's virtual range, or in a slice of no node | the service that has this virtual IP |
//! | the last of the virtual range | the virtual IP after which the next is searched |
//! | the gateway of a slice | the node that has the slice |

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::codec::{SAFETY_FORMAT, SECOND_RELEASE_FORMAT, Versioned, is_default};
use crate::model::{Network, NodeId, ServiceId};

/// The use of an address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddressRow {
    Network(Network),
    /// Stays with the service until the service or the network is removed.
    VirtualIp {
        service: ServiceId,
    },
    /// Stays with the node until the node or the network is removed.
    Slice {
        node: NodeId,
        /// The address that was given to a task last. Addresses are given in turn, so that they are reused late.
        last_address: Ipv4Addr,
        /// Whether the node has its gateway in another slice. Such a slice may go to another node while it is unused.
        #[serde(default, skip_serializing_if = "is_default")]
        is_further: bool,
    },
    /// Virtual IPs are given in turn too: a proxy may keep the address of a removed service.
    LastVirtualIp {
        address: Ipv4Addr,
    },
}

impl Versioned for AddressRow {
    fn format(&self) -> u8 {
        match self {
            Self::LastVirtualIp { .. } | Self::Slice { is_further: true, .. } => SAFETY_FORMAT,
            _ => SECOND_RELEASE_FORMAT,
        }
    }
}

/// The rows and their indexes.
#[derive(Debug, Clone, Default)]
pub struct AddressPlan {
    rows: BTreeMap<Ipv4Addr, AddressRow>,
    subnets: BTreeSet<Ipv4Addr>,
    by_name: BTreeMap<String, Ipv4Addr>,
    by_node: BTreeSet<(NodeId, Ipv4Addr)>,
    further_by_node: BTreeSet<(NodeId, Ipv4Addr)>,
    by_service: BTreeSet<(ServiceId, Ipv4Addr)>,
}

impl AddressPlan {
    /// Returns all rows, ordered by address.
    pub fn rows(&self) -> impl Iterator<Item = (Ipv4Addr, &AddressRow)> {
        self.rows_in(Ipv4Addr::UNSPECIFIED..=Ipv4Addr::BROADCAST)
    }

    pub fn rows_in(&self, addresses: RangeInclusive<Ipv4Addr>) -> impl Iterator<Item = (Ipv4Addr, &AddressRow)> {
        self.rows.range(addresses).map(|(address, row)| (*address, row))
    }

    pub fn row(&self, address: Ipv4Addr) -> Option<&AddressRow> {
        self.rows.get(&address)
    }

    /// Returns all networks, ordered by name.
    pub fn networks(&self) -> impl Iterator<Item = &Network> {
        self.by_name.values().filter_map(|address| self.network_of(*address))
    }

    pub fn network(&self, name: &str) -> Option<&Network> {
        self.network_of(*self.by_name.get(name)?)
    }

    /// Returns the network whose subnet contains the address.
    pub fn network_of(&self, address: Ipv4Addr) -> Option<&Network> {
        match self.rows.get(self.subnets.range(..=address).next_back()?)? {
            AddressRow::Network(network) if network.subnet.contains(&address) => Some(network),
            _ => None,
        }
    }

    /// Returns the rows of a network that come after its virtual range.
    pub fn rows_in_slices(&self, network: &Network) -> impl Iterator<Item = (Ipv4Addr, &AddressRow)> {
        let first = network.virtual_range().broadcast().to_bits() + 1;
        self.rows_in(Ipv4Addr::from_bits(first)..=network.subnet.broadcast())
    }

    /// Returns the nodes of a network, each with the gateway of its first slice.
    pub fn slices(&self, network: &Network) -> impl Iterator<Item = (Ipv4Addr, NodeId)> {
        self.rows_in_slices(network).filter_map(|(address, row)| match row {
            AddressRow::Slice { node, is_further: false, .. } => Some((address, *node)),
            _ => None,
        })
    }

    /// Returns the virtual IPs of a network with their services.
    pub fn services(&self, network: &Network) -> impl Iterator<Item = (Ipv4Addr, ServiceId)> {
        self.rows_in(network.addresses()).filter_map(|(address, row)| match row {
            AddressRow::VirtualIp { service } => Some((address, *service)),
            _ => None,
        })
    }

    /// Returns the gateways of a node's first slices.
    pub fn gateways_of(&self, node: NodeId) -> impl Iterator<Item = Ipv4Addr> {
        self.by_node.range((node, Ipv4Addr::UNSPECIFIED)..=(node, Ipv4Addr::BROADCAST)).map(|(_, address)| *address)
    }

    /// Returns the gateway of a node's slice of a network.
    pub fn gateway(&self, network: &Network, node: NodeId) -> Option<Ipv4Addr> {
        let mut slices = self.by_node.range((node, network.subnet.network())..=(node, network.subnet.broadcast()));
        slices.next().map(|(_, address)| *address)
    }

    /// Returns the gateways of a node's further slices in a range of addresses.
    pub fn further_slices_of(&self, node: NodeId, range: RangeInclusive<Ipv4Addr>) -> impl Iterator<Item = Ipv4Addr> {
        self.further_by_node.range((node, *range.start())..=(node, *range.end())).map(|(_, address)| *address)
    }

    /// Returns the gateways of all slices of a node.
    pub fn all_slices_of(&self, node: NodeId) -> impl Iterator<Item = Ipv4Addr> {
        self.gateways_of(node).chain(self.further_slices_of(node, Ipv4Addr::UNSPECIFIED..=Ipv4Addr::BROADCAST))
    }

    pub fn virtual_ips_of(&self, service: ServiceId) -> impl Iterator<Item = Ipv4Addr> {
        let all = (service, Ipv4Addr::UNSPECIFIED)..=(service, Ipv4Addr::BROADCAST);
        self.by_service.range(all).map(|(_, address)| *address)
    }

    pub(super) fn insert(&mut self, address: Ipv4Addr, row: AddressRow) {
        self.remove(address);
        match &row {
            AddressRow::Network(network) => {
                self.subnets.insert(address);
                self.by_name.insert(network.name.clone(), address);
            }
            AddressRow::VirtualIp { service } => _ = self.by_service.insert((*service, address)),
            AddressRow::Slice { node, is_further: true, .. } => _ = self.further_by_node.insert((*node, address)),
            AddressRow::Slice { node, .. } => _ = self.by_node.insert((*node, address)),
            AddressRow::LastVirtualIp { .. } => {}
        }
        self.rows.insert(address, row);
    }

    pub(super) fn remove(&mut self, address: Ipv4Addr) -> Option<AddressRow> {
        let row = self.rows.remove(&address)?;
        match &row {
            AddressRow::Network(network) => {
                self.subnets.remove(&address);
                self.by_name.remove(&network.name);
            }
            AddressRow::VirtualIp { service } => _ = self.by_service.remove(&(*service, address)),
            AddressRow::Slice { node, is_further: true, .. } => _ = self.further_by_node.remove(&(*node, address)),
            AddressRow::Slice { node, .. } => _ = self.by_node.remove(&(*node, address)),
            AddressRow::LastVirtualIp { .. } => {}
        }
        Some(row)
    }
}
