//! Decides whether a Compose file that does not mention networks gets the network `default`.
//!
//! | stack | network |
//! | --- | --- |
//! | exists | as before, so that the same file replaces no task |
//! | is new | yes, unless that would keep its tasks off a node with Docker |

use goat_core::model::network::{MAX_NETWORKS, NETWORKS_LABEL, PROXY_ONLY, tunnel_address_of};
use goat_core::model::validate::validate_name;
use goat_core::model::{Driver, ServiceSpec};
use goat_proto::v1::Node;

use crate::cmd::network;
use crate::cmd::node::has_docker;
use crate::cmd::restore::current_services;
use crate::command_context::CommandContext;
use crate::compose::{Finding, ImplicitNetwork, STACK_LABEL, Stack, default_network};
use crate::exit::{Failure, print_stderr};

/// The slices in a subnet that the cluster chooses.
const MAX_NODES: usize = 240;

/// Returns the stack that fits the cluster. `load` reads the file.
pub async fn load_stack(
    context: &CommandContext,
    load: impl Fn(ImplicitNetwork) -> Result<(Stack, Vec<Finding>), Failure>,
) -> Result<(Stack, Vec<Finding>), Failure> {
    let (without, with) = (load(ImplicitNetwork::None)?, load(ImplicitNetwork::Default));
    if with.as_ref().is_ok_and(|with| with.0.networks == without.0.networks) {
        return Ok(without);
    }
    let (current, name) = (current_services(context).await?, &without.0.name);
    let specs = current.iter().filter(|service| !service.removed).map(|service| &service.spec);
    if let Some(has_network) = has_default_network(specs, name) {
        return if has_network { with } else { Ok(without) };
    }
    let nodes = context.client.list_nodes(None).await?.nodes;
    let obstacle = match (with, validate_name(&default_network(name)), find_obstacle(&nodes)) {
        (_, _, Some(obstacle)) => obstacle,
        (Err(failure), ..) => failure.message,
        (_, Err(invalid), _) => format!("its name {}", invalid.problem),
        // One is kept for `ingress`.
        _ if network::list(context).await?.len() + 1 >= MAX_NETWORKS => {
            format!("the cluster is at its limit of {MAX_NETWORKS} networks")
        }
        (Ok(with), ..) => return Ok(with),
    };
    if without.0.services.len() > 1 {
        print_stderr(&format!("warning: the stack gets no network, so its services have no names: {obstacle}"));
    }
    Ok(without)
}

/// Returns `None` if the stack has no services with containers.
fn has_default_network<'a>(specs: impl Iterator<Item = &'a ServiceSpec>, stack: &str) -> Option<bool> {
    let network = default_network(stack);
    let belongs = |spec: &&ServiceSpec| spec.labels.get(STACK_LABEL).is_some_and(|other| other == stack);
    let containers = specs.filter(belongs).filter(|spec| spec.driver == Driver::Docker);
    containers.map(|spec| spec.attachments().any(|attachment| attachment.name == network)).max()
}

/// Returns the reason why a network would not reach all nodes with Docker.
fn find_obstacle(nodes: &[Node]) -> Option<String> {
    let nodes: Vec<_> = nodes.iter().filter(|node| has_docker(node) && node.state != "down").collect();
    let problem = |node: &&Node| {
        let labels = node.labels.clone().into_iter().collect();
        let address = tunnel_address_of(&node.address, &labels).filter(|address| !address.is_loopback());
        match labels.get(NETWORKS_LABEL).map(String::as_str) {
            None => Some(format!("the agent of {} is too old", node.name)),
            Some(PROXY_ONLY) => Some(format!("the agent or Docker on {} does not run as root", node.name)),
            Some(_) => address.is_none().then(|| format!("{} has no IPv4 address besides loopback", node.name)),
        }
    };
    match nodes.len() {
        0 => Some("no node has Docker".into()),
        1..=MAX_NODES => nodes.iter().find_map(problem),
        count => Some(format!("{count} nodes need a subnet larger than /16; declare it under `networks`")),
    }
}

#[cfg(test)]
mod tests {
    use goat_core::model::NetworkAttachment;
    use goat_proto::v1::Inventory;

    use super::*;

    fn node(address: &str, networks: &str, driver: &str) -> Node {
        Node {
            name: "w1".into(),
            address: address.into(),
            labels: [(NETWORKS_LABEL.into(), networks.into())].into(),
            inventory: Some(Inventory { drivers: vec![driver.into()], ..Inventory::default() }),
            ..Node::default()
        }
    }

    #[test]
    fn a_new_stack_gets_a_network_only_if_it_reaches_all_nodes_with_docker() {
        let able = node("192.0.2.1", "vxlan", "docker");
        let next_to = |other| find_obstacle(&[able.clone(), other]).unwrap_or_default();
        assert_eq!(next_to(node("192.0.2.2", PROXY_ONLY, "process")), "");
        assert_eq!(next_to(Node { state: "down".into(), ..node("192.0.2.2", PROXY_ONLY, "docker") }), "");
        assert!(next_to(node("192.0.2.2", PROXY_ONLY, "docker")).contains("does not run as root"));
        assert!(next_to(node("127.0.0.2", "vxlan", "docker")).contains("loopback"));
        assert!(next_to(Node { labels: [].into(), ..able.clone() }).contains("too old"));
        assert!(find_obstacle(&[]).is_some() && find_obstacle(&vec![able.clone(); MAX_NODES + 1]).is_some());
    }

    #[test]
    fn an_existing_stack_stays_as_it_is() {
        let plain = ServiceSpec { labels: [(STACK_LABEL.into(), "shop".into())].into(), ..ServiceSpec::default() };
        let mut attached = plain.clone();
        let name = "shop-default".into();
        attached.container.networks.push(NetworkAttachment { name, is_cluster_wide: true, ..Default::default() });
        assert_eq!(has_default_network([&plain].into_iter(), "shop"), Some(false));
        assert_eq!(has_default_network([&plain, &attached].into_iter(), "shop"), Some(true));
        assert_eq!(has_default_network([&attached].into_iter(), "other"), None);
    }
}
