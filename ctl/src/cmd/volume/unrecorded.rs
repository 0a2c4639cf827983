//! Copies of volumes that a node has, and that the cluster has not recorded, such as those of an earlier cluster.

use std::collections::BTreeSet;

use goat_core::model::text::list;
use goat_proto::v1::{FindVolumesRequest, Node, Volume};

use crate::client::{Client, NodeOperationsClient};
use crate::cmd::apply::data::locate;
use crate::cmd::volume_sizes;
use crate::exit::{Failure, print_stderr};
use crate::output::local_time;

/// `node` is a name or an id.
pub(super) async fn find(client: &Client, name: &str, node: &str) -> Result<Option<Volume>, Failure> {
    let nodes = client.list_nodes(None).await?.nodes;
    let Some(node) = nodes.into_iter().find(|it| it.state == "ready" && (it.name == node || it.id == node)) else {
        return Ok(None);
    };
    let request = FindVolumesRequest { node: node.id.clone(), volumes: vec![name.to_owned()] };
    let mut found = client.operate(request, NodeOperationsClient::find_volumes).await?.volumes;
    Ok(found.pop().map(|name| Volume {
        name,
        node_id: node.id,
        node: node.name,
        node_state: node.state,
        ..Volume::default()
    }))
}

/// Returns the names of the nodes that have a Docker volume of this name.
pub(super) async fn nodes_with(client: &Client, name: &String) -> Result<Vec<String>, Failure> {
    Ok(locate(client, &[name].into()).await?.into_iter().map(|found| found.node.name).collect())
}

/// Returns the nodes that have a Docker volume of this name, and no such copy among `recorded`.
pub(super) async fn nodes_with_unrecorded(
    client: &Client,
    name: &String,
    recorded: &[Volume],
) -> Result<Vec<Node>, Failure> {
    let is_recorded = |node: &Node| recorded.iter().any(|it| it.name == *name && it.node_id == node.id);
    let nodes = locate(client, &[name].into()).await?.into_iter().map(|found| found.node);
    Ok(nodes.filter(|node| !is_recorded(node)).collect())
}

/// Refuses to restore a volume that the cluster does not know, while `nodes` have it.
pub(super) fn check_none_is_passed_over(name: &str, nodes: &[String]) -> Result<(), Failure> {
    let (subject, remedy) = match nodes {
        [] => return Ok(()),
        [node] => {
            (format!("{node} has"), format!("`goatctl apply` uses that volume, and `--to {node} --force` replaces it"))
        }
        _ => (
            format!("{} have", list(nodes)),
            "`goatctl apply --dry-run` names the copy that it would use, and `--to NODE --force` replaces one"
                .to_owned(),
        ),
    };
    Err(Failure::failed(format!(
        "{subject} a Docker volume {name}, which the cluster has not recorded; it may be newer than the backup"
    ))
    .with_hint(format!("{remedy}; --as NAME restores into another one")))
}

/// Names the copies on `nodes` that a restore to the node `target` leaves unused.
pub(super) fn warn_of_passed_over(name: &str, nodes: &[String], target: &str) {
    for on in nodes.iter().filter(|node| *node != target) {
        print_stderr(&format!(
            "warning: {on} also has a Docker volume {name}, which tasks will not use; it may be newer than the backup, so save it \
             with `goatctl volume export {name} {name}-{on}.tar --node {on}`"
        ));
    }
}

/// Names the copies with which a task may start, in place of an empty volume, once the only recorded one is given up.
pub(super) async fn warn_of_substitutes(client: &Client, given_up: &Volume) -> Result<(), Failure> {
    let name = &given_up.name;
    let recorded = client.list_volumes().await?;
    for node in nodes_with_unrecorded(client, name, &recorded).await? {
        print_stderr(&format!(
            "warning: {} has a Docker volume {name}, which the cluster has not recorded; a task that starts there gets its data, \
             which may be older than the last backup",
            node.name
        ));
    }
    Ok(())
}

/// Warns of the copies that another cluster has left on a new node, while tasks use a volume of that name elsewhere.
pub async fn warn_of_other_copies(client: &Client, node: &Node) -> Result<(), Failure> {
    let recorded = client.list_volumes().await?;
    let is_on_node = |name: &String| recorded.iter().any(|copy| copy.name == *name && copy.node_id == node.id);
    let names: BTreeSet<String> = recorded.iter().map(|copy| copy.name.clone()).filter(|it| !is_on_node(it)).collect();
    if names.is_empty() {
        return Ok(());
    }
    let cluster_id = client.get_status().await?.cluster_id;
    let sizes = volume_sizes::measure_unrecorded(client, [(&*node.id, Vec::from_iter(names.clone()))].into()).await;
    let on = &node.name;
    for name in &names {
        let last_use = sizes.last_use_of(name, &node.id).filter(|it| it.cluster_id != cluster_id);
        if let Some(last_use) = last_use.filter(|it| it.written_at_ms > it.sent_at_ms) {
            print_stderr(&format!(
                "warning: {on} has a copy of {name} from another cluster, last written at about {}, which tasks do not use; it may have \
                 data that the volume lacks, so save it with `goatctl volume export {name} {name}-{on}.tar --node {on}`",
                local_time(last_use.written_at_ms)
            ));
        }
    }
    Ok(())
}
