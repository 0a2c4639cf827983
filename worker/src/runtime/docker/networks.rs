//! The Docker networks through which containers join networks of the cluster. Each one uses a bridge that the agent has
//! created. Docker only connects containers to it, with the addresses that the managers chose.

use std::collections::{BTreeSet, HashMap};
use std::net::Ipv4Addr;

use bollard::models::{
    ContainerCreateBody, EndpointIpamConfig, EndpointSettings, Ipam, IpamConfig, NetworkConnectRequest,
    NetworkCreateRequest, NetworkingConfig,
};
use bollard::{Docker, query_parameters as query};
use goat_core::model::network::{INGRESS, TaskAddress};
use goat_core::model::{ClusterId, Network, NodeId};

use super::container::{foreign, labels};
use super::daemon::api_version::NegotiatedVersion;
use super::daemon::error::DockerError;
use super::daemon::timeouts::{self, call_daemon, with_timeout};
use crate::runtime::Error;
use crate::task::StartRequest;

/// The label with the settings that a Docker network cannot change.
const SETTINGS_LABEL: &str = "io.goat.network";

/// This node's part of a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bridge {
    pub network: Network,
    /// The names of the bridge and of the tunnel.
    pub name: String,
    pub tunnel: String,
    pub gateway: Ipv4Addr,
    pub mtu: u32,
}

impl Bridge {
    fn settings(&self) -> String {
        format!("{} {} {} {}", self.network.name, self.network.subnet, self.network.created_at_ms, self.gateway)
    }

    fn docker_name(&self, node: NodeId) -> String {
        network_name(node, &self.network.name, self.network.is_attachable)
    }

    /// Returns the subnets, each with the range in which Docker may choose addresses itself.
    fn addresses(&self) -> Vec<IpamConfig> {
        let (network, gateway) = (&self.network, self.gateway);
        let range = network.attached_range(gateway).unwrap_or(network.slice_of(gateway));
        let config = |texts: [String; 3]| {
            let [subnet, ip_range, gateway] = texts.map(Some);
            IpamConfig { subnet, ip_range, gateway, auxiliary_addresses: None }
        };
        let ipv6 = || {
            let [subnet, range] = [network.subnet, range].map(|range| network.ipv6_range_of(range));
            Some([subnet?.to_string(), range?.to_string(), network.ipv6_of(gateway)?.to_string()])
        };
        let ipv4 = [network.subnet.to_string(), range.to_string(), gateway.to_string()];
        [ipv4].into_iter().chain(ipv6()).map(config).collect()
    }

    /// With `has_nftables`, no rule of the agent can override Docker's, so Docker must not isolate the network.
    fn request(&self, cluster: ClusterId, node: NodeId, has_nftables: bool) -> NetworkCreateRequest {
        let mut options = vec![
            ("bridge.name", self.name.clone()),
            ("driver.mtu", self.mtu.to_string()),
            // Docker would also masquerade packets for other nodes.
            ("bridge.enable_ip_masquerade", false.to_string()),
            ("bridge.enable_icc", (!self.network.is_ingress()).to_string()),
            // From version 28 on, Docker drops packets for containers that arrive on other interfaces.
            ("bridge.trusted_host_interfaces", self.tunnel.clone()),
        ];
        if has_nftables {
            let modes = ["bridge.gateway_mode_ipv4", "bridge.gateway_mode_ipv6"];
            options.extend(modes.map(|mode| (mode, "nat-unprotected".to_owned())));
        }
        let options = options.into_iter().map(|(key, value)| (format!("com.docker.network.{key}"), value));
        let labels = [
            (labels::CLUSTER, cluster.to_string()),
            (labels::NODE, node.to_string()),
            (SETTINGS_LABEL, self.settings()),
        ];
        NetworkCreateRequest {
            name: self.docker_name(node),
            enable_ipv6: Some(self.network.ipv6_subnet.is_some()),
            driver: Some("bridge".into()),
            internal: Some(self.network.is_internal && !has_nftables),
            ipam: Some(Ipam { config: Some(self.addresses()), ..Ipam::default() }),
            options: Some(options.collect()),
            labels: Some(labels.map(|(key, value)| (key.to_owned(), value)).into()),
            ..NetworkCreateRequest::default()
        }
    }
}

