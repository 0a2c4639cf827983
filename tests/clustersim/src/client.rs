//! Clients that change services through random managers and record the expected state. A client repeats a request
//! without an answer under the same request id until it is answered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use goat_core::model::{ManagerRole, NodeId, RequestId};
use goat_proto::v1::control_client::ControlClient;
use goat_proto::v1::{
    self, CreateServiceRequest, RemoveServiceRequest, ScaleServiceRequest, ServiceReply, ServiceSpec, SetManagerRequest,
};
use goat_tls::{Connector, Network, Role, Transport};
use parking_lot::Mutex;
use rand::RngExt;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Response, Status};

use crate::invariants::InvariantChecker;
use crate::manager;
use crate::trace::Trace;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// Largest number of services of one client.
const SERVICES: usize = 4;
const POLICIES: [&str; 3] = ["stop", "keep", "stop-if-isolated"];
const VOTER: &str = ManagerRole::Voter.as_str();
const LEARNER: &str = ManagerRole::Learner.as_str();
/// Probability that a request demotes a manager.
const DEMOTION_PROBABILITY: f64 = 0.05;
/// Probability that the next request promotes the demoted manager again.
const PROMOTION_PROBABILITY: f64 = 0.2;

/// State shared by all clients and the checks. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Workload {
    pub invariants: InvariantChecker,
    pub trace: Trace,
    /// Acknowledged services with their numbers of replicas.
    expected: Arc<Mutex<BTreeMap<String, u32>>>,
    is_paused: Arc<AtomicBool>,
    /// Whether clients may demote managers.
    allows_demotions: Arc<AtomicBool>,
    /// The manager that is demoted, or may be.
    demoted: Arc<Mutex<Option<usize>>>,
    /// Number of requests without an answer.
    pending: Arc<AtomicU64>,
    answered: Arc<AtomicU64>,
    /// The change that the deployer is making.
    change: Arc<Mutex<Option<String>>>,
    changes: Arc<AtomicU64>,
}

impl Workload {
    pub fn new(invariants: InvariantChecker, trace: Trace) -> Self {
        Self { invariants, trace, ..Self::default() }
    }

    /// Stops new requests for services, or allows them again.
    pub fn pause(&self, is_paused: bool) {
        self.is_paused.store(is_paused, Ordering::Relaxed);
    }

    pub fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Relaxed)
    }

    /// Allows clients to demote one manager at a time. When it is no longer allowed, they promote that manager again.
    pub fn allow_demotions(&self, is_allowed: bool) {
        self.allows_demotions.store(is_allowed, Ordering::Relaxed);
    }

    /// Whether all requests are answered and no manager is demoted.
    pub fn is_idle(&self) -> bool {
        self.pending.load(Ordering::Relaxed) == 0 && self.demoted.lock().is_none()
    }

    /// Number of requests without an answer.
    pub fn pending(&self) -> u64 {
        self.pending.load(Ordering::Relaxed)
    }

    /// Number of answered requests.
    pub fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    pub(crate) fn begin_change(&self, change: String) {
        self.trace.event(format_args!("the deployer begins {change}"));
        *self.change.lock() = Some(change);
    }

    pub(crate) fn end_change(&self) {
        *self.change.lock() = None;
        self.changes.fetch_add(1, Ordering::Relaxed);
    }

    /// The change that the deployer is making.
    pub fn change(&self) -> Option<String> {
        self.change.lock().clone()
    }

    /// Number of changes that the deployer has completed.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    pub(crate) fn expect_service(&self, name: &str, replicas: u32) {
        self.expected.lock().insert(name.to_owned(), replicas);
    }

    pub fn expected_services(&self) -> BTreeMap<String, u32> {
        self.expected.lock().clone()
    }
}

/// A client.
#[derive(Debug)]
pub struct Client {
    number: usize,
    workload: Workload,
    channels: Vec<Channel>,
    /// Services that this client created, with their numbers of replicas.
    own: BTreeMap<String, u32>,
    /// Number of services created so far.
    created: u64,
    pace_ms: u64,
}

