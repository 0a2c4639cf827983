//! Applying commands about networks, and the admission of specs that use networks or ingress ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddrV4};

use super::address_plan::AddressRow;
use super::addresses::{self, delete_row, put_row};
use super::apply::{Apply, ApplyResult};
use super::change::ObjectChange;
use super::command::{Answer, Refusal};
use super::{Service, State, slices};
use crate::model::network::{
    INGRESS, Ipv4Net, Ipv6Net, MAX_NETWORKS, MAX_SLICE_BITS, NetworkChange, NewNetwork, overlaps,
};
use crate::model::validate::routing::{validate_network, validate_subnet};
use crate::model::{Driver, Network, Node, Port, ServiceSpec, Version};

/// Clusters begin their search for a subnet at one of this many places, so that two on one machine rarely collide.
const FIRST_SUBNETS: u64 = 32;

pub(super) fn change_networks(apply: &mut Apply<'_>, change: &NetworkChange) -> ApplyResult {
    match change {
        NetworkChange::Create(new) => create_network(apply, new),
        NetworkChange::Remove { name } => remove_network(apply, name),
    }
}

fn create_network(apply: &mut Apply<'_>, new: &NewNetwork) -> ApplyResult {
    let network = resolve_network(apply.state, new)?;
    apply.changes.objects.push(change_of(&network, false));
    put_row(apply, network.subnet.network(), AddressRow::Network(network.clone()));
    if network.is_attachable {
        addresses::give_slices_to_all(apply, &network);
    }
    Ok(Answer::Nothing)
}

fn change_of(network: &Network, is_removed: bool) -> ObjectChange {
    ObjectChange { kind: "network", name: network.name.clone(), created_at_ms: network.created_at_ms, is_removed }
}

/// Returns the row that a request would create.
fn resolve_network(state: &State, new: &NewNetwork) -> Result<Network, Refusal> {
    validate_network(new)?;
    let (plan, NewNetwork { name, is_internal, mtu, labels, is_encrypted, is_attachable, .. }) =
        (&state.address_plan, new.clone());
    if plan.network(&name).is_some() {
        return Err(Refusal::Impossible {
            what: format!("a network named {name} exists already; choose another name"),
        });
    }
    if plan.networks().count() >= MAX_NETWORKS {
        let what = format!("there are {MAX_NETWORKS} networks, which is the limit; remove unused ones");
        return Err(Refusal::Impossible { what });
    }
    let machines = machine_addresses(state);
    let subnet = new.subnet.map_or_else(|| choose_subnet(state, &machines), Ok)?;
    let even = (subnet.prefix_len() + 32) / 2;
    let slice_prefix = new.slice_prefix.unwrap_or(even.min(subnet.prefix_len() + MAX_SLICE_BITS));
    validate_subnet(subnet, slice_prefix, is_attachable)?;
    if let Some(problem) = find_collision(state, &machines, subnet) {
        return Err(Refusal::Invalid { field: "subnet".into(), problem });
    }
    let ipv6_subnet = new.has_ipv6.then(|| resolve_ipv6_subnet(state, new.ipv6_subnet)).transpose()?;
    let created_at_ms = state.clock_ms();
    Ok(Network {
        name,
        subnet,
        slice_prefix,
        is_internal,
        mtu,
        labels,
        created_at_ms,
        is_encrypted,
        is_attachable,
        ipv6_subnet,
    })
}

/// Checks the given subnet, or chooses a /64 of unique local addresses (RFC 4193) whose global id is from the cluster's id.
fn resolve_ipv6_subnet(state: &State, given: Option<Ipv6Net>) -> Result<Ipv6Net, Refusal> {
    let collision = |subnet: Ipv6Net| {
        let overlaps = |other: Ipv6Net| other.contains(&subnet) || subnet.contains(&other);
        state.address_plan.networks().find(|other| other.ipv6_subnet.is_some_and(overlaps))
    };
    let global_id = u128::from(state.cluster_id().map_or(0, |id| id.bits()) & 0xff_ffff_ffff);
    let own = |number: u8| {
        Ipv6Net::new(Ipv6Addr::from_bits((0xfd << 120) | (global_id << 80) | (u128::from(number) << 64)), 64).ok()
    };
    let chosen = || (0..=u8::MAX).filter_map(own).find(|subnet| collision(*subnet).is_none());
    let problem = match given.or_else(chosen).map(|subnet| (subnet, collision(subnet))) {
        Some((subnet, None)) => return Ok(subnet),
        Some((subnet, Some(other))) => format!("{subnet} overlaps the network {}; choose another", other.name),
        None => "none of the cluster's own IPv6 subnets is free; create the network with an IPv6 --subnet".into(),
    };
    Err(Refusal::Invalid { field: "subnet".into(), problem })
}

