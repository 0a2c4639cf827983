//! Validation of networks of the cluster, of a service's attachments to them, and of its ingress ports.

use std::collections::BTreeSet;

use super::{Invalid, ensure, ensure_within, validate_name};
use crate::model::network::{
    BUILT_IN_NETWORKS, INGRESS, Ipv4Net, Ipv6Net, MAX_SLICE_BITS, NewNetwork, PEER_PORT, VXLAN_PORT, WIREGUARD_PORT,
    overlaps,
};
use crate::model::{Driver, EndpointMode, NetworkAttachment, Protocol, ServiceSpec};

/// Maximum number of networks of one service.
pub const MAX_ATTACHMENTS: usize = 8;
/// Maximum number of aliases of a service in one network.
pub const MAX_ALIASES: usize = 16;
/// Maximum number of ingress ports of one service.
pub const MAX_INGRESS_PORTS: usize = 128;
/// Maximum size of the keys and values of a network's labels, each with 16 further bytes.
pub const MAX_NETWORK_LABELS_BYTES: usize = 2_048;
/// The smallest slice has five addresses for tasks.
const MAX_SLICE_PREFIX: u8 = 29;
/// The smallest MTU of IPv6 (RFC 8200).
pub const MIN_IPV6_MTU: u32 = 1_280;
/// Global and unique local addresses.
const IPV6_UNICAST: [&str; 2] = ["2000::/3", "fc00::/7"];
/// "This" network, loopback, link-local, multicast and reserved addresses (RFC 6890).
const SPECIAL_SUBNETS: [&str; 4] = ["0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3"];

pub(super) fn validate(spec: &ServiceSpec) -> Result<(), Invalid> {
    let count = spec.attachments().count();
    ensure(spec.routing.endpoint_mode == EndpointMode::Vip || count > 0, "endpoint_mode", || {
        "names resolve only in networks of the cluster; add one with --network".into()
    })?;
    if !spec.uses_cluster_networks() {
        return Ok(());
    }
    if spec.driver == Driver::Process {
        validate_process(spec)?;
    }
    ensure(count == spec.container.networks.len(), "networks", || {
        "a network of the node cannot be combined with networks of the cluster or with ingress ports or routes; remove one"
            .into()
    })?;
    ensure_within("networks", count, "networks", MAX_ATTACHMENTS, "")?;
    let mut names = BTreeSet::new();
    for attachment in spec.attachments() {
        validate_attachment(attachment)?;
        ensure(names.insert(&attachment.name), "networks", || format!("{} is named twice", attachment.name))?;
    }
    validate_ingress_ports(spec)
}

/// A process has the network of its node, where the agent's proxy listens on the ingress ports.
fn validate_process(spec: &ServiceSpec) -> Result<(), Invalid> {
    ensure(spec.attachments().next().is_none(), "networks", || {
        "the process driver cannot join networks; use the docker driver, or publish a port".into()
    })?;
    ensure(!spec.routing.is_traffic_local, "ports", || {
        "the process driver does not support external-traffic=local; mode=host keeps the addresses of clients".into()
    })?;
    let ports = &spec.routing.ingress_ports;
    for port in ports {
        ensure(port.protocol == Protocol::Tcp, "ports", || {
            format!("the ingress port {} of a process must use tcp; use mode=host", port.host_port)
        })?;
        ensure(ports.iter().all(|other| other.host_port != port.container_port), "ports", || {
            format!(
                "a process cannot listen on the ingress port {}, since its node does; choose another target",
                port.container_port
            )
        })?;
    }
    Ok(())
}

fn validate_attachment(attachment: &NetworkAttachment) -> Result<(), Invalid> {
    let NetworkAttachment { name, aliases, ip, mac_address, .. } = attachment;
    validate_name(name).map_err(|invalid| Invalid { field: "networks", ..invalid })?;
    ensure(name != INGRESS, "networks", || {
        format!("{INGRESS} only carries ingress ports; publish one with mode=ingress, or use another network")
    })?;
    ensure(ip.is_empty() && mac_address.is_empty(), "networks", || {
        format!("the cluster chooses the addresses in {name}; remove ip and mac-address")
    })?;
    ensure(aliases.len() <= MAX_ALIASES, "networks", || {
        format!("{} aliases in {name} are over the limit of {MAX_ALIASES}", aliases.len())
    })
}

