//! Answers DNS queries from a view. A task sees the names of its own networks only.
//!
//! | name | addresses |
//! | --- | --- |
//! | `SERVICE` or an alias | the virtual IP; with the endpoint mode `dnsrr`, the ready endpoints |
//! | `tasks.SERVICE` | the ready endpoints |
//! | `SLOT.SERVICE` | the endpoint of that slot, ready or not |
//!
//! `SERVICE`, `tasks.SERVICE` and `_NAME._tcp.SERVICE` (or `_udp`) have an SRV record for the slot of each ready endpoint.
//! Its port is `NAME` if that is a number, else the target of the service's first published port, else 0.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use goat_core::model::{EndpointMode, Protocol};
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
    let (name, mut networks) = (name.to_ascii_lowercase(), networks_of(view, client));
    let found = match reversed_address(&name) {
        Some(address) => networks.find_map(|local| Some(name_of(local, key_of(local, address)?))),
        None => networks.find_map(|local| {
            let services = || slots_of(local, &name).map(Lookup::Services);
            addresses_of(local, &name).map(Lookup::Addresses).or_else(services)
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

fn addresses_of(local: &LocalNetwork, name: &str) -> Option<Vec<Ipv4Addr>> {
    let (prefix, name) = if local.names.contains_key(name) { ("", name) } else { name.split_once('.')? };
    let slot: Option<u32> = if ["", "tasks"].contains(&prefix) { None } else { Some(prefix.parse().ok()?) };
    let mut found = Vec::new();
    for (address, service) in local.names.get(name)?.iter().filter_map(|address| local.services.get_key_value(address))
    {
        let endpoints = local.endpoints.iter().filter(|(_, endpoint)| endpoint.service == service.name);
        match slot {
            Some(slot) => {
                found.extend(endpoints.filter(|(_, endpoint)| endpoint.slot == slot).map(|(address, _)| *address))
            }
            None if prefix.is_empty() && service.mode == EndpointMode::Vip => found.push(*address),
            None => found.extend(local.backends(&service.name)),
        }
    }
    found.sort_unstable();
    found.dedup();
    Some(found)
}

/// Returns the targets and ports of a name's SRV records.
fn slots_of(local: &LocalNetwork, name: &str) -> Option<Vec<(String, u16)>> {
    let (name, protocol, number) = match name.splitn(3, '.').collect::<Vec<_>>()[..] {
        _ if local.names.contains_key(name) => (name, None, None),
        [port, "_tcp", name] => (name, Some(Protocol::Tcp), port.strip_prefix('_')?.parse().ok()),
        [port, "_udp", name] => (name, Some(Protocol::Udp), port.strip_prefix('_')?.parse().ok()),
        _ => (name.strip_prefix("tasks.")?, None, None),
    };
    let mut found = BTreeSet::new();
    for service in local.names.get(name)?.iter().filter_map(|address| local.services.get(address)) {
        let published = service.ports.iter().find(|port| protocol.is_none_or(|protocol| port.protocol == protocol));
        let port = number.or(published.map(|port| port.container_port)).unwrap_or(0);
        let endpoints = local.backends(&service.name).iter().filter_map(|address| local.endpoints.get(address));
        found.extend(endpoints.map(|endpoint| (format!("{}.{}", endpoint.slot, endpoint.service), port)));
    }
    Some(found.into_iter().collect())
}

/// Looks up a name for a query of the type SRV.
pub(crate) fn look_up_services(view: &View, client: Ipv4Addr, name: &str) -> Lookup {
    let lowercase = name.to_ascii_lowercase();
    networks_of(view, client)
        .find_map(|local| slots_of(local, &lowercase))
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
