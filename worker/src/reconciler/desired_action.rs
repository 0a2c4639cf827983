//! The action that the control loop wants from an actor, and how the actor waits for it or for the task's exit.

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
    let wanted = match desired_action.wait_for(is_wanted).await {
        Ok(desired_action) => Some(*desired_action),
        Err(_) => None,
    };
    match wanted {
        Some(DesiredAction::Stop { reason, grace_ms }) => StopRequest { reason, grace_ms },
        _ => std::future::pending().await,
    }
}

/// Waits until the task's exit has been observed. Waits forever if the control loop has ended.
pub(super) async fn wait_for_exit(exit: &mut watch::Receiver<Option<Exit>>) -> Exit {
    let seen = match exit.wait_for(Option::is_some).await {
        Ok(exit) => exit.clone(),
        Err(_) => None,
    };
    match seen {
        Some(exit) => exit,
        None => std::future::pending().await,
    }
}
