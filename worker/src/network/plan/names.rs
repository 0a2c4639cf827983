//! Answers DNS queries from a view. A task sees the names of its own networks only.
//!
//! | name | addresses |
//! | --- | --- |
//! | `SERVICE` or an alias | the virtual IP; with the endpoint mode `dnsrr`, the ready endpoints |
//! | `tasks.SERVICE` | the ready endpoints |
//! | `SLOT.SERVICE` | the endpoint of that slot, ready or not |
//! | a task's name, its host name, or the short id of its container | the task, ready or not |
//!
//! Each name may be followed by that of its network. The services of the asking task's own stack win a name; otherwise the
//! first network that has it does. A task that is not ready gets its own address for its service, as its health check needs.
//!
//! `SERVICE`, `tasks.SERVICE` and `_NAME._tcp.SERVICE` (or `_udp`) have an SRV record for the slot of each ready endpoint.
//! Its port is `NAME` if that is a number, else the target of the service's first published port, else 0.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use goat_core::endpoints::ServiceEntry;
use goat_core::model::{EndpointMode, Protocol, TaskId};
use rand::seq::SliceRandom;
use simple_dns::rdata::{A, AAAA, PTR, RData, SRV};
use simple_dns::{CLASS, Name, OPCODE, Packet, PacketFlag, QTYPE, RCODE, ResourceRecord, TYPE};

use super::view::{LocalNetwork, View};

/// Shorter than the time for which a task keeps serving after it has left the tables.
const TTL_S: u32 = 1;
/// The size of a UDP message without EDNS (RFC 1035), and the largest that is not fragmented in practice.
const UDP_BYTES: std::ops::RangeInclusive<u16> = 512..=1_232;
/// Size of a record without its data, if its name is compressed.
const RECORD_HEADER_BYTES: usize = 12;
/// Size of the data of an SRV record, without the text of its target.
const SRV_BYTES: usize = 8;

/// The meaning of a name for one task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// May be empty: the name exists, but nothing is ready.
    Addresses(Vec<Ipv4Addr>),
    /// The name of an address.
    Pointer(String),
    /// The targets and ports of SRV records. May be empty.
    Services(Vec<(String, u16)>),
    /// An unused address of the task's networks.
    Missing,
    /// The machine's own servers may know the name.
    External,
    /// The resolver of the container asks its next server, if it has one.
    Refused,
}

pub(crate) fn look_up(view: &View, client: Ipv4Addr, name: &str) -> Lookup {
    let name = name.to_ascii_lowercase();
    let found = match reversed_address(&name) {
        Some(address) => networks_of(view, client).find_map(|local| Some(name_of(local, key_of(local, address)?))),
        None => search(view, client, &name, |scope, name| {
            let services = || scope.slots_of(name).map(Lookup::Services);
            scope.addresses_of(name).or_else(|| scope.tasks_named(name)).map(Lookup::Addresses).or_else(services)
        }),
    };
    let is_forwarded = view.endpoint(client).is_some_and(|endpoint| endpoint.forwards_names)
        || view.network_of_attached(client).is_some_and(|local| !local.network.is_internal);
    found.unwrap_or(if is_forwarded { Lookup::External } else { Lookup::Refused })
}

/// Returns the networks of a task, or the one in which an attached container has this address.
fn networks_of(view: &View, client: Ipv4Addr) -> impl Iterator<Item = &LocalNetwork> {
    let of_task = view.endpoint(client).into_iter().flat_map(|endpoint| view.networks_of(endpoint.task));
    of_task.chain(view.network_of_attached(client))
}

fn reversed_address(name: &str) -> Option<IpAddr> {
    if let Some(digits) = name.strip_suffix(".ip6.arpa").filter(|digits| digits.len() == 63) {
        let digits: String = digits.split('.').rev().collect();
        return u128::from_str_radix(&digits, 16).ok().map(|bits| Ipv6Addr::from_bits(bits).into());
    }
    let reversed: Ipv4Addr = name.strip_suffix(".in-addr.arpa")?.parse().ok()?;
    Some(Ipv4Addr::from_bits(reversed.to_bits().swap_bytes()).into())
}

/// Returns the key in the table for an address of the network.
fn key_of(local: &LocalNetwork, address: IpAddr) -> Option<Ipv4Addr> {
    let key = match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(address) => Some(Ipv4Addr::from_bits(address.to_bits() as u32))
            .filter(|key| local.network.ipv6_of(*key) == Some(address)),
    };
    key.filter(|key| local.network.subnet.contains(key))
}

fn name_of(local: &LocalNetwork, address: Ipv4Addr) -> Lookup {
    let of_task = local.endpoints.get(&address).map(|endpoint| format!("{}.{}", endpoint.slot, endpoint.service));
    of_task.or_else(|| Some(local.services.get(&address)?.name.clone())).map_or(Lookup::Missing, Lookup::Pointer)
}

