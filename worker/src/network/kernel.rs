//! Makes the kernel match a view: reads its state, and applies the difference with `nft`, `ip` and `bridge`.
//!
//! A change of endpoints alone costs one call of `nft`. Everything else, and an audit, reads the whole state first. A new
//! agent therefore changes nothing that its predecessor has set up, and repairs what somebody has deleted.

mod error;
mod firewall;
mod flows;
mod iptables;
mod ipv6;
mod programs;
pub(crate) mod settings;
pub(crate) mod wireguard;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use tracing::{debug, info};

use super::plan::links::{Commands, Links};
use super::plan::observed::{Interface, Observed};
use super::plan::rules::{Family, Machine, Ruleset};
use super::plan::view::{LocalNetwork, Naming, View};
use super::{Progress, machine};
use crate::runtime::host::Host;
use firewall::{Fingerprints, Firewall};
use ipv6::Ipv6;
use wireguard::{KeyPair, WireGuard};

pub(super) use error::Error;
pub(super) use flows::move_flows;

/// The state after a successful pass.
#[derive(Debug)]
struct Applied {
    rules: Fingerprints,
    /// Of all networks in the view, including those with a conflict.
    links: Links,
    wireguard: Option<WireGuard>,
    /// A new one has an interface that must be configured.
    local_backends: BTreeSet<Ipv4Addr>,
    progress: Progress,
}

#[derive(Debug)]
pub(super) struct Kernel<'a> {
    host: &'a Host,
    naming: &'a Naming,
    /// `None` if the kernel's state is unknown.
    applied: Option<Applied>,
    /// The bridge of each container's interface.
    ports: BTreeMap<String, String>,
    firewall: Firewall<'a>,
    ipv6: Ipv6<'a>,
    machine: Machine,
    /// How often the rules were missing, as after a boot.
    pub tables_created: u64,
    /// The MTU of the interface with the node's address.
    pub interface_mtu: u32,
    /// `None` if the node cannot encrypt.
    pub key: Option<KeyPair>,
}

fn local_backends(view: &View) -> BTreeSet<Ipv4Addr> {
    let endpoints = view.networks.iter().flat_map(LocalNetwork::local_endpoints);
    endpoints.filter(|(_, endpoint)| endpoint.is_ready).map(|(address, _)| *address).collect()
}

impl<'a> Kernel<'a> {
    pub fn new(host: &'a Host, naming: &'a Naming) -> Self {
        Self {
            host,
            naming,
            applied: None,
            ports: BTreeMap::new(),
            firewall: Firewall { host, naming, family: Family::Ipv4 },
            ipv6: Ipv6::new(host, naming),
            machine: Machine::default(),
            tables_created: 0,
            interface_mtu: 0,
            key: None,
        }
    }

    /// Applies a view. `is_audit`: the kernel may differ from what was applied last.
    pub async fn apply(&mut self, view: &View, is_audit: bool) -> Result<Progress, Error> {
        let (links, local_backends) =
            (Links::of(&view.networks.iter().collect::<Vec<_>>(), self.naming), local_backends(view));
        let wireguard = WireGuard::of(view);
        let is_enough = |applied: &Applied| {
            !is_audit
                && (&applied.links, &applied.wireguard) == (&links, &wireguard)
                && applied.local_backends.is_superset(&local_backends)
        };
        let usable = |progress: &Progress| {
            Vec::from_iter(view.networks.iter().filter(|local| progress.ready.contains(&local.gateway)))
        };
        let known = self.applied.take().filter(is_enough);
        let is_known = known.is_some();
        let (rules, mut progress) = match known {
            Some(Applied { rules, progress, .. }) => (self.apply_rules(&usable(&progress), &rules).await?, progress),
            None => self.apply_all(view, wireguard.as_ref()).await?,
        };
        self.applied = Some(Applied { rules, links, wireguard, local_backends, progress: progress.clone() });
        // A machine without IPv6 keeps IPv4.
        if let Err(error) = self.ipv6.apply(&usable(&progress), is_known).await {
            (progress.problem, progress.is_clean) = (progress.problem.or_else(|| Some(error.to_string())), false);
        }
        Ok(progress)
    }

    async fn apply_all(
        &mut self,
        view: &View,
        wireguard: Option<&WireGuard>,
    ) -> Result<(Fingerprints, Progress), Error> {
        let firewall = self.firewall;
        let (mut observed, present_rules) = tokio::try_join!(self.observe_links(), firewall.observe())?;
        self.observe_machine(&mut observed).await;
        if let Some(local) = view.networks.first() {
            self.interface_mtu =
                observed.interface_mtu(local.tunnel_address).ok_or(Error::NoInterface(local.tunnel_address))?;
        }
        let unencrypted = self.apply_wireguard(wireguard, &mut observed).await.err().map(|error| error.to_string());
        let (mut usable, mut problem) = (Vec::new(), None);
        for local in &view.networks {
            let conflict = observed.find_conflict(local, self.naming, self.interface_mtu);
            let conflict = conflict.or_else(|| unencrypted.clone().filter(|_| local.network.is_encrypted));
            // A conflict that arises later does not disconnect running containers.
            if conflict.is_none() || observed.interface(&self.naming.bridge(local)).is_some() {
                usable.push(local);
            }
            problem = problem.or(conflict);
        }
        let mut links = Links::of(&usable, self.naming);
        links.has_encrypted_tunnel = wireguard.is_some();
        // Bridges and routes never exist without the rules that isolate them.
        let rules = if usable.is_empty() {
            self.apply_links(&links, &observed).await?;
            firewall.allow_forwarding(false).await?;
            self.apply_rules(&usable, &present_rules).await?
        } else {
            let rules = self.apply_rules(&usable, &present_rules).await?;
            self.tables_created += u64::from(present_rules.is_empty());
            firewall.allow_forwarding(true).await?;
            self.apply_links(&links, &observed).await?;
            rules
        };
        let ready = usable.iter().map(|local| local.gateway).collect();
        Ok((rules, Progress { ready, problem, is_clean: view.networks.is_empty() }))
    }

