//! Asks the nodes for the sizes of their volumes.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use futures::{StreamExt, stream};
use goat_proto::v1::{MeasureVolumesRequest, Volume};

use crate::client::{Client, NodeOperationsClient};

/// A node measures for two seconds at most.
const TIMEOUT: Duration = Duration::from_secs(3);
const NODES_AT_ONCE: usize = 8;
/// As many names fit into one request.
const MAX_VOLUMES_PER_NODE: usize = 500;

/// Returns the sizes by the id of the node and the name. A node that is slow, silent or older leaves its volumes without one.
pub(super) async fn measure(client: &Client, volumes: &[Volume]) -> HashMap<(String, String), u64> {
    let mut by_node: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    // A manager that names no life cannot relay the question.
    for volume in volumes.iter().filter(|volume| volume.node_state == "ready" && !volume.life.is_empty()) {
        by_node.entry(&volume.node_id).or_default().push(volume.name.clone());
    }
    let ask = async |(node, mut volumes): (&str, Vec<String>)| {
        volumes.truncate(MAX_VOLUMES_PER_NODE);
        let request = MeasureVolumesRequest { node: node.into(), volumes };
        let sizes = client.operate(request, NodeOperationsClient::measure_volumes).await.unwrap_or_default();
        stream::iter(Vec::from_iter(sizes.bytes.into_iter().map(|(name, bytes)| ((node.to_owned(), name), bytes))))
    };
    let answers = stream::iter(by_node).map(ask).buffer_unordered(NODES_AT_ONCE).flatten();
    answers.take_until(tokio::time::sleep(TIMEOUT)).collect().await
}
