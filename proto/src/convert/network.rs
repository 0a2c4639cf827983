//! Networks, the entries of endpoint tables, and the ports of services.

use std::net::{Ipv4Addr, Ipv6Addr};

use goat_core::endpoints::{Endpoint, Entry, ServiceEntry, SliceEntry};
use goat_core::model::network::{Ipv4Net, Ipv6Net, NewNetwork, Routing, TaskAddress, WireGuardPeer};
use goat_core::model::{EndpointMode, Network, Port, Protocol, Route, ServiceSpec, Version};

use super::fields::convert_fields;
use super::wire_enum::WireEnum;
use super::{Error, first_chars, parse, parse_enum_or, port};
use crate::v1::{self, address_entry};

/// The mode of a port that answers on every node.
pub const INGRESS_MODE: &str = "ingress";

fn read_port((at, wire): (usize, &v1::Port)) -> Result<Port, Error> {
    if !["", "host", INGRESS_MODE].contains(&wire.mode.as_str()) {
        let problem = format!("{:?} is not one of host, ingress", first_chars(&wire.mode));
        return Err(Error::new(format!("ports[{at}].mode"), problem));
    }
    Ok(Port {
        host_port: port(format!("ports[{at}].host_port"), wire.host_port)?,
        container_port: port(format!("ports[{at}].container_port"), wire.container_port)?,
        protocol: parse_enum_or(&format!("ports[{at}].protocol"), &wire.protocol, Protocol::default())?,
        host_ip: wire.host_ip.as_deref().map(|ip| parse(&format!("ports[{at}].host_ip"), ip)).transpose()?,
    })
}

impl From<Port> for v1::Port {
    fn from(core: Port) -> Self {
        Self {
            host_port: core.host_port.into(),
            container_port: core.container_port.into(),
            protocol: core.protocol.wire_name().into(),
            host_ip: core.host_ip.map(|ip| ip.to_string()),
            mode: String::new(),
            local_traffic: false,
        }
    }
}

/// Returns the host ports of a spec, and its routing.
pub(super) fn read_ports(wire: &v1::ServiceSpec) -> Result<(Vec<Port>, Routing), Error> {
    let of_mode = |is_ingress| {
        let ports = wire.ports.iter().enumerate().filter(|(_, port)| (port.mode == INGRESS_MODE) == is_ingress);
        ports.map(read_port).collect::<Result<Vec<_>, _>>()
    };
    let endpoint_mode = parse_enum_or("endpoint_mode", &wire.endpoint_mode, EndpointMode::default())?;
    let is_traffic_local = wire.ports.iter().any(|port| port.local_traffic);
    let differs = |port: &v1::Port| port.local_traffic != (is_traffic_local && port.mode == INGRESS_MODE);
    if let Some(at) = wire.ports.iter().position(differs) {
        let problem =
            "external-traffic=local must be set for all ingress ports of a service or for none, and for no host port";
        return Err(Error::new(format!("ports[{at}]"), problem));
    }
    let routes = wire.routes.iter().cloned().map(Route::try_from).collect::<Result<_, _>>()?;
    Ok((of_mode(false)?, Routing { endpoint_mode, ingress_ports: of_mode(true)?, is_traffic_local, routes }))
}

/// Returns the host ports and the ingress ports of a spec.
pub(super) fn ports(core: &ServiceSpec) -> Vec<v1::Port> {
    let local_traffic = core.routing.is_traffic_local;
    let ingress = core.routing.ingress_ports.iter().map(|port| v1::Port {
        mode: INGRESS_MODE.into(),
        local_traffic,
        ..(*port).into()
    });
    core.ports.iter().copied().map(v1::Port::from).chain(ingress).collect()
}

/// Returns the name of a spec's endpoint mode; empty for the default.
pub(super) fn endpoint_mode(core: &ServiceSpec) -> String {
    let mode = core.routing.endpoint_mode;
    if mode == EndpointMode::default() { String::new() } else { mode.wire_name().into() }
}

fn not_a_subnet(text: &str, example: &str) -> Error {
    Error::new("subnet", format!("{:?} is not a subnet; use one like {example}", first_chars(text)))
}

fn subnet(text: &str) -> Result<Ipv4Net, Error> {
    text.parse().map_err(|_| not_a_subnet(text, "10.9.0.0/16"))
}

fn ipv6_subnet(text: &str) -> Result<Option<Ipv6Net>, Error> {
    (!text.is_empty()).then(|| text.parse().map_err(|_| not_a_subnet(text, "fd00:9::/64"))).transpose()
}

impl v1::CreateNetworkRequest {
    /// Sets the IPv4 or the IPv6 subnet, as the text requires.
    ///
    /// # Errors
    /// The request already has a subnet of that version.
    pub fn add_subnet(&mut self, text: String) -> Result<(), Error> {
        let field = if text.contains(':') { &mut self.ipv6_subnet } else { &mut self.subnet };
        if !field.is_empty() {
            let problem =
                format!("{:?} is one too many; a network has one for IPv4 and one for IPv6", first_chars(&text));
            return Err(Error::new("subnet", problem));
        }
        *field = text;
        Ok(())
    }
}

impl TryFrom<v1::CreateNetworkRequest> for NewNetwork {
    type Error = Error;

