//! The part of a task's life in which its program runs: probes its health, observes its exit or stops it.

use std::sync::Arc;
use std::time::Duration;

use goat_core::agent::plan::StopReason;
use goat_core::lease::STOP_GRACE_MS;
use goat_core::model::{FailureReason, TaskState};
use goat_system::clock;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use tracing::{info, warn};

use super::super::desired_action::{StopRequest, delay_stop, wait_for_exit, wait_for_stop};
use super::{Actor, BACKOFF, RUNTIME_TIMEOUT};
use crate::health::{HealthProber, HealthTransition};
use crate::runtime::{ObservedState, Started};
use crate::task::{Exit, SIGKILL_EXIT_CODE, StopInProgress, StopIntent, StopOutcome};

/// A stop is journaled if it takes longer. Most tasks end sooner, and a node may stop hundreds at a time.
const JOURNAL_STOP_AFTER: Duration = Duration::from_secs(1);
/// A stop is not journaled if less time than this is left: the disk must not delay the stop of a task whose lease has
/// expired.
const MIN_JOURNALED_GRACE: Duration = Duration::from_millis(STOP_GRACE_MS + 1);
/// The signal waits this long at most for the disk to take the intent of a stop, and at most a quarter of the grace period.
const MAX_INTENT_WAIT: Duration = Duration::from_secs(1);
/// Maximum time for which a task that is being stopped makes others wait.
const STOP_SLOT_TIME: Duration = Duration::from_secs(1);
/// Time limit for looking up how a task ended. Without an answer the exit is reported as it is known.
const EXIT_INSPECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a running task has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExitCause {
    TaskExited,
    /// The managers, the lease or the health check wanted it to stop.
    StopRequested,
}

/// Waits for the next change of health; forever if the task has no health check.
async fn next_transition(prober: &mut Option<HealthProber>) -> HealthTransition {
    match prober {
        Some(prober) => prober.next_transition().await,
        None => std::future::pending().await,
    }
}

impl Actor {
    /// Published before it is journaled: a running task is found again without the journal.
    pub(super) async fn record_started(&mut self, started: Started) {
        self.record.mark_started(started.container_id, started.started_at_ms);
        self.publish().await;
        self.save().await;
    }

    /// Supervises the task until it has ended.
    pub(super) async fn supervise(&mut self) -> ExitCause {
        let is_ready = self.record.state >= TaskState::Running;
        let started_at_ms = self.record.started_at_ms.unwrap_or(self.record.at_ms);
        let mut prober = HealthProber::new(Arc::clone(&self.runtime), &self.record.meta, started_at_ms, is_ready);
        prober.iter_mut().filter(|_| self.may_load_long).for_each(HealthProber::wait_while_reading);
        loop {
            let transition = tokio::select! {
                biased;
                exit = wait_for_exit(&mut self.exit) => {
                    let exit = self.classify_exit(exit).await.attribute_external_signal();
                    // The watchdog killed the task, before this agent could stop it or while no agent ran.
                    let is_allowed = self.fencing.allows(&self.record.meta);
                    let is_fenced = exit.code == Some(SIGKILL_EXIT_CODE) && !is_allowed;
                    self.record.mark_exited(exit);
                    if is_fenced {
                        self.record.state = TaskState::Stopped;
                        self.record.reason = Some(StopReason::LeaseExpired.as_str().into());
                        self.record.error = None;
                    }
                    return ExitCause::TaskExited;
                }
                stop = wait_for_stop(&mut self.desired_action, u64::MAX) => {
                    self.stop(stop).await;
                    return ExitCause::StopRequested;
                }
                transition = next_transition(&mut prober) => transition,
            };
            match transition {
                HealthTransition::Ready => self.mark_ready().await,
                HealthTransition::Failed { reason, problem } => {
                    self.stop_unhealthy(reason, problem).await;
                    return ExitCause::StopRequested;
                }
            }
        }
    }

    /// Journal first: a task that the managers know as running must not be `starting` for the next agent.
    async fn mark_ready(&mut self) {
        self.record.state = TaskState::Running;
        self.record.at_ms = self.record.started_at_ms.unwrap_or(self.record.at_ms);
        self.save().await;
        self.publish().await;
    }

    /// Completes an exit whose event does not tell whether memory ran out. Inspects the container only if that is
    /// possible: Docker answers only after it has taken down the container's network, about 100 ms later.
    pub(super) async fn classify_exit(&self, exit: Exit) -> Exit {
        let is_clear =
            exit.is_oom || exit.code.is_some_and(|code| code != SIGKILL_EXIT_CODE || !self.may_be_oom_killed);
        if is_clear || exit.failure.is_some() {
            return exit;
        }
        match tokio::time::timeout(EXIT_INSPECT_TIMEOUT, self.runtime.inspect(&self.record.meta)).await {
            Ok(Ok(Some(observed))) => match observed.state {
                ObservedState::Ended(Some(inspected)) => {
                    let is_oom = inspected.is_oom || exit.is_oom;
                    Exit { code: inspected.code.or(exit.code), is_oom, signal: exit.signal, ..inspected }
                }
                _ => exit,
            },
            _ => exit,
        }
    }

