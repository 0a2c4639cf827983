//! The addresses at which a stack answers.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use goat_core::model::network::TUNNEL_ADDRESS_LABEL;
use goat_proto::convert::INGRESS_MODE;
use goat_proto::v1::{ListTasksRequest, Node, Port};

use crate::client::Client;
use crate::cmd::changed_mounts::has_tasks;
use crate::cmd::route::await_urls;
use crate::compose::STACK_LABEL;
use crate::exit::{Failure, print_stderr};
use crate::rows::spec_of;

/// Returns each service that has routes or published ports, with its addresses. One without replicas has none, and gets a warning.
pub async fn find(client: &Client, stack: &str) -> Result<Vec<(String, Vec<String>)>, Failure> {
    let services = client.list_services(None).await?.services.into_iter();
    let specs = services.filter_map(|service| Some((service.id, service.spec?)));
    let specs: Vec<_> = specs
        .filter(|(_, spec)| !spec.ports.is_empty() || !spec.routes.is_empty())
        .filter(|(_, spec)| spec.labels.get(STACK_LABEL).is_some_and(|it| it == stack))
        .collect();
    let (stopped, specs): (Vec<_>, Vec<_>) =
        specs.into_iter().partition(|(_, spec)| spec_of(Some(spec)).is_ok_and(|spec| !has_tasks(&spec)));
    let mut found = Vec::new();
    for (_, spec) in stopped {
        let name = spec.name;
        print_stderr(&format!(
            "warning: {name} has 0 replicas, and does not answer; `goatctl service scale {name} 1` starts it"
        ));
        found.extend((!spec.routes.is_empty()).then_some((name, Vec::new())));
    }
    let nodes = if specs.is_empty() { Vec::new() } else { client.list_nodes(None).await?.nodes };
    let routed: Vec<_> =
        specs.iter().filter(|(_, spec)| !spec.routes.is_empty()).map(|(_, spec)| &*spec.name).collect();
    let urls = if routed.is_empty() { Vec::new() } else { await_urls(client, &routed).await? };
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
        let ports = places.filter(|(port, node)| answers(port, node)).map(|(port, node)| address(port, node));
        let own_urls = urls.iter().filter(|(service, _)| *service == spec.name).map(|(_, url)| url.clone());
        let addresses: Vec<_> = own_urls.chain(ports).collect();
        found.extend((!addresses.is_empty()).then_some((spec.name, addresses)));
    }
    Ok(found)
}

fn address(port: &Port, node: &Node) -> String {
    let parse = |text: &str| text.parse::<IpAddr>().ok();
    let label = |name: &str| node.labels.get(name).and_then(|text| parse(text));
    let own = parse(&node.address);
    let is_on_all = |ip: &IpAddr| ip.is_unspecified() || port.mode == INGRESS_MODE;
    let bound = parse(port.host_ip()).or(label("node.publish_address")).or(own);
    let ip = if bound.as_ref().is_none_or(is_on_all) {
        own.filter(|ip| !ip.is_loopback()).or(label(TUNNEL_ADDRESS_LABEL)).or(own)
    } else {
        bound
    };
    let place = ip.map_or_else(
        || format!("{}:{}", node.address, port.host_port),
        |ip| SocketAddr::new(ip, port.host_port as u16).to_string(),
    );
    let protocol = if matches!(&*port.protocol, "" | "tcp") { String::new() } else { format!("/{}", port.protocol) };
    let only = if ip.is_some_and(|ip| ip.is_loopback()) { format!(" on {}", node.name) } else { String::new() };
    format!("{place}{protocol}{only}")
}
