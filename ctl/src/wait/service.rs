//! Waits until a service has converged to its spec.

use goat_proto::v1::{GetServiceRequest, ListTasksRequest, Service, Task};
use goat_system::clock;
use tokio::time::Instant;

use super::convergence::{ConvergenceTracker, Now};
use super::display::ProgressDisplay;
use super::job::is_run_in_progress;
use super::progress::ServiceProgress;
use super::{Change, PollResult, WaitCondition};
use crate::client::Client;
use crate::exit::Failure;

/// For larger services, the history is not requested, since it could exceed the maximum message size.
const MAX_REPLICAS_WITH_HISTORY: u32 = 500;

/// The condition that a service has converged.
#[derive(Debug)]
pub struct ConvergenceWait {
    id: String,
    name: String,
    tracker: ConvergenceTracker,
    progress: ServiceProgress,
    /// The service at the last poll.
    pub service: Option<Service>,
}

impl ConvergenceWait {
    pub fn new(id: &str, name: &str, change: Change) -> Self {
        Self {
            id: id.into(),
            name: name.into(),
            tracker: ConvergenceTracker::new(change),
            progress: ServiceProgress::default(),
            service: None,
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
        let get = GetServiceRequest { read: None, reference: self.id.clone() };
        let mut service = client.unary(get, async |control, request| control.get_service(request).await).await?;
        if service.removed {
            return Ok(PollResult::Failed(Failure::failed(format!("{} was removed meanwhile", self.name))));
        }
        let all = service.replicas_desired <= MAX_REPLICAS_WITH_HISTORY;
        let list = ListTasksRequest { service: self.id.clone(), all, ..ListTasksRequest::default() };
        let tasks = client.list_tasks(list).await?.tasks;
        // The task list is newer than the service. The printed count must match the tasks that were evaluated.
        service.replicas_running = tasks.iter().filter(|task| task.state == "running").count() as u32;

        let now = Now { at: Instant::now(), unix_ms: clock::now_ms() };
        let (progress, result) = self.tracker.update(now, &service, &tasks, all);
        // Between its runs, a job has no tasks.
        if service.run.is_none() || is_run_in_progress(&service) {
            display.service(&progress);
        }
        self.progress = progress;
        self.service = Some(service);
        Ok(result)
    }

    fn unmet(&self) -> String {
        let mut text = format!("{} has {}", self.name, self.progress.summary());
        for slot in self.progress.slots.iter().filter(|slot| !slot.problem.is_empty()).take(5) {
            text.push_str(&format!("\n  {}.{} {}: {}", self.name, slot.number, slot.task_state, slot.problem));
        }
        text
    }

    fn detached_hint(&self) -> String {
        format!("the service continues to converge; `goatctl service ps {}` shows its progress", self.name)
    }
}
