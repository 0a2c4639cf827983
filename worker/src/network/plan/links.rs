//! The node's interfaces, routes and neighbours as a value, and the commands that make the kernel match it. Pure.
//!
//! A container has the whole subnet on its link. Its bridge answers ARP requests for addresses that are routed into the
//! tunnel. The MAC address of a node's tunnel follows from the node's address, so nothing is flooded or learned.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use goat_core::model::Network;
use goat_core::model::network::Ipv4Net;

use super::commands::{BridgeCommand, IpCommand};
use super::observed::{Interface, Observed, Record, network_mtu, tunnel_mtu};
use super::view::{LocalNetwork, Naming};

/// The interfaces and routes that the node should have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Links {
    /// `None` without networks.
    tunnel_address: Option<Ipv4Addr>,
    /// The gateway with the prefix length of the subnet, and the network, by name.
    pub bridges: BTreeMap<String, (Ipv4Net, Network)>,
    /// The routes into the tunnel, with the node at its other end. Virtual IPs have none.
    routes: BTreeMap<Ipv4Net, Option<Ipv4Addr>>,
    /// Whether the interface of [`crate::network::kernel::wireguard`] is kept.
    pub has_encrypted_tunnel: bool,
    encrypted_routes: BTreeMap<Ipv4Net, Option<Ipv4Addr>>,
}

/// The input of `ip -batch` and of `bridge -batch`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Commands {
    pub ip: Vec<IpCommand>,
    pub bridge: Vec<BridgeCommand>,
}