/// Returns Docker's name for a node's part of a network. People type that of an attachable one.
pub fn network_name(node: NodeId, network: &str, is_attachable: bool) -> String {
    if is_attachable { network.to_owned() } else { format!("goat-{network}-{node}") }
}

/// The state of a node's Docker networks.
#[derive(Debug, Default)]
pub struct Reconciled {
    /// The gateways of the wanted networks that exist.
    pub ready: BTreeSet<Ipv4Addr>,
    /// The reason why one of the others does not.
    pub problem: Option<String>,
    /// The names of networks that could not be removed yet.
    pub remaining: Vec<String>,
}

/// The Docker networks of one node.
#[derive(Debug)]
pub struct DockerNetworks {
    cluster: ClusterId,
    node: NodeId,
    socket: String,
}

impl DockerNetworks {
    pub fn new(cluster: ClusterId, node: NodeId, socket: &str) -> Self {
        Self { cluster, node, socket: socket.into() }
    }

    /// Returns the nodes of the cluster that have networks in the daemon. Up to format 13, networks did not name their cluster.
    pub async fn nodes_of_cluster(&self) -> Result<BTreeSet<NodeId>, Error> {
        let (_, listed) = self.list_with_label(labels::cluster_filter(self.cluster)).await?;
        Ok(listed.iter().filter_map(|found| labels::read_node(found.labels.as_ref()?)).collect())
    }

    /// Whether the node has an agent on this machine, or a running container in one of its networks.
    pub async fn are_in_use(&self) -> Result<bool, Error> {
        let (client, present) = self.list().await?;
        for (id, _) in present {
            let inspection = client.inspect_network(&id, None::<query::InspectNetworkOptions>);
            if call_daemon(timeouts::INSPECT, inspection).await?.containers.is_some_and(|all| !all.is_empty()) {
                return Ok(true);
            }
        }
        Ok(foreign::is_attended(self.node).await)
    }

    /// Creates and removes networks. Fails only if the daemon does not answer.
    pub async fn reconcile(&self, wanted: &[Bridge]) -> Result<Reconciled, Error> {
        let ((client, present), mut result) = (self.list().await?, Reconciled::default());
        let settings: BTreeSet<String> = wanted.iter().map(Bridge::settings).collect();
        let obsolete: Vec<_> = present.iter().filter(|(_, other)| !settings.contains(other)).collect();
        for (id, settings) in obsolete {
            let removed = with_timeout(timeouts::REMOVE, client.remove_network(id)).await;
            // Docker may still be disconnecting the last container.
            if refusal(removed)?.is_some() {
                result.remaining.extend(settings.split(' ').next().map(str::to_owned));
            }
        }
        for bridge in wanted {
            let name = &bridge.network.name;
            let refused = if present.iter().any(|(_, other)| *other == bridge.settings()) {
                None
            } else if result.remaining.contains(name) {
                Some("an earlier network with this name still has containers".to_owned())
            } else if is_taken(&client, &bridge.docker_name(self.node)).await? {
                Some("the daemon has another network with this name; remove that one".to_owned())
            } else {
                let request = bridge.request(self.cluster, self.node, has_nftables(&client).await?);
                refusal(with_timeout(timeouts::REMOVE, client.create_network(request)).await)?
            };
            match refused {
                None => _ = result.ready.insert(bridge.gateway),
                Some(message) => result.problem = Some(format!("Docker cannot create the network {name}: {message}")),
            }
        }
        Ok(result)
    }

    /// Returns a client, and the id and the settings of each network of this node.
    async fn list(&self) -> Result<(Docker, Vec<(String, String)>), Error> {
        let (client, listed) = self.list_with_label(labels::node_filter(self.node)).await?;
        let present = listed.into_iter().filter_map(|found| Some((found.id?, found.labels?.remove(SETTINGS_LABEL)?)));
        Ok((client, present.collect()))
    }

    async fn list_with_label(&self, filter: String) -> Result<(Docker, Vec<bollard::models::Network>), Error> {
        let client = NegotiatedVersion::default().client(&self.socket)?;
        let filters = HashMap::from([("label", vec![filter])]);
        let options = query::ListNetworksOptionsBuilder::default().filters(&filters).build();
        let listed = call_daemon(timeouts::LIST, client.list_networks(Some(options))).await?;
        Ok((client, listed))
    }
}