    /// Stops the task; returns when it does not run any more.
    pub(super) async fn stop(&mut self, stop: StopRequest) {
        info!(
            task_id = %self.record.meta.task,
            reason = stop.reason.as_str(),
            grace_ms = stop.grace_ms,
            "stopping a task",
        );
        self.prestop_stages();
        self.runtime.announce_stop(self.record.container_id.as_deref().unwrap_or_default());
        let stop = delay_stop(stop, self.record.meta.stop_delay_ms, &mut self.desired_action, &mut self.exit).await;
        self.stop_and_record(stop.outcome(), stop.grace_ms).await;
    }

    async fn stop_unhealthy(&mut self, reason: FailureReason, problem: String) {
        let grace_ms = self.record.meta.stop_grace_ms;
        warn!(task_id = %self.record.meta.task, reason = reason.as_str(), error = problem, grace_ms, "stopping an unhealthy task");
        let outcome = StopOutcome { state: TaskState::Failed, reason: reason.into(), error: Some(problem) };
        self.stop_and_record(outcome, grace_ms).await;
    }

    /// Continues a stop that an earlier agent began: the task has received its stop signal, and the rest of its grace
    /// period is left.
    pub(super) async fn resume_stop(&mut self, stop: StopInProgress) -> ExitCause {
        let (reason, grace_ms) = (stop.outcome.reason.as_str(), stop.remaining_ms(clock::boot_ms()));
        info!(task_id = %self.record.meta.task, reason, grace_ms, "continuing to stop a task");
        let container_id = self.record.container_id.as_deref().unwrap_or_default();
        self.runtime.assume_stop_signalled(self.record.meta.task, container_id);
        self.stop_and_record(stop.outcome, grace_ms).await;
        ExitCause::StopRequested
    }

    /// Carries out a stop that an earlier agent has decided on. The signal may not have been sent, so a task that still
    /// runs gets it, and its whole grace period.
    pub(super) async fn repeat_stop(&mut self, StopIntent { outcome, grace_ms }: StopIntent) -> ExitCause {
        info!(task_id = %self.record.meta.task, reason = outcome.reason, grace_ms, "repeating the stop of a task");
        self.stop_and_record(outcome, grace_ms).await;
        ExitCause::StopRequested
    }

    /// Stops the task and records the outcome, or that of a request to stop sooner that came in the meantime.
    async fn stop_and_record(&mut self, outcome: StopOutcome, grace_ms: u64) {
        self.prestop_stages();
        let (overriding_stop, exit) = self.stop_until_ended(&outcome, grace_ms).await;
        let StopOutcome { state, reason, error } = overriding_stop.map_or(outcome, StopRequest::outcome);
        self.record.exit_code = exit.as_ref().and_then(|exit| exit.code);
        self.record.at_ms = exit.map_or_else(clock::now_ms, |exit| exit.at_ms);
        (self.record.state, self.record.reason, self.record.error) = (state, Some(reason), error);
        self.record.stop = None;
    }

    /// Makes sure that the container of a leased task does not run and cannot be started again, even if somebody is
    /// restarting it right now. This happens before the end is reported, since a replacement may start then. Gives up
    /// if the runtime does not answer for too long.
    pub(super) async fn seal(&mut self) {
        let Some(container_id) = self.record.container_id.clone() else { return };
        let is_down = self.record.reason.as_deref() == Some(FailureReason::RuntimeDown.as_str());
        let policy = self.fencing.fence.policy_of(&self.record.meta).stricter(self.record.meta.on_disconnect);
        if !policy.is_leased() || is_down {
            return;
        }
        let deadline = Instant::now() + RUNTIME_TIMEOUT;
        let mut backoff = BACKOFF;
        let error = loop {
            match self.runtime.seal(&container_id).await {
                Ok(true) => return self.record_restart(),
                Ok(false) => return,
                Err(error) if Instant::now() >= deadline => break error,
                Err(_) => backoff.wait().await,
            }
        };
        warn!(
            task_id = %self.record.meta.task,
            container_id,
            %error,
            "an ended task's container may still be started again outside GOAT; if that happens, it is killed"
        );
    }

    fn record_restart(&mut self) {
        let problem = "its container was restarted outside GOAT (docker restart, docker start) and was killed";
        warn!(task_id = %self.record.meta.task, error = problem, "an ended task's container was restarted");
        let earlier = self.record.error.take();
        self.record.error = Some(earlier.map_or_else(|| problem.to_owned(), |earlier| format!("{earlier}; {problem}")));
    }

