//! The action that the control loop wants from an actor, and how the actor waits for it or for the task's exit.

use std::time::Duration;

use goat_core::agent::plan::StopReason;
use goat_core::model::TaskState;
use tokio::sync::watch;

use crate::task::{Exit, StopOutcome};

/// The action that an actor must take for its task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DesiredAction {
    Run,
    Stop { reason: StopReason, grace_ms: u64 },
}

/// A request to stop a task.
#[derive(Debug, Clone, Copy)]
pub(super) struct StopRequest {
    pub reason: StopReason,
    pub grace_ms: u64,
}

impl StopRequest {
    /// The final state of a task that was stopped for this request.
    pub(super) fn outcome(self) -> StopOutcome {
        let (state, error) = match self.reason {
            StopReason::Paused => {
                let problem = "its container was paused outside GOAT (docker pause) for too long, so it was stopped";
                (TaskState::Failed, Some(problem.to_owned()))
            }
            _ => (TaskState::Stopped, None),
        };
        StopOutcome { state, reason: self.reason.as_str().to_owned(), error }
    }
}

/// Waits for a request to stop with a shorter grace period than `below_ms`. Waits forever if the control loop has
/// ended.
pub(super) async fn wait_for_stop(desired_action: &mut watch::Receiver<DesiredAction>, below_ms: u64) -> StopRequest {
    let is_wanted =
        |action: &DesiredAction| matches!(action, DesiredAction::Stop { grace_ms, .. } if *grace_ms < below_ms);
    let wanted = desired_action.wait_for(is_wanted).await.ok().map(|action| *action);
    match wanted {
        Some(DesiredAction::Stop { reason, grace_ms }) => StopRequest { reason, grace_ms },
        _ => std::future::pending().await,
    }
}

/// Waits until the task's exit has been observed. Waits forever if the control loop has ended.
pub(super) async fn wait_for_exit(exit: &mut watch::Receiver<Option<Exit>>) -> Exit {
    let seen = exit.wait_for(Option::is_some).await.ok().and_then(|exit| exit.clone());
    match seen {
        Some(exit) => exit,
        None => std::future::pending().await,
    }
}

/// Waits for the stop delay if the managers have requested the stop. A more urgent request ends the wait, and is returned.
pub(super) async fn delay_stop(
    stop: StopRequest,
    delay_ms: u64,
    desired_action: &mut watch::Receiver<DesiredAction>,
    exit: &mut watch::Receiver<Option<Exit>>,
) -> StopRequest {
    if stop.reason != StopReason::Requested || delay_ms == 0 {
        return stop;
    }
    tokio::select! {
        urgent = wait_for_stop(desired_action, stop.grace_ms) => urgent,
        _ = wait_for_exit(exit) => stop,
        () = tokio::time::sleep(Duration::from_millis(delay_ms)) => stop,
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_expired_lease_ends_the_stop_delay() {
        let stop = StopRequest { reason: StopReason::Requested, grace_ms: 1_000 };
        let ((desired, mut action), (_exited, mut exit)) = (watch::channel(DesiredAction::Run), watch::channel(None));
        let mut delayed = Box::pin(delay_stop(stop, 60_000, &mut action, &mut exit));
        assert!((&mut delayed).now_or_never().is_none());
        desired.send_replace(DesiredAction::Stop {
            reason: StopReason::LeaseExpired,
            grace_ms: goat_core::lease::STOP_GRACE_MS,
        });
        assert_eq!(delayed.now_or_never().map(|stop| stop.reason), Some(StopReason::LeaseExpired));
    }
}
