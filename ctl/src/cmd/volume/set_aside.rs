//! Asks before a transfer replaces a copy that was set aside or is not recorded.
//! `--force` is no answer: the user may mean only the copy in use.

use goat_core::model::{Mode, ServiceSpec};
use goat_proto::v1::{FindVolumesRequest, Node, Volume};

use crate::client::{Client, NodeOperationsClient};
use crate::cmd::confirmation;
use crate::exit::{Failure, print_stderr};

/// Warns of each such copy on the node of `--to`, and asks on a terminal. The managers never choose one themselves.
pub(super) fn confirm_replacement(volumes: &[Volume], names: &[String], to: &str) -> Result<(), Failure> {
    if to.is_empty() {
        return Ok(());
    }
    for copy @ Volume { name, node, .. } in volumes.iter().filter(|copy| is_replaced(copy, names, to)) {
        print_stderr(&format!(
            "warning: this replaces the copy on {node}, which was set aside and may have data that no other copy of {name} has"
        ));
        confirm_loss_of(copy, "Replace it?")?;
    }
    Ok(())
}

/// Names the copy of a node that was lost `before` a restore, and has returned during it. Tasks may have written there meanwhile.
pub(super) async fn warn_of_return(client: &Client, before: &[Volume], name: &str) {
    let Some(lost) = before.iter().find(|copy| copy.name == name && !copy.is_spare && copy.node_state != "ready")
    else {
        return;
    };
    // The restore has its result, so a failed read must not end the command.
    let mut copies = client.list_volumes().await.unwrap_or_default();
    copies.retain(|copy| copy.node_id == lost.node_id);
    for warning in newer_copy_warnings(&copies, name) {
        print_stderr(&format!("{warning}; that node has returned during the restore"));
    }
}

/// Names the earlier copies that may have more of a lost volume's data than the backup which takes its place.
pub(super) fn newer_copy_warnings(volumes: &[Volume], name: &str) -> Vec<String> {
    let may_be_newer = |copy: &&Volume| {
        copy.is_spare && !copy.is_older_than_backup && !copy.is_made_for_reader && copy.node_state == "ready"
    };
    let warning = |Volume { node, .. }: &Volume| {
        format!(
            "warning: the earlier copy of {name} on {node} may be newer than the backup; `goatctl volume export {name} \
             {name}-{node}.tar --node {node}` saves it"
        )
    };
    volumes.iter().filter(|copy| copy.name == name).filter(may_be_newer).map(warning).collect()
}

/// Asks on a terminal before a copy is replaced. The refusal says how to save it.
pub(super) fn confirm_loss_of(Volume { name, node, .. }: &Volume, question: &str) -> Result<(), Failure> {
    if confirmation::declines(question)? {
        return Err(confirmation::refusal()
            .with_hint(format!("`goatctl volume export {name} {name}-{node}.tar --node {node}` saves that copy")));
    }
    Ok(())
}

/// Warns if a forced restore replaces a Docker volume that the cluster has not recorded, and asks on a terminal.
pub(super) async fn confirm_unrecorded(
    client: &Client,
    volumes: &[Volume],
    name: &str,
    to: &str,
) -> Result<(), Failure> {
    let nodes = client.list_nodes(None).await?.nodes;
    let Some(Node { id, name: node, .. }) = target_without_record(&nodes, volumes, name, to) else { return Ok(()) };
    let request = FindVolumesRequest { node: id.clone(), volumes: vec![name.to_owned()] };
    match client.operate(request, NodeOperationsClient::find_volumes).await {
        Ok(found) if found.volumes.is_empty() => {}
        Ok(_) => {
            print_stderr(&format!(
                "warning: this replaces the Docker volume {name} on {node}, which the cluster has not recorded"
            ));
            if confirmation::declines("Replace it?")? {
                return Err(confirmation::refusal().with_hint("--as NAME restores into another volume"));
            }
        }
        // An older node or manager cannot answer.
        Err(_) => print_stderr(&format!("warning: if {node} has a Docker volume {name}, this replaces it")),
    }
    Ok(())
}

/// Without `--to`, the managers spare such a volume, unless they know only one node and no copy in use.
fn target_without_record<'a>(nodes: &'a [Node], volumes: &[Volume], name: &str, to: &str) -> Option<&'a Node> {
    let copies = || volumes.iter().filter(|copy| copy.name == name);
    let is_implied = to.is_empty() && nodes.len() == 1 && copies().all(|copy| copy.is_spare);
    let target = nodes.iter().find(|node| is_implied || node.name == to || node.id == to)?;
    (target.state == "ready" && copies().all(|copy| copy.node_id != target.id)).then_some(target)
}

fn is_replaced(copy: &Volume, names: &[String], to: &str) -> bool {
    copy.is_diverged && names.contains(&copy.name) && (copy.node == to || copy.node_id == to)
}

