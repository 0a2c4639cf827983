//! Finds the volumes of a stack that exist on nodes without the managers' knowledge, such as those of Docker Compose, so that
//! tasks run where their data is.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};
use goat_core::codec::LIVES_FORMAT;
use goat_core::model::node::FORMAT_LABEL;
use goat_core::model::{ServiceSpec, volume as mounts};
use goat_proto::v1::{FindVolumesRequest, Node, RecordVolumeRequest, Volume};
use tokio::time::timeout;

use crate::client::{Client, NodeOperationsClient, StacksClient, new_request_id};
use crate::cmd::clients::identify;
use crate::cmd::node::has_docker;
use crate::command_context::CommandContext;
use crate::compose::{Rules, Stack};
use crate::exit::{Failure, print_stderr};

/// Nodes that are asked at the same time.
const PARALLEL_NODES: usize = 8;

/// A volume that one node has.
pub struct Found {
    pub name: String,
    pub node: Node,
}

/// Fails if an external volume is missing, or if a service would wait for volumes of two nodes. `specs` are the changed ones.
pub async fn find(context: &CommandContext, stack: &Stack, specs: &[&ServiceSpec]) -> Result<Vec<Found>, Failure> {
    let names_of = |spec| mounts::binding_mounts(spec).map(|mount| &mount.source).filter(|name| !name.contains("{{"));
    let mut unknown: BTreeSet<&String> = specs.iter().copied().flat_map(names_of).collect();
    if unknown.is_empty() || stack.rules == Rules::First {
        return Ok(Vec::new());
    }
    let mut recorded = context.client.list_volumes().await?;
    recorded.retain(|volume| !volume.is_spare);
    unknown.retain(|name| recorded.iter().all(|volume| volume.name != **name));
    let found = if unknown.is_empty() { Vec::new() } else { search(&context.client, stack, &unknown).await? };
    recorded.extend(found.iter().map(|it| Volume {
        name: it.name.clone(),
        node: it.node.name.clone(),
        ..Default::default()
    }));
    for spec in specs {
        let nodes_of = |name: &String| -> BTreeSet<&str> {
            recorded.iter().filter(|it| it.name == *name).map(|it| &*it.node).collect()
        };
        let placed: BTreeMap<_, _> =
            names_of(spec).map(|name| (name, nodes_of(name))).filter(|(_, nodes)| !nodes.is_empty()).collect();
        if placed.values().cloned().reduce(|a, b| &a & &b).is_some_and(|common| common.is_empty()) {
            let places =
                placed.into_iter().map(|(name, nodes)| format!("{name} on {}", Vec::from_iter(nodes).join(" and ")));
            let message =
                format!("{} mounts volumes of different nodes: {}", spec.name, places.collect::<Vec<_>>().join(", "));
            return Err(
                Failure::failed(message).with_hint("use one service for each of them, or move the data to one node")
            );
        }
    }
    Ok(found)
}

async fn search(client: &Client, stack: &Stack, names: &BTreeSet<&String>) -> Result<Vec<Found>, Failure> {
    let mut nodes = client.list_nodes(None).await?.nodes;
    nodes.retain(has_docker);
    let answers: Vec<_> =
        stream::iter(&nodes).map(|node| ask(client, node, names)).buffered(PARALLEL_NODES).collect().await;
    let silent: Vec<&str> =
        nodes.iter().zip(&answers).filter(|(_, answer)| answer.is_none()).map(|(node, _)| &*node.name).collect();
    let mut found = Vec::new();
    for name in names {
        let has_it =
            |(_, answer): &(&Node, &Option<Vec<String>>)| answer.iter().flatten().any(|volume| volume == *name);
        match &nodes.iter().zip(&answers).filter(has_it).map(|(node, _)| node).collect::<Vec<_>>()[..] {
            [] if stack.external_volumes.contains(*name) => {
                let unknown =
                    if silent.is_empty() { String::new() } else { format!(" (no answer from {})", silent.join(", ")) };
                let message = format!("the external volume {name} exists on no node{unknown}");
                return Err(Failure::failed(message)
                    .with_hint(format!("run `docker volume create {name}` on one, or remove `external`")));
            }
            [node] => found.push(Found { name: (*name).clone(), node: (*node).clone() }),
            [] if silent.is_empty() => {}
            [] => print_stderr(&format!(
                "warning: the volume {name} starts empty; {} did not answer, and may have one with data",
                silent.join(", ")
            )),
            several => {
                let places = several.iter().map(|node| &*node.name).collect::<Vec<_>>().join(", ");
                print_stderr(&format!(
                    "warning: a volume {name} exists on {places}; choose one of them with a constraint"
                ));
            }
        }
    }
    Ok(found)
}

/// Returns the volumes that a node has; `None` if it does not say so.
async fn ask(client: &Client, node: &Node, names: &BTreeSet<&String>) -> Option<Vec<String>> {
    if node.state != "ready" || !node.labels.contains_key(FORMAT_LABEL) {
        return None;
    }
    let request = FindVolumesRequest { node: node.id.clone(), volumes: names.iter().copied().cloned().collect() };
    let answer = timeout(client.timeout(), client.operate(request, NodeOperationsClient::find_volumes)).await;
    Some(answer.ok()?.ok()?.volumes)
}

pub async fn record(context: &CommandContext, Found { name, node }: &Found) -> Result<(), Failure> {
    let request = RecordVolumeRequest { request_id: new_request_id(), name: name.clone(), node_id: node.id.clone() };
    context.client.unary(request, StacksClient::record_volume).await.map(drop)
}

/// Whether the cluster accepts mounts with a subpath from this client.
pub async fn has_subpaths(client: &Client) -> Result<bool, Failure> {
    if client.get_status().await?.format < LIVES_FORMAT.into() {
        return Ok(false);
    }
    Ok(identify(client).await?.grant.is_some_and(|grant| grant.role == "admin"))
}