fn validate_ingress_ports(spec: &ServiceSpec) -> Result<(), Invalid> {
    let ports = &spec.routing.ingress_ports;
    ensure_within("ports", ports.len(), "ingress ports", MAX_INGRESS_PORTS, "; use mode=host")?;
    for port in ports {
        ensure(port.host_ip.is_none(), "ports", || {
            format!("the ingress port {} answers on all addresses of all nodes; remove the address", port.host_port)
        })?;
        ensure(
            port.protocol != Protocol::Udp || ![VXLAN_PORT, WIREGUARD_PORT].contains(&port.host_port),
            "ports",
            || format!("{}/udp carries a tunnel between nodes; choose another port", port.host_port),
        )?;
        ensure((port.host_port, port.protocol) != (PEER_PORT, Protocol::Tcp), "ports", || {
            format!("{PEER_PORT}/tcp connects the agents of nodes; choose another port")
        })?;
    }
    Ok(())
}

/// Validates the parts of a request for a network that do not depend on its subnet.
pub fn validate_network(new: &NewNetwork) -> Result<(), Invalid> {
    validate_name(&new.name)?;
    ensure(!BUILT_IN_NETWORKS.contains(&new.name.as_str()), "name", || {
        format!("{} is one of Docker's own networks; choose another name", new.name)
    })?;
    ensure(new.name != INGRESS || !new.is_internal, "internal", || {
        format!("{INGRESS} carries connections from outside; remove the option")
    })?;
    ensure(new.name != INGRESS || !new.is_attachable, "attachable", || {
        format!("{INGRESS} only carries ingress ports; remove the option")
    })?;
    let least = if new.has_ipv6 { MIN_IPV6_MTU } else { 576 };
    ensure(new.mtu == 0 || (least..=65_000).contains(&new.mtu), "mtu", || {
        format!("{} is not between {least} and 65000; without the option, each node finds it", new.mtu)
    })?;
    new.ipv6_subnet.into_iter().try_for_each(|subnet| validate_ipv6_subnet(subnet, new.has_ipv6))?;
    let bytes: usize = new.labels.iter().map(|(key, value)| key.len() + value.len() + 16).sum();
    ensure_within("labels", bytes, "bytes", MAX_NETWORK_LABELS_BYTES, "; remove some")
}

fn validate_ipv6_subnet(subnet: Ipv6Net, has_ipv6: bool) -> Result<(), Invalid> {
    ensure(has_ipv6, "subnet", || format!("{subnet} is IPv6, which the network does not enable; add --ipv6"))?;
    ensure(subnet == subnet.trunc(), "subnet", || format!("{subnet} has host bits; use {}", subnet.trunc()))?;
    ensure(subnet.prefix_len() <= 96, "subnet", || {
        format!("the prefix length of {subnet} is over 96; the last 32 bits are for the IPv4 address")
    })?;
    let is_unicast = IPV6_UNICAST.iter().any(|range| range.parse().is_ok_and(|range: Ipv6Net| range.contains(&subnet)));
    ensure(is_unicast, "subnet", || format!("{subnet} is not in {}; choose another", IPV6_UNICAST.join(" or ")))
}

/// Validates a subnet and the prefix length of its slices.
pub fn validate_subnet(subnet: Ipv4Net, slice_prefix: u8, is_attachable: bool) -> Result<(), Invalid> {
    ensure(subnet == subnet.trunc(), "subnet", || format!("{subnet} has host bits; use {}", subnet.trunc()))?;
    let prefix = subnet.prefix_len();
    ensure((8..=26).contains(&prefix), "subnet", || format!("the prefix length of {subnet} is not between 8 and 26"))?;
    let special = SPECIAL_SUBNETS.iter().find(|other| other.parse().is_ok_and(|other| overlaps(subnet, other)));
    ensure(special.is_none(), "subnet", || {
        format!("{subnet} overlaps the reserved addresses {}; choose another", special.copied().unwrap_or_default())
    })?;
    let (least, most) = (prefix + 1, (prefix + MAX_SLICE_BITS).min(MAX_SLICE_PREFIX - u8::from(is_attachable)));
    ensure((least..=most).contains(&slice_prefix), "slice_prefix", || {
        format!("{slice_prefix} is not between {least} and {most}, which fit the subnet {subnet}")
    })
}
