//! Asks other workers about the managers if no manager answers. `goat_core::isolation` evaluates the answers.

mod server;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use goat_core::isolation::{
    self, EVIDENCE_TTL_MS, Evidence, FIRST_RESPONSE_TIMEOUT_MS, PROBE_AFTER_MS, PROBE_INTERVAL_MS, PROBE_TIMEOUT_MS,
};
use goat_core::model::NodeId;
use goat_proto::v1;
use goat_proto::v1::presence_client::PresenceClient;
use goat_system::clock;
use goat_tls::{Connector, Role, Transport};
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tracing::{info, warn};

use crate::lease::Lease;
use crate::persistence::identity::{Identity, PeerWorker};

pub use server::serve;

/// Interval of checks whether the lease is still being renewed.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_millis(FIRST_RESPONSE_TIMEOUT_MS);

/// Returns a channel to the agent at `address`; it connects on first use.
fn channel(connector: &Connector, address: &str, timeout: Duration) -> Result<Channel, tonic::transport::Error> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?.timeout(timeout);
    Ok(connector.channel(&endpoint))
}

/// Returns a connector for other workers.
pub fn connector(transport: &Transport, bind_source: Option<IpAddr>) -> Connector {
    Connector::new(transport.clone(), Role::Worker, bind_source, FIRST_RESPONSE_TIMEOUT)
}

/// Pings a worker. `None` if it does not answer or is another node.
async fn ping(channel: Channel, node: NodeId, timeout: Duration) -> Option<v1::PingReply> {
    let request = v1::PingRequest { node_id: node.to_string() };
    let mut client = PresenceClient::new(channel);
    let reply = tokio::time::timeout(timeout, client.ping(request)).await.ok()?.ok()?.into_inner();
    (reply.node_id == node.to_string()).then_some(reply)
}

/// A connection to another worker's agent.
#[derive(Debug)]
struct PeerConnection {
    channel: Channel,
    created_at: Instant,
    has_answered: bool,
}

impl PeerConnection {
    fn new(channel: Channel) -> Self {
        Self { channel, created_at: Instant::now(), has_answered: false }
    }

    /// Records the result of a probe. Returns whether to keep the connection. Without an answer it may be dead, unless
    /// it is still being opened: the next probe continues that, while a new connection would begin from the start.
    fn record_probe(&mut self, is_answered: bool) -> bool {
        let may_be_opening = !self.has_answered && self.created_at.elapsed() < FIRST_RESPONSE_TIMEOUT;
        self.has_answered |= is_answered;
        is_answered || may_be_opening
    }
}

/// Asks other workers while the lease is not renewed.
#[derive(Debug)]
pub struct PeerProber {
    identity: Arc<Identity>,
    lease: Arc<Lease>,
    connector: Connector,
    connections: BTreeMap<String, PeerConnection>,
    reported: Option<Evidence>,
}

impl PeerProber {
    pub fn new(identity: Arc<Identity>, lease: Arc<Lease>, connector: Connector) -> Self {
        Self { identity, lease, connector, connections: BTreeMap::new(), reported: None }
    }

    /// Never returns.
    pub async fn run(mut self) {
        loop {
            // Without a grant in this boot of the machine no leased task was ever started.
            if self.lease.grant_age_ms().is_none_or(|age_ms| age_ms < PROBE_AFTER_MS) {
                if self.reported.take().is_some() {
                    info!("managers answer again");
                }
                // Connections of the last outage say nothing about the next one.
                self.connections.clear();
                tokio::time::sleep(CHECK_INTERVAL).await;
                continue;
            }
            let started_ms = clock::boot_ms();
            let evidence = self.collect_evidence().await;
            // The extension lasts for its whole time, even if managers come back: another worker may reconnect first
            // and then report that managers live, and this worker needs time to reconnect as well.
            if evidence == Evidence::ManagersGone {
                self.lease.extend_by_peers(started_ms + EVIDENCE_TTL_MS * u64::from(self.lease.scale()));
            }
            self.report(evidence);
            let spent_ms = clock::boot_ms().saturating_sub(started_ms);
            tokio::time::sleep(Duration::from_millis(PROBE_INTERVAL_MS.saturating_sub(spent_ms).max(50))).await;
        }
    }

