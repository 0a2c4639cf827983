//! Plans: the steps that a planner decided on, and when to plan again.

use std::fmt;

use crate::state::command::Step;

/// The result of planning.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// The time for which the plan was made (Unix ms). Its command must carry this time, so that the replicated clock
    /// advances with it.
    pub at_ms: u64,
    /// The earliest end of a wait that this plan left open (Unix ms). Plan again then, even if nothing has changed.
    pub wake_at_ms: Option<u64>,
}

impl Plan {
    /// Whether the plan has no steps.
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Requests the next plan at `at_ms`, unless an earlier one was requested.
    pub fn wake_at(&mut self, at_ms: u64) {
        self.wake_at_ms = Some(self.wake_at_ms.map_or(at_ms, |earlier| earlier.min(at_ms)));
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.steps.is_empty() {
            return f.write_str("nothing");
        }
        f.write_str(&Vec::from_iter(self.steps.iter().map(Step::to_string)).join("; "))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CreateTask(new) => {
                write!(
                    f,
                    "create {} {}.{} attempt {} ({})",
                    new.id,
                    new.service,
                    new.slot,
                    new.attempt,
                    new.cause.as_str()
                )?;
                new.node.map_or(Ok(()), |node| write!(f, " on {node}"))
            }
            Self::Assign { task, node, .. } => write!(f, "assign {task} to {node}"),
            Self::SetPendingReason { task, error, .. } => write!(f, "keep {task} pending: {error}"),
            Self::SetDesired { task, desired, cause, .. } => {
                write!(f, "set {task} to {desired:?} ({})", cause.as_str())
            }
            Self::SetLease { task, policy } => write!(f, "set the policy of {task} to {policy:?}"),
            Self::StopIncumbent { task, successor, .. } => write!(f, "stop {task} for its successor {successor}"),
            Self::DeleteTask { task, .. } => write!(f, "delete {task}"),
            Self::DeleteService { service, .. } => write!(f, "delete service {service}"),
            Self::CompleteUpdate { service, revision } => write!(f, "complete update {revision} of {service}"),
            Self::PauseUpdate { service, revision } => write!(f, "pause update {revision} of {service}"),
            Self::FailUpdate { service, revision, error } => write!(f, "fail update {revision} of {service}: {error}"),
            Self::StartRun { service, due_at_ms } => write!(f, "start the run of {service} for {due_at_ms}"),
            Self::FollowSchedule { service, due_at_ms, .. } => write!(f, "start the run of {service} for {due_at_ms}"),
            Self::RewindSchedule { service, to_ms, .. } => write!(f, "follow the schedule of {service} from {to_ms}"),
            Self::FinishRun { service, run, error: None } => write!(f, "complete run {run} of {service}"),
            Self::FinishRun { service, run, error: Some(error) } => write!(f, "fail run {run} of {service}: {error}"),
        }
    }
}
