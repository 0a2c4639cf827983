//! Asks the nodes for the sizes of their volumes.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use futures::{StreamExt, stream};
use goat_proto::v1::{MeasureVolumesRequest, Volume, VolumeSizes, VolumeUse};

use crate::client::{Client, NodeOperationsClient};

/// A node measures for two seconds at most.
const TIMEOUT: Duration = Duration::from_secs(3);
/// For an answer that decides which data is kept.
const DECISION_TIMEOUT: Duration = Duration::from_secs(30);
const NODES_AT_ONCE: usize = 8;
/// As many names fit into one request.
const MAX_VOLUMES_PER_NODE: usize = 500;

/// The answers, by the ids of the nodes.
#[derive(Default)]
pub(super) struct Sizes(HashMap<String, VolumeSizes>);

impl Sizes {
    pub fn bytes_of(&self, copy: &Volume) -> Option<u64> {
        self.0.get(&copy.node_id)?.bytes.get(&copy.name).copied()
    }

    pub fn is_empty(&self, name: &str, node_id: &str) -> bool {
        self.0.get(node_id).and_then(|node| node.bytes.get(name)) == Some(&0)
    }

    pub fn last_use_of(&self, name: &str, node_id: &str) -> Option<&VolumeUse> {
        self.0.get(node_id)?.last_uses.get(name)
    }

    pub fn has_answer(&self, node_id: &str) -> bool {
        self.0.contains_key(node_id)
    }

    /// Whether the copy's node has given no answer, although it is new enough to mark copies.
    pub fn lacks_answer(&self, copy: &Volume) -> bool {
        copy.is_marked && !self.has_answer(&copy.node_id)
    }

    pub fn is_absent(&self, copy: &Volume) -> bool {
        self.0.get(&copy.node_id).is_some_and(|node| node.absent.contains(&copy.name))
    }

    /// Whether a person has deleted the copy, and perhaps created another volume with its name.
    pub fn is_missing(&self, copy: &Volume) -> bool {
        let lacks = |node: &VolumeSizes| node.absent.contains(&copy.name) || node.unmarked.contains(&copy.name);
        copy.is_marked && self.0.get(&copy.node_id).is_some_and(lacks)
    }
}

/// A node that is slow, silent or older leaves its volumes without a size.
pub(super) async fn measure(client: &Client, volumes: &[Volume]) -> Sizes {
    measure_within(client, volumes, TIMEOUT).await
}

/// Also waits for a slow node.
pub(super) async fn measure_for_decision(client: &Client, volumes: &[Volume]) -> Sizes {
    measure_within(client, volumes, DECISION_TIMEOUT).await
}

/// For volumes that the cluster has not recorded. `by_node` has their names by the ids of their nodes.
pub(super) async fn measure_unrecorded(client: &Client, by_node: BTreeMap<&str, Vec<String>>) -> Sizes {
    ask_nodes(client, by_node, DECISION_TIMEOUT).await
}

async fn measure_within(client: &Client, volumes: &[Volume], timeout: Duration) -> Sizes {
    let mut by_node: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    // A manager that names no life cannot relay the question.
    for volume in volumes.iter().filter(|volume| volume.node_state == "ready" && !volume.life.is_empty()) {
        by_node.entry(&volume.node_id).or_default().push(volume.name.clone());
    }
    ask_nodes(client, by_node, timeout).await
}

async fn ask_nodes(client: &Client, by_node: BTreeMap<&str, Vec<String>>, timeout: Duration) -> Sizes {
    let ask = async |(node, mut volumes): (&str, Vec<String>)| {
        volumes.truncate(MAX_VOLUMES_PER_NODE);
        let request = MeasureVolumesRequest { node: node.into(), volumes };
        let sizes = client.operate(request, NodeOperationsClient::measure_volumes).await.ok()?;
        Some((node.to_owned(), sizes))
    };
    let answers = stream::iter(by_node).map(ask).buffer_unordered(NODES_AT_ONCE).filter_map(std::future::ready);
    Sizes(answers.take_until(tokio::time::sleep(timeout)).collect().await)
}
