//! Two agents with one identity, as after a machine was copied with its data directory (`--duty-faults`). Each agent
//! repeatedly requests a session from a random manager. Followers redirect it; the leader refuses it or ends the other
//! agent's session.
//!
//! Their node has no driver, so the planner assigns no tasks to it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{StreamExt, stream};
use goat_core::model::NodeId;
use goat_proto::v1::dispatcher_client::DispatcherClient;
use goat_proto::v1::{self, manager_message, worker_message};
use goat_tls::Network;
use rand::RngExt;
use tonic::transport::Channel;

use crate::client::{Workload, channels, hello};

/// Name of their node.
pub const NAME: &str = "shared-identity";
/// Number of agents.
const AGENTS: usize = 2;
const NODE: NodeId = NodeId::from_bits(0x5a);
/// Time until an agent gives up a session that was not ended or redirected.
const SESSION_TIMEOUT: Duration = Duration::from_secs(3);
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// Pause between two sessions of one agent.
const PAUSE_MS: std::ops::Range<u64> = 20..200;

/// Number of redirects so far. Clones share it.
pub type Redirects = Arc<AtomicU64>;

/// Runs both agents. Never returns.
pub(crate) async fn run(managers: &[String], network: &Network, workload: &Workload, redirects: &Redirects) {
    let agents = (0..AGENTS).map(|agent| sessions(agent, channels(managers, network.clone()), workload, redirects));
    futures::future::join_all(agents).await;
}

async fn sessions(agent: usize, channels: Vec<Channel>, workload: &Workload, redirects: &Redirects) {
    loop {
        let (pause_ms, manager) = {
            let random = &mut rand::rng();
            (random.random_range(PAUSE_MS), random.random_range(0..channels.len()))
        };
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        if !workload.is_paused() {
            // A session that takes longer is dropped, as when its agent is killed.
            let _ = tokio::time::timeout(SESSION_TIMEOUT, session(agent, channels[manager].clone(), redirects)).await;
        }
    }
}

/// Holds a session until the manager ends it.
async fn session(agent: usize, channel: Channel, redirects: &Redirects) {
    let hello = hello(NODE, NAME.into(), "10.0.0.250", format!("agent-{agent}"));
    let heartbeats = stream::unfold(1, |sequence| async move {
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        let heartbeat = v1::Heartbeat { sequence, ..v1::Heartbeat::default() };
        Some((worker_message::Message::Heartbeat(heartbeat), sequence + 1))
    });
    let messages = stream::once(async move { hello }).chain(heartbeats);
    let outbound = messages.map(|message| v1::WorkerMessage { message: Some(message) });
    let Ok(answer) = DispatcherClient::new(channel).session(outbound).await else { return };
    let mut inbound = answer.into_inner();
    while let Ok(Some(answer)) = inbound.message().await {
        if matches!(answer.message, Some(manager_message::Message::Redirect(_))) {
            redirects.fetch_add(1, Ordering::Relaxed);
        }
    }
}
