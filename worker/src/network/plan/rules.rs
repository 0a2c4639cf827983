//! The node's nftables table as a value, and the script that turns one such value into another. Pure.
//!
//! | chain | purpose |
//! | --- | --- |
//! | `prerouting`, `output` | send virtual IPs to `service_*`, and ingress ports to `port_*`, which choose an endpoint |
//! | `postrouting` | make replies return through this node; masquerade packets that leave a network |
//! | `forward`, `isolate`, `from_*` | keep networks apart from each other and from the outside |
//! | `input`, `tunnel` | accept tunneled packets only from other nodes, and DNS queries only from the own bridge |
//! | `queries`, `answers` | move port 53 of the gateways to [`DNS_SERVER_PORT`] and back, unseen by other firewalls |
//!
//! In the kernel, each name begins with [`CHAIN_PREFIX`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use goat_core::model::network::{Ipv4Net, PEER_PORT, VXLAN_PORT};
use goat_core::model::{EndpointMode, Protocol};
use goat_proto::convert::WireEnum;

use super::view::{LocalNetwork, Naming, default_route};

/// Keeps the name of a chain from becoming a keyword of `nft`, as `tunnel` has.
pub(crate) const CHAIN_PREFIX: &str = "goat_";
/// The port on which the agent's DNS servers listen. On port 53, they would keep other servers from using all addresses.
pub(crate) const DNS_SERVER_PORT: u16 = 4_753;
const IS_DNS: &str = "meta l4proto { tcp, udp } th dport 53";

/// The rules of each chain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Ruleset(pub BTreeMap<String, Vec<String>>);

/// The properties of the machine on which rules depend.
#[derive(Debug, Clone, Default)]
pub(crate) struct Machine {
    /// Its DNS servers.
    pub resolvers: Vec<Ipv4Addr>,
    /// Whether the firewall sees packets that stay on their bridge (br_netfilter).
    pub filters_bridges: bool,
}

/// A version of IP. Each has its own table. It is shown with its name in nftables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    Ipv4,
    Ipv6,
}

impl Display for Family {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Ipv4 { "ip" } else { "ip6" })
    }
}

impl Family {
    fn address(self, local: &LocalNetwork, address: Ipv4Addr) -> IpAddr {
        local.network.ipv6_of(address).filter(|_| self == Self::Ipv6).map_or(address.into(), IpAddr::from)
    }

    fn range(self, local: &LocalNetwork, range: Ipv4Net) -> String {
        let ipv6 = local.network.ipv6_range_of(range).filter(|_| self == Self::Ipv6);
        ipv6.map_or_else(|| range.to_string(), |range| range.to_string())
    }

    fn ranges<'a>(self, local: &LocalNetwork, ranges: impl IntoIterator<Item = &'a Ipv4Net>) -> String {
        let mut all: Vec<_> = ranges.into_iter().map(|range| self.range(local, *range)).collect();
        if all.len() == 1 { all.remove(0) } else { set_of(all) }
    }

    /// Returns the match for packets that come from a gateway.
    fn is_from_gateway(self, local: &LocalNetwork) -> String {
        match (self, local.network.slice_of(local.gateway).hostmask()) {
            (Self::Ipv4, mask) => format!("ip saddr & {mask} == 0.0.0.1"),
            (Self::Ipv6, mask) => format!("ip6 saddr & {} == ::1", Ipv6Addr::from_bits(mask.to_bits().into())),
        }
    }
}

fn set_of(elements: impl IntoIterator<Item = impl Display>) -> String {
    format!("{{ {} }}", elements.into_iter().map(|element| element.to_string()).collect::<Vec<_>>().join(", "))
}

fn goto(chain: &str) -> String {
    format!("goto {CHAIN_PREFIX}{chain}")
}

/// Returns the expression that chooses one of the targets.
fn choice(targets: impl ExactSizeIterator<Item = impl Display>) -> String {
    let count = targets.len();
    format!(
        "numgen random mod {count} map {}",
        set_of(targets.enumerate().map(|(at, target)| format!("{at} : {target}")))
    )
}

impl Ruleset {
    /// All networks must have the family.
    pub fn of(networks: &[&LocalNetwork], naming: &Naming, family: Family, machine: &Machine) -> Self {
        let mut builder = Builder { rules: Self::default(), networks, naming, machine, ip: family };
        if !networks.is_empty() {
            builder.add_all();
        }
        builder.rules
    }
}