    fn report(&mut self, evidence: Evidence) {
        if self.reported == Some(evidence) {
            return;
        }
        self.reported = Some(evidence);
        match evidence {
            Evidence::None => warn!("neither managers nor other workers answer: this worker counts as isolated"),
            Evidence::ManagersLive => {
                warn!("no manager answers this worker, but other workers reach managers: its lease will expire")
            }
            Evidence::ManagersGone => {
                warn!("no manager answers this worker or the others: `stop-if-isolated` tasks keep running");
            }
        }
    }

    async fn collect_evidence(&mut self) -> Evidence {
        let timeout = Duration::from_millis(PROBE_TIMEOUT_MS);
        let workers = self.identity.workers();
        let pings = workers.iter().filter_map(|PeerWorker { node, address }| {
            let connection = match self.connections.entry(address.clone()) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(PeerConnection::new(channel(&self.connector, address, timeout).ok()?)),
            };
            let channel = connection.channel.clone();
            Some(async move { (address, ping(channel, *node, timeout).await) })
        });
        let pings: Vec<_> = pings.collect();
        let answers = join_all(pings).await;
        for (address, answer) in &answers {
            let connection = self.connections.get_mut(*address);
            if connection.is_some_and(|connection| !connection.record_probe(answer.is_some())) {
                self.connections.remove(*address);
            }
        }
        isolation::evidence(answers.into_iter().filter_map(|(_, answer)| Some(answer?.grant_age_ms)))
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::net::SocketAddr;
    use std::sync::atomic::{AtomicBool, Ordering};

    use goat_tls::network::{BackendListener, BoxFuture, NetworkBackend, RawStream};
    use goat_tls::{Listener, Network};
    use tokio::sync::{Notify, mpsc};

    use super::*;
    use goat_system::task_set::TaskSet;

    type Accepted = (Box<dyn RawStream>, SocketAddr);

    /// A network with one connection, which opens when the test allows it.
    #[derive(Debug)]
    struct SlowNetwork {
        has_attempt: AtomicBool,
        may_connect: Notify,
        accepted: mpsc::Sender<Accepted>,
    }

    impl NetworkBackend for SlowNetwork {
        fn connect(&self, address: SocketAddr) -> BoxFuture<'_, Box<dyn RawStream>> {
            Box::pin(async move {
                if self.has_attempt.swap(true, Ordering::Relaxed) {
                    return pending().await;
                }
                self.may_connect.notified().await;
                let (client, server) = tokio::io::duplex(1 << 16);
                self.accepted.send((Box::new(server), address)).await.expect("the peer listens");
                Ok(Box::new(client) as Box<dyn RawStream>)
            })
        }

        fn listen(&self, _: SocketAddr) -> std::io::Result<Box<dyn BackendListener>> {
            Err(std::io::ErrorKind::Unsupported.into())
        }
    }

    #[derive(Debug)]
    struct SlowListener(mpsc::Receiver<Accepted>);

    impl BackendListener for SlowListener {
        fn accept(&mut self) -> BoxFuture<'_, Accepted> {
            Box::pin(async { self.0.recv().await.ok_or_else(|| std::io::ErrorKind::NotConnected.into()) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_is_reached_although_connecting_takes_longer_than_a_probe() {
        let dir = tempfile::tempdir().expect("a directory");
        let identity = Arc::new(Identity::open(dir.path()).expect("opened"));
        let lease = Arc::new(Lease::open(dir.path()).expect("opened"));
        let (accepted, to_accept) = mpsc::channel(1);
        let network =
            Arc::new(SlowNetwork { has_attempt: AtomicBool::new(false), may_connect: Notify::new(), accepted });
        let transport = Transport::plaintext().with_network(Network::with_backend(network.clone()));
        let connector = connector(&transport, None);
        let (tasks, peer) = (TaskSet::new("peer"), NodeId::from_bits(2));
        let listener = Listener::Backend(Box::new(SlowListener(to_accept)));
        tasks.spawn(
            "answer-pings",
            serve(listener, peer, lease.clone(), transport, connector.clone(), Default::default()),
        );
        identity.learn_workers(vec![PeerWorker { node: peer, address: "10.0.0.2:7701".into() }]);

        let mut prober = PeerProber::new(identity, lease, connector);
        assert_eq!(prober.collect_evidence().await, Evidence::None);
        network.may_connect.notify_one();
        assert_eq!(prober.collect_evidence().await, Evidence::ManagersGone);
        tasks.stop(Duration::from_secs(1)).await;
    }
}
