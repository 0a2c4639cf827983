//! Decides what to do, from the assigned and the local tasks. Pure: no clock and no I/O; each stop and rejection has a
//! reason.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::model::{Desired, Driver, OnDisconnect, TaskId, TaskState};
use crate::named_enum;

/// An assignment, as far as the plan needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignedTask {
    pub desired: Desired,
    pub driver: Driver,
    pub on_disconnect: OnDisconnect,
    /// Why the spec cannot be used on this worker, if it cannot.
    pub spec_error: Option<String>,
}

/// A local task, as far as the plan needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalTask {
    pub state: TaskState,
    pub activity: Activity,
    pub on_disconnect: OnDisconnect,
    pub stop_grace_ms: u64,
}

/// The current activity for a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    /// Nothing: the task has ended or was never started.
    Idle,
    /// The task is being started, or runs.
    Running,
    Stopping {
        grace_ms: u64,
    },
    /// The remains of the task are being removed.
    Removing,
}

/// Everything that the plan depends on.
#[derive(Debug, Clone)]
pub struct PlanInput<'a> {
    /// `None` until the managers have sent assignments to this agent; until then no task is stopped for not being
    /// assigned.
    pub assigned: Option<&'a BTreeMap<TaskId, AssignedTask>>,
    pub local: &'a BTreeMap<TaskId, LocalTask>,
    pub drivers: &'a BTreeSet<Driver>,
    pub lease: LeaseStatus,
    /// Whether leased tasks may be started: a watchdog runs that would kill them at the end of the lease.
    pub has_watchdog: bool,
    /// The grace period of tasks that are stopped because the lease has expired.
    pub lease_stop_grace_ms: u64,
}

named_enum! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum StopReason {
        /// The managers want the task stopped.
        Requested = "stop-requested",
        /// The task is no longer assigned to this worker.
        NotAssigned = "not-assigned",
        LeaseExpired = "lease-expired",
        /// The task's container was paused from outside GOAT for too long.
        Paused = "paused",
        /// The task's published ports are bound to a former address of the worker.
        AddressChanged = "address-changed",
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RejectReason {
    /// The task's runtime is not enabled on this worker.
    NoRuntime(Driver),
    BadSpec(String),
}

/// An action of the plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Start {
        task: TaskId,
    },
    Stop {
        task: TaskId,
        reason: StopReason,
        grace_ms: u64,
    },
    /// The task cannot run here and is not tried.
    Reject {
        task: TaskId,
        reason: RejectReason,
    },
    /// The task was never started and should not run; it is reported as stopped.
    Decline {
        task: TaskId,
    },
    /// The task has ended and is no longer assigned: delete what is left of it.
    Remove {
        task: TaskId,
    },
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start { task } => write!(f, "start {task}"),
            Self::Stop { task, reason, grace_ms } => write!(f, "stop {task} within {grace_ms} ms: {}", reason.as_str()),
            Self::Reject { task, reason: RejectReason::NoRuntime(driver) } => {
                write!(f, "reject {task}: the runtime {driver:?} is not enabled here")
            }
            Self::Reject { task, reason: RejectReason::BadSpec(problem) } => write!(f, "reject {task}: {problem}"),
            Self::Decline { task } => write!(f, "decline {task}"),
            Self::Remove { task } => write!(f, "remove {task}"),
        }
    }
}

/// Returns the actions in an order in which they may be executed: stops before starts.
pub fn plan(input: &PlanInput<'_>) -> Vec<Action> {
    let mut stops = Vec::new();
    let mut starts = Vec::new();
    for (&task, local) in input.local {
        stops.extend(plan_local_task(input, task, local));
    }
    for (&task, assigned) in input.assigned.into_iter().flatten() {
        let has_started = input
            .local
            .get(&task)
            .is_some_and(|local| local.state.is_terminal() || !matches!(local.activity, Activity::Idle));
        if !has_started {
            starts.extend(plan_new_task(input, task, assigned));
        }
    }
    stops.extend(starts);
    stops
}

fn plan_local_task(input: &PlanInput<'_>, task: TaskId, local: &LocalTask) -> Option<Action> {
    let assigned = input.assigned.map(|assigned| assigned.get(&task));
    // Assignments are known and do not contain the task, as opposed to not being known yet.
    let is_unassigned = assigned.is_some_and(|assigned| assigned.is_none());
    if local.activity == Activity::Removing {
        return None;
    }
    if local.state.is_terminal() || local.activity == Activity::Idle {
        return is_unassigned.then_some(Action::Remove { task });
    }
    let stop = |reason, grace_ms: u64| Some(Action::Stop { task, reason, grace_ms });
    let current_grace_ms = match local.activity {
        Activity::Stopping { grace_ms } => grace_ms,
        _ => u64::MAX,
    };
    let must_stop = match local.on_disconnect {
        OnDisconnect::Keep => false,
        OnDisconnect::Stop => !input.lease.is_leased,
        OnDisconnect::StopIfIsolated => !input.lease.is_leased_or_extended,
    };
    let lease_grace_ms = input.lease_stop_grace_ms.min(local.stop_grace_ms);
    if must_stop && lease_grace_ms < current_grace_ms {
        return stop(StopReason::LeaseExpired, lease_grace_ms);
    }
    if local.activity != Activity::Running {
        return None;
    }
    match assigned {
        Some(Some(assigned)) if assigned.desired != Desired::Running => {
            stop(StopReason::Requested, local.stop_grace_ms)
        }
        Some(None) => stop(StopReason::NotAssigned, local.stop_grace_ms),
        _ => None,
    }
}

fn plan_new_task(input: &PlanInput<'_>, task: TaskId, assigned: &AssignedTask) -> Option<Action> {
    if assigned.desired != Desired::Running {
        return Some(Action::Decline { task });
    }
    if let Some(problem) = &assigned.spec_error {
        return Some(Action::Reject { task, reason: RejectReason::BadSpec(problem.clone()) });
    }
    if !input.drivers.contains(&assigned.driver) {
        return Some(Action::Reject { task, reason: RejectReason::NoRuntime(assigned.driver) });
    }
    // Without a lease, or without a watchdog that enforces it, a leased task is not started; the next grant starts it.
    // An extension by peers does not allow new starts.
    let may_run = !assigned.on_disconnect.is_leased() || (input.lease.is_leased && input.has_watchdog);
    may_run.then_some(Action::Start { task })
}

/// Which tasks may run now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LeaseStatus {
    /// The lease is valid: all tasks may run.
    pub is_leased: bool,
    /// The lease is valid, or other workers confirm that the managers are gone: `stop-if-isolated` tasks may run.
    pub is_leased_or_extended: bool,
}

#[cfg(test)]
mod tests;