/// Returns the known IPv4 addresses of nodes and managers, with their names.
fn machine_addresses(state: &State) -> BTreeMap<Ipv4Addr, &str> {
    let nodes = state.nodes().flat_map(|node| {
        let addresses = node.address.parse().ok().into_iter().chain(node.tunnel_address());
        addresses.map(|address| (address, node.name.as_str()))
    });
    let managers = state.managers().filter(|manager| manager.is_member());
    let managers = managers
        .filter_map(|manager| Some((*manager.address.parse::<SocketAddrV4>().ok()?.ip(), manager.name.as_str())));
    nodes.chain(managers).collect()
}

fn find_collision(state: &State, machines: &BTreeMap<Ipv4Addr, &str>, subnet: Ipv4Net) -> Option<String> {
    if let Some(other) = state.address_plan.networks().find(|other| overlaps(other.subnet, subnet)) {
        return Some(format!("{subnet} overlaps {} of the network {}; choose another", other.subnet, other.name));
    }
    let (address, name) = machines.range(subnet.network()..=subnet.broadcast()).next()?;
    Some(format!("{subnet} contains the address {address} of {name}; choose another"))
}

/// Chooses a /16 in 10.0.0.0/8, from the top down: machines tend to use the low ones. Prefers one that no machine uses.
fn choose_subnet(state: &State, machines: &BTreeMap<Ipv4Addr, &str>) -> Result<Ipv4Net, Refusal> {
    let offset = state.cluster_id().map_or(0, |id| id.bits() % FIRST_SUBNETS) as u8;
    let subnet = |step: u8| Ipv4Net::new(Ipv4Addr::new(10, (u8::MAX - offset).wrapping_sub(step), 0, 0), 16).ok();
    let free = || (0..=u8::MAX).filter_map(subnet).filter(|subnet| find_collision(state, machines, *subnet).is_none());
    let used: BTreeSet<Ipv4Net> = state.nodes().flat_map(Node::used_subnets).collect();
    let free = free().find(|subnet| !used.iter().any(|other| overlaps(*other, *subnet))).or_else(|| free().next());
    let problem = "no /16 in 10.0.0.0/8 is free; create the network with --subnet";
    free.ok_or_else(|| Refusal::Invalid { field: "subnet".into(), problem: problem.into() })
}

fn remove_network(apply: &mut Apply<'_>, name: &str) -> ApplyResult {
    let (state, plan) = (&*apply.state, &apply.state.address_plan);
    let Some(network) = plan.network(name) else {
        return Err(Refusal::Impossible { what: format!("there is no network named {name:.80}") });
    };
    let uses_it = |spec: &ServiceSpec| spec.cluster_networks().any(|other| other == name);
    let services = || plan.services(network).filter_map(|(_, id)| state.service(id));
    if let Some(user) = services().find(|service| active_specs(state, service).any(uses_it)) {
        let remedy = match user.removed || !uses_it(&user.spec) {
            true => "wait until its removal or update has finished",
            false => "remove the service, or update it so that it does not use the network",
        };
        let what = format!("the network {name} is used by the service {}; {remedy}", user.spec.name);
        return Err(Refusal::Impossible { what });
    }
    apply.changes.objects.push(change_of(network, true));
    for address in plan.rows_in(network.addresses()).map(|(address, _)| address).collect::<Vec<_>>() {
        delete_row(apply, address);
    }
    Ok(Answer::Nothing)
}

impl State {
    /// Returns the specs that tasks of a service run, or may run without a further request, with their versions: earlier ones with
    /// live tasks, the one that the failure of an unfinished update would restore, and last the current one.
    pub fn active_specs<'a>(&'a self, service: &'a Service) -> impl Iterator<Item = (Version, &'a ServiceSpec)> {
        let id = service.id;
        let is_unfinished = self.open_revision(id).is_some();
        let fallback = self.previous_revision(id).filter(|_| is_unfinished).map(|revision| revision.spec_version);
        let earlier = self.old_specs.range((id, Version(0))..=(id, Version(u64::MAX)));
        let earlier = earlier.filter(move |(key, _)| Some(key.1) == fallback || self.index.live_tasks(**key) > 0);
        earlier.map(|(key, spec)| (key.1, &**spec)).chain([(service.spec_version, &*service.spec)])
    }
}

