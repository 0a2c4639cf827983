//! Waits until an accepted change has taken effect, and shows the progress.
//!
//! The state is polled. Events only trigger the next poll, so a lost event or a change of leader costs at most a
//! second. A [`WaitCondition`] defines what to wait for.

mod convergence;
mod display;
mod drain;
mod earlier_change;
mod job;
mod polling;
mod progress;
mod removal;
mod service;
mod transfer;
mod update;

use std::convert::Infallible;
use std::time::Duration;

use goat_proto::v1::WatchEventsRequest;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use crate::client::{Client, Control};
use crate::exit::{Exit, Failure, print_stderr};

pub use display::ProgressDisplay;
pub use drain::DrainWait;
pub use job::is_run_in_progress;
pub use polling::Polling;
pub use removal::RemovalWait;
pub use service::{CompletionWait, ContainerWait, ConvergenceWait};
pub use transfer::{TransferWait, transfer_detail};

/// Minimum time between two polls. It is also at least this multiple of the duration of a poll, so that a large service
/// is not listed continuously.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL_FACTOR: u32 = 3;
/// Maximum time between two polls, in case events are lost.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before the event stream is opened again.
const REOPEN_DELAY: Duration = Duration::from_millis(300);

/// The result of a poll.
#[derive(Debug)]
pub enum PollResult {
    Reached,
    /// Poll again after an event, or after this time.
    Pending(Duration),
    Failed(Failure),
}

/// A condition to wait for.
pub trait WaitCondition {
    /// ID of the service whose events trigger a poll; empty for all events.
    fn watched_service(&self) -> &str;

    /// Reads the current state, shows the progress and evaluates the condition.
    async fn poll(&mut self, client: &Client, display: &mut ProgressDisplay) -> Result<PollResult, Failure>;

    /// Describes what is missing, for the timeout error.
    fn unmet(&self) -> String;

    /// Describes what continues without this command, for users who stop waiting.
    fn detached_hint(&self) -> String;
}

/// The result of a wait without errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitOutcome {
    Reached,
    /// Interrupted with Ctrl-C. The change itself continues.
    Detached,
}

/// Waits until the condition is met, has become impossible or `within` is over. `since_index` is the log index of the
/// change.
pub async fn wait(
    client: &Client,
    condition: &mut impl WaitCondition,
    within: Duration,
    since_index: u64,
    quiet: bool,
) -> Result<WaitOutcome, Failure> {
    let mut interrupt = signal(SignalKind::interrupt())
        .map_err(|error| Failure::failed(format!("cannot listen for Ctrl-C: {error}")))?;
    let deadline = Instant::now() + within;
    let wake = Notify::new();
    let watched_service = condition.watched_service().to_owned();
    let mut display = ProgressDisplay::new(quiet);
    client.expect_interruptions();
    let outcome = tokio::select! {
        biased;
        _ = interrupt.recv() => Ok(WaitOutcome::Detached),
        outcome = poll_until_done(client, condition, &mut display, &wake) => outcome,
        () = sleep_until(deadline) => Err(None),
        never = wake_on_events(client, &watched_service, since_index, &wake) => match never {},
    };
    display.finish();
    match outcome {
        Ok(WaitOutcome::Detached) => {
            print_stderr(&format!("detached; {}", condition.detached_hint()));
            Ok(WaitOutcome::Detached)
        }
        Ok(WaitOutcome::Reached) => Ok(WaitOutcome::Reached),
        Err(Some(failure)) if failure.exit == Exit::Unreachable => {
            Err(failure.with_hint(format!("the change was accepted; {}", condition.detached_hint())))
        }
        Err(Some(failure)) => Err(failure),
        Err(None) => {
            let message = format!("timed out after {}: {}", humantime::format_duration(within), condition.unmet());
            Err(Failure::new(Exit::TimedOut, message).with_hint(condition.detached_hint()))
        }
    }
}

async fn poll_until_done(
    client: &Client,
    condition: &mut impl WaitCondition,
    display: &mut ProgressDisplay,
    wake: &Notify,
) -> Result<WaitOutcome, Option<Failure>> {
    loop {
        let started = Instant::now();
        let again_in = match condition.poll(client, display).await? {
            PollResult::Reached => return Ok(WaitOutcome::Reached),
            PollResult::Failed(failure) => return Err(Some(failure)),
            PollResult::Pending(again_in) => again_in.min(MAX_POLL_INTERVAL),
        };
        let pause = MIN_POLL_INTERVAL.max(started.elapsed() * POLL_INTERVAL_FACTOR);
        sleep_until(started + pause).await;
        tokio::select! {
            () = wake.notified() => {}
            () = sleep(again_in.saturating_sub(pause)) => {}
        }
    }
}

/// Polls conditions that are waited for later, so that their monitor times pass meanwhile.
pub async fn observe(client: &Client, mut conditions: Vec<&mut ConvergenceWait>) -> Infallible {
    let mut hidden = ProgressDisplay::new(true);
    loop {
        sleep(MAX_POLL_INTERVAL).await;
        for condition in &mut conditions {
            // The later wait polls again, and reports the result.
            let _ = condition.poll(client, &mut hidden).await;
        }
    }
}

/// Keeps an event stream open, with any manager. Without a stream, polling continues at the maximum interval.
async fn wake_on_events(client: &Client, service: &str, since_index: u64, wake: &Notify) -> Infallible {
    let request = WatchEventsRequest { since_index, follow: true, service: service.to_owned(), tail: None };
    loop {
        let opened = client.stream(request.clone(), Control::watch_events).await;
        if let Ok(mut events) = opened {
            wake.notify_one();
            while let Ok(Some(_)) = events.message().await {
                wake.notify_one();
            }
        }
        sleep(REOPEN_DELAY).await;
    }
}

/// The change to wait for.
#[derive(Debug, Clone, Copy)]
pub struct Change {
    /// Log index of the change. Tasks that were assigned later were started by it.
    pub index: u64,
    /// Version of the service after the change. Revisions with this or a later version follow from it.
    pub version: u64,
    /// Kind of change, for error messages.
    pub kind: ChangeKind,
    /// How long new tasks must run; zero disables monitoring.
    pub monitor: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    Create,
    Update,
    Rollback,
    /// Continuing a paused update.
    Resume,
    /// Starting a run of a job.
    Run,
    Scale,
    /// A transfer has stopped the tasks. They return with the spec that they had, even if its update is unfinished.
    Transfer,
}