#[derive(Debug, Clone)]
enum Request {
    Create { name: String, replicas: u32, policy: &'static str },
    Scale { name: String, replicas: u32 },
    Remove { name: String },
    SetManager { manager: usize, role: &'static str },
}

impl Request {
    /// Managers refuse a demotion if the remaining voters could not form a majority.
    fn may_be_refused(&self) -> bool {
        matches!(self, Self::SetManager { role, .. } if *role == LEARNER)
    }
}

impl Client {
    /// `pace_ms`: average time between two requests.
    pub fn new(number: usize, managers: &[String], network: Network, workload: Workload, pace_ms: u64) -> Self {
        let channels = channels(managers, network);
        Self { number, workload, channels, own: BTreeMap::new(), created: 0, pace_ms }
    }

    /// Sends requests. Never returns.
    pub async fn run(mut self) {
        loop {
            let wait_ms = rand::rng().random_range(1..=self.pace_ms * 2);
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            let request = match self.next_manager_request() {
                Some(request) => request,
                None if self.workload.is_paused() => continue,
                None => self.random_service_request(),
            };
            self.workload.pending.fetch_add(1, Ordering::Relaxed);
            self.send_until_answered(&request).await;
            self.workload.pending.fetch_sub(1, Ordering::Relaxed);
            self.workload.answered.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns a request that demotes or promotes a manager. Only one client sends them, so only one manager is demoted
    /// at a time.
    fn next_manager_request(&self) -> Option<Request> {
        if self.number > 0 {
            return None;
        }
        let (random, is_allowed) = (&mut rand::rng(), self.workload.allows_demotions.load(Ordering::Relaxed));
        let mut demoted = self.workload.demoted.lock();
        if let Some(manager) = *demoted {
            let is_promoted = !is_allowed || random.random_bool(PROMOTION_PROBABILITY);
            return is_promoted.then_some(Request::SetManager { manager, role: VOTER });
        }
        if !is_allowed || !random.random_bool(DEMOTION_PROBABILITY) {
            return None;
        }
        let manager = random.random_range(0..self.channels.len());
        // Recorded before the request is sent: it may be applied even if its answer is lost or a retry is refused.
        *demoted = Some(manager);
        Some(Request::SetManager { manager, role: LEARNER })
    }

    fn random_service_request(&mut self) -> Request {
        let random = &mut rand::rng();
        let replicas = random.random_range(1..=3);
        let chosen = self.own.keys().nth(random.random_range(0..SERVICES)).cloned();
        match (chosen, random.random_range(0..10)) {
            (Some(name), 0..=1) => Request::Remove { name },
            (Some(name), _) => Request::Scale { name, replicas: random.random_range(0..=3) },
            (None, _) => {
                self.created += 1;
                let policy = POLICIES[random.random_range(0..POLICIES.len())];
                Request::Create { name: format!("c{}-{}", self.number, self.created), replicas, policy }
            }
        }
    }

    /// Sends a request until it is answered, and records the result.
    async fn send_until_answered(&mut self, request: &Request) {
        let id = RequestId::from_bits(rand::random()).to_string();
        let before = self.workload.invariants.acknowledged();
        let mut at = rand::rng().random_range(0..self.channels.len());
        loop {
            let reply = tokio::time::timeout(REQUEST_TIMEOUT, send(self.channels[at].clone(), &id, request)).await;
            match reply {
                Ok(Ok(index)) => {
                    self.workload.trace.event(format_args!("client {} {request:?} at {index}", self.number));
                    self.workload.invariants.acknowledge(before, index);
                    return self.record_result(request);
                }
                Ok(Err(status)) if is_final(&status) && request.may_be_refused() => return,
                Ok(Err(status)) if is_final(&status) => {
                    return self.workload.invariants.violation(format!(
                        "client {} {request:?} was refused: {:?} {}",
                        self.number,
                        status.code(),
                        status.message()
                    ));
                }
                Ok(Err(_)) | Err(_) => {
                    let wait_ms = rand::rng().random_range(20..400);
                    tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                    at = (at + 1) % self.channels.len();
                }
            }
        }
    }

    fn record_result(&mut self, request: &Request) {
        let (name, replicas) = match request {
            Request::Create { name, replicas, .. } | Request::Scale { name, replicas } => (name, Some(*replicas)),
            Request::Remove { name } => (name, None),
            Request::SetManager { role, .. } => {
                if *role == VOTER {
                    *self.workload.demoted.lock() = None;
                }
                return;
            }
        };
        let mut expected = self.workload.expected.lock();
        for services in [&mut self.own, &mut *expected] {
            match replicas {
                Some(replicas) => drop(services.insert(name.clone(), replicas)),
                None => drop(services.remove(name)),
            }
        }
    }
}

/// Returns a channel to each manager.
pub(crate) fn channels(managers: &[String], network: Network) -> Vec<Channel> {
    let transport = Transport::plaintext().with_network(network);
    let connector = Connector::new(transport, Role::Manager, None, CONNECT_TIMEOUT);
    let channel = |address: &String| {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("the address is a valid URI");
        connector.channel(&endpoint.http2_keep_alive_interval(Duration::from_secs(2)))
    };
    managers.iter().map(channel).collect()
}

/// Returns the first message of an agent that only registers its node.
pub(crate) fn hello(node: NodeId, name: String, address: &str, instance_id: String) -> v1::worker_message::Message {
    let node_id = node.to_string();
    let inventory = Some(v1::Inventory::default());
    let hello = v1::Hello { node_id, name, address: address.into(), instance_id, inventory, ..v1::Hello::default() };
    v1::worker_message::Message::Hello(hello)
}

/// Whether an error is a manager's final answer, and not a sign that the request must be repeated.
pub(crate) fn is_final(status: &Status) -> bool {
    let is_transport_error = std::error::Error::source(status).is_some();
    !is_transport_error
        && !matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Aborted | Code::Cancelled)
}

/// Sends a request to a manager. Returns the log index of the change.
async fn send(channel: Channel, id: &str, request: &Request) -> Result<u64, Status> {
    let mut client = ControlClient::new(channel);
    let request_id = id.to_owned();
    let reply = match request.clone() {
        Request::Create { name, replicas, policy } => {
            let spec = ServiceSpec {
                name,
                replicas,
                image: "simulated:1".into(),
                on_disconnect: policy.into(),
                stop_grace_ms: Some(1_000),
                ..ServiceSpec::default()
            };
            client.create_service(CreateServiceRequest { request_id, spec: Some(spec) }).await
        }
        Request::Scale { name, replicas } => {
            client.scale_service(ScaleServiceRequest { request_id, reference: name, replicas }).await
        }
        Request::Remove { name } => client.remove_service(RemoveServiceRequest { request_id, reference: name }).await,
        Request::SetManager { manager, role } => {
            let (reference, standing) = (manager::name(manager), role.to_owned());
            let request = SetManagerRequest { request_id, reference, standing, force: false };
            return client.set_manager(request).await.map(|reply| reply.into_inner().index);
        }
    };
    reply.map(|reply: Response<ServiceReply>| reply.into_inner().index)
}
