//! The addresses at which a stack answers.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use goat_proto::convert::INGRESS_MODE;
use goat_proto::v1::{ListNodesRequest, ListServicesRequest, ListTasksRequest, Node, Port};

use crate::client::Client;
use crate::compose::STACK_LABEL;
use crate::exit::Failure;

/// Returns each service that has published ports, with its addresses.
pub async fn find(client: &Client, stack: &str) -> Result<Vec<(String, Vec<String>)>, Failure> {
    let services = client.list_services(ListServicesRequest::default()).await?.services.into_iter();
    let specs = services.filter_map(|service| Some((service.id, service.spec?)));
    let specs: Vec<_> = specs
        .filter(|(_, spec)| !spec.ports.is_empty() && spec.labels.get(STACK_LABEL).is_some_and(|it| it == stack))
        .collect();
    let nodes = if specs.is_empty() { Vec::new() } else { client.list_nodes(ListNodesRequest::default()).await?.nodes };
    let mut found = Vec::new();
    for (service, spec) in specs {
        let tasks =
            client.find_tasks(ListTasksRequest { service, ..Default::default() }).await?.unwrap_or_default().tasks;
        let hosts: BTreeSet<&String> =
            tasks.iter().filter(|task| task.state == "running").map(|task| &task.node_id).collect();
        let answers = |port: &Port, node: &Node| {
            hosts.contains(&node.id)
                || (port.mode == INGRESS_MODE && !port.local_traffic && node.state == "ready" && !hosts.is_empty())
        };
        let places = spec.ports.iter().flat_map(|port| nodes.iter().map(move |node| (port, node)));
        let addresses: Vec<_> =
            places.filter(|(port, node)| answers(port, node)).map(|(port, node)| address(port, node)).collect();
        found.extend((!addresses.is_empty()).then_some((spec.name, addresses)));
    }
    Ok(found)
}

fn address(port: &Port, node: &Node) -> String {
    let own = port.host_ip().parse::<IpAddr>().ok().filter(|ip| !ip.is_unspecified());
    let place = match own.or(node.address.parse().ok()) {
        Some(ip) => SocketAddr::new(ip, port.host_port as u16).to_string(),
        None => format!("{}:{}", node.address, port.host_port),
    };
    let protocol = if matches!(&*port.protocol, "" | "tcp") { String::new() } else { format!("/{}", port.protocol) };
    let only = if own.is_some_and(|ip| ip.is_loopback()) { format!(" on {}", node.name) } else { String::new() };
    format!("{place}{protocol}{only}")
}
