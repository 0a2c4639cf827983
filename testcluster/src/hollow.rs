//! Hollow workers: thousands of workers in one process, as in Kubernetes' kubemark. Each has its own certificate, connection and
//! session, and reports its tasks as running without running anything. Managers cannot distinguish them from agents, except that
//! they answer no pings.

mod session;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use goat_proto::v1;
use goat_proto::v1::identity_client::IdentityClient;
use goat_tls::credentials::CertificateRequest;
use goat_tls::{Connector, JoinToken, Role, Transport};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tonic::transport::{Channel, Endpoint};

use crate::client::{Client, request_id};
use crate::patience::Patience;
use crate::{Error, Layout};
use session::HollowWorker;

/// Every hollow worker has this label, with the value `true`.
const LABEL: &str = "hollow";
/// Images in the inventory of each worker: the most that agents report.
const IMAGES: u32 = 50;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Managers close a connection without a certificate after 20 s.
const JOINS_PER_CONNECTION: usize = 100;
const CONCURRENT_JOINS: usize = 4;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Something that happens to a hollow worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Churn {
    /// One of its tasks exits with an error.
    FailTask,
    /// Its machine is lost, with all tasks.
    Vanish,
    Return,
}

/// Counts of all hollow workers.
#[derive(Debug, Default)]
struct Counters {
    sessions: AtomicU64,
    running_tasks: AtomicU64,
    started_tasks: AtomicU64,
    lost_leases: AtomicU64,
}

/// A growing set of hollow workers. They end when it is dropped.
#[derive(Debug)]
pub struct HollowWorkers {
    managers: Arc<[String]>,
    token: JoinToken,
    workers: Vec<mpsc::Sender<Churn>>,
    counters: Arc<Counters>,
    /// A thread of their own, so that they do not delay measurements.
    runtime: Option<Runtime>,
}

fn failed(error: impl ToString) -> Error {
    Error::failed(format!("hollow workers: {}", error.to_string()))
}

/// Lets this process, and the managers that it starts afterwards, have a connection for each worker.
pub fn raise_file_limit(workers: u32) -> Result<(), Error> {
    let (maximum, needed) = (getrlimit(Resource::Nofile).maximum, u64::from(workers) * 5 / 4 + 1_024);
    if let Some(maximum) = maximum.filter(|maximum| *maximum < needed) {
        return Err(Error::usage(format!(
            "{workers} workers need {needed} open files, and the limit is {maximum}: raise `ulimit -Hn`"
        )));
    }
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).map_err(failed)
}

fn image(number: u32) -> String {
    format!("registry.example/team/application-{}:1.0", number % IMAGES)
}

/// Returns a service whose tasks are placed only on hollow workers.
pub fn spec(number: u32, replicas: u32) -> v1::ServiceSpec {
    v1::ServiceSpec {
        name: format!("hollow-{number}"),
        image: image(number),
        replicas,
        reservations: Some(v1::Resources { cpu_millis: 10, memory_bytes: 32 << 20, disk_bytes: 0 }),
        constraints: vec![v1::Constraint::equality(LABEL, true, "true")],
        ..Default::default()
    }
}

impl HollowWorkers {
    /// Creates an empty set.
    pub async fn new(client: &Client, layout: &Layout) -> Result<Self, Error> {
        let token = client.join_token("worker").await?.parse().map_err(failed)?;
        let runtime =
            Builder::new_multi_thread().worker_threads(1).thread_name("hollow").enable_all().build().map_err(failed)?;
        Ok(Self {
            managers: layout.addresses().into(),
            token,
            workers: Vec::new(),
            counters: Arc::default(),
            runtime: Some(runtime),
        })
    }

    /// Joins and starts further workers, named `h1`, `h2` and so on, until there are `count`.
    pub async fn grow_to(&mut self, count: usize) -> Result<(), Error> {
        let connector = Connector::for_joining(&self.token, None, CONNECT_TIMEOUT).map_err(failed)?;
        let endpoint =
            Endpoint::from_shared(format!("http://{}", self.managers[0])).map_err(failed)?.timeout(JOIN_TIMEOUT);
        while self.workers.len() < count {
            self.wait_for_first_sessions().await?;
            let channel = connector.channel(&endpoint);
            let joins =
                stream::iter(self.workers.len()..count).take(JOINS_PER_CONNECTION).map(|_| self.join(channel.clone()));
            for (node_id, connector) in joins.buffer_unordered(CONCURRENT_JOINS).try_collect::<Vec<_>>().await? {
                let (sender, churn) = mpsc::channel(1);
                self.workers.push(sender);
                let worker =
                    HollowWorker::new(node_id, format!("h{}", self.workers.len()), connector, self.counters.clone());
                self.runtime
                    .as_ref()
                    .expect("it exists until the drop")
                    .spawn(worker.run(self.managers.clone(), churn));
            }
        }
        Ok(())
    }

    /// Waits until the workers have caught up with the joins. With a longer backlog, managers would close handshakes.
    async fn wait_for_first_sessions(&self) -> Result<(), Error> {
        let patience = Patience::new(CATCH_UP_TIMEOUT, POLL_INTERVAL);
        while self.sessions() as usize + JOINS_PER_CONNECTION < self.workers.len() {
            let problem = format!("only {} of {} have a session", self.sessions(), self.workers.len());
            patience.pause(problem).await.map_err(failed)?;
        }
        Ok(())
    }

    async fn join(&self, channel: Channel) -> Result<(String, Connector), Error> {
        let (node_id, key) = (request_id(), CertificateRequest::new().map_err(failed)?);
        let request = v1::JoinWorkerRequest {
            secret: self.token.secret().into(),
            node_id: node_id.clone(),
            certificate_request: key.as_bytes().to_vec().into(),
        };
        let reply = IdentityClient::new(channel).join_worker(request).await.map_err(failed)?.into_inner();
        let transport =
            key.into_credentials(&reply.certificate, &reply.authorities).and_then(Transport::new).map_err(failed)?;
        Ok((node_id, Connector::new(transport, Role::Manager, None, CONNECT_TIMEOUT)))
    }

    /// Makes something happen to the first `count` workers.
    pub async fn churn(&self, count: usize, churn: Churn) {
        for worker in self.workers.iter().take(count) {
            worker.send(churn).await.expect("workers run until the drop");
        }
    }

    /// Returns the number of workers that were granted a lease in their current session.
    pub fn sessions(&self) -> u64 {
        self.counters.sessions.load(Ordering::Relaxed)
    }

    pub fn running_tasks(&self) -> u64 {
        self.counters.running_tasks.load(Ordering::Relaxed)
    }

    /// Returns the number of all tasks that were ever started.
    pub fn started_tasks(&self) -> u64 {
        self.counters.started_tasks.load(Ordering::Relaxed)
    }

    /// Returns how often a grant arrived after the previous lease had ended.
    pub fn lost_leases(&self) -> u64 {
        self.counters.lost_leases.load(Ordering::Relaxed)
    }
}

impl Drop for HollowWorkers {
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}
