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
#[cfg(test)]
mod tests;

use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use goat_core::model::{FailureReason, PullPolicy, TaskState};
use goat_observe::child_span;
use goat_system::backoff::Backoff;
use goat_system::clock;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;
use tracing::{Instrument, warn};

use super::desired_action::{DesiredAction, StopRequest, wait_for_exit, wait_for_stop};
use super::stages::{Stage, Stages};
use crate::lease::Lease;
use crate::observability::metrics::Meters;
use crate::persistence::journal::Journal;
use crate::runtime::{CreateOutcome, Error, Runtime};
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
    pub lease: Arc<Lease>,

    pub meters: Arc<Meters>,
    pub desired_action: watch::Receiver<DesiredAction>,
    pub exit: watch::Receiver<Option<Exit>>,
    pub updates: mpsc::Sender<TaskRecord>,
    /// A start request was not answered: the task may run, and does not count as ended until that is known.
    pub may_be_running: bool,
    /// The task has a memory limit, or may have one: a SIGKILL may come from the kernel's OOM killer.
    pub may_be_oom_killed: bool,
}

/// Why an attempt to start the task was aborted.
enum StartAborted {
    /// The task is in its final state.
    Ended,
    /// The runtime did not answer; try again.
    Retry { problem: String },
}

impl Actor {
    /// Runs until the task is in its final state, which is then journaled and published.
    pub(super) async fn run(mut self) {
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
            None => self.supervise().await,
        };
        if exit_cause == ExitCause::TaskExited {
            self.seal().await;
            // The runtime remembers the exit even if this agent dies, and the replacement of the task waits for this
            // update: publish before journaling.
            self.publish().await;
            self.save().await;
            self.exit_stages();
        } else {
            self.finish().await;
        }
    }

    /// Retries until the task runs. `None` if it has ended instead.
    async fn start_with_retries(&mut self, request: &mut StartRequest) -> Option<()> {
        let deadline = Instant::now() + RUNTIME_TIMEOUT;
        let mut backoff = BACKOFF;
        loop {
            let problem = match self.try_start(request).await {
                Ok(()) => return Some(()),
                Err(StartAborted::Ended) => return None,
                Err(StartAborted::Retry { problem }) => problem,
            };
            if Instant::now() >= deadline && !self.may_be_running {
                self.record.mark_failed(FailureReason::RuntimeDown, problem, clock::now_ms());
                return None;
            }
            warn!(task_id = %self.record.meta.task, error = %problem, "starting a task failed, retrying");
            tokio::select! {
                stop = wait_for_stop(&mut self.desired_action, u64::MAX) => {
                    self.stop_unstarted(stop).await;
                    return None;
                }
                // The task was started without an answer, and has ended.
                exit = wait_for_exit(&mut self.exit) => {
                    self.record.mark_exited(self.classify_exit(exit).await.attribute_external_signal());
                    return None;
                }
                () = backoff.wait() => {}
            }
        }
    }

    async fn try_start(&mut self, request: &mut StartRequest) -> Result<(), StartAborted> {
        let stages = self.stages.clone();
        for stage in &stages.in_order {
            self.prepare(stage.as_ref(), request).await?;
        }
        let mut has_pulled = request.spec.pull == PullPolicy::Always;
        loop {
            let start_slots = self.concurrency.starts.clone();
            let permit = tokio::select! {
                biased;
                stop = wait_for_stop(&mut self.desired_action, u64::MAX) => return Err(self.stop_unstarted(stop).await),
                permit = start_slots.acquire_owned() => permit.expect("the semaphore is never closed"),
            };
            let runtime = self.runtime.clone();
            // May take long. A container that is created after the request to stop is never started.
            let created = tokio::select! {
                biased;
                stop = wait_for_stop(&mut self.desired_action, u64::MAX) => return Err(self.stop_unstarted(stop).await),
                created = create(&*runtime, request).instrument(child_span!("create")) => created,
            };
            self.record.meta.health.clone_from(&request.meta.health);
            match created {
                Ok(CreateOutcome::Created { handle }) => return self.start_created(request, &handle).await,
                Ok(CreateOutcome::Running(started)) => {
                    self.record_started(started).await;
                    return Ok(());
                }
                Ok(CreateOutcome::Ended { container_id, exit }) => {
                    self.record.container_id = Some(container_id);
                    self.record.mark_exited(exit);
                    return Err(StartAborted::Ended);
                }
                Err(Error::ImageMissing) if !has_pulled => {
                    drop(permit);
                    self.prepare(&stages.missing_image, request).await?;
                    has_pulled = true;
                }
                Err(error) => return Err(self.handle_error(error).await),
            }
        }
    }

    async fn prepare(&mut self, stage: &dyn Stage, request: &mut StartRequest) -> Result<(), StartAborted> {
        if stage.is_slow(request) {
            self.set_state(TaskState::Preparing).await;
        }
        let prepared = tokio::select! {
            biased;
            stop = wait_for_stop(&mut self.desired_action, u64::MAX) => return Err(self.stop_unstarted(stop).await),
            prepared = stage.prepare(request) => prepared,
        };
        let Err(error) = prepared else { return Ok(()) };
        Err(self.handle_error(error).await)
    }

    async fn start_created(&mut self, request: &StartRequest, handle: &str) -> Result<(), StartAborted> {
        // A process has no id before it runs.
        let container_id = Some(handle.to_owned()).filter(|handle| !handle.is_empty());
        let is_new_container = self.record.container_id != container_id;
        self.record.container_id = container_id;
        let desired_action = *self.desired_action.borrow();
        if let DesiredAction::Stop { reason, grace_ms } = desired_action {
            return Err(self.stop_unstarted(StopRequest { reason, grace_ms }).await);
        }
        // Publish the container id before the start: any other container with the task's labels is not the task.
        if !self.set_state(TaskState::Starting).await && is_new_container {
            self.publish().await;
        }
        self.start(request, handle).await
    }

    async fn start(&mut self, request: &StartRequest, handle: &str) -> Result<(), StartAborted> {
        if let Err(error) = self.stages.in_order.iter().try_for_each(|stage| stage.prestart(&self.record.meta, handle))
        {
            return Err(self.handle_error(error).await);
        }
        // The call is not aborted half-way, so that a request to stop finds a task that either runs or does not.
        self.may_be_running = true;
        let started = self.runtime.start(request, handle).instrument(child_span!("start", container_id = handle));
        match started.await {
            Ok(started) => {
                self.record_started(started).await;
                Ok(())
            }
            Err(error) => {
                self.may_be_running = matches!(error, Error::Unreachable { .. });
                Err(self.handle_error(error).await)
            }
        }
    }

    async fn handle_error(&mut self, error: Error) -> StartAborted {
        match error {
            Error::Unreachable { problem } => return StartAborted::Retry { problem },
            Error::ContainerMissing => return StartAborted::Retry { problem: error.to_string() },
            Error::ImageMissing => {
                let problem = "the image was pulled but is still missing";
                self.record.mark_failed(FailureReason::ImageNotFound, problem, clock::now_ms());
            }
            Error::Unsupported { problem } => {
                self.record.mark_failed(FailureReason::RuntimeUnsupported, problem, clock::now_ms())
            }
            Error::Failed { reason, problem } => self.record.mark_failed(reason, problem, clock::now_ms()),
        }
        self.remove_unstarted().await;
        StartAborted::Ended
    }

    /// Ends a task that should stop before it is known to run.
    async fn stop_unstarted(&mut self, stop: StopRequest) -> StartAborted {
        if self.may_be_running {
            self.stop(stop).await;
            return StartAborted::Ended;
        }
        self.record.state = TaskState::Stopped;
        self.record.reason = Some(stop.reason.as_str().into());
        self.record.at_ms = clock::now_ms();
        self.remove_unstarted().await;
        StartAborted::Ended
    }

    /// Removes a container that never ran; it has nothing worth keeping. If this fails, the later removal of the task
    /// deletes it.
    async fn remove_unstarted(&self) {
        if let Err(error) = self.runtime.remove(&self.record.meta).await {
            warn!(task_id = %self.record.meta.task, %error, "a container that never ran could not be removed yet");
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
        // Journal first: a task that the managers know as ended must not be started again by the next agent.
        self.save().await;
        self.publish().await;
        self.exit_stages();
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

async fn create(runtime: &dyn Runtime, request: &mut StartRequest) -> Result<CreateOutcome, Error> {
    request.meta.health = runtime.health_check(request).await?;
    runtime.create(request).await
}

/// Limits how many tasks start and stop at the same time. Hundreds of programs that start or end together keep the
/// processors of a small machine busy for seconds, and the agent's heartbeats would come too late.
#[derive(Debug, Clone)]
pub(super) struct ConcurrencyLimits {
    pub starts: Arc<Semaphore>,
    pub stops: Arc<Semaphore>,
}

impl ConcurrencyLimits {
    pub(super) fn new(max_concurrent_starts: usize) -> Self {
        let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
        let most = [max_concurrent_starts, processors * STOPS_PER_PROCESSOR];
        let [starts, stops] = most.map(|most| Arc::new(Semaphore::new(most)));
        Self { starts, stops }
    }
}
