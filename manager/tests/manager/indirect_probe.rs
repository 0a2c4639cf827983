//! A silent worker is not marked down before other members were asked to probe it, however many workers are silent at
//! once.

use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use goat_proto::v1::presence_server::{Presence, PresenceServer};
use goat_proto::v1::{Hello, Inventory, PingForReply, PingForRequest, PingReply, PingRequest};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status, async_trait};

use crate::cluster::{Cluster, wait_for};
use crate::worker::{self, Session, hello};

/// More than are probed at the same time.
const SILENT_WORKERS: usize = 20;
/// Each worker must be probed this often, which takes longer than marking down a worker that is not probed.
const MIN_PROBES: usize = 5;

/// A worker's agent that answers pings and counts them.
struct Agent {
    node_id: String,
    /// Time until its answer.
    delay: Duration,
    asked: Arc<AtomicUsize>,
}

#[async_trait]
impl Presence for Agent {
    async fn ping(&self, _request: Request<PingRequest>) -> Result<Response<PingReply>, Status> {
        self.asked.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(self.delay).await;
        Ok(Response::new(PingReply { node_id: self.node_id.clone(), ..PingReply::default() }))
    }

    async fn ping_for(&self, _request: Request<PingForRequest>) -> Result<Response<PingForReply>, Status> {
        Err(Status::unimplemented("it is not asked about others"))
    }
}

/// Starts an agent; returns its address and its number of pings.
fn serve_agent(node_id: &str, delay: Duration) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.84.37.9:0").expect("loopback has free ports");
    let address = listener.local_addr().expect("the listener is bound").to_string();
    listener.set_nonblocking(true).expect("the test owns the process");
    let asked = Arc::new(AtomicUsize::new(0));
    let agent = Agent { node_id: node_id.to_owned(), delay, asked: asked.clone() };
    let incoming = TcpListenerStream::new(tokio::net::TcpListener::from_std(listener).expect("a runtime is running"));
    let server = Server::builder().add_service(PresenceServer::new(agent));
    tokio::spawn(async move { server.serve_with_incoming(incoming).await });
    (address, asked)
}

/// Opens a session with the leader for a worker whose agent is at `agent_address`.
async fn open(cluster: &Cluster, leader: usize, node_id: &str, agent_address: String) -> Session {
    let greeting = hello(node_id, node_id);
    let inventory = Inventory { agent_address, ..greeting.inventory.clone().unwrap_or_default() };
    let greeting = Hello { inventory: Some(inventory), ..greeting };
    worker::wait_for_welcome(&cluster.managers[leader], greeting).await
}

async fn down_nodes(cluster: &Cluster, leader: usize) -> Vec<String> {
    let nodes = cluster.nodes(leader).await.expect("the manager answers");
    nodes.into_iter().filter(|node| node.state == "down").map(|node| node.name).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_workers_that_others_can_reach_are_not_marked_down() {
    let cluster = Cluster::start(37).await;
    let leader = wait_for("a leader is known", async || cluster.leader(0).await).await;
    let responsive = open(&cluster, leader, "aaaaaaaaaaaa", String::new()).await;
    responsive.send_heartbeats();
    let (mut sessions, mut asked) = (Vec::new(), Vec::new());
    for number in 0..SILENT_WORKERS {
        let node_id = format!("{number:0>12}");
        let (address, count) = serve_agent(&node_id, Duration::ZERO);
        sessions.push(open(&cluster, leader, &node_id, address).await);
        asked.push(count);
    }
    let all_asked = async || asked.iter().all(|count| count.load(Ordering::Relaxed) >= MIN_PROBES).then_some(());
    wait_for("each silent worker was probed", all_asked).await;
    assert_eq!(down_nodes(&cluster, leader).await, [""; 0]);
}

/// A new connection over a link with a round trip of 300 ms takes almost a second.
#[tokio::test(flavor = "multi_thread")]
async fn a_silent_worker_behind_a_slow_link_is_not_marked_down() {
    let cluster = Cluster::start(61).await;
    let leader = wait_for("a leader is known", async || cluster.leader(0).await).await;
    let responsive = open(&cluster, leader, "aaaaaaaaaaaa", String::new()).await;
    responsive.send_heartbeats();
    let (address, asked) = serve_agent("bbbbbbbbbbbb", Duration::from_millis(700));
    let _silent = open(&cluster, leader, "bbbbbbbbbbbb", address).await;
    // Two managers ping it at a time, and no longer once it is down.
    let is_asked_often = async || (asked.load(Ordering::Relaxed) >= 12).then_some(());
    wait_for("the worker was probed six times", is_asked_often).await;
    assert_eq!(down_nodes(&cluster, leader).await, [""; 0]);
}