    fn try_from(wire: v1::CreateNetworkRequest) -> Result<Self, Error> {
        let mut new = Self {
            name: wire.name,
            subnet: (!wire.subnet.is_empty()).then(|| subnet(&wire.subnet)).transpose()?,
            is_internal: wire.internal,
            labels: wire.labels.into_iter().collect(),
            is_attachable: wire.attachable,
            has_ipv6: wire.ipv6,
            ipv6_subnet: ipv6_subnet(&wire.ipv6_subnet)?,
            ..Self::default()
        };
        for (key, value) in &wire.options {
            match key.as_str() {
                "mtu" | "com.docker.network.driver.mtu" => new.mtu = parse("options.mtu", value)?,
                "slice-prefix" => new.slice_prefix = Some(parse("options.slice-prefix", value)?),
                "encrypted" => new.is_encrypted = value.is_empty() || parse("options.encrypted", value)?,
                _ => {
                    return Err(Error::new(
                        "options",
                        format!("{:?} is not mtu, slice-prefix or encrypted", first_chars(key)),
                    ));
                }
            }
        }
        Ok(new)
    }
}

convert_fields! {
    Network = v1::Network {
        same: name, mtu, created_at_ms;
        collections: labels;
        renamed: is_internal = internal, is_encrypted = encrypted, is_attachable = attachable;
    }
    try_read(wire) {
        subnet: subnet(&wire.subnet)?,
        slice_prefix: wire.slice_prefix.try_into().map_err(|_| Error::new("slice_prefix", "is above 255"))?,
        ipv6_subnet: ipv6_subnet(&wire.ipv6_subnet)?,
    }
    write(core) {
        subnet: core.subnet.to_string(),
        slice_prefix: core.slice_prefix.into(),
        ipv6_subnet: core.ipv6_subnet.map(|subnet| subnet.to_string()).unwrap_or_default(),
    }
}

convert_fields! {
    ServiceEntry = v1::ServiceEntry { same: name, aliases, stack; }
    try_read(wire) {
        mode: parse_enum_or("endpoint_mode", &wire.endpoint_mode, EndpointMode::default())?,
        ports: wire.ports.iter().enumerate().map(read_port).collect::<Result<_, _>>()?,
    }
    write(core) { endpoint_mode: core.mode.wire_name().into(), ports: core.ports.into_iter().map(Into::into).collect(), }
}

convert_fields! {
    SliceEntry = v1::SliceEntry {
        same: tunnel_address, answers_probes;
        renamed: node_name = node, is_connected = connected, is_proxied = proxied, is_further = further;
    }
    try_read(wire) {
        node: parse("node_id", &wire.node_id)?,
        wireguard: wireguard_peer(wire.wireguard_key, wire.wireguard_port)?,
    }
    write(core) {
        node_id: core.node.to_string(),
        wireguard_port: core.wireguard.as_ref().map_or(0, |peer| peer.port.into()),
        wireguard_key: core.wireguard.map(|peer| peer.public_key).unwrap_or_default(),
    }
}

convert_fields! {
    Endpoint = v1::EndpointEntry {
        same: service, slot, forwards_names, names;
        renamed: is_ready = ready, is_traffic_local = local_traffic, is_process = process;
    }
    try_read(wire) {
        task: parse("task_id", &wire.task_id)?,
        ports: wire.ports.iter().enumerate().map(read_port).collect::<Result<_, _>>()?,
        routed_version: Version(wire.routed_version),
    }
    write(core) {
        task_id: core.task.to_string(),
        ports: core.ports.into_iter().map(Into::into).collect(),
        routed_version: core.routed_version.0,
    }
}

/// Converts an address with its entry; `None` stands for its removal.
pub fn address_entry(address: Ipv4Addr, entry: Option<Entry>) -> v1::AddressEntry {
    let entry = entry.map(|entry| match entry {
        Entry::Network(network) => address_entry::Entry::Network(network.into()),
        Entry::Service(service) => address_entry::Entry::Service(service.into()),
        Entry::Slice(slice) => address_entry::Entry::Slice(slice.into()),
        Entry::Endpoint(endpoint) => address_entry::Entry::Endpoint(endpoint.into()),
    });
    v1::AddressEntry { address: address.to_bits(), entry }
}

fn wireguard_peer(public_key: String, number: u32) -> Result<Option<WireGuardPeer>, Error> {
    (!public_key.is_empty())
        .then(|| Ok(WireGuardPeer { public_key, port: port("wireguard_port".to_owned(), number)? }))
        .transpose()
}

/// The reverse of [`address_entry()`].
pub fn read_address_entry(wire: v1::AddressEntry) -> Result<(Ipv4Addr, Option<Entry>), Error> {
    let address = Ipv4Addr::from_bits(wire.address);
    let entry = match wire.entry {
        None => return Ok((address, None)),
        Some(address_entry::Entry::Network(network)) => Entry::Network(network.try_into()?),
        Some(address_entry::Entry::Service(service)) => Entry::Service(service.try_into()?),
        Some(address_entry::Entry::Slice(slice)) => Entry::Slice(slice.try_into()?),
        Some(address_entry::Entry::Endpoint(endpoint)) => Entry::Endpoint(endpoint.try_into()?),
    };
    Ok((address, Some(entry)))
}

convert_fields! {
    TaskAddress = v1::TaskAddress { same: network, address, gateway; renamed: is_attachable = attachable; }
    read(wire) { ipv6_address: <[u8; 16]>::try_from(&wire.ipv6_address[..]).ok().map(Ipv6Addr::from), }
    write(core) { ipv6_address: core.ipv6_address.map(|address| address.octets().to_vec()).unwrap_or_default().into(), }
}
