//! Nodes that register once and never run a task (`--scale-leases`). They keep the cluster near the size at which its
//! leases double, and cost no heartbeats.

use futures::{StreamExt, stream};
use goat_core::lease::scale::NODES_PER_FACTOR;
use goat_core::model::NodeId;
use goat_proto::v1::dispatcher_client::DispatcherClient;
use goat_proto::v1::{self, manager_message};
use tonic::transport::Channel;

use super::{Deployer, call, pause, request_id};
use crate::client::{REQUEST_TIMEOUT, hello};

/// Beginning of their names.
pub const NAME_PREFIX: &str = "idle-";

impl Deployer {
    /// Adds nodes until leases are long, or removes one so that they are short again.
    pub(super) async fn scale_leases(&mut self) {
        let long_from = NODES_PER_FACTOR + 1 - self.cluster.workers;
        if self.idle_nodes.len() >= long_from {
            let node = self.idle_nodes.remove(0);
            return self.remove_node(node).await;
        }
        let numbers = self.named..self.named + (long_from - self.idle_nodes.len()) as u64;
        self.named = numbers.end;
        futures::future::join_all(numbers.clone().map(|number| self.register(number))).await;
        self.idle_nodes.extend(numbers.map(|number| format!("{NAME_PREFIX}{number}")));
    }

    async fn register(&self, number: u64) {
        for channel in self.channels.iter().cycle() {
            if tokio::time::timeout(REQUEST_TIMEOUT, is_welcomed(channel.clone(), number)).await == Ok(true) {
                return;
            }
            pause().await;
        }
    }

    /// Removes a node, which is refused until the node is down.
    async fn remove_node(&self, reference: String) {
        let request = v1::RemoveNodeRequest { reference, ..Default::default() };
        while call!(self, remove_node, v1::RemoveNodeRequest { request_id: request_id(), ..request.clone() }).is_err() {
            pause().await;
        }
    }
}

/// Opens a session, and returns whether the manager has registered the node.
async fn is_welcomed(channel: Channel, number: u64) -> bool {
    let hello = hello(NodeId::from_bits(number << 8), format!("{NAME_PREFIX}{number}"), "10.0.0.251", "idle".into());
    let hello = v1::WorkerMessage { message: Some(hello) };
    let outbound = stream::iter([hello]).chain(stream::pending());
    let Ok(answer) = DispatcherClient::new(channel).session(outbound).await else { return false };
    let mut inbound = answer.into_inner();
    while let Ok(Some(answer)) = inbound.message().await {
        if matches!(answer.message, Some(manager_message::Message::Welcome(_))) {
            return true;
        }
    }
    false
}
