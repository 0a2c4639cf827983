//! Makes the kernel match a view: reads its state, and applies the difference with `nft`, `ip` and `bridge`.
//!
//! A change of endpoints alone costs one call of `nft`. Everything else, and an audit, reads the whole state first. A new
//! agent therefore changes nothing that its predecessor has set up, and repairs what somebody has deleted.

mod error;
mod firewall;
mod ipv6;
mod programs;
pub(crate) mod wireguard;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use goat_core::model::Protocol;
use tracing::{debug, info, warn};

use super::plan::links::{Commands, Links};
use super::plan::observed::{Interface, Observed};
use super::plan::rules::{Family, Ruleset};
use super::plan::view::{LocalNetwork, Naming, View};
use super::{Networks, Progress, machine};
use crate::runtime::host::Host;
use error::Error;
use firewall::{Fingerprints, Firewall};
use ipv6::Ipv6;
use wireguard::{KeyPair, WireGuard};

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
    /// The machine's DNS servers.
    resolvers: Vec<Ipv4Addr>,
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
    pub const fn new(host: &'a Host, naming: &'a Naming) -> Self {
        Self {
            host,
            naming,
            applied: None,
            ports: BTreeMap::new(),
            firewall: Firewall { host, naming, family: Family::Ipv4 },
            ipv6: Ipv6::new(host, naming),
            resolvers: Vec::new(),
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
        self.observe_resolvers(&mut observed).await;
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

    async fn observe_resolvers(&mut self, observed: &mut Observed) {
        self.resolvers = machine::ipv4_dns_servers().await;
        if self.host.is_own_namespace() {
            observed.resolvers.extend(self.resolvers.iter().copied().map(IpAddr::V4));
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
        self.firewall.apply(&Ruleset::of(networks, self.naming, Family::Ipv4, &self.resolvers), present).await
    }

    async fn apply_links(&mut self, links: &Links, observed: &Observed) -> Result<(), Error> {
        let commands = links.commands(observed, self.naming, self.interface_mtu);
        self.host.batch(&["ip"], &commands.ip).await?;
        self.host.batch(&["bridge"], &commands.bridge).await?;
        if commands != Commands::default() {
            info!(commands = commands.ip.len() + commands.bridge.len(), "changed the interfaces or routes of networks");
        }
        let enabled = self.host.enter(|| links.bridges.keys().try_for_each(|bridge| enable_proxy_arp(bridge)));
        enabled.map_err(Error::ProxyArp)?;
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
}

fn enable_proxy_arp(bridge: &str) -> io::Result<()> {
    std::fs::write(format!("/proc/sys/net/ipv4/conf/{bridge}/proxy_arp"), "1")?;
    // By default, the kernel delays each answer by up to 0.8 s.
    std::fs::write(format!("/proc/sys/net/ipv4/neigh/{bridge}/proxy_delay"), "0")
}

/// Deletes the kernel's record of flows that the rules would now send elsewhere. A UDP flow has no end, and would stay
/// with an endpoint that is gone for as long as its client sends. So would an unanswered TCP handshake, and for two minutes
/// each new connection from the same port.
pub(super) async fn move_flows(networks: &Networks, host: &Host) {
    let (mut kernel, mut before) = (networks.kernel.subscribe(), Arc::<View>::default());
    loop {
        let view = kernel.borrow_and_update().applied.clone();
        for filter in stale_flows(&before, &view) {
            let mut words = vec!["conntrack", "-D"];
            words.extend(filter.iter().map(String::as_str));
            // The exit code is 1 if there was no such flow.
            if let Err(error) = host.output(&words, "").await {
                warn!(%error, "`conntrack` failed: UDP flows and TCP handshakes may stay with endpoints that are gone");
                if error.kind() == io::ErrorKind::NotFound {
                    return;
                }
            }
        }
        before = view;
        let _ = kernel.changed().await;
    }
}

/// Returns the filters for flows to endpoints that have left, and to UDP ingress ports that had no endpoint before.
fn stale_flows(before: &View, now: &View) -> Vec<Vec<String>> {
    let backends = |view: &View| {
        let of_network = |local| {
            let addresses = LocalNetwork::all_backends(local);
            addresses.flat_map(|address| [Some(address.into()), local.network.ipv6_of(address).map(IpAddr::from)])
        };
        view.networks.iter().flat_map(of_network).flatten().collect::<BTreeSet<IpAddr>>()
    };
    let ports = |view: &View| {
        let ingress = view.networks.iter().filter(|local| local.network.is_ingress());
        let ports = ingress.flat_map(|local| local.ingress_ports().into_keys());
        ports.filter(|(protocol, _)| *protocol == Protocol::Udp).map(|(_, port)| port).collect::<BTreeSet<_>>()
    };
    let gone = &backends(before) - &backends(now);
    // At the start of the agent, the ports are not new.
    let new = if before.networks.is_empty() { BTreeSet::new() } else { &ports(now) - &ports(before) };
    let mut filters = Vec::new();
    let mut add = |is_ipv6: bool, words: &[&str]| {
        let family = ["--family", if is_ipv6 { "ipv6" } else { "ipv4" }];
        filters.push(family.iter().chain(words).map(|word| (*word).to_owned()).collect());
    };
    for kind in [&["-p", "udp"][..], &["-p", "tcp", "--state", "SYN_SENT"]] {
        for address in &gone {
            add(address.is_ipv6(), &[kind, &["--dst-nat", "--reply-src", &address.to_string()]].concat());
        }
    }
    let has_ipv6 = now.ingress().is_some_and(|local| local.network.ipv6_subnet.is_some());
    for port in new.iter().map(u16::to_string) {
        for is_ipv6 in BTreeSet::from([false, has_ipv6]) {
            add(is_ipv6, &["-p", "udp", "--orig-port-dst", &port, "--reply-port-src", &port]);
        }
    }
    filters
}
