//! A task as this worker sees it: its assignment and its state. Pure data.
//!
//! A stop in progress, as the journal keeps it: an agent that restarts continues the stop. Pure data.

pub mod archive;
mod exit;
pub mod files;
pub mod samples;
mod start_request;

use std::net::IpAddr;
use std::sync::Arc;

use goat_core::model::network::TaskAddress;
use goat_core::model::{
    Desired, Driver, FailureReason, HealthCheck, OnDisconnect, ServiceId, ServiceSpec, TaskId, TaskState,
};
use goat_core::state::command::MAX_REPORT_ERROR_BYTES;
use goat_proto::convert::{self, WireEnum};
use goat_proto::v1;
use serde::{Deserialize, Serialize};

pub use exit::{Exit, SIGKILL_EXIT_CODE};
pub use start_request::StartRequest;

/// The part of a started task's assignment that its agent needs. It is stored with the container (as labels) or with the
/// process, so that an agent that has lost all other state can still identify what it finds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskMeta {
    pub task: TaskId,
    pub service_id: ServiceId,
    pub service: String,
    pub slot: u32,
    pub attempt: u32,
    pub fencing_token: u64,
    #[serde(default)]
    pub spec_version: u64,
    pub driver: Driver,
    pub on_disconnect: OnDisconnect,
    pub stop_grace_ms: u64,
    #[serde(default)]
    pub stop_delay_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthCheck>,
}

/// Time for which a task with an endpoint keeps serving after the request to stop it. The command that requests the stop
/// also takes the endpoint out of all tables.
const DRAIN_MS: u64 = 2_000;

fn stop_delay_ms(spec: &ServiceSpec) -> u64 {
    // A task in the network of another one may be what serves its address.
    let is_reached =
        spec.uses_cluster_networks() || spec.container.joined_services().any(|(namespace, _)| namespace == "net");
    // An expired lease ends the delay only if it shortens the grace period.
    let drains = is_reached && spec.stop_grace_ms > goat_core::lease::STOP_GRACE_MS;
    spec.container.stop_delay_ms.max(if drains { DRAIN_MS } else { 0 })
}

/// A task that the managers have assigned to this worker.
#[derive(Debug, Clone)]
pub struct Assignment {
    pub meta: TaskMeta,
    pub desired: Desired,
    /// Whether the task may be prepared, but must not start: the task that it replaces has not ended.
    pub is_held: bool,
    /// Replaces the policy in `meta`. `None` from older managers.
    pub lease_policy: Option<OnDisconnect>,
    /// The version with which the policy must be confirmed, until that is done.
    pub unconfirmed_version: Option<u64>,
    /// The service's spec, or why it cannot be used; the task is then rejected.
    pub spec: Result<Arc<ServiceSpec>, String>,
    /// The trace that the assignment belongs to.
    pub traceparent: Option<String>,
    /// The generic resources of the task, as `KIND=ID`.
    pub units: Vec<String>,
    /// The volumes and paths without which the task must not start.
    pub required_data: Vec<v1::RequiredData>,
    /// The volumes that a transfer has yet to bring to this node.
    pub arriving_volumes: Vec<String>,
    /// The container on this node that a transfer stops for the task.
    pub resumed_container: Option<String>,
    /// The targets of the archives that an update has changed since the slot's last start. None in a rollback.
    pub updated_archives: Vec<String>,
    /// Whether the task belongs to a job, which its spec does not say.
    pub is_job: bool,
    /// Of a job: the targets of its archives whose volumes other services merge into, with the number of tasks that those want.
    pub archive_servers: std::collections::HashMap<String, u32>,
    /// The lives of the task's volumes, by their names.
    pub volume_lives: std::collections::HashMap<String, String>,
    /// Whether the node records the task with the volumes that tie it. The spec does not say that a service is global.
    pub records_use: bool,
    /// Whether the task before it may have been stopped while it still loaded its data.
    pub may_load_long: bool,
    /// The task's address in each network of the cluster.
    pub addresses: Vec<TaskAddress>,
    /// The task's name in Swarm, unless that is `SERVICE.SLOT.ID`.
    pub docker_name: Option<String>,
    pub cluster_api: Option<files::ApiSocket>,
}