/// Whether the daemon's firewall backend is nftables, which exists from Docker 29 on.
async fn has_nftables(client: &Docker) -> Result<bool, Error> {
    let info = call_daemon(timeouts::INSPECT, client.info()).await?;
    Ok(info.firewall_backend.and_then(|backend| backend.driver).is_some_and(|driver| driver.starts_with("nftables")))
}

/// Before API version 1.44, Docker would create a second network with the name, and then find neither by it.
async fn is_taken(client: &Docker, name: &str) -> Result<bool, Error> {
    let listed = call_daemon(timeouts::LIST, client.list_networks(None::<query::ListNetworksOptions>)).await?;
    Ok(listed.iter().any(|other| other.name.as_deref() == Some(name)))
}

/// Returns the daemon's message if it has refused a call.
fn refusal<T>(result: Result<T, DockerError>) -> Result<Option<String>, Error> {
    match result {
        Ok(_) => Ok(None),
        Err(DockerError::Response { message, .. }) => Ok(Some(message)),
        Err(other) => Err(other.into_unreachable()),
    }
}

fn endpoint(address: &TaskAddress, request: &StartRequest) -> EndpointSettings {
    let (ipv4_address, ipv6_address) =
        (Some(address.address.to_string()), address.ipv6_address.map(|ip| ip.to_string()));
    let fixed = EndpointIpamConfig { ipv4_address, ipv6_address, ..EndpointIpamConfig::default() };
    let gw_priority = (request.outgoing_address == Some(address.address)).then_some(1);
    EndpointSettings { ipam_config: Some(fixed), gw_priority, ..EndpointSettings::default() }
}

/// Returns the service's options, or else those in the machine's resolv.conf, without `ndots`: with any value of it,
/// Docker's resolver does not forward names that have no dot.
fn resolver_options(own: &[String], resolv_conf: &str) -> Vec<String> {
    let of_machine =
        resolv_conf.lines().filter_map(|line| line.strip_prefix("options")).flat_map(str::split_whitespace);
    let mut options = if own.is_empty() { of_machine.map(str::to_owned).collect() } else { own.to_vec() };
    options.retain(|option| !option.contains("ndots"));
    // Docker takes an empty list for the machine's options. This one is the default of resolvers.
    if options.is_empty() { vec!["attempts:2".into()] } else { options }
}

/// Puts a container into its first network of the cluster, and lets it ask the DNS server there before its own.
pub(super) fn with_first_network(mut body: ContainerCreateBody, request: &StartRequest) -> ContainerCreateBody {
    let Some(first) = request.addresses.first() else { return body };
    let (name, host) =
        (network_name(request.node_id, &first.network, first.is_attachable), body.host_config.get_or_insert_default());
    host.network_mode = Some(name.clone());
    if first.network != INGRESS {
        host.dns.get_or_insert_default().insert(0, first.gateway.to_string());
        let of_machine = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        host.dns_options = Some(resolver_options(&request.spec.container.dns_options, &of_machine));
    }
    body.networking_config =
        Some(NetworkingConfig { endpoints_config: Some([(name, endpoint(first, request))].into()) });
    body
}

/// Connects a created container to its other networks. Before API version 1.44, it can be created with only one.
pub(super) async fn connect_others(
    client: &Docker,
    request: &StartRequest,
    container: &str,
) -> Result<(), DockerError> {
    for address in request.addresses.iter().skip(1) {
        let connection =
            NetworkConnectRequest { container: container.into(), endpoint_config: Some(endpoint(address, request)) };
        let name = network_name(request.node_id, &address.network, address.is_attachable);
        // Somebody may have removed the network, which the agent then creates again.
        let connected = with_timeout(timeouts::INSPECT, client.connect_network(&name, connection)).await;
        connected.map_err(|error| DockerError::Classified(error.into_unreachable()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_in_a_network_never_gets_the_option_ndots() {
        let machine = "nameserver 127.0.0.11\noptions edns0 ndots:0\noptions trust-ad\n";
        assert_eq!(resolver_options(&[], machine), ["edns0", "trust-ad"]);
        assert_eq!(resolver_options(&["ndots:2".into(), "rotate".into()], machine), ["rotate"]);
        assert_eq!(resolver_options(&[], "options ndots:0"), ["attempts:2"]);
    }
}
