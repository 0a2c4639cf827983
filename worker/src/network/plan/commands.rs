//! The commands of `ip` and `bridge`. Each one is displayed as a line of the program's batch input.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr};

use goat_core::model::network::{Ipv4Net, Ipv6Net, VXLAN_PORT};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum IpCommand {
    AddTunnel { dev: String, vni: u32, local: Ipv4Addr },
    AddBridge { dev: String },
    DeleteLink { dev: String },
    SetUp { dev: String, mac: Option<String>, mtu: u32 },
    SetMaster { dev: String, bridge: String },
    EnableHairpin { dev: String },
    ReplaceAddress { dev: String, address: Ipv4Net },
    ReplaceNeighbour { dev: String, address: String, mac: String },
    DeleteNeighbour { dev: String, address: String },
    ReplaceRoute { dev: String, to: Ipv4Net, via: Option<Ipv4Addr> },
    DeleteRoute { dev: String, to: Ipv4Net },
    ReplaceIpv6(Ipv6Object),
    DeleteIpv6(Ipv6Object),
}

/// Sorted in the order of creation: a route needs its neighbour.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Ipv6Object {
    Address { dev: String, address: Ipv6Net },
    Neighbour { dev: String, address: Ipv6Addr, mac: String },
    Proxy { dev: String, address: Ipv6Addr },
    Route { dev: String, to: Ipv6Net, via: Option<Ipv6Addr> },
}

/// A change of the node to which a tunnel sends the frames for a MAC address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum BridgeCommand {
    Replace { dev: String, mac: String, node: String },
    Delete { dev: String, mac: String, node: String },
}

impl fmt::Display for IpCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddTunnel { dev, vni, local } => {
                write!(f, "link add {dev} type vxlan id {vni} local {local} dstport {VXLAN_PORT} nolearning")
            }
            Self::AddBridge { dev } => write!(f, "link add {dev} type bridge"),
            Self::DeleteLink { dev } => write!(f, "link delete {dev}"),
            Self::SetUp { dev, mac: Some(mac), mtu } => write!(f, "link set {dev} address {mac} mtu {mtu} up"),
            Self::SetUp { dev, mac: None, mtu } => write!(f, "link set {dev} mtu {mtu} up"),
            Self::SetMaster { dev, bridge } => write!(f, "link set {dev} master {bridge}"),
            Self::EnableHairpin { dev } => write!(f, "link set {dev} type bridge_slave hairpin on"),
            Self::ReplaceAddress { dev, address } => write!(f, "address replace {address} broadcast + dev {dev}"),
            Self::ReplaceNeighbour { dev, address, mac } => {
                write!(f, "neighbour replace {address} lladdr {mac} dev {dev} nud permanent")
            }
            Self::DeleteNeighbour { dev, address } => write!(f, "neighbour delete {address} dev {dev}"),
            Self::ReplaceRoute { dev, to, via: Some(via) } => {
                write!(f, "route replace {to} via {via} dev {dev} onlink")
            }
            Self::ReplaceRoute { dev, to, via: None } => write!(f, "route replace {to} dev {dev}"),
            Self::DeleteRoute { dev, to } => write!(f, "route delete {to} dev {dev}"),
            Self::ReplaceIpv6(object) => object.write("replace", f),
            Self::DeleteIpv6(object) => object.write("delete", f),
        }
    }
}

impl Ipv6Object {
    fn write(&self, verb: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address { dev, address } => write!(f, "address {verb} {address} dev {dev} nodad"),
            Self::Neighbour { dev, address, mac } => {
                write!(f, "neighbour {verb} {address} lladdr {mac} dev {dev} nud permanent")
            }
            Self::Proxy { dev, address } => write!(f, "neighbour {verb} proxy {address} dev {dev}"),
            Self::Route { dev, to, via: Some(via) } => write!(f, "route {verb} {to} dev {dev} via {via}"),
            Self::Route { dev, to, via: None } => write!(f, "route {verb} {to} dev {dev}"),
        }
    }
}

impl fmt::Display for BridgeCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Replace { dev, mac, node } => write!(f, "fdb replace {mac} dev {dev} dst {node}"),
            Self::Delete { dev, mac, node } => write!(f, "fdb delete {mac} dev {dev} dst {node}"),
        }
    }
}