    /// Creates the encrypted tunnel if a network needs it, and sets its peers.
    async fn apply_wireguard(&self, wanted: Option<&WireGuard>, observed: &mut Observed) -> Result<(), Error> {
        let (Some(wanted), name) = (wanted, self.naming.encrypted_tunnel()) else { return Ok(()) };
        let key = self.key.as_ref().ok_or(Error::NoKey)?;
        if observed.interface(&name).is_none() {
            wireguard::create(self.host, &name).await?;
            observed.interfaces.push(Interface::named(&name));
        }
        wanted.apply(self.host, &name, key).await
    }

    async fn observe_machine(&mut self, observed: &mut Observed) {
        let filters_bridges = self.host.enter(|| settings::filters_bridges(Family::Ipv4)).unwrap_or(false);
        self.machine = Machine { resolvers: machine::ipv4_dns_servers().await, filters_bridges };
        if self.host.is_own_namespace() {
            observed.resolvers.extend(self.machine.resolvers.iter().copied().map(IpAddr::V4));
        }
    }

    async fn observe_links(&self) -> Result<Observed, Error> {
        let (host, tunnel) = (self.host, self.naming.tunnel());
        let (interfaces, routes) = tokio::try_join!(
            host.list(&["ip", "-json", "-details", "address"]),
            host.list(&["ip", "-json", "-4", "route"])
        )?;
        let mut observed = Observed { interfaces, routes, ..Observed::default() };
        if observed.interface(&tunnel).is_some() {
            let neighbours = ["ip", "-json", "-4", "neighbour", "show", "dev", &tunnel, "nud", "permanent"];
            let forwarding = ["bridge", "-json", "fdb", "show", "dev", &tunnel];
            (observed.neighbours, observed.forwarding) =
                tokio::try_join!(host.list(&neighbours), host.list(&forwarding))?;
        }
        Ok(observed)
    }

    async fn apply_rules(&self, networks: &[&LocalNetwork], present: &Fingerprints) -> Result<Fingerprints, Error> {
        self.firewall.apply(&Ruleset::of(networks, self.naming, Family::Ipv4, &self.machine), present).await
    }

    async fn apply_links(&mut self, links: &Links, observed: &Observed) -> Result<(), Error> {
        let commands = links.commands(observed, self.naming, self.interface_mtu);
        self.host.batch(&["ip"], &commands.ip).await?;
        self.host.batch(&["bridge"], &commands.bridge).await?;
        if commands != Commands::default() {
            info!(commands = commands.ip.len() + commands.bridge.len(), "changed the interfaces or routes of networks");
        }
        self.apply_settings(links)?;
        let commands = links.port_commands(observed, &self.ports);
        // The container of a port may have ended since it was listed.
        if let Err(error) = self.host.batch(&["ip", "-force"], &commands).await {
            debug!(error = error.to_string(), "a container's interface could not be configured");
        }
        let earlier = std::mem::take(&mut self.ports);
        for port in &observed.interfaces {
            let bridge = port.master.as_ref().or_else(|| earlier.get(&port.ifname));
            self.ports.extend(bridge.map(|bridge| (port.ifname.clone(), bridge.clone())));
        }
        Ok(())
    }

    fn apply_settings(&self, links: &Links) -> Result<(), Error> {
        if links.bridges.is_empty() {
            return Ok(());
        }
        let has_ingress = links.bridges.values().any(|(_, network)| network.is_ingress());
        let apply = || {
            for bridge in links.bridges.keys() {
                settings::enable_proxy_arp(bridge)?;
                settings::route_loopback(bridge, has_ingress)?;
            }
            settings::route_loopback(&self.naming.tunnel(), has_ingress)?;
            // The encrypted tunnel may have failed, and a container may lack the settings of conntrack.
            let optional = [
                settings::route_loopback(&self.naming.encrypted_tunnel(), has_ingress),
                settings::keep_half_closed_connections(),
            ];
            optional.into_iter().filter_map(Result::err).try_for_each(|error| match error.kind() {
                std::io::ErrorKind::NotFound => Ok(()),
                _ => Err(error),
            })
        };
        self.host.enter(apply).map_err(Error::Settings)
    }
}