impl Assignment {
    /// Converts an assignment. `shared` is the spec that the message holds for several assignments; it is used if this
    /// assignment has no spec of its own.
    ///
    /// # Errors
    /// If the task's ids or its desired state are invalid.
    pub fn from_wire(
        wire: v1::Assignment,
        shared: Option<Result<Arc<ServiceSpec>, String>>,
    ) -> Result<Self, convert::Error> {
        let task = convert::parse("task_id", &wire.task_id)?;
        let service_id = convert::parse("service_id", &wire.service_id)?;
        let desired = convert::parse_enum("desired", &wire.desired)?;
        let spec = match wire.spec {
            Some(spec) => ServiceSpec::try_from(spec).map(Arc::new).map_err(|error| error.to_string()),
            None => shared.unwrap_or_else(|| Err("spec: is missing".into())),
        };
        let meta = TaskMeta {
            task,
            service_id,
            service: wire.service,
            slot: wire.slot,
            attempt: wire.attempt,
            fencing_token: wire.fencing_token,
            spec_version: wire.spec_version,
            driver: spec.as_ref().map(|spec| spec.driver).unwrap_or_default(),
            on_disconnect: spec.as_ref().map_or(OnDisconnect::Keep, |spec| spec.on_disconnect()),
            stop_grace_ms: spec.as_ref().map_or(convert::DEFAULT_STOP_GRACE_MS, |spec| spec.stop_grace_ms),
            stop_delay_ms: spec.as_ref().map_or(0, |spec| stop_delay_ms(spec)),
            health: spec.as_ref().ok().and_then(|spec| spec.health.clone()),
        };
        let traceparent = Some(wire.traceparent).filter(|header| !header.is_empty());
        Ok(Self {
            meta,
            desired,
            is_held: wire.is_held,
            lease_policy: convert::parse_enum("lease_policy", &wire.lease_policy).ok(),
            unconfirmed_version: Some(wire.unconfirmed_version).filter(|version| *version > 0),
            spec,
            traceparent,
            units: wire.units,
            docker_name: Some(wire.docker_name).filter(|name| !name.is_empty()),
            cluster_api: wire.has_cluster_api.then_some(match wire.is_api_for_viewers {
                true => files::ApiSocket::Viewer,
                false => files::ApiSocket::Admin,
            }),
            required_data: wire.required_data,
            arriving_volumes: wire.arriving_volumes,
            resumed_container: Some(wire.resumed_container).filter(|id| !id.is_empty()),
            updated_archives: wire.updated_archives,
            is_job: wire.is_job,
            archive_servers: wire.archive_servers,
            volume_lives: wire.volume_lives,
            records_use: wire.records_use,
            may_load_long: wire.may_load_long,
            addresses: wire.addresses.into_iter().map(Into::into).collect(),
        })
    }
}

/// A task's state on this worker. It is journaled when the task starts, becomes ready, is sent its stop signal, and
/// ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRecord {
    pub meta: TaskMeta,
    pub state: TaskState,
    pub exit_code: Option<i32>,
    pub reason: Option<String>,
    pub error: Option<String>,
    pub container_id: Option<String>,
    /// When the program was started, ready or not (Unix ms).
    #[serde(default)]
    pub started_at_ms: Option<u64>,
    /// The boot of the machine in which the program was started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_id: Option<String>,
    /// The worker's address when the task was started, if others reach the task there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub published_at: Option<IpAddr>,
    /// The volumes and paths that only this task may write. Its spec is gone once the managers have deleted the task.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exclusive_data: Vec<String>,
    /// Set before the stop signal is sent, and removed when the task has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop: Option<StopInProgress>,
    /// When the task entered `state` (Unix ms); for a running task, when it was started.
    pub at_ms: u64,
}

impl TaskRecord {
    /// A task that has not been started.
    pub fn new(meta: TaskMeta, at_ms: u64) -> Self {
        Self {
            meta,
            state: TaskState::Assigned,
            exit_code: None,
            reason: None,
            error: None,
            container_id: None,
            started_at_ms: None,
            boot_id: None,
            published_at: None,
            exclusive_data: Vec::new(),
            stop: None,
            at_ms,
        }
    }

    /// Whether the machine has rebooted since the program was started.
    pub fn is_from_another_boot(&self) -> bool {
        self.boot_id.as_ref().is_some_and(|boot_id| *boot_id != goat_system::clock::boot_id())
    }

    /// Whether the program was started; it must not be started again.
    pub fn was_started(&self) -> bool {
        self.started_at_ms.is_some() || self.state >= TaskState::Running
    }