struct Builder<'a> {
    rules: Ruleset,
    networks: &'a [&'a LocalNetwork],
    naming: &'a Naming,
    machine: &'a Machine,
    ip: Family,
}

impl Builder<'_> {
    fn add_all(&mut self) {
        let (networks, naming) = (self.networks, self.naming);
        let tunnels = format!("{{ \"{}\", \"{}\" }}", naming.tunnel(), naming.encrypted_tunnel());
        match self.ip {
            Family::Ipv4 => {
                self.protect_tunnel();
                self.move_dns_port();
                // The probes of `peers::tunnels`.
                let gateways = set_of(networks.iter().map(|local| local.gateway));
                self.add("input", format!("iifname {tunnels} icmp type echo-request ip daddr {gateways} accept"));
            }
            // The firewall may also see packets that stay on their bridge. Only those have this hop limit.
            Family::Ipv6 => {
                self.add("isolate", "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 hoplimit 255 accept")
            }
        }
        self.add("input", format!("iifname {tunnels} ct state != {{ established, related }} drop"));
        networks.iter().filter(|local| local.network.is_encrypted).for_each(|local| self.forbid_plain_text(local));
        for direction in ["iifname", "oifname"] {
            self.add("forward", format!("{direction} \"{}*\" {}", naming.prefix, goto("isolate")));
        }
        self.add("isolate", "ct state established,related accept");
        // Such a packet would not be translated, and its receiver would reset the connection.
        self.add("isolate", "ct state invalid drop");
        if let Some(ingress) = networks.iter().find(|local| local.network.is_ingress()) {
            self.add_ingress(ingress);
        }
        for local in networks {
            self.isolate(local);
            self.add_services(local);
            self.add_attached(local);
        }
        self.add("isolate", format!("iifname != {tunnels} ct status dnat accept"));
        self.add("isolate", "drop");
    }

    fn add(&mut self, chain: &str, rule: impl Into<String>) {
        self.rules.0.entry(chain.to_owned()).or_default().push(rule.into());
    }

    /// VXLAN does not authenticate. A container that could send such a packet could enter any network that is not encrypted.
    fn protect_tunnel(&mut self) {
        let is_tunneled = format!("udp dport {VXLAN_PORT} @th,96,24 {}", self.naming.vni);
        self.add("forward", format!("{is_tunneled} drop"));
        self.add("input", format!("{is_tunneled} {}", goto("tunnel")));
        self.add("tunnel", "meta iifkind \"bridge\" fib saddr . iif oif missing drop");
        let peers: BTreeSet<_> = self.networks.iter().flat_map(|local| local.remote_slices.values()).collect();
        if !peers.is_empty() {
            self.add("tunnel", format!("ip saddr {} accept", set_of(&peers)));
            // A container would have this node's address there.
            self.add("forward", format!("ip daddr {} tcp dport {PEER_PORT} drop", set_of(peers)));
        }
        self.add("tunnel", "drop");
    }

    fn move_dns_port(&mut self) {
        let named = self.networks.iter().filter(|local| !local.network.is_ingress());
        let gateways: Vec<_> = named.map(|local| local.gateway).collect();
        if gateways.is_empty() {
            return;
        }
        let gateways = set_of(gateways);
        for protocol in ["tcp", "udp"] {
            self.add("input", format!("ip daddr {gateways} {protocol} dport {DNS_SERVER_PORT} drop"));
            self.add(
                "queries",
                format!("ip daddr {gateways} {protocol} dport 53 {protocol} dport set {DNS_SERVER_PORT}"),
            );
            self.add(
                "answers",
                format!("ip saddr {gateways} {protocol} sport {DNS_SERVER_PORT} {protocol} sport set 53"),
            );
        }
    }

    /// Also applies to established connections, and while routes are missing.
    fn forbid_plain_text(&mut self, local: &LocalNetwork) {
        let (ip, subnet, naming) = (self.ip, self.ip.range(local, local.network.subnet), self.naming);
        let allowed = format!("\"{}\", \"{}\"", naming.bridge(local), naming.encrypted_tunnel());
        self.add("forward", format!("{ip} saddr {subnet} iifname != {{ {allowed} }} drop"));
        // Virtual IPs without endpoints are routed to the other tunnel, and then rejected.
        let is_real = format!("{ip} daddr {subnet} {ip} daddr != {}", ip.ranges(local, &local.virtual_ranges));
        self.add("forward", format!("{is_real} oifname != {{ {allowed} }} drop"));
    }

    fn isolate(&mut self, local: &LocalNetwork) {
        let (ip, bridge, tunnel) = (self.ip, self.naming.bridge(local), self.naming.tunnel_of(local));
        let (subnet, slice) = (ip.range(local, local.network.subnet), ip.ranges(local, &local.own_slices));
        let (chain, is_ingress) = (&format!("from_{:08x}", local.gateway.to_bits()), local.network.is_ingress());
        // In the ingress network, only gateways open connections.
        let senders = if is_ingress { ip.is_from_gateway(local) + " " } else { String::new() };
        self.add("isolate", format!("iifname \"{tunnel}\" {ip} daddr {slice} {ip} saddr {subnet} {senders}accept"));
        self.add("isolate", format!("iifname \"{bridge}\" {}", goto(chain)));
        self.add(chain, format!("{ip} saddr != {slice} drop"));
        if !is_ingress {
            // The address was not translated, so its service has no ready endpoint.
            let is_virtual = format!("{ip} daddr {}", ip.ranges(local, &local.virtual_ranges));
            self.add(chain, format!("{is_virtual} meta l4proto tcp reject with tcp reset"));
            self.add(chain, format!("{is_virtual} reject"));
            self.add(chain, format!("{ip} daddr {subnet} accept"));
            let gateway = ip.address(local, local.gateway);
            self.add("input", format!("{ip} daddr {gateway} {IS_DNS} iifname != \"{bridge}\" drop"));
        }
        if local.network.is_internal {
            return self.add(chain, "drop");
        }
        self.add(chain, "ct status dnat accept");
        self.add(chain, format!("oifname \"{}*\" drop", self.naming.prefix));
        self.add("postrouting", format!("{ip} saddr {slice} {ip} daddr != {subnet} masquerade"));
    }

    fn add_services(&mut self, local: &LocalNetwork) {
        let (ip, mut targets) = (self.ip, Vec::new());
        for (address, service) in local.services.iter().filter(|(_, service)| service.mode == EndpointMode::Vip) {
            let chain = format!("service_{:08x}", address.to_bits());
            let backends = local.backends(&service.name).iter().map(|address| ip.address(local, *address));
            match backends.len() {
                0 => self.add(&chain, "return"),
                _ => self.add(&chain, format!("dnat to {}", choice(backends))),
            }
            targets.push(format!("{} : {}", ip.address(local, *address), goto(&chain)));
        }
        let (bridge, slice) = (self.naming.bridge(local), ip.ranges(local, &local.own_slices));
        if !targets.is_empty() {
            let chain = format!("services_{:08x}", local.gateway.to_bits());
            let range = ip.ranges(local, &local.virtual_ranges);
            self.add("prerouting", format!("iifname \"{bridge}\" {ip} daddr {range} {}", goto(&chain)));
            self.add(&chain, format!("{ip} daddr vmap {}", set_of(targets)));
        }
        // An endpoint on the same bridge answers directly. Unless the firewall sees that answer, it has the wrong address.
        // A task that is its own endpoint does not even send it.
        let is_direct = if self.machine.filters_bridges && !local.network.is_ingress() {
            let own = local.local_endpoints().map(|(address, _)| ip.address(local, *address));
            let pairs: Vec<_> = own.map(|address| format!("{address} . {address}")).collect();
            if pairs.is_empty() {
                return;
            }
            format!("{ip} saddr . {ip} daddr {}", set_of(pairs))
        } else {
            format!("{ip} saddr {slice} {ip} daddr {slice}")
        };
        self.add("postrouting", format!("{is_direct} ct status dnat snat to {}", ip.address(local, local.gateway)));
    }

    fn add_attached(&mut self, local: &LocalNetwork) {
        let resolvers = &self.machine.resolvers;
        let Some(range) = local.attached_range() else { return };
        let (ip, gateway) = (self.ip, self.ip.address(local, local.gateway));
        let is_attached = format!("{ip} saddr {}", ip.range(local, range));
        if ip == Family::Ipv6 {
            // Other nodes do not know the container, so they would not answer solicitations for its address.
            let tunnel = self.naming.tunnel_of(local);
            self.add("postrouting", format!("{is_attached} oifname \"{tunnel}\" snat to {gateway}"));
        } else if !resolvers.is_empty() {
            // Docker gives the container the machine's servers.
            let is_query = format!("iifname \"{}\" ip daddr {} {IS_DNS}", self.naming.bridge(local), set_of(resolvers));
            self.add("prerouting", format!("{is_attached} {is_query} dnat to {gateway}"));
        }
    }

    fn add_ingress(&mut self, ingress: &LocalNetwork) {
        let (ip, networks) = (self.ip, self.networks);
        let loopback = if ip == Family::Ipv4 { "127.0.0.0/8" } else { "::1" };
        self.add("prerouting", format!("fib daddr type local jump {CHAIN_PREFIX}published"));
        self.add("output", format!("{ip} daddr != {loopback} fib daddr type local jump {CHAIN_PREFIX}published"));
        // Port 53 of a gateway belongs to the DNS server.
        let gateways = set_of(networks.iter().map(|local| ip.address(local, local.gateway)));
        self.add("published", format!("{ip} daddr {gateways} {IS_DNS} return"));
        let (subnet, gateway) = (ip.range(ingress, ingress.network.subnet), ip.address(ingress, ingress.gateway));
        let ports = ingress.ingress_ports();
        for protocol in [Protocol::Tcp, Protocol::Udp, Protocol::Sctp] {
            let (name, mut numbers, mut translated) = (protocol.wire_name(), Vec::new(), Vec::<u16>::new());
            let of_protocol = ports.range((protocol, 0)..=(protocol, u16::MAX));
            for ((_, port), found) in of_protocol.filter(|(_, found)| !found.is_proxied) {
                let targets = choice(found.backends.iter().map(|(address, port)| {
                    let outgoing = (!found.is_translated).then(|| outgoing_address(ingress, *address, networks));
                    let (local, address) = outgoing.flatten().unwrap_or((ingress, *address));
                    format!("{} . {port}", ip.address(local, address))
                }));
                self.add(
                    &format!("port_{name}_{port}"),
                    format!("meta l4proto {name} dnat {ip} addr . port to {targets}"),
                );
                numbers.push(format!("{port} : {}", goto(&format!("port_{name}_{port}"))));
                translated.extend(found.is_translated.then_some(*port));
            }
            if !numbers.is_empty() {
                self.add("published", format!("{name} dport vmap {}", set_of(numbers)));
            }
            if translated.is_empty() {
                continue;
            }
            // Host ports of the same containers keep the client's address. The client's port is kept: a random one would meet
            // the task's sockets of earlier clients in TIME_WAIT, and the connection could fail.
            let is_ingress = format!("ct status dnat meta l4proto {name} ct original proto-dst {}", set_of(translated));
            self.add("postrouting", format!("{ip} daddr {subnet} {is_ingress} snat to {gateway}"));
        }
        if ip == Family::Ipv4 {
            self.add_localhost();
        }
    }

    /// Linux can route packets from 127.0.0.1 to other interfaces, but none from ::1. Other addresses on loopback belong to
    /// programs such as systemd-resolved.
    fn add_localhost(&mut self) {
        let own = format!("\"{}*\"", self.naming.prefix);
        self.add("output", format!("ip daddr 127.0.0.1 jump {CHAIN_PREFIX}published"));
        self.add("postrouting", format!("ip saddr 127.0.0.0/8 oifname {own} masquerade"));
        // With `route_localnet`, containers could reach programs that listen on loopback, or pose as one (CVE-2020-8558).
        self.add("input", format!("iifname {own} ip saddr 127.0.0.0/8 drop"));
        self.add("input", format!("iifname {own} ip daddr 127.0.0.0/8 ct state != {{ established, related }} drop"));
    }
}

/// Returns the address of a local task in the network that has its default route, since replies to a client leave there.
fn outgoing_address<'a>(
    ingress: &LocalNetwork,
    address: Ipv4Addr,
    networks: &[&'a LocalNetwork],
) -> Option<(&'a LocalNetwork, Ipv4Addr)> {
    default_route(ingress.endpoints.get(&address)?.task, networks.iter().copied())
}
