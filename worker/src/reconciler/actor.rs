//! Drives one task through its life on this worker. The only decision made here is how often to retry; a request to
//! stop takes precedence over everything else.
//!
//! ```text
//! wait for a start slot -> create -+-> start -+-> running -> ended
//!         ^                         |          | with a health check: starting, until it has passed
//!         |                         | image missing: preparing (pull), then create again
//!         +--- the runtime does not answer, for a bounded time
//! ```
//! An actor may be dropped at any await when the agent stops; the next agent finds what it left. While the actor lives,
//! only the actor writes the task's journal entry.

mod running;
mod starting;
#[cfg(test)]
mod tests;

use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use goat_core::model::TaskState;
use goat_system::backoff::Backoff;
use goat_system::clock;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;
use tracing::{Instrument, warn};

use super::desired_action::DesiredAction;
use super::stages::Stages;
use crate::meters::Meters;
use crate::persistence::journal::Journal;
use crate::runtime::Runtime;
use crate::task::{Exit, StartRequest, TaskRecord};
use running::ExitCause;

/// If the runtime does not answer for this long while a task is being started, the task fails, so that it is tried
/// elsewhere.
const RUNTIME_TIMEOUT: Duration = Duration::from_secs(15);
const BACKOFF: Backoff = Backoff::new(100, 2_000);

/// Maximum number of tasks for each processor that have received their stop signal less than a second ago. Tasks whose lease
/// has expired do not count, and do not wait.
const STOPS_PER_PROCESSOR: usize = 4;

/// Drives one task. The control loop sends `exit` when the runtime has reported that the task ended.
pub(super) struct Actor {
    pub record: TaskRecord,
    /// The request to start the task; `None` for a task that was already started.
    pub request: Option<StartRequest>,
    pub runtime: Arc<dyn Runtime>,
    pub stages: Arc<Stages>,
    pub concurrency: ConcurrencyLimits,
    pub journal: Journal,
    pub fencing: super::Fencing,

    pub meters: Arc<Meters>,
    pub desired_action: watch::Receiver<DesiredAction>,
    /// The container is created, but not started, while this is `true`.
    pub is_held: watch::Receiver<bool>,
    pub exit: watch::Receiver<Option<Exit>>,
    pub updates: mpsc::Sender<TaskRecord>,
    /// A start request was not answered: the task may run, and does not count as ended until that is known.
    pub may_be_running: bool,
    /// The task has a memory limit, or may have one: a SIGKILL may come from the kernel's OOM killer.
    pub may_be_oom_killed: bool,
    /// That of its request, which does not outlive the start.
    pub may_load_long: bool,
}

impl Actor {
    /// Runs until the task is in its final state, which is then journaled and published.
    pub(super) async fn run(mut self) {
        let is_adopted = self.request.is_none();
        if let Some(mut request) = self.request.take() {
            let since = Instant::now();
            let (task, service) = (request.meta.task, request.meta.service.as_str());
            let header = request.traceparent.as_deref();
            let span = goat_observe::remote_span!(header, "task", task_id = %task, service, node = request.node);
            let is_running = self.start_with_retries(&mut request).instrument(span).await.is_some();
            self.meters.start_finished(self.record.state, since.elapsed());
            if !is_running {
                return self.finish().await;
            }
        }
        let handle = self.record.container_id.as_deref().unwrap_or_default();
        self.stages.in_order.iter().for_each(|stage| stage.poststart(&self.record.meta, handle));
        let exit_cause = match self.record.stop.clone() {
            Some(stop) => self.resume_stop(stop).await,
            None if is_adopted && let Some(intent) = self.journal.stop_intent(&self.record.meta).await => {
                self.repeat_stop(intent).await
            }
            None => self.supervise().await,
        };
        if exit_cause == ExitCause::TaskExited {
            self.seal().await;
            self.finish_in_runtime().await;
            // The runtime remembers the exit even if this agent dies, and the replacement of the task waits for this
            // update: publish before journaling.
            self.publish().await;
            self.save().await;
            self.exit_stages();
        } else {
            self.finish().await;
        }
    }

    /// Moves the state forward, never back. Returns whether it changed.
    async fn set_state(&mut self, state: TaskState) -> bool {
        let is_forward = state > self.record.state;
        if is_forward {
            self.record.state = state;
            self.record.at_ms = clock::now_ms();
            self.publish().await;
        }
        is_forward
    }

    async fn finish(&mut self) {
        self.seal().await;
        self.finish_in_runtime().await;
        // Journal first: a task that the managers know as ended must not be started again by the next agent.
        self.save().await;
        self.publish().await;
        self.exit_stages();
    }

    async fn finish_in_runtime(&self) {
        if let Err(error) = self.runtime.finish(&self.record.meta, self.record.state).await {
            warn!(task_id = %self.record.meta.task, %error, "a task's sent files stay in its volume until another task starts");
        }
    }

    fn prestop_stages(&self) {
        self.stages.in_order.iter().for_each(|stage| stage.prestop(&self.record.meta));
    }

    fn exit_stages(&self) {
        self.stages.in_order.iter().rev().for_each(|stage| stage.exited(&self.record.meta));
    }

    async fn save(&self) {
        if let Err(error) = self.journal.save(&self.record).await {
            warn!(task_id = %self.record.meta.task, %error, "a task's state could not be journaled");
        }
    }

    async fn publish(&self) {
        // The receiver is gone only while the agent stops.
        let _ = self.updates.send(self.record.clone()).await;
    }
}

/// Limits how many tasks start and stop at the same time. Hundreds of programs that start or end together keep the
/// processors of a small machine busy for seconds, and the agent's heartbeats would come too late.
#[derive(Debug, Clone)]
pub(super) struct ConcurrencyLimits {
    pub starts: Arc<Semaphore>,
    pub stops: Arc<Semaphore>,
    /// Replaces `stops` for a runtime whose tasks should not end at the same time.
    pub single_stops: Arc<Semaphore>,
}

impl ConcurrencyLimits {
    pub(super) fn new(max_concurrent_starts: usize) -> Self {
        let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
        let most = [max_concurrent_starts, processors * STOPS_PER_PROCESSOR];
        let [starts, stops] = most.map(|most| Arc::new(Semaphore::new(most)));
        Self { starts, stops, single_stops: Arc::new(Semaphore::new(1)) }
    }
}
