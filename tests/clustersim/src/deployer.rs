//! The deployer: a user whose services combine features. It makes one change at a time, waits until the service has
//! settled, and checks the result against the machines:
//!
//! - **True verdicts.** The tasks of a converged service have started with its image. A complete run has done its work.
//! - **Back to what worked.** After an update that cannot start, the service has the spec that ran before.
//!
//! It also gives [`crate::promises`] the expectations that follow from each command.

mod catalogue;
mod changes;
mod idle_nodes;
mod jobs;

use std::collections::BTreeSet;
use std::time::Duration;

use goat_core::model::{RequestId, TaskId};
use goat_proto::v1;
use goat_proto::v1::control_client::ControlClient;
use goat_tls::Network;
use rand::RngExt;
use rand::seq::IndexedRandom;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::client::{self, REQUEST_TIMEOUT, Workload};
use crate::cluster_spec::ClusterSpec;
use crate::machine::Machines;
use catalogue::Deployment;

pub use idle_nodes::NAME_PREFIX as IDLE_NODE_PREFIX;

/// Interval between two polls, and between two attempts of a request.
const POLL_MS: std::ops::Range<u64> = 500..1_500;

/// Sends a request until a manager answers it.
macro_rules! call {
    ($deployer:expr, $method:ident, $request:expr) => {
        $deployer.call($request, |mut control, request| async move { control.$method(request).await }).await
    };
}
use call;

/// The user.
#[derive(Debug)]
pub struct Deployer {
    cluster: ClusterSpec,
    workload: Workload,
    machines: Machines,
    channels: Vec<Channel>,
    /// Number of images and nodes that it has named so far.
    named: u64,
    /// Nodes that only make the cluster large.
    idle_nodes: Vec<String>,
}

fn request_id() -> String {
    RequestId::from_bits(rand::random()).to_string()
}

async fn pause() {
    let wait_ms = rand::rng().random_range(POLL_MS);
    tokio::time::sleep(Duration::from_millis(wait_ms)).await;
}

impl Deployer {
    pub fn new(
        cluster: ClusterSpec,
        managers: &[String],
        network: Network,
        workload: Workload,
        machines: Machines,
    ) -> Self {
        let channels = client::channels(managers, network);
        Self { cluster, workload, machines, channels, named: 0, idle_nodes: Vec::new() }
    }

    /// Makes changes while the workload is not paused. Never returns.
    pub async fn run(mut self) {
        let mut deployments = catalogue::deployments(self.cluster);
        let mut created = 0;
        loop {
            pause().await;
            if self.workload.is_paused() {
                continue;
            }
            if let Some(deployment) = deployments.get_mut(created) {
                self.workload.begin_change(format!("the creation of {}", deployment.spec.name));
                self.create(deployment).await;
                created += 1;
            } else {
                let nth = rand::rng().random_range(0..deployments.len());
                let change = *deployments[nth].changes.choose(&mut rand::rng()).expect("each service has changes");
                self.workload.begin_change(format!("{change:?} of {}", deployments[nth].spec.name));
                self.change(&mut deployments, nth, change).await;
            }
            self.workload.end_change();
        }
    }

    /// Sends a request until it is answered.
    async fn call<R: Clone, T, Reply>(
        &self,
        request: R,
        send: impl Fn(ControlClient<Channel>, R) -> Reply,
    ) -> Result<T, Status>
    where
        Reply: Future<Output = Result<Response<T>, Status>>,
    {
        let mut at = rand::rng().random_range(0..self.channels.len());
        loop {
            let reply = send(ControlClient::new(self.channels[at].clone()), request.clone());
            match tokio::time::timeout(REQUEST_TIMEOUT, reply).await {
                Ok(Ok(reply)) => return Ok(reply.into_inner()),
                Ok(Err(status)) if client::is_final(&status) => return Err(status),
                _ => pause().await,
            }
            at = (at + 1) % self.channels.len();
        }
    }

    /// Returns the answer to a request that must be accepted.
    fn require<T: Default>(&self, answer: Result<T, Status>) -> T {
        answer.unwrap_or_else(|status| {
            self.violation(format_args!("a request was refused: {}", status.message()));
            T::default()
        })
    }

    fn violation(&self, problem: std::fmt::Arguments<'_>) {
        let change = self.workload.change().unwrap_or_default();
        self.workload.invariants.violation(format!("{change}: {problem}"));
    }

    /// Creates the service. The name of a removed service is in use until its tasks have ended.
    async fn create(&self, deployment: &mut Deployment) {
        self.set_limit(deployment, &deployment.spec);
        let result = loop {
            let request = v1::CreateServiceRequest { request_id: request_id(), spec: Some(deployment.spec.clone()) };
            match call!(self, create_service, request) {
                Err(status) if status.code() == tonic::Code::AlreadyExists => pause().await,
                result => break result,
            }
        };
        self.require(result);
        self.settle(deployment).await;
    }

    fn set_limit(&self, deployment: &Deployment, spec: &v1::ServiceSpec) {
        let limit = catalogue::limit(self.cluster, spec);
        self.workload.invariants.promises().set_limit(&spec.name, deployment.mobility, limit);
    }

    /// Waits until the update of the service has ended and all replicas run, and protects their tasks. Continues an update
    /// that is paused.
    async fn settle(&self, deployment: &mut Deployment) {
        if deployment.is_job() {
            return self.check_runs(deployment).await;
        }
        let name = deployment.spec.name.clone();
        let (service, tasks) = loop {
            pause().await;
            let request = v1::GetServiceStatusRequest { reference: name.clone(), since_index: 0 };
            let status = self.require(call!(self, get_service_status, request));
            let is_converged = status.convergence() == v1::Convergence::Converged;
            let service = status.service.unwrap_or_default();
            match service.revision.as_ref().map_or("", |revision| &revision.state) {
                "completed" if is_converged => break (service, status.slots),
                "paused" => {
                    let reference = name.clone();
                    let request = v1::SetUpdatePausedRequest { request_id: request_id(), reference, paused: false };
                    self.require(call!(self, set_update_paused, request));
                }
                _ => {}
            }
        };
        deployment.spec = service.spec.unwrap_or_default();
        deployment.revision = service.revision.unwrap_or_default().number;
        let tasks: BTreeSet<TaskId> = tasks.into_iter().filter_map(|slot| slot.task?.id.parse().ok()).collect();
        let started = tasks.iter().filter(|task| self.machines.has_started(**task, &deployment.spec.image)).count();
        let replicas = deployment.spec.replicas;
        if started < tasks.len().max(replicas as usize) {
            self.violation(format_args!("{name} has converged, but only {started} tasks have started with its image"));
        }
        self.workload.expect_service(&name, replicas);
        self.set_limit(deployment, &deployment.spec);
        self.workload.invariants.promises().protect(&name, tasks);
    }
}