    /// Stops the task, however long that takes. A request with a shorter grace period takes precedence; the last such
    /// request is returned.
    async fn stop_until_ended(&mut self, outcome: &StopOutcome, grace_ms: u64) -> (Option<StopRequest>, Option<Exit>) {
        let mut slot = self.wait_for_stop_slot(outcome, grace_ms).await;
        let release_at = Instant::now() + STOP_SLOT_TIME;
        let mut deadline = KillDeadline::after(grace_ms);
        self.journal_stop_intent(StopIntent { outcome: outcome.clone(), grace_ms }).await;
        let mut backoff = BACKOFF;
        let runtime = self.runtime.clone();
        let mut journal_at = Instant::now() + JOURNAL_STOP_AFTER;
        loop {
            let is_journaled = self.record.stop.is_some() || deadline.left() < MIN_JOURNALED_GRACE;
            let problem = tokio::select! {
                biased;
                stop = wait_for_stop(&mut self.desired_action, deadline.grace_ms) => {
                    deadline.shorten(stop);
                    continue;
                }
                () = tokio::time::sleep_until(journal_at), if !is_journaled => {
                    journal_at = Instant::now() + JOURNAL_STOP_AFTER;
                    self.journal_stop(outcome, &deadline).await;
                    continue;
                }
                never = release_at_time(&mut slot, release_at) => match never {},
                stopped = runtime.stop(&self.record.meta, deadline.left()) => match stopped {
                    Ok(exit) => return (deadline.overriding_stop, exit),
                    Err(error) => error,
                },
            };
            warn!(task_id = %self.record.meta.task, error = %problem, "a task could not be stopped yet");
            tokio::select! {
                exit = wait_for_exit(&mut self.exit) => return (deadline.overriding_stop, Some(exit)),
                stop = wait_for_stop(&mut self.desired_action, deadline.grace_ms) => deadline.shorten(stop),
                () = backoff.wait() => {}
            }
        }
    }

    /// Waits until the task may stop next to others. Does not wait if it has to stop soon, or if it is stopping already.
    async fn wait_for_stop_slot(&mut self, outcome: &StopOutcome, grace_ms: u64) -> Option<OwnedSemaphorePermit> {
        let is_single = self.runtime.needs_single_stops();
        let is_urgent = grace_ms <= STOP_GRACE_MS && (!is_single || outcome.reason != StopReason::Requested.as_str());
        if is_urgent || self.record.stop.is_some() {
            return None;
        }
        let stops = if is_single { &self.concurrency.single_stops } else { &self.concurrency.stops }.clone();
        tokio::select! {
            permit = stops.acquire_owned() => permit.ok(),
            // A more urgent request, as when the lease has expired.
            _ = wait_for_stop(&mut self.desired_action, grace_ms) => None,
        }
    }

    /// Skips a task that is not known to have started: the next agent may start it, and must not find the intent later.
    async fn journal_stop_intent(&self, intent: StopIntent) {
        if !self.record.was_started() || self.record.stop.is_some() {
            return;
        }
        let (task, limit) = (self.record.meta.task, MAX_INTENT_WAIT.min(Duration::from_millis(intent.grace_ms / 4)));
        // A write that takes longer goes on in the background.
        if let Ok(Err(error)) = tokio::time::timeout(limit, self.journal.save_stop_intent(task, &intent)).await {
            warn!(task_id = %task, %error, "the reason for a task's stop could not be journaled");
        }
    }

    /// Journals a stop in progress: the next agent must neither repeat the signal nor start another grace period.
    /// Does nothing as long as the signal could not be sent.
    async fn journal_stop(&mut self, outcome: &StopOutcome, deadline: &KillDeadline) {
        let container_id = self.record.container_id.as_deref().unwrap_or_default();
        if !self.runtime.is_stop_signalled(self.record.meta.task, container_id) {
            return;
        }
        self.record.stop = Some(StopInProgress {
            signalled_at_boot_ms: clock::boot_ms(),
            grace_ms: deadline.left().as_millis() as u64,
            outcome: outcome.clone(),
        });
        self.save().await;
    }
}

/// Releases a slot at a time, so that a task that does not end holds up no others. Never returns.
async fn release_at_time(slot: &mut Option<OwnedSemaphorePermit>, at: Instant) -> std::convert::Infallible {
    tokio::time::sleep_until(at).await;
    slot.take();
    std::future::pending().await
}

/// When a task that is being stopped is killed. A repeated stop does not extend the grace period.
struct KillDeadline {
    kill_at: Instant,
    /// The grace period of the last request.
    grace_ms: u64,
    /// The last request with a shorter grace period than the first one.
    overriding_stop: Option<StopRequest>,
}

impl KillDeadline {
    fn after(grace_ms: u64) -> Self {
        Self { kill_at: Instant::now() + Duration::from_millis(grace_ms), grace_ms, overriding_stop: None }
    }

    fn left(&self) -> Duration {
        self.kill_at.saturating_duration_since(Instant::now())
    }

    fn shorten(&mut self, stop: StopRequest) {
        self.kill_at = self.kill_at.min(Instant::now() + Duration::from_millis(stop.grace_ms));
        self.grace_ms = stop.grace_ms;
        self.overriding_stop = Some(stop);
    }
}