/// Returns these services, and those that leave a node with them, as `State::namespace_companions` does for the managers.
fn with_companions<'a>(names: &'a [String], specs: &[&'a ServiceSpec]) -> Vec<&'a String> {
    let joins = |follower: &ServiceSpec, owner: &ServiceSpec| {
        follower.container.joined_services().any(|(_, name)| name == owner.name)
    };
    let (mut unvisited, mut others): (Vec<&ServiceSpec>, Vec<&ServiceSpec>) =
        specs.iter().copied().partition(|spec| names.contains(&spec.name));
    let mut found: Vec<&String> = names.iter().collect();
    while let Some(member) = unvisited.pop() {
        for other in others.extract_if(.., |it| {
            (joins(it, member) && it.mode != Mode::Global)
                || (joins(member, it) && it.mode == Mode::Replicated { replicas: 1 })
        }) {
            found.push(&other.name);
            unvisited.push(other);
        }
    }
    found
}

/// Returns these volumes, and those that `--all` may take along: they are on the same node, and linked by services or namespaces.
pub(super) fn with_linked(volumes: &[Volume], specs: &[&ServiceSpec], names: &[String]) -> Vec<String> {
    let (mut linked, mut others): (Vec<&Volume>, Vec<&Volume>) =
        volumes.iter().filter(|copy| !copy.is_spare).partition(|copy| names.contains(&copy.name));
    let mut found = names.to_vec();
    while let Some(copy) = linked.pop() {
        let services = with_companions(&copy.services, specs);
        for other in others
            .extract_if(.., |it| it.node_id == copy.node_id && it.services.iter().any(|name| services.contains(&name)))
        {
            found.push(other.name.clone());
            linked.push(other);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_set_aside_copy_on_the_target_needs_consent() {
        let names = ["data".to_owned()];
        let copy = Volume {
            name: "data".into(),
            node: "c".into(),
            node_id: "id".into(),
            is_diverged: true,
            ..Volume::default()
        };
        assert!(is_replaced(&copy, &names, "c") && is_replaced(&copy, &names, "id"));
        assert!(!is_replaced(&copy, &names, "a") && !is_replaced(&copy, &[], "c"));
        assert!(!is_replaced(&Volume { is_diverged: false, ..copy }, &names, "c"));
    }

    #[test]
    fn a_restore_after_a_loss_names_the_copy_that_may_be_newer() {
        let copy = |node: &str, state: &str| Volume {
            name: "data".into(),
            node: node.into(),
            node_state: state.into(),
            services: vec!["db".into()],
            is_spare: node != "c",
            is_older_than_backup: node == "b",
            ..Volume::default()
        };
        let warnings = newer_copy_warnings(&[copy("a", "ready"), copy("b", "ready"), copy("c", "down")], "data");
        assert!(matches!(&warnings[..], [only] if only.contains("data-a.tar --node a")), "{warnings:?}");
    }

    #[test]
    fn the_only_node_is_asked_for_an_unrecorded_volume() {
        let nodes =
            ["a", "b"].map(|id| Node { id: id.into(), name: id.into(), state: "ready".into(), ..Node::default() });
        let recorded = [Volume { name: "data".into(), node_id: "a".into(), ..Volume::default() }];
        assert_eq!(target_without_record(&nodes[..1], &[], "data", ""), Some(&nodes[0]));
        assert_eq!(target_without_record(&nodes[..1], &recorded, "data", ""), None);
        assert_eq!(target_without_record(&nodes, &[], "data", ""), None);
        assert_eq!(target_without_record(&nodes, &recorded, "data", "b"), Some(&nodes[1]));
    }

    #[test]
    fn volumes_are_linked_through_several_services() {
        let volumes = [("a", "x"), ("b", "x y"), ("c", "y"), ("d", "z")].map(|(name, services)| Volume {
            name: name.into(),
            services: services.split(' ').map(String::from).collect(),
            ..Volume::default()
        });
        assert_eq!(with_linked(&volumes, &[], &["a".to_owned()]), ["a", "b", "c"]);

        // y and z join a service that has no volume.
        let [mut y, mut z, mut vpn] = ["y", "z", "vpn"].map(|name| ServiceSpec {
            name: name.into(),
            mode: Mode::Replicated { replicas: 1 },
            ..ServiceSpec::default()
        });
        for follower in [&mut y, &mut z] {
            follower.container.namespaces.insert("net".into(), "service:vpn".into());
        }
        assert!(with_linked(&volumes, &[&y, &z, &vpn], &["a".to_owned()]).contains(&"d".to_owned()));
        vpn.mode = Mode::Global;
        assert_eq!(with_linked(&volumes, &[&y, &z, &vpn], &["a".to_owned()]), ["a", "b", "c"]);
    }
}
