//! The IPv6 half of dual-stack networks, on the bridges and tunnels that [`crate::network::kernel`] has created.
//!
//! IPv6 has no proxy ARP for whole routes. The bridge therefore has a proxy entry for each address of the table that is
//! not on this node: virtual IPs, gateways and endpoints. Docker enables forwarding when it creates such a network.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};

use goat_core::model::network::Ipv6Net;

use super::error::Error;
use super::firewall::{Fingerprints, Firewall};
use crate::network::plan::commands::{IpCommand, Ipv6Object};
use crate::network::plan::links::mac_address;
use crate::network::plan::observed::{Interface, Record};
use crate::network::plan::rules::{Family, Machine, Ruleset};
use crate::network::plan::view::{LocalNetwork, Naming};
use crate::runtime::host::Host;

type Objects = BTreeSet<Ipv6Object>;

fn address(address: Ipv6Net, bridge: &str) -> Ipv6Object {
    Ipv6Object::Address { dev: bridge.into(), address }
}

fn route(to: Ipv6Net, via: Option<Ipv6Addr>, tunnel: &str) -> Ipv6Object {
    Ipv6Object::Route { dev: tunnel.into(), to, via }
}

fn neighbour(address: Ipv6Addr, mac: &str, tunnel: &str) -> Ipv6Object {
    Ipv6Object::Neighbour { dev: tunnel.into(), address, mac: mac.into() }
}

fn proxy(address: Ipv6Addr, bridge: &str) -> Ipv6Object {
    Ipv6Object::Proxy { dev: bridge.into(), address }
}

/// Returns the link-local address that stands for a node's end of the VXLAN tunnel.
fn next_hop(node: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits((0xfe80 << 112) | u128::from(node.to_bits()))
}

fn wanted_objects(networks: &[&LocalNetwork], naming: &Naming) -> Objects {
    let mut objects = Objects::new();
    for local @ LocalNetwork { network, .. } in networks {
        let (bridge, tunnel) = (naming.bridge(local), naming.tunnel_of(local));
        objects.extend(network.ipv6_range_of(local.bridge_address()).map(|own| address(own, &bridge)));
        let virtual_ranges = local.virtual_ranges.iter().filter_map(|range| network.ipv6_range_of(*range));
        objects.extend(virtual_ranges.map(|to| route(to, None, &naming.tunnel())));
        for (remote, node) in &local.remote_slices {
            let hop = (!network.is_encrypted).then(|| next_hop(*node));
            objects.extend(hop.map(|hop| neighbour(hop, &mac_address(*node), &tunnel)));
            objects.extend(network.ipv6_range_of(*remote).map(|to| route(to, hop, &tunnel)));
        }
        let known = local.services.keys().chain(local.slices.keys()).chain(local.endpoints.keys());
        let elsewhere = known.filter(|other| !local.is_local(**other)).filter_map(|other| network.ipv6_of(*other));
        objects.extend(elsewhere.map(|other| proxy(other, &bridge)));
    }
    objects
}

#[derive(Debug)]
pub(crate) struct Ipv6<'a> {
    firewall: Firewall<'a>,
    /// `None` if the kernel's state is unknown.
    applied: Option<(Fingerprints, Objects)>,
}

impl<'a> Ipv6<'a> {
    pub const fn new(host: &'a Host, naming: &'a Naming) -> Self {
        Self { firewall: Firewall { host, naming, family: Family::Ipv6 }, applied: None }
    }

    /// Applies those of the networks that have IPv6. `is_known`: the kernel has not changed since the last call.
    pub async fn apply(&mut self, networks: &[&LocalNetwork], is_known: bool) -> Result<(), Error> {
        let networks: Vec<_> = networks.iter().copied().filter(|local| local.network.ipv6_subnet.is_some()).collect();
        let (firewall, Firewall { host, naming, .. }) = (self.firewall, self.firewall);
        let filters_bridges =
            !networks.is_empty() && host.enter(|| super::settings::filters_bridges(Family::Ipv6)).unwrap_or(false);
        let rules = Ruleset::of(&networks, naming, Family::Ipv6, &Machine { filters_bridges, ..Machine::default() });
        let wanted = wanted_objects(&networks, naming);
        let (mut present_rules, present) = match self.applied.take().filter(|_| is_known) {
            Some(applied) => applied,
            None => self.prepare(&networks).await?,
        };
        // The table exists first and last, so it shows the next agent that there is something to remove.
        if !networks.is_empty() {
            present_rules = firewall.apply(&rules, &present_rules).await?;
        }
        let mut commands: Vec<_> = present.difference(&wanted).cloned().map(IpCommand::DeleteIpv6).collect();
        commands.extend(wanted.difference(&present).cloned().map(IpCommand::ReplaceIpv6));
        host.batch(&["ip"], &commands).await?;
        if networks.is_empty() {
            present_rules = firewall.apply(&rules, &present_rules).await?;
        }
        self.applied = Some((present_rules, wanted));
        Ok(())
    }

