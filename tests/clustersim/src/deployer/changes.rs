//! The commands of each change, and the expectations that follow from them.

use goat_proto::v1;
use rand::RngExt;

use super::catalogue::{Change, Deployment, START_FIRST, STOP_FIRST};
use super::{Deployer, call, pause, request_id};
use crate::machine::{MISSING_IMAGE, UNREACHABLE_IMAGE};
use crate::worker;

/// More memory than a worker has.
const TOO_MUCH_BYTES: u64 = 900 << 30;
/// Deadline of a graceful drain.
const DRAIN_MS: u64 = 5_000;

/// Waits for a random time of up to some seconds, so that the next command meets the last one in any phase.
async fn pause_randomly() {
    let pauses = rand::rng().random_range(0..6);
    for _ in 0..pauses {
        pause().await;
    }
}

impl Deployer {
    pub(super) async fn change(&mut self, deployments: &mut [Deployment], nth: usize, change: Change) {
        let deployment = &mut deployments[nth];
        let name = deployment.spec.name.clone();
        self.named += 1;
        let mut next = v1::ServiceSpec { image: format!("{name}:{}", self.named), ..deployment.spec.clone() };
        next.update.iter_mut().for_each(|update| update.canary = u32::from(change == Change::Canary));
        match change {
            Change::Update | Change::Canary => self.deploy(next).await,
            Change::UpdateInOtherOrder => {
                self.switch_order(deployment, &mut next);
                self.deploy(next).await;
            }
            Change::UpdateInSecondSlot => {
                self.keep_second_slot(deployment).await;
                self.deploy(next).await;
            }
            Change::UpdateDuringDrain => return self.update_during_drain(deployments, next).await,
            Change::RollBack => self.roll_back(deployment, next).await,
            Change::MissingImage | Change::UnreachableRegistry | Change::FitsNowhere | Change::TwoMistakes => {
                return self.make_mistake(deployment, change).await;
            }
            Change::Scale => self.scale(deployment, if deployment.spec.replicas == 2 { 3 } else { 2 }).await,
            Change::Rebalance => self.rebalance(&name).await,
            Change::Recreate => {
                self.workload.invariants.promises().release(&name);
                let request = v1::RemoveServiceRequest { request_id: request_id(), reference: name };
                self.require(call!(self, remove_service, request));
                return self.create(deployment).await;
            }
            Change::Run => self.start_run(&name).await,
            Change::ScaleLeases => self.scale_leases().await,
        }
        self.settle(deployment).await;
    }

    async fn update(&self, spec: v1::ServiceSpec) {
        let reference = spec.name.clone();
        let request =
            v1::UpdateServiceRequest { request_id: request_id(), reference, spec: Some(spec), ..Default::default() };
        self.require(call!(self, update_service, request));
    }

    /// Updates a service to an image that no machine has yet.
    async fn deploy(&self, spec: v1::ServiceSpec) {
        self.workload.invariants.promises().release_after_pull(&spec.name, &spec.image);
        self.update(spec).await;
    }

    /// Gives `next` the other order. Until the service has settled, it may have the surge of either order.
    fn switch_order(&self, deployment: &Deployment, next: &mut v1::ServiceSpec) {
        let starts_first = next.update.as_ref().is_some_and(|update| update.order == START_FIRST);
        for policy in next.update.iter_mut().chain(&mut next.rollback) {
            policy.order = if starts_first { STOP_FIRST } else { START_FIRST }.into();
        }
        if !starts_first {
            self.set_limit(deployment, next);
        }
    }

    async fn roll_back(&self, deployment: &Deployment, next: v1::ServiceSpec) {
        self.deploy(next).await;
        pause_randomly().await;
        let request = v1::RollBackServiceRequest {
            request_id: request_id(),
            reference: deployment.spec.name.clone(),
            revision: Some(deployment.revision),
            ..Default::default()
        };
        // Refused if the update has failed and was rolled back already.
        let _ = call!(self, roll_back_service, request);
    }

    /// Makes an update that cannot start. The serving tasks stay protected, and the managers must take it back.
    async fn make_mistake(&self, deployment: &mut Deployment, change: Change) {
        let worked = deployment.spec.clone();
        if matches!(change, Change::FitsNowhere | Change::TwoMistakes) {
            let reservations = Some(v1::Resources { memory_bytes: TOO_MUCH_BYTES, ..Default::default() });
            self.update(v1::ServiceSpec { reservations, ..worked.clone() }).await;
            pause_randomly().await;
        }
        if change != Change::FitsNowhere {
            let image = if change == Change::UnreachableRegistry { UNREACHABLE_IMAGE } else { MISSING_IMAGE };
            self.update(v1::ServiceSpec { image: image.into(), ..worked.clone() }).await;
        }
        self.settle(deployment).await;
        if deployment.spec != worked {
            self.violation(format_args!("the spec is {:?} instead of {worked:?}, which worked", deployment.spec));
        }
    }

    async fn scale(&self, deployment: &Deployment, replicas: u32) {
        let reference = deployment.spec.name.clone();
        if replicas > deployment.spec.replicas {
            self.set_limit(deployment, &v1::ServiceSpec { replicas, ..deployment.spec.clone() });
        } else {
            self.workload.invariants.promises().release(&reference);
        }
        let request = v1::ScaleServiceRequest { request_id: request_id(), reference, replicas };
        self.require(call!(self, scale_service, request));
    }

    async fn keep_second_slot(&self, deployment: &mut Deployment) {
        self.scale(deployment, 2).await;
        self.settle(deployment).await;
        self.stop_task(&deployment.spec.name, format!("{}.1", deployment.spec.name), false).await;
        self.scale(deployment, 1).await;
        self.settle(deployment).await;
    }

    async fn stop_task(&self, service: &str, reference: String, moved: bool) {
        self.workload.invariants.promises().release(service);
        let request = v1::StopTaskRequest { request_id: request_id(), reference, moved, ..Default::default() };
        // Refused if the task has ended in the meantime.
        let _ = call!(self, stop_task, request);
    }

    async fn rebalance(&self, service: &str) {
        let plan = self.require(call!(self, plan_rebalance, v1::PlanRebalanceRequest::default()));
        if let Some(next) = plan.moves.into_iter().find(|next| next.service == service) {
            self.stop_task(service, next.task_id, true).await;
        }
    }

    async fn update_during_drain(&self, deployments: &mut [Deployment], next: v1::ServiceSpec) {
        deployments.iter().for_each(|deployment| self.workload.invariants.promises().release(&deployment.spec.name));
        let node = worker::name(self.cluster.managers + rand::rng().random_range(0..self.cluster.workers));
        let within_ms = rand::rng().random_bool(0.5).then_some(DRAIN_MS);
        self.set_availability(&node, "drain", within_ms).await;
        self.update(next).await;
        pause_randomly().await;
        self.set_availability(&node, "active", None).await;
        for deployment in deployments {
            self.settle(deployment).await;
        }
    }

    async fn set_availability(&self, node: &str, availability: &str, within_ms: Option<u64>) {
        let request = v1::SetNodeAvailabilityRequest {
            request_id: request_id(),
            reference: node.into(),
            availability: availability.into(),
            within_ms,
            ..Default::default()
        };
        self.require(call!(self, set_node_availability, request));
    }
}
