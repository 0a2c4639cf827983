//! Waits until a service has converged to its spec, or until its tasks have completed.

use std::time::Duration;

use goat_core::model::RunState;
use goat_proto::v1::{GetServiceStatusRequest, ListTasksRequest, Service, ServiceStatus, SlotStatus, Task};
use tokio::time::Instant;

use super::convergence::{ConvergenceTracker, held_step};
use super::display::ProgressDisplay;
use super::earlier_change::monitor_young_tasks;
use super::job::is_run_in_progress;
use super::progress::ServiceProgress;
use super::{Change, PollResult, WaitCondition};
use crate::client::{Client, Control};
use crate::exit::{Exit, Failure};

/// Reads the status of a service since the change at a log index.
async fn get_status(client: &Client, id: &str, since_index: u64) -> Result<ServiceStatus, Failure> {
    let request = GetServiceStatusRequest { reference: id.to_owned(), since_index };
    let status = client.unary(request, Control::get_service_status).await;
    status.map_err(|failure| match failure.exit {
        Exit::Unreachable => failure,
        _ => failure.after_acceptance(&format!("service {id}")),
    })
}

/// The condition that a service has converged.
#[derive(Debug)]
pub struct ConvergenceWait {
    id: String,
    name: String,
    tracker: ConvergenceTracker,
    progress: ServiceProgress,
    /// The service at the last poll.
    pub service: Option<Service>,
    /// The warnings at that poll.
    pub warnings: Vec<String>,
}

impl ConvergenceWait {
    pub fn new(id: &str, name: &str, change: Change) -> Self {
        Self {
            id: id.into(),
            name: name.into(),
            tracker: ConvergenceTracker::new(change),
            progress: ServiceProgress::default(),
            service: None,
            warnings: Vec::new(),
        }
    }

    /// The newest task that has failed since the change.
    pub const fn failed_task(&self) -> Option<&Task> {
        self.tracker.failed.as_ref()
    }
}

impl WaitCondition for ConvergenceWait {
    fn watched_service(&self) -> &str {
        &self.id
    }

    async fn poll(&mut self, client: &Client, display: &mut ProgressDisplay) -> Result<PollResult, Failure> {
        let mut status = get_status(client, &self.id, self.tracker.change.index).await?;
        monitor_young_tasks(&mut status, self.tracker.change.monitor, goat_system::clock::now_ms());
        let service = status.service.clone().unwrap_or_default();
        if service.removed {
            return Ok(PollResult::Failed(Failure::failed(format!("{} was removed meanwhile", self.name))));
        }
        let service = super::job::with_requested_run(service, &status, self.tracker.change);
        let (progress, result) = self.tracker.update(Instant::now(), &service, &status);
        // Between its runs, a job has no tasks.
        if service.run.is_none() || is_run_in_progress(&service) {
            display.service(&progress);
        }
        self.progress = progress;
        self.service = Some(service);
        self.warnings = status.warnings;
        if let (PollResult::Reached, Some(slot)) = (&result, held_step(&self.progress)) {
            self.warnings.push(format!("{} stays pending: {}", self.name, slot.problem));
        }
        Ok(result)
    }

    fn unmet(&self) -> String {
        let mut text = format!("{} has {}", self.name, self.progress.summary());
        for slot in self.progress.slots.iter().filter(|slot| !slot.problem.is_empty()).take(5) {
            text.push_str(&format!("\n  {}.{} {}: {}", self.name, slot.number, slot.task.state, slot.problem));
        }
        text
    }

    fn detached_hint(&self) -> String {
        format!("the service continues to converge; `goatctl service ps {}` shows its progress", self.name)
    }
}

/// The condition that a service has had a container with its present spec. It fails as the service's convergence does.
#[derive(Debug)]
pub struct ContainerWait(pub ConvergenceWait);

impl WaitCondition for ContainerWait {
    fn watched_service(&self) -> &str {
        self.0.watched_service()
    }

    async fn poll(&mut self, client: &Client, display: &mut ProgressDisplay) -> Result<PollResult, Failure> {
        let result = self.0.poll(client, display).await?;
        let (PollResult::Pending(_), Some(service)) = (&result, &self.0.service) else { return Ok(result) };
        // The containers of the restored spec may lack the new volumes.
        if service
            .revision
            .as_ref()
            .is_some_and(|it| it.restores.is_some() && it.version >= self.0.tracker.change.version)
        {
            return Ok(result);
        }
        let request = ListTasksRequest { service: service.id.clone(), all: true, ..ListTasksRequest::default() };
        let tasks = client.list_tasks(request).await?.tasks;
        let has_container = |task: &Task| task.spec_version == service.spec_version && !task.container_id.is_empty();
        Ok(if tasks.iter().any(has_container) { PollResult::Reached } else { result })
    }

    fn unmet(&self) -> String {
        self.0.unmet()
    }

    fn detached_hint(&self) -> String {
        self.0.detached_hint()
    }
}

/// The condition that all tasks have completed, for services that run once, such as a migration.
#[derive(Debug)]
pub struct CompletionWait {
    id: String,
    progress: ServiceProgress,
    failed: Option<Task>,
}

impl CompletionWait {
    pub fn new(id: &str, name: &str) -> Self {
        let mut progress = ServiceProgress::default();
        progress.name = name.into();
        Self { id: id.into(), progress, failed: None }
    }

    /// The task whose output may explain why the service has not completed.
    pub const fn failed_task(&self) -> Option<&Task> {
        self.failed.as_ref()
    }
}

impl WaitCondition for CompletionWait {
    fn watched_service(&self) -> &str {
        &self.id
    }

    async fn poll(&mut self, client: &Client, display: &mut ProgressDisplay) -> Result<PollResult, Failure> {
        let status = get_status(client, &self.id, 0).await?;
        self.progress = ServiceProgress::of(&status);
        let (progress, name) = (&self.progress, &self.progress.name);
        let failed = progress.slots.iter().find(|slot| slot.status == SlotStatus::Failed);
        // A run without nodes has no slots, and is about to fail.
        let is_running = status.service.as_ref().is_some_and(is_run_in_progress);
        let run = status.service.and_then(|service| service.run);
        let run = run.filter(|run| !matches!(run.state(), Some(RunState::Running | RunState::Complete)));
        let has_failed_run = run.as_ref().is_some_and(|run| run.state() == Some(RunState::Failed));
        let of_run = status.last_failed.filter(|_| has_failed_run);
        self.failed = failed.filter(|slot| !slot.is_held_by_load()).map(|slot| slot.task.clone()).or(of_run);
        let message = match (failed, run) {
            (Some(slot), _) => format!("{name}.{} has not completed: {}", slot.number, slot.problem),
            (_, Some(run)) => format!("{name} has not completed: run {} {} {}", run.number, run.state, run.error),
            _ if !is_running && progress.count(SlotStatus::Completed) >= progress.desired => {
                return Ok(PollResult::Reached);
            }
            _ => {
                display.service(progress);
                return Ok(PollResult::Pending(Duration::MAX));
            }
        };
        Ok(PollResult::Failed(Failure::new(Exit::TasksFail, message.trim_end())))
    }

    fn unmet(&self) -> String {
        format!("{} has not completed yet: {}", self.progress.name, self.progress.summary())
    }

    fn detached_hint(&self) -> String {
        format!("the tasks continue; `goatctl service ps {}` shows them", self.progress.name)
    }
}