    /// Enables IPv6 on the interfaces, and returns the kernel's state.
    async fn prepare(&self, networks: &[&LocalNetwork]) -> Result<(Fingerprints, Objects), Error> {
        let (rules, Firewall { host, naming, .. }) = (self.firewall.observe().await?, self.firewall);
        if rules.is_empty() && networks.is_empty() {
            return Ok(Default::default());
        }
        let enabled = host.enter(|| networks.iter().try_for_each(|local| enable(local, naming)));
        enabled.map_err(Error::NoIpv6)?;
        self.firewall.allow_forwarding(!networks.is_empty()).await?;
        Ok((rules, self.observe(networks).await?))
    }

    /// Fails if another interface of the machine has a route into one of the networks.
    async fn observe(&self, networks: &[&LocalNetwork]) -> Result<Objects, Error> {
        let Firewall { host, naming, .. } = self.firewall;
        let (interfaces, routes, neighbours, proxies) = tokio::try_join!(
            host.list::<Interface>(&["ip", "-json", "-6", "address", "show", "scope", "global"]),
            host.list::<Record>(&["ip", "-json", "-6", "route"]),
            host.list::<Record>(&["ip", "-json", "-6", "neighbour", "show", "nud", "permanent"]),
            host.list::<Record>(&["ip", "-json", "-6", "neighbour", "show", "proxy"]),
        )?;
        let (is_own, mut objects) = (|name: &str| name.starts_with(&naming.prefix), Objects::new());
        for Interface { ifname, addr_info, .. } in interfaces.iter().filter(|found| is_own(&found.ifname)) {
            let texts =
                addr_info.iter().filter_map(|info| Some(format!("{}/{}", info["local"].as_str()?, info["prefixlen"])));
            objects.extend(texts.filter_map(|text| Some(address(text.parse().ok()?, ifname))));
        }
        for Record { dst, dev, gateway, .. } in &routes {
            let Some(to) = dst.parse::<Ipv6Net>().ok().filter(|to| !to.addr().is_unicast_link_local()) else {
                continue;
            };
            let contains = |local: &&&LocalNetwork| {
                local.network.ipv6_range_of(local.network.subnet).is_some_and(|own| own.contains(&to))
            };
            if [naming.tunnel(), naming.encrypted_tunnel()].contains(dev) {
                objects.insert(route(to, gateway.as_ref().and_then(|hop| hop.parse().ok()), dev));
            } else if let Some(local) = networks.iter().find(contains).filter(|_| !is_own(dev)) {
                let network = local.network.name.clone();
                return Err(Error::Ipv6Conflict { network, route: dst.clone(), interface: dev.clone() });
            }
        }
        let neighbours = neighbours.iter().filter(|found| is_own(&found.dev));
        objects.extend(neighbours.filter_map(|found| Some(neighbour(found.dst.parse().ok()?, &found.mac, &found.dev))));
        let proxies = proxies.iter().filter(|found| is_own(&found.dev));
        objects.extend(proxies.filter_map(|found| Some(proxy(found.dst.parse().ok()?, &found.dev))));
        Ok(objects)
    }
}

fn enable(local: &LocalNetwork, naming: &Naming) -> io::Result<()> {
    let (bridge, set) =
        (naming.bridge(local), |key: String, value| std::fs::write(format!("/proc/sys/net/ipv6/{key}"), value));
    for name in [&bridge, &naming.tunnel(), &naming.tunnel_of(local)] {
        // A container must not become the machine's router.
        set(format!("conf/{name}/accept_ra"), "0")?;
        set(format!("conf/{name}/disable_ipv6"), "0")?;
    }
    set(format!("conf/{bridge}/proxy_ndp"), "1")?;
    set(format!("neigh/{bridge}/proxy_delay"), "0")
}
