//! The steps of which plans consist.

use serde::{Deserialize, Serialize};

use crate::model::{Cause, Desired, Handover, NodeId, ServiceId, Task, TaskId, TaskState, Version};
use crate::state::{Service, State};

/// One decision of a planner.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Step {
    /// Creates a task in a slot whose earlier tasks have all ended, or a successor of its only live task.
    CreateTask(NewTask),
    /// Assigns a pending task to a node. Skipped if the node can no longer take it.
    Assign { task: TaskId, seen_version: Version, node: NodeId },
    /// Records why a pending task cannot be placed.
    #[serde(rename = "Explain")]
    SetPendingReason { task: TaskId, seen_version: Version, error: String },
    /// Advances the desired state of a task.
    #[serde(rename = "Desire")]
    SetDesired { task: TaskId, seen_version: Version, desired: Desired, cause: Cause },
    /// Changes the policy that a task follows while its worker reaches no manager.
    SetLease { task: TaskId, policy: crate::model::OnDisconnect },
    /// Stops the incumbent of a slot. Skipped if its successor can no longer take over.
    StopIncumbent { task: TaskId, seen_version: Version, successor: TaskId },
    /// Deletes a task that has ended.
    #[serde(rename = "Forget")]
    DeleteTask { task: TaskId, seen_version: Version },
    /// Deletes a removed service that has no tasks left.
    #[serde(rename = "ForgetService")]
    DeleteService { service: ServiceId, seen_version: Version },
    /// Ends the update of a revision: all tasks run the current spec and have done so for the monitor time.
    CompleteUpdate { service: ServiceId, revision: u32 },
    /// Makes the update of a revision wait after its first slots.
    PauseUpdate { service: ServiceId, revision: u32 },
    /// Applies the failure action to the update of a revision: too many slots have failed.
    FailUpdate { service: ServiceId, revision: u32, error: String },
    /// Starts the run of a job that is due at a scheduled time (Unix ms).
    StartRun { service: ServiceId, due_at_ms: u64 },
    /// Ends a run whose tasks have all ended. It has failed if there is an error.
    FinishRun { service: ServiceId, run: u32, error: Option<String> },
    /// Like `StartRun`, by the leader's wall clock instead of the replicated clock.
    FollowSchedule { service: ServiceId, due_at_ms: u64, timing: crate::model::job::RunTiming },
    /// Sets back the time up to which a schedule has been followed, because a clock that was ahead has recorded it (Unix ms).
    RewindSchedule { service: ServiceId, from_ms: u64, to_ms: u64 },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NewTask {
    pub id: TaskId,
    pub service: ServiceId,
    /// The version of the service that the plan is based on.
    pub seen_version: Version,
    pub slot: u32,
    /// The newest task of the slot, for compare-and-set; `None` if the slot has never had one.
    pub previous: Option<TaskId>,
    pub attempt: u32,
    pub failures: u32,
    pub not_before_ms: u64,
    pub cause: Cause,
    /// The earlier spec that the task runs because no update has reached its slot; `None` for the service's current spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spec_version: Option<Version>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover: Option<Handover>,
    /// Assigns the task immediately, which saves a round trip through the log. If the node can no longer take it, the
    /// task becomes pending.
    pub node: Option<NodeId>,
}

impl NewTask {
    /// Returns the first task of a slot, with the service's current spec and without a node.
    pub(crate) const fn first(service: &Service, slot: u32, id: TaskId, cause: Cause) -> Self {
        Self {
            id,
            service: service.id,
            seen_version: service.version,
            slot,
            previous: None,
            attempt: 1,
            failures: 0,
            not_before_ms: 0,
            cause,
            spec_version: None,
            handover: None,
            node: None,
        }
    }

    /// Returns the first attempt of a handover; `None` if the slot cannot have a further task.
    pub(crate) fn successor(
        state: &State,
        incumbent: &Task,
        id: TaskId,
        spec_version: Version,
        cause: Cause,
        handover: Handover,
    ) -> Option<Self> {
        let service = state.service(incumbent.service)?;
        let newest = state.successor_of(incumbent).unwrap_or(incumbent);
        Some(Self {
            previous: Some(newest.id),
            attempt: newest.attempt.checked_add(1)?,
            spec_version: Some(spec_version).filter(|version| *version != service.spec_version),
            handover: Some(handover),
            ..Self::first(service, incumbent.slot, id, cause)
        })
    }

    /// Returns the row of the new task, before a node is assigned; `None` if its service or spec does not exist.
    pub fn row(&self, state: &State, created_at_ms: u64) -> Option<Task> {
        let spec_version = self.spec_version.or_else(|| Some(state.service(self.service)?.spec_version))?;
        let spec = state.spec(self.service, spec_version)?;
        Some(Task {
            id: self.id,
            service: self.service,
            slot: self.slot,
            spec_version,
            run: state.run_of_slot(self.service, self.slot).map_or(0, |run| run.number),
            node: None,
            desired: Desired::Running,
            state: TaskState::Pending,
            attempt: self.attempt,
            failures: self.failures,
            not_before_ms: self.not_before_ms,
            cause: self.cause,
            previous: self.previous,
            created_at_ms,
            started_at_ms: None,
            finished_at_ms: None,
            running_since_ms: None,
            exit_code: None,
            reason: None,
            error: None,
            container_id: None,
            reservations: spec.reservations,
            ports: spec.host_ports().into(),
            fencing_token: Version(0),
            stop_cause: None,
            fenced: false,
            lease: Default::default(),
            handover: self.handover,
            readopted_version: Version(0),
            version: Version(0),
            units: Box::default(),
            addresses: Box::default(),
        })
    }
}