/// [`State::active_specs`] without their versions.
pub(super) fn active_specs<'a>(state: &'a State, service: &'a Service) -> impl Iterator<Item = &'a ServiceSpec> {
    state.active_specs(service).map(|(_, spec)| spec)
}

/// Refuses specs that cannot all be written: for a missing network, a lack of virtual IPs, or a conflict of ports.
pub(super) fn check_admission(state: &State, specs: &[&ServiceSpec]) -> Result<(), Refusal> {
    let names: BTreeSet<&str> = specs.iter().flat_map(|spec| spec.cluster_networks()).collect();
    for name in &names {
        check_network(state, name, specs)?;
    }
    let has_ingress = names.contains(INGRESS) || state.address_plan.network(INGRESS).is_some();
    for spec in specs.iter().filter(|spec| has_ingress && spec.published_ports().next().is_some()) {
        let stored = state.services().flat_map(|service| active_specs(state, service));
        let mut others = stored.chain(specs.iter().copied()).filter(|other| other.name != spec.name);
        if let Some((port, other)) = others.find_map(|other| Some((conflicting_port(spec, other)?, &other.name))) {
            let problem = format!(
                "port {port} is published by the service {other}, and an ingress port needs it on every node; choose \
                 another port"
            );
            return Err(Refusal::Invalid { field: "ports".into(), problem });
        }
    }
    Ok(())
}

fn check_network(state: &State, name: &str, specs: &[&ServiceSpec]) -> Result<(), Refusal> {
    let plan = &state.address_plan;
    let refuse = |problem| Err(Refusal::Invalid { field: "networks".into(), problem });
    let network = match plan.network(name) {
        Some(network) => network.clone(),
        None if name == INGRESS => resolve_network(state, &default_ingress())?,
        None => {
            return refuse(format!(
                "there is no network named {name}; create it with `goatctl network create {name}`, or use \
                 name={name},scope=local for a Docker network of each node"
            ));
        }
    };
    let is_proxied = |spec: &&ServiceSpec| spec.driver == Driver::Process && spec.uses_cluster_networks();
    if network.is_encrypted && network.is_ingress() && specs.iter().any(is_proxied) {
        return refuse(format!("{INGRESS} is encrypted, and connections to processes would not be; use mode=host"));
    }
    let is_member = |spec: &ServiceSpec| {
        let mut addresses = state.service_by_name(&spec.name).into_iter().flat_map(|row| plan.virtual_ips_of(row.id));
        addresses.any(|address| network.subnet.contains(&address))
    };
    let joining = specs.iter().filter(|spec| spec.cluster_networks().any(|other| other == name) && !is_member(spec));
    let (wanted, limit) =
        (plan.services(&network).count() + joining.count(), slices::service_capacity(state, &network));
    if wanted <= limit {
        return Ok(());
    }
    let upgrade =
        slices::node_without_further_slices(state, &network).map(|node| format!("upgrade {}, or ", node.name));
    let upgrade = upgrade.unwrap_or_default();
    refuse(format!("the subnet of {name} has virtual IPs for {limit} services; {upgrade}use a larger network"))
}

/// Returns a port that both specs publish, at least one of them on every node.
fn conflicting_port(a: &ServiceSpec, b: &ServiceSpec) -> Option<u16> {
    let shared = |ingress: &[Port], other: &ServiceSpec| {
        let is_same = |a: &Port, b: &Port| (a.host_port, a.protocol) == (b.host_port, b.protocol);
        let is_taken = |port: &&Port| {
            other.host_ports().iter().chain(&other.routing.ingress_ports).any(|other| is_same(port, other))
        };
        ingress.iter().find(is_taken).map(|port| port.host_port)
    };
    shared(&a.routing.ingress_ports, b).or_else(|| shared(&b.routing.ingress_ports, a))
}

fn default_ingress() -> NewNetwork {
    NewNetwork { name: INGRESS.into(), ..NewNetwork::default() }
}

/// Creates the ingress network if the service needs it, and gives the service its virtual IPs.
pub(super) fn on_service_written(apply: &mut Apply<'_>, service: &Service) {
    if service.spec.uses_ingress() && apply.state.address_plan.network(INGRESS).is_none() {
        // The admission of the spec has shown that this succeeds.
        let _ = create_network(apply, &default_ingress());
    }
    addresses::on_service_written(apply, service);
}