/// Returns the first result of `find` in the client's networks, in the order of precedence.
fn search<T>(view: &View, client: Ipv4Addr, name: &str, find: impl Fn(Scope<'_>, &str) -> Option<T>) -> Option<T> {
    let asker = view.endpoint(client);
    let mut services = view.network_of(client).into_iter().flat_map(|local| local.services.values());
    let own = services.find(|service| asker.is_some_and(|asker| asker.service == service.name));
    let stack = own.map(|service| service.stack.as_str()).filter(|stack| !stack.is_empty());
    let starting = asker.filter(|asker| !asker.is_ready).map(|asker| asker.task);
    let networks: Vec<_> = networks_of(view, client).collect();
    let names = networks.iter().map(|local| (*local, name)).chain(networks.iter().filter_map(|local| {
        let (name, network) = name.rsplit_once('.')?;
        let is_meant = network == local.network.name || network.eq_ignore_ascii_case(local.network.docker_name());
        is_meant.then_some((*local, name))
    }));
    let among = |stack| names.clone().find_map(|(local, name)| find(Scope { local, stack, starting }, name));
    stack.and_then(|stack| among(Some(stack))).or_else(|| among(None))
}

/// The part of a network in which a name is looked up.
#[derive(Clone, Copy)]
struct Scope<'a> {
    local: &'a LocalNetwork,
    /// Only the services of this stack.
    stack: Option<&'a str>,
    /// The asking task, if it is not ready.
    starting: Option<TaskId>,
}

impl<'a> Scope<'a> {
    fn contains(&self, service: &ServiceEntry) -> bool {
        self.stack.is_none_or(|stack| service.stack == stack)
    }

    /// Returns the services with a name or alias, by virtual IP; `None` if there are none.
    fn services_named(&self, name: &str) -> Option<Vec<(&'a Ipv4Addr, &'a ServiceEntry)>> {
        let all = self.local.names.get(name)?.iter().filter_map(|address| self.local.services.get_key_value(address));
        Some(all.filter(|(_, service)| self.contains(service)).collect::<Vec<_>>()).filter(|found| !found.is_empty())
    }

    fn addresses_of(&self, name: &str) -> Option<Vec<Ipv4Addr>> {
        let local = self.local;
        let (prefix, name) = if local.names.contains_key(name) { ("", name) } else { name.split_once('.')? };
        let slot: Option<u32> = if ["", "tasks"].contains(&prefix) { None } else { Some(prefix.parse().ok()?) };
        let mut found = BTreeSet::new();
        for (address, service) in self.services_named(name)? {
            let mut endpoints = local.endpoints.iter().filter(|(_, endpoint)| endpoint.service == service.name);
            if let Some(slot) = slot {
                found.extend(endpoints.filter(|(_, endpoint)| endpoint.slot == slot).map(|(address, _)| *address));
                continue;
            }
            let asker = self.starting.filter(|_| prefix.is_empty());
            let own = asker.and_then(|task| endpoints.find(|(_, endpoint)| endpoint.task == task));
            let own = own.map(|(address, _)| address);
            if prefix.is_empty() && service.mode == EndpointMode::Vip {
                found.insert(*own.unwrap_or(address));
            } else {
                found.extend(local.backends(&service.name).iter().chain(own));
            }
        }
        Some(found.into_iter().collect())
    }

    /// Returns the tasks that have a name of their own; `None` if there are none.
    fn tasks_named(&self, name: &str) -> Option<Vec<Ipv4Addr>> {
        let is_in_scope = |of: &str| {
            self.stack.is_none() || self.local.services.values().any(|it| it.name == of && self.contains(it))
        };
        let named = self.local.endpoints.iter().filter(|(_, endpoint)| {
            endpoint.names.iter().any(|own| own.eq_ignore_ascii_case(name)) && is_in_scope(&endpoint.service)
        });
        Some(named.map(|(address, _)| *address).collect::<Vec<_>>()).filter(|found| !found.is_empty())
    }

    /// Returns the targets and ports of a name's SRV records.
    fn slots_of(&self, name: &str) -> Option<Vec<(String, u16)>> {
        let local = self.local;
        let (name, protocol, number) = match name.splitn(3, '.').collect::<Vec<_>>()[..] {
            _ if local.names.contains_key(name) => (name, None, None),
            [port, "_tcp", name] => (name, Some(Protocol::Tcp), port.strip_prefix('_')?.parse().ok()),
            [port, "_udp", name] => (name, Some(Protocol::Udp), port.strip_prefix('_')?.parse().ok()),
            _ => (name.strip_prefix("tasks.")?, None, None),
        };
        let mut found = BTreeSet::new();
        for (_, service) in self.services_named(name)? {
            let published = service.ports.iter().find(|port| protocol.is_none_or(|protocol| port.protocol == protocol));
            let port = number.or(published.map(|port| port.container_port)).unwrap_or(0);
            let endpoints = local.backends(&service.name).iter().filter_map(|address| local.endpoints.get(address));
            found.extend(endpoints.map(|endpoint| (format!("{}.{}", endpoint.slot, endpoint.service), port)));
        }
        Some(found.into_iter().collect())
    }
}

