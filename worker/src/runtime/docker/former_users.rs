//! Removes the containers with which this machine's former nodes keep a volume from being deleted. No agent of theirs will do so.
//! Running tasks, tasks of another cluster, and all containers of a node with an agent stay.

use bollard::models::{ContainerSummary, ContainerSummaryStateEnum};
use goat_core::model::{ClusterId, NodeId};

use super::container::{foreign, labels};
use super::{DockerRuntime, pins, volumes};
use crate::persistence::identity;
use crate::runtime::Error;

pub(super) async fn remove(runtime: &DockerRuntime, volume: &str) -> Result<(), Error> {
    let Some(cluster) = identity::read_cluster(&runtime.data_dir) else { return Ok(()) };
    for container in volumes::containers_with(runtime, volume, &["exited", "dead", "created", "running"]).await? {
        let Some(node) = pins::node_of(&container).or_else(|| node_of_leftover(&container, cluster)) else { continue };
        if node != runtime.node && !foreign::is_attended(node).await {
            runtime.remove_by_name(&container.id.unwrap_or_default()).await?;
        }
    }
    Ok(())
}

/// Returns the node of a task of the cluster that does not run, or of a container that only gave access to a volume.
fn node_of_leftover(container: &ContainerSummary, cluster: ClusterId) -> Option<NodeId> {
    let found = container.labels.as_ref()?;
    let is_of_other_cluster = found.contains_key(labels::TASK) && labels::read_cluster(found) != Some(cluster);
    if is_of_other_cluster || container.state == Some(ContainerSummaryStateEnum::RUNNING) {
        return None;
    }
    labels::read_node(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_tasks_and_those_of_another_cluster_are_no_leftovers() {
        let cluster = ClusterId::from_bits(1);
        let node = NodeId::from_bits(2);
        let pairs =
            [(labels::CLUSTER, cluster.to_string()), (labels::NODE, node.to_string()), (labels::TASK, "3".into())];
        let mut task = ContainerSummary {
            labels: Some(pairs.map(|(key, value)| (key.to_owned(), value)).into()),
            state: Some(ContainerSummaryStateEnum::EXITED),
            ..ContainerSummary::default()
        };
        assert_eq!(node_of_leftover(&task, cluster), Some(node));
        assert_eq!(node_of_leftover(&task, ClusterId::from_bits(4)), None);
        task.state = Some(ContainerSummaryStateEnum::RUNNING);
        assert_eq!(node_of_leftover(&task, cluster), None);
    }
}
