//! The networks and the published ports of a service.

use bollard_stubs::models::{
    self as docker, EndpointPortConfigProtocolEnum as PortProtocol, EndpointPortConfigPublishModeEnum as PublishMode,
    EndpointSpecModeEnum as DockerMode,
};
use goat_core::model::network::BUILT_IN_NETWORKS;
use goat_core::model::validate::routing::MAX_ATTACHMENTS;
use goat_core::model::{EndpointMode, Network, NetworkAttachment, Port, Protocol, ServiceSpec};
use goat_core::state::{Service, State};
use goat_proto::convert::{WireEnum, parse_enum_or};
use tonic::Status;

use super::{Reader, number, or_empty, own_name, refuse, set};
use crate::docker_api::object_id;

/// Returns the id of a network. A later one with the same name has another id.
pub fn id_of(network: &Network) -> String {
    object_id("network", &network.name, network.created_at_ms)
}

/// Returns the network with this name, id or beginning of an id. The name is Docker's or GOAT's.
pub fn find<'a>(state: &'a State, reference: &str) -> Result<&'a Network, Status> {
    let plan = state.address_plan();
    let named =
        plan.network(&own_name(reference)).filter(|row| row.name == reference || row.docker_name() == reference);
    let found = named.or_else(|| super::super::only_match(plan.networks(), reference, |row| id_of(row)));
    found.ok_or_else(|| Status::not_found(format!("network {reference:.80} not found")))
}

pub(super) fn read(
    reader: &mut Reader<'_>,
    from: &mut docker::ServiceSpec,
    spec: &mut ServiceSpec,
) -> Result<(), Status> {
    // Clients before version 1.25 of the API put the networks next to the task's spec.
    let (older, task) = (from.networks.take(), from.task_template.get_or_insert_default());
    task.networks = task.networks.as_ref().and_then(set).or(older).as_ref().and_then(set);
    if let Some(count) = task.networks.as_ref().map(Vec::len).filter(|count| *count > MAX_ATTACHMENTS) {
        return Err(refuse("Networks", format_args!("{count} networks are over the limit of {MAX_ATTACHMENTS}")));
    }
    for attachment in task.networks.iter_mut().flatten() {
        let mut attachment = read_attachment(reader, attachment)?;
        // Other tasks look up the name that Docker's clients gave the service.
        let name = from.name.iter().filter(|name| name.contains('_') && attachment.is_cluster_wide);
        attachment.aliases.extend(name.filter(|name| !attachment.aliases.contains(name)).cloned().collect::<Vec<_>>());
        spec.container.networks.push(attachment);
    }
    let endpoint = from.endpoint_spec.get_or_insert_default();
    endpoint.mode = endpoint.mode.filter(|mode| *mode != DockerMode::EMPTY).or(Some(DockerMode::VIP));
    // Without a network, a service has no name to resolve.
    if endpoint.mode == Some(DockerMode::DNSRR) && spec.attachments().next().is_some() {
        spec.routing.endpoint_mode = EndpointMode::Dnsrr;
    }
    for port in endpoint.ports.iter_mut().flatten() {
        if port.publish_mode == Some(PublishMode::HOST) {
            spec.ports.push(read_port(port)?);
        } else {
            port.publish_mode = Some(PublishMode::INGRESS);
            spec.routing.ingress_ports.push(read_port(port)?);
        }
    }
    Ok(())
}

fn read_attachment(
    reader: &mut Reader<'_>,
    from: &mut docker::NetworkAttachmentConfig,
) -> Result<NetworkAttachment, Status> {
    let (target, aliases) = (or_empty(&from.target), or_empty(&from.aliases));
    if !or_empty(&from.driver_opts).is_empty() {
        reader.warnings.push(format!("the driver options for the network {target:.80} have no effect"));
    }
    // As in Swarm, aliases have no effect there. `docker stack deploy` always sends one.
    if BUILT_IN_NETWORKS.contains(&target.as_str()) {
        return Ok(NetworkAttachment { name: target, ..NetworkAttachment::default() });
    }
    // Only goatctl can add a network of the nodes.
    let mut current = reader.current.iter().flat_map(|spec| &spec.container.networks);
    if current.any(|own| !own.is_cluster_wide && own.name == target) {
        return Ok(NetworkAttachment { name: target, aliases, ..NetworkAttachment::default() });
    }
    let network = find(reader.state, &target)?;
    from.target = Some(id_of(network));
    Ok(NetworkAttachment { name: network.name.clone(), aliases, is_cluster_wide: true, ..NetworkAttachment::default() })
}

fn read_port(from: &mut docker::EndpointPortConfig) -> Result<Port, Status> {
    let protocol = from.protocol.filter(|protocol| *protocol != PortProtocol::EMPTY).unwrap_or(PortProtocol::TCP);
    from.protocol = Some(protocol);
    Ok(Port {
        host_port: number("Ports.PublishedPort", from.published_port)?,
        container_port: number("Ports.TargetPort", from.target_port)?,
        protocol: parse_enum_or("Ports.Protocol", protocol.as_ref(), Protocol::Tcp)?,
        host_ip: None,
    })
}

pub fn write_port(port: &Port, mode: PublishMode) -> docker::EndpointPortConfig {
    docker::EndpointPortConfig {
        name: None,
        protocol: port.protocol.wire_name().parse().ok(),
        target_port: Some(port.container_port.into()),
        published_port: set(&port.host_port.into()),
        publish_mode: Some(mode),
    }
}

pub(super) fn write_attachments(state: &State, spec: &ServiceSpec) -> Vec<docker::NetworkAttachmentConfig> {
    let write = |attachment: &NetworkAttachment| {
        let network = state.address_plan().network(&attachment.name).filter(|_| attachment.is_cluster_wide);
        let target = Some(network.map_or_else(|| attachment.name.clone(), id_of));
        docker::NetworkAttachmentConfig { target, aliases: set(&attachment.aliases), driver_opts: None }
    };
    spec.container.networks.iter().map(write).collect()
}

pub(super) fn write_endpoint(spec: &ServiceSpec) -> docker::EndpointSpec {
    let ingress = spec.routing.ingress_ports.iter().map(|port| write_port(port, PublishMode::INGRESS));
    let ports = ingress.chain(spec.ports.iter().map(|port| write_port(port, PublishMode::HOST)));
    let mode = if spec.routing.endpoint_mode == EndpointMode::Dnsrr { DockerMode::DNSRR } else { DockerMode::VIP };
    docker::EndpointSpec { mode: Some(mode), ports: set(&ports.collect()) }
}

/// Returns the ports and the virtual IPs that a service has.
pub fn endpoint(state: &State, service: &Service) -> docker::ServiceEndpoint {
    let (plan, spec) = (state.address_plan(), write_endpoint(&service.spec));
    let virtual_ip = |address| {
        let network = plan.network_of(address)?;
        let addr = Some(format!("{address}/{}", network.subnet.prefix_len()));
        Some(docker::ServiceEndpointVirtualIps { network_id: Some(id_of(network)), addr })
    };
    let addresses = plan.virtual_ips_of(service.id).filter(|_| service.spec.routing.endpoint_mode == EndpointMode::Vip);
    let virtual_ips = set(&addresses.filter_map(virtual_ip).collect());
    docker::ServiceEndpoint { ports: spec.ports.clone(), spec: Some(spec), virtual_ips }
}