/// A locally administered address.
pub(crate) fn mac_address(address: Ipv4Addr) -> String {
    let [a, b, c, d] = address.octets();
    format!("02:67:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
}

impl Links {
    pub fn of(networks: &[&LocalNetwork], naming: &Naming) -> Self {
        let mut links = Self { tunnel_address: networks.first().map(|local| local.tunnel_address), ..Self::default() };
        for local in networks {
            links.bridges.insert(naming.bridge(local), (local.bridge_address(), local.network.clone()));
            links.routes.extend(local.virtual_ranges.iter().map(|range| (*range, None)));
            match local.network.is_encrypted {
                true => links.encrypted_routes.extend(local.remote_slices.keys().map(|slice| (*slice, None))),
                false => links.routes.extend(local.remote_slices.iter().map(|(slice, node)| (*slice, Some(*node)))),
            }
        }
        links
    }

    /// Returns the commands that make the kernel match. There are none if it does.
    pub fn commands(&self, observed: &Observed, naming: &Naming, interface_mtu: u32) -> Commands {
        let (mut commands, tunnel) = (Commands::default(), naming.tunnel());
        let is_current = |interface: &&Interface| {
            let settings = &interface.linkinfo["info_data"];
            self.tunnel_address
                .is_some_and(|local| settings["local"] == local.to_string() && settings["id"] == naming.vni)
        };
        let present = observed.interface(&tunnel).filter(is_current);
        let encrypted = observed.interface(&naming.encrypted_tunnel()).filter(|_| self.has_encrypted_tunnel);
        let is_kept =
            |name| self.bridges.contains_key(name) || present.iter().chain(&encrypted).any(|kept| kept.ifname == *name);
        let own = observed.interfaces.iter().map(|other| &other.ifname).filter(|name| name.starts_with(&naming.prefix));
        commands.ip.extend(own.filter(|name| !is_kept(*name)).map(|name| IpCommand::DeleteLink { dev: name.clone() }));
        let Some(local) = self.tunnel_address else { return commands };
        if present.is_none() {
            commands.ip.push(IpCommand::AddTunnel { dev: tunnel.clone(), vni: naming.vni, local });
        }
        let reset = configure(&tunnel, present, local, tunnel_mtu(false, interface_mtu));
        // A new MAC address removes the neighbours, and a new device has nothing.
        let nothing = Observed::default();
        let kept = if present.is_some() { observed } else { &nothing };
        let neighbours = if reset.is_none() { kept } else { &nothing };
        commands.ip.extend(reset);
        self.add_bridges(observed, interface_mtu, &mut commands);
        self.add_peers(&neighbours.neighbours, &kept.forwarding, &tunnel, &mut commands);
        add_routes(&self.routes, &kept.routes, &tunnel, &mut commands);
        if let Some(found @ Interface { ifname, .. }) = encrypted {
            let mtu = tunnel_mtu(true, interface_mtu);
            commands.ip.extend((!found.is_up_with(mtu)).then(|| IpCommand::SetUp {
                dev: ifname.clone(),
                mac: None,
                mtu,
            }));
            add_routes(&self.encrypted_routes, &observed.routes, ifname, &mut commands);
        }
        // A route that moves to the other tunnel must be deleted before it is added.
        commands.ip.sort_by_key(|command| matches!(command, IpCommand::ReplaceRoute { .. }));
        commands
    }

    fn add_bridges(&self, observed: &Observed, interface_mtu: u32, commands: &mut Commands) {
        for (name, (address, network)) in &self.bridges {
            let present = observed.interface(name);
            commands.ip.extend(present.is_none().then(|| IpCommand::AddBridge { dev: name.clone() }));
            commands.ip.extend(configure(name, present, address.addr(), network_mtu(network, interface_mtu)));
            if !present.is_some_and(|bridge| bridge.has_address(address.addr())) {
                commands.ip.push(IpCommand::ReplaceAddress { dev: name.clone(), address: *address });
            }
        }
    }

    fn add_peers(&self, neighbours: &[Record], forwarding: &[Record], tunnel: &str, commands: &mut Commands) {
        let pair = |node: &Ipv4Addr| (node.to_string(), mac_address(*node));
        let wanted: BTreeSet<_> = self.routes.values().flatten().map(pair).collect();
        let pairs =
            |records: &[Record]| records.iter().map(|record| (record.dst.clone(), record.mac.clone())).collect();
        let (neighbours, forwarding): (BTreeSet<_>, BTreeSet<_>) = (pairs(neighbours), pairs(forwarding));
        for (node, _) in neighbours.difference(&wanted).cloned() {
            commands.ip.push(IpCommand::DeleteNeighbour { dev: tunnel.into(), address: node });
        }
        for (node, mac) in wanted.difference(&neighbours).cloned() {
            commands.ip.push(IpCommand::ReplaceNeighbour { dev: tunnel.into(), address: node, mac });
        }
        for (node, mac) in forwarding.difference(&wanted).cloned() {
            commands.bridge.push(BridgeCommand::Delete { dev: tunnel.into(), mac, node });
        }
        for (node, mac) in wanted.difference(&forwarding).cloned() {
            commands.bridge.push(BridgeCommand::Replace { dev: tunnel.into(), mac, node });
        }
    }

    /// Returns the commands for the containers' ends of the bridges. `earlier` has the bridge of each port at the last look:
    /// the ports of a bridge that somebody has deleted are connected to the new one.
    pub fn port_commands(&self, observed: &Observed, earlier: &BTreeMap<String, String>) -> Vec<IpCommand> {
        let mut commands = Vec::new();
        for port @ Interface { ifname, master, .. } in &observed.interfaces {
            let bridge = master.as_ref().or_else(|| earlier.get(ifname));
            let Some(bridge) = bridge.filter(|bridge| self.bridges.contains_key(*bridge)) else { continue };
            commands
                .extend(master.is_none().then(|| IpCommand::SetMaster { dev: ifname.clone(), bridge: bridge.clone() }));
            // A task may be the endpoint that its own connection to a virtual IP gets.
            if port.linkinfo["info_slave_data"]["hairpin"] != true {
                commands.push(IpCommand::EnableHairpin { dev: ifname.clone() });
            }
        }
        commands
    }
}

fn add_routes(wanted: &BTreeMap<Ipv4Net, Option<Ipv4Addr>>, routes: &[Record], tunnel: &str, commands: &mut Commands) {
    let next_hop = |route: &Record| route.gateway.as_ref().and_then(|gateway| gateway.parse().ok());
    let routes = routes.iter().filter(|route| route.dev == tunnel);
    let present: BTreeMap<_, Option<Ipv4Addr>> =
        routes.filter_map(|route| Some((route.destination()?, next_hop(route)))).collect();
    let obsolete = present.keys().filter(|to| !wanted.contains_key(to));
    commands.ip.extend(obsolete.map(|to| IpCommand::DeleteRoute { dev: tunnel.into(), to: *to }));
    for (to, node) in wanted.iter().filter(|(to, node)| present.get(to) != Some(node)) {
        commands.ip.push(IpCommand::ReplaceRoute { dev: tunnel.into(), to: *to, via: *node });
    }
}

/// Returns the command that sets up an interface, if it needs one. The MAC address is fixed, so that a replaced interface
/// is reached at once.
fn configure(name: &str, present: Option<&Interface>, address: Ipv4Addr, mtu: u32) -> Option<IpCommand> {
    let mac = mac_address(address);
    let is_done = |found: &Interface| found.address == mac && found.is_up_with(mtu);
    (!present.is_some_and(is_done)).then(|| IpCommand::SetUp { dev: name.into(), mac: Some(mac), mtu })
}