/// Looks up a name for a query of the type SRV.
pub(crate) fn look_up_services(view: &View, client: Ipv4Addr, name: &str) -> Lookup {
    search(view, client, &name.to_ascii_lowercase(), |scope, name| scope.slots_of(name))
        .map_or_else(|| look_up(view, client, name), Lookup::Services)
}

/// Returns the data of the records of a type, each with its size. There are none for a name without that type.
fn records_of<'a>(view: &View, lookup: &'a Lookup, wanted: QTYPE) -> Vec<(RData<'a>, usize)> {
    match (lookup, wanted) {
        (Lookup::Addresses(addresses), QTYPE::TYPE(TYPE::A)) => {
            addresses.iter().map(|address| (RData::A(A::from(*address)), size_of::<Ipv4Addr>())).collect()
        }
        (Lookup::Addresses(addresses), QTYPE::TYPE(TYPE::AAAA)) => {
            let addresses = addresses.iter().filter_map(|address| view.network_of(*address)?.network.ipv6_of(*address));
            addresses.map(|address| (RData::AAAA(AAAA::from(address)), size_of::<Ipv6Addr>())).collect()
        }
        (Lookup::Pointer(name), QTYPE::TYPE(TYPE::PTR)) => {
            vec![(RData::PTR(PTR(Name::new_unchecked(name))), name.len() + 2)]
        }
        (Lookup::Services(slots), QTYPE::TYPE(TYPE::SRV)) => {
            let records = slots.iter().map(|(name, port)| {
                let data = SRV { priority: 0, weight: 1, port: *port, target: Name::new_unchecked(name) };
                (RData::SRV(data), SRV_BYTES + name.len())
            });
            records.collect()
        }
        _ => Vec::new(),
    }
}

/// The server's reaction to a query.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reaction {
    Reply(Vec<u8>),
    /// Contains the reply in case that no other server answers.
    Forward(Vec<u8>),
}

/// Returns `None` for a message that is not a query.
pub(crate) fn react(view: &View, client: Ipv4Addr, message: &[u8], is_udp: bool) -> Option<Reaction> {
    let query = Packet::parse(message).ok()?;
    let is_query = !query.has_flags(PacketFlag::RESPONSE) && query.opcode() == OPCODE::StandardQuery;
    let ([question], true) = (&query.questions[..], is_query) else { return None };
    let find = if question.qtype == QTYPE::TYPE(TYPE::SRV) { look_up_services } else { look_up };
    let lookup = find(view, client, &question.qname.to_string());
    let mut reply = Packet::new_reply(query.id());
    reply.set_flags(PacketFlag::RECURSION_DESIRED | PacketFlag::RECURSION_AVAILABLE);
    reply.questions.push(question.clone());
    let udp_bytes =
        query.opt().map_or(0, |options| options.udp_packet_size).clamp(*UDP_BYTES.start(), *UDP_BYTES.end());
    let mut room = usize::from(if is_udp { udp_bytes } else { u16::MAX }).saturating_sub(message.len());
    let mut records = records_of(view, &lookup, question.qtype);
    records.shuffle(&mut rand::rng());
    for (data, bytes) in records {
        let Some(left) = room.checked_sub(RECORD_HEADER_BYTES + bytes) else {
            reply.set_flags(if is_udp { PacketFlag::TRUNCATION } else { PacketFlag::empty() });
            break;
        };
        room = left;
        reply.answers.push(ResourceRecord::new(question.qname.clone(), CLASS::IN, TTL_S, data));
    }
    match &lookup {
        // Also without a record, as for AAAA without IPv6: the resolver must not ask another server.
        Lookup::Addresses(_) | Lookup::Pointer(_) | Lookup::Services(_) => {
            reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER)
        }
        Lookup::Missing => *reply.rcode_mut() = RCODE::NameError,
        Lookup::External => *reply.rcode_mut() = RCODE::ServerFailure,
        Lookup::Refused => *reply.rcode_mut() = RCODE::Refused,
    }
    let bytes = reply.build_bytes_vec_compressed().ok()?;
    Some(if lookup == Lookup::External { Reaction::Forward(bytes) } else { Reaction::Reply(bytes) })
}
