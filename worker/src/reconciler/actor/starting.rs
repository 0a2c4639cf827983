//! The part of a task's life before its program runs: prepares, creates and starts it.

use std::sync::Arc;

use goat_core::model::{FailureReason, PullPolicy, TaskState};
use goat_observe::child_span;
use goat_system::clock;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{Instrument, warn};

use super::{Actor, BACKOFF, RUNTIME_TIMEOUT};
use crate::reconciler::desired_action::{DesiredAction, StopRequest, wait_for_exit, wait_for_stop};
use crate::reconciler::stages::Stage;
use crate::runtime::{CreateOutcome, Error, Runtime};
use crate::task::StartRequest;

/// Why an attempt to start the task was aborted.
enum StartAborted {
    /// The task is in its final state.
    Ended,
    /// The runtime did not answer; try again.
    Retry { problem: String },
}

impl Actor {
    /// Retries until the task runs. `None` if it has ended instead.
    pub(super) async fn start_with_retries(&mut self, request: &mut StartRequest) -> Option<()> {
        let mut deadline = Instant::now() + RUNTIME_TIMEOUT;
        let mut backoff = BACKOFF;
        loop {
            let was_held = *self.is_held.borrow();
            let problem = match self.try_start(request).await {
                Ok(()) => return Some(()),
                Err(StartAborted::Ended) => return None,
                Err(StartAborted::Retry { problem }) => problem,
            };
            if was_held && !*self.is_held.borrow() {
                deadline = Instant::now() + RUNTIME_TIMEOUT;
            }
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
        self.may_load_long = request.may_load_long;
        self.keep_image(request).await?;
        let stages = self.stages.clone();
        for stage in &stages.in_order {
            self.prepare(stage.as_ref(), request).await?;
        }
        let mut has_pulled = request.spec.pull == PullPolicy::Always;
        loop {
            let (start_slots, runtime) = (self.concurrency.starts.clone(), self.runtime.clone());
            let permit = tokio::select! {
                biased;
                stop = wait_for_stop(&mut self.desired_action, u64::MAX) => return Err(self.stop_unstarted(stop).await),
                permit = start_slots.acquire_owned() => permit.expect("the semaphore is never closed"),
            };
            // May take long. A container that is created after the request to stop is never started.
            let created = tokio::select! {
                biased;
                stop = wait_for_stop(&mut self.desired_action, u64::MAX) => return Err(self.stop_unstarted(stop).await),
                created = create(&*runtime, request).instrument(child_span!("create")) => created,
            };
            self.record.meta.health.clone_from(&request.meta.health);
            match created {
                Ok(CreateOutcome::Created { .. }) if request.is_trial() => {
                    drop(permit);
                    self.wait_for_volumes(request).await?;
                }
                Ok(CreateOutcome::Created { handle }) => {
                    // Other tasks must be able to start while this one is held.
                    let _permit = (!*self.is_held.borrow()).then_some(permit);
                    return self.start_created(request, &handle).await;
                }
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

    /// Gives the successor of a transfer the image that has run. A transfer must not deploy what the tag names by now.
    async fn keep_image(&mut self, request: &mut StartRequest) -> Result<(), StartAborted> {
        let resumed = self.runtime.resumed_image(request).await;
        match resumed {
            Ok(Some(image)) => {
                if image != request.spec.image {
                    request.replaced_image.get_or_insert_with(|| request.spec.image.clone());
                }
                let spec = Arc::make_mut(&mut request.spec);
                spec.image = image;
                if spec.pull == PullPolicy::Always {
                    spec.pull = PullPolicy::Missing;
                }
                Ok(())
            }
            Ok(None) => Ok(()),
            Err(error) => Err(self.handle_error(error).await),
        }
    }

    /// Removes the container of a trial, and waits until the transfer has brought the task's volumes.
    async fn wait_for_volumes(&mut self, request: &mut StartRequest) -> Result<(), StartAborted> {
        if let Err(error) = self.runtime.remove(&self.record.meta).await {
            return Err(self.handle_error(error).await);
        }
        self.set_state(TaskState::Starting).await;
        let mut is_held = self.is_held.clone();
        tokio::select! {
            biased;
            stop = wait_for_stop(&mut self.desired_action, u64::MAX) => return Err(self.stop_unstarted(stop).await),
            () = wait_for_release(&mut is_held) => {}
        }
        request.require_arrived_volumes();
        Ok(())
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
        if !*self.is_held.borrow() {
            return self.start(request, handle).await;
        }
        let start_slots = self.concurrency.starts.clone();
        let mut is_held = self.is_held.clone();
        let released = async {
            wait_for_release(&mut is_held).await;
            start_slots.acquire_owned().await
        };
        let _permit = tokio::select! {
            biased;
            stop = wait_for_stop(&mut self.desired_action, u64::MAX) => return Err(self.stop_unstarted(stop).await),
            permit = released => permit,
        };
        self.start(request, handle).await
    }

    async fn start(&mut self, request: &StartRequest, handle: &str) -> Result<(), StartAborted> {
        let prepared = self.runtime.prepare_start(request, handle).await;
        let prestart = |()| self.stages.in_order.iter().try_for_each(|stage| stage.prestart(&self.record.meta, handle));
        if let Err(error) = prepared.and_then(prestart) {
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
}

async fn wait_for_release(is_held: &mut watch::Receiver<bool>) {
    // Without the control loop, nothing releases the task.
    if is_held.wait_for(|is_held| !is_held).await.is_err() {
        std::future::pending::<()>().await;
    }
}

async fn create(runtime: &dyn Runtime, request: &mut StartRequest) -> Result<CreateOutcome, Error> {
    request.meta.health = runtime.health_check(request).await?;
    runtime.create(request).await
}
