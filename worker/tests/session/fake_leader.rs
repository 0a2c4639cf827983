//! A fake leader for tests: passes every session to the test.

use std::net::SocketAddr;
use std::time::Duration;

use goat_core::model::ClusterId;
use goat_proto::v1::dispatcher_server::{Dispatcher, DispatcherServer};
use goat_proto::v1::{self, manager_message, worker_message};
use goat_system::task_set::TaskSet;
use goat_tls::{Caller, ConnectionLimit, Incoming, Limits, Transport};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

pub const TIMEOUT: Duration = Duration::from_secs(20);
pub const HEARTBEAT_MS: u64 = 100;
const CONNECTIONS: ConnectionLimit = ConnectionLimit::refusing_new(64, 64);
const LIMITS: Limits = Limits {
    handshake_timeout: TIMEOUT,
    max_handshakes: 64,
    handshake_min_age: Duration::ZERO,
    managers: ConnectionLimit::DISABLED,
    workers: CONNECTIONS,
    clients: ConnectionLimit::DISABLED,
    unauthenticated: ConnectionLimit::DISABLED,
    plaintext: CONNECTIONS,
};

/// Passes every session to the test, and the address of every log stream.
struct FakeLeader {
    sessions: mpsc::Sender<Session>,
    log_streams: mpsc::UnboundedSender<SocketAddr>,
}

/// The worker's address of a request's connection.
fn source<T>(request: &Request<T>) -> SocketAddr {
    request.extensions().get::<Caller>().and_then(|caller| caller.address).expect("every connection has an address")
}

pub struct Session {
    /// The worker's address of the connection.
    pub from: SocketAddr,
    from_worker: Streaming<v1::WorkerMessage>,
    to_worker: mpsc::Sender<Result<v1::ManagerMessage, Status>>,
}

#[tonic::async_trait]
impl Dispatcher for FakeLeader {
    type SessionStream = ReceiverStream<Result<v1::ManagerMessage, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::WorkerMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (to_worker, messages) = mpsc::channel(16);
        let from = source(&request);
        let session = Session { from, from_worker: request.into_inner(), to_worker };
        self.sessions.send(session).await.map_err(|_| Status::unavailable("the test has ended"))?;
        Ok(Response::new(ReceiverStream::new(messages)))
    }

    async fn push_logs(
        &self,
        request: Request<Streaming<v1::PushLogsMessage>>,
    ) -> Result<Response<v1::PushLogsReply>, Status> {
        let _ = self.log_streams.send(source(&request));
        Err(Status::unimplemented("the fake leader has no logs"))
    }

    /// Containers whose id starts with `orphan` are orphans. Refuses more than 1,000 containers, as managers do.
    async fn find_orphans(
        &self,
        request: Request<v1::FindOrphansRequest>,
    ) -> Result<Response<v1::FindOrphansReply>, Status> {
        let containers = request.into_inner().containers;
        if containers.len() > 1_000 {
            return Err(Status::resource_exhausted("too many containers"));
        }
        let ids = containers.into_iter().map(|container| container.container_id);
        Ok(Response::new(v1::FindOrphansReply { container_ids: ids.filter(|id| id.starts_with("orphan")).collect() }))
    }
}

impl Session {
    pub async fn send(&self, term: u64, message: manager_message::Message) {
        let message = v1::ManagerMessage { term, message: Some(message) };
        self.to_worker.send(Ok(message)).await.expect("the session is open");
    }

    /// Rejects the worker as managers do if its node was removed.
    pub async fn reject_removed(&self) {
        let mut status = Status::permission_denied("the node was removed");
        status.metadata_mut().insert(goat_proto::REMOVED, "yes".parse().expect("ASCII"));
        self.to_worker.send(Err(status)).await.expect("the session is open");
    }

    pub async fn redirect(&self, term: u64, leader: &str) {
        let redirect = v1::Redirect { leader_address: leader.into(), managers: Vec::new() };
        self.send(term, manager_message::Message::Redirect(redirect)).await;
    }

    pub fn is_open(&self) -> bool {
        !self.to_worker.is_closed()
    }

    pub async fn welcome(&self, term: u64) {
        self.welcome_as_relay(term, "").await;
    }

    pub async fn welcome_as_relay(&self, term: u64, leader: &str) {
        let welcome = v1::Welcome {
            cluster_id: ClusterId::from_bits(1).to_string(),
            heartbeat_interval_ms: HEARTBEAT_MS as u32,
            lease_ttl_ms: 60_000,
            lease_scale: 1,
            managers: Vec::new(),
            relayed_to: leader.into(),
        };
        self.send(term, manager_message::Message::Welcome(welcome)).await;
    }

    pub async fn grant(&self, term: u64, heartbeat_sequence: u64) {
        let grant = v1::LeaseGrant { heartbeat_sequence, ttl_ms: 0, lease_scale: 1 };
        self.send(term, manager_message::Message::Lease(grant)).await;
    }

    /// Receives a message; `None` if the worker has closed the session.
    pub async fn receive(&mut self) -> Option<worker_message::Message> {
        let message = tokio::time::timeout(TIMEOUT, self.from_worker.message()).await.expect("a message in time");
        message.ok().flatten()?.message
    }

    pub async fn hello(&mut self) -> v1::Hello {
        match self.receive().await.expect("the session is open") {
            worker_message::Message::Hello(hello) => hello,
            other => panic!("expected a hello: {other:?}"),
        }
    }

    pub async fn heartbeat(&mut self) -> u64 {
        loop {
            match self.receive().await.expect("the session is open") {
                worker_message::Message::Heartbeat(heartbeat) => return heartbeat.sequence,
                _ => continue,
            }
        }
    }

    /// Waits until the worker closes the session, while sending messages so that the leader does not seem silent.
    pub async fn wait_until_closed(mut self, term: u64) {
        for _ in 0..100 {
            match self.receive().await {
                None => return,
                Some(_) => {
                    let ack = manager_message::Message::Ack(v1::ReportsAck { sequence: 0 });
                    let _ = self.to_worker.send(Ok(v1::ManagerMessage { term, message: Some(ack) })).await;
                }
            }
        }
        panic!("the worker does not close the session");
    }
}

/// Connections that a fake leader has received.
pub struct Arrivals {
    pub sessions: mpsc::Receiver<Session>,
    /// The worker's address of each log stream's connection.
    pub log_streams: mpsc::UnboundedReceiver<SocketAddr>,
}

impl Arrivals {
    pub async fn session(&mut self) -> Session {
        let session = tokio::time::timeout(TIMEOUT, self.sessions.recv()).await.expect("the worker connects in time");
        session.expect("the leader runs")
    }
}

/// Starts a fake leader. Returns its address and what it receives.
pub async fn start_leader(transport: Transport, tasks: &TaskSet) -> (String, Arrivals) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    let (sessions, sessions_rx) = mpsc::channel(1);
    let (log_streams, log_streams_rx) = mpsc::unbounded_channel();
    let service = DispatcherServer::new(FakeLeader { sessions, log_streams });
    let server = tonic::transport::Server::builder().add_service(service);
    let serve = server.serve_with_incoming(Incoming::new(listener, transport, LIMITS));
    tasks.spawn("leader", async move { serve.await.expect("the server runs") });
    (address, Arrivals { sessions: sessions_rx, log_streams: log_streams_rx })
}
