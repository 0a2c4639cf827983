//! The state of a node's networks, for `goatctl operator debug`.

pub(crate) mod trace;

use std::collections::BTreeMap;

use goat_core::model::ClusterId;
use goat_proto::convert::WireEnum;
use serde_json::{Value, json};

use super::plan::view::{LocalNetwork, Naming};
use super::{Networks, Status};

/// Maximum length of each section. A table with 5,000 endpoints fits.
const MAX_SECTION_CHARS: usize = 2 << 20;

/// Returns the agent's view and the kernel's state, as sections of text.
pub(crate) async fn describe(networks: &Networks) -> String {
    let (status, liveness) = (networks.status(), networks.liveness.borrow().clone());
    let peers =
        liveness.peers.iter().map(|(node, peer)| (node.to_string(), json!({ "unreachable": peer.is_unreachable })));
    let summary = json!({
        "problem": status.problem(),
        "port_problems": status.port_problems,
        "watched_nodes": peers.collect::<BTreeMap<_, _>>(),
        "networks": status.view.all().map(|local| describe_network(&status, local)).collect::<Vec<_>>(),
    });
    let mut sections = vec![("the agent's view".to_owned(), format!("{summary:#}\n"))];
    if let Some(own) = status.own_node.as_ref().filter(|_| !status.view.networks.is_empty()) {
        // No name depends on the cluster.
        let naming = Naming::new(ClusterId::from_bits(0), own.id);
        let mut commands = vec![
            vec!["nft", "list", "table", "ip", &naming.table],
            vec!["ip", "-brief", "address"],
            vec!["ip", "-4", "route"],
            vec!["ip", "-statistics", "link", "show", "type", "vxlan"],
        ];
        if status.view.all().any(|local| local.network.ipv6_subnet.is_some()) {
            commands.push(vec!["nft", "list", "table", "ip6", &naming.table]);
            commands.push(vec!["ip", "-6", "route"]);
            commands.push(vec!["ip", "-6", "neighbour", "show", "proxy"]);
        }
        let tunnel = naming.encrypted_tunnel();
        if status.view.all().any(|local| local.network.is_encrypted) {
            // This form does not print private keys.
            commands.push(vec!["wg", "show", &tunnel]);
        }
        for words in commands {
            sections
                .push((words.join(" "), own.host.run(&words, "").await.unwrap_or_else(|error| format!("{error}\n"))));
        }
    }
    let sections = sections.into_iter().map(|(title, text)| {
        let text: String = text.chars().take(MAX_SECTION_CHARS).collect();
        format!("# {title}\n{text}")
    });
    sections.collect::<Vec<_>>().join("\n")
}

fn describe_network(status: &Status, local: &LocalNetwork) -> Value {
    let endpoints = local.endpoints.iter().map(|(address, endpoint)| {
        let node = local.node_of(*address).map_or("", |slice| &slice.node_name);
        let state = local.states.get(address).map_or("", |state| state.as_str());
        let usage = if local.backends(&endpoint.service).contains(address) { "used" } else { "not used" };
        format!("{address} {}.{} {} on {node}, {state}, {usage}", endpoint.service, endpoint.slot, endpoint.task)
    });
    let ports = local.ingress_ports().into_iter().map(|((protocol, port), found)| {
        json!({
            "port": format!("{port}/{}", protocol.wire_name()),
            "served_by": if found.is_proxied { "proxy" } else { "kernel" },
            "keeps_client_address": !found.is_proxied && !found.is_translated,
            "endpoints": found.backends.len(),
        })
    });
    let slices = local.slices.iter().map(|(gateway, slice)| {
        format!("{} of {} at {}", local.network.slice_of(*gateway), slice.node_name, slice.tunnel_address)
    });
    json!({
        "name": local.network.name,
        "subnet": local.network.subnet,
        "gateway": local.gateway,
        "in_kernel": status.is_set_up(local),
        "slices": slices.collect::<Vec<_>>(),
        "virtual_ips": local.services.iter().map(|(address, service)| (&service.name, address)).collect::<BTreeMap<_, _>>(),
        "endpoints": endpoints.collect::<Vec<_>>(),
        "ingress_ports": ports.collect::<Vec<_>>(),
    })
}
