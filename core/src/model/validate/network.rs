//! Validation of a container's network and name resolution.

use std::net::IpAddr;

use super::{Invalid, ensure};
use crate::model::file::is_file_name;
use crate::model::{ContainerOptions, HealthProbe, NetworkAttachment, ServiceSpec};

pub(super) fn validate(spec: &ServiceSpec) -> Result<(), Invalid> {
    let networks = &spec.container.networks;
    let local = networks.len() - spec.attachments().count();
    ensure(local <= 1, "networks", || format!("{local} networks of the node are over the limit of 1"))?;
    for network in networks {
        validate_attachment(network)?;
        validate_use(spec, network)?;
    }
    validate_names(&spec.container)
}

fn validate_attachment(
    network @ NetworkAttachment { name, aliases, ip, mac_address, .. }: &NetworkAttachment,
) -> Result<(), Invalid> {
    for name in aliases.iter().chain([name]) {
        ensure(is_file_name(name), "networks", || {
            format!("\"{name:.80}\" is not 1 to 64 of a-z, A-Z, 0-9, -, _ and .")
        })?;
    }
    ensure(!["host", "none", "bridge"].contains(&name.as_str()) || !network.has_options(), "networks", || {
        format!("{name} has no aliases or fixed addresses; use a network of `docker network create`")
    })?;
    ensure(ip.is_empty() || ip.parse::<IpAddr>().is_ok(), "networks", || format!("\"{ip:.80}\" is not an IP address"))?;
    let is_byte = |part: &str| part.len() == 2 && part.bytes().all(|digit| digit.is_ascii_hexdigit());
    ensure(
        mac_address.is_empty() || (mac_address.len() == 17 && mac_address.split(':').all(is_byte)),
        "networks",
        || format!("\"{mac_address:.80}\" is not a MAC address, as in 02:00:00:00:00:01"),
    )
}

fn validate_use(spec: &ServiceSpec, network: &NetworkAttachment) -> Result<(), Invalid> {
    let is_probed = spec
        .health
        .as_ref()
        .is_some_and(|health| !matches!(health.probe, HealthProbe::Command { .. } | HealthProbe::Image));
    ensure(network.name != "none" || (spec.ports.is_empty() && !is_probed), "networks", || {
        "nothing reaches the network none; remove the ports, and use a command as the health check".into()
    })?;
    let is_mapped = spec.ports.iter().any(|port| port.host_port != port.container_port || port.host_ip.is_some());
    ensure(network.name != "host" || !is_mapped, "ports", || {
        "the network host cannot map ports; use the same number twice, as in 80:80, to reserve one".into()
    })
}

fn validate_names(options: &ContainerOptions) -> Result<(), Invalid> {
    for server in &options.dns {
        ensure(server.parse::<IpAddr>().is_ok(), "dns", || format!("{server:?} is not an IP address"))?;
    }
    for host in &options.hosts {
        let address = host.split_once(':').filter(|(name, _)| !name.is_empty()).map(|(_, address)| address);
        let is_address = |address: &str| address == "host-gateway" || address.parse::<IpAddr>().is_ok();
        ensure(address.is_some_and(is_address), "hosts", || {
            format!("{host:?} is not of the form NAME:IP, as in db:10.0.0.5")
        })?;
    }
    Ok(())
}