    /// Records that the program runs. A task with a health check stays `starting` until the check has passed.
    pub fn mark_started(&mut self, container_id: String, started_at_ms: u64) {
        self.container_id.get_or_insert(container_id);
        self.boot_id.get_or_insert_with(goat_system::clock::boot_id);
        let started_at_ms = *self.started_at_ms.get_or_insert(started_at_ms);
        if self.state < TaskState::Running {
            self.state = if self.meta.health.is_some() { TaskState::Starting } else { TaskState::Running };
            self.at_ms = started_at_ms;
        }
    }

    /// The task's slot and versions, for managers that may have lost the task.
    pub fn origin(&self) -> v1::TaskOrigin {
        let meta = &self.meta;
        v1::TaskOrigin {
            task_id: meta.task.to_string(),
            service_id: meta.service_id.to_string(),
            slot: meta.slot,
            attempt: meta.attempt,
            spec_version: meta.spec_version,
            fencing_token: meta.fencing_token,
        }
    }

    /// The task's report to the managers.
    pub fn report(&self) -> v1::TaskReport {
        v1::TaskReport {
            task_id: self.meta.task.to_string(),
            state: self.state.wire_name().into(),
            exit_code: self.exit_code,
            reason: self.reason.clone().unwrap_or_default(),
            error: convert::truncate(self.error.clone().unwrap_or_default(), MAX_REPORT_ERROR_BYTES),
            container_id: self.container_id.clone().unwrap_or_default(),
            at_ms: self.at_ms,
            confirmed_version: 0,
        }
    }

    /// Records that the task ended by itself, with `exit`.
    pub fn mark_exited(&mut self, exit: Exit) {
        self.exit_code = exit.code;
        self.at_ms = exit.at_ms;
        let is_fine = exit.code == Some(0) && exit.failure.is_none();
        self.state = if is_fine { TaskState::Complete } else { TaskState::Failed };
        (self.reason, self.error) = match (exit.failure, exit.is_oom, exit.code) {
            (Some((reason, error)), ..) => (Some(reason), Some(error)),
            (None, true, Some(code)) if code != SIGKILL_EXIT_CODE => {
                let problem =
                    format!("memory ran out: one of its processes was killed, and it ended with exit code {code}");
                (Some(FailureReason::OomKilled.into()), Some(problem))
            }
            (None, true, _) => {
                (Some(FailureReason::OomKilled.into()), Some("it used more memory than its limit".into()))
            }
            (None, false, Some(0)) => (None, None),
            (None, false, Some(code)) => {
                (Some(FailureReason::Exit.into()), Some(format!("ended with exit code {code}")))
            }
            (None, false, None) => {
                (Some(FailureReason::ExitUnknown.into()), Some("ended with unknown exit status".into()))
            }
        };
    }

    /// Records that the task failed before or without an exit.
    pub fn mark_failed(&mut self, reason: FailureReason, error: impl Into<String>, at_ms: u64) {
        self.state = TaskState::Failed;
        self.reason = Some(reason.into());
        self.error = Some(error.into());
        self.at_ms = at_ms;
    }
}

/// The final state of a task that is being stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopOutcome {
    pub state: TaskState,
    pub reason: String,
    pub error: Option<String>,
}

/// A stop that an agent has decided on. Its signal may or may not have been sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopIntent {
    pub outcome: StopOutcome,
    pub grace_ms: u64,
}

impl StopIntent {
    /// A stop whose reason the disk had no room for.
    pub fn unexplained(meta: &TaskMeta) -> Self {
        let error = Some("an earlier agent stopped it, and could not record why".into());
        let outcome = StopOutcome { state: TaskState::Failed, reason: FailureReason::ExitUnknown.into(), error };
        Self { outcome, grace_ms: meta.stop_grace_ms }
    }
}

/// A stop whose signal is being sent, or was sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopInProgress {
    /// When the stop signal was sent, as the time since the machine's boot: changes of the wall clock do not matter.
    pub signalled_at_boot_ms: u64,
    /// The grace period that was left at that time.
    pub grace_ms: u64,
    pub outcome: StopOutcome,
}

impl StopInProgress {
    /// The rest of the grace period at `boot_ms`. Never more than the whole period, also after a reboot.
    pub fn remaining_ms(&self, boot_ms: u64) -> u64 {
        self.grace_ms.saturating_sub(boot_ms.saturating_sub(self.signalled_at_boot_ms))
    }
}

#[cfg(test)]
mod tests;
