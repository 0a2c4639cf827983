//! Commands, the only way to change the state. A command carries its time and the versions it was based on; `apply`
//! returns a refusal if it is stale or invalid.

mod access_change;
mod outcome;
mod report;
mod size;
mod step;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::codec::is_default;
use crate::model::{
    Authority, Availability, ChangeNote, ClusterId, Inventory, JoinRole, JoinSecrets, ManagerRole, NodeId, NodeState,
    RequestId, Secret, ServiceId, ServiceSpec, TaskId, Version,
};

pub use crate::model::file::FileChange;
pub use access_change::AccessChange;
pub use outcome::{Answer, Outcome, Refusal};
pub use report::{
    KnownTask, LeaseConfirmation, MAX_REPORT_AHEAD_MS, MAX_REPORT_ERROR_BYTES, MAX_REPORT_ID_BYTES, ReportCounts,
    TaskOrigin, TaskReport,
};
pub use size::{
    MAX_BACKGROUND_ITEMS_BYTES, MAX_COMMAND_BYTES, MAX_REQUEST_ITEMS_BYTES, encoded_bytes, split_by_size,
    split_into_parts,
};
pub use step::{NewTask, Step};

/// A replicated change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// The proposer's clock (Unix ms). The replicated clock never goes back: it becomes the larger of the two.
    pub now_ms: u64,
    /// Set by the client for each mutation. A retry with the same id gets the first response and changes nothing.
    pub request: Option<RequestId>,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Action {
    /// The first command of a cluster. Refused if the cluster already has an id.
    InitCluster {
        id: ClusterId,
    },

    // Proposed for users.
    CreateService {
        id: ServiceId,
        spec: Box<ServiceSpec>,
        #[serde(default, skip_serializing_if = "is_default")]
        note: ChangeNote,
    },
    /// Refused if the service's version is not `seen_version`.
    UpdateService {
        id: ServiceId,
        seen_version: Option<Version>,
        spec: Box<ServiceSpec>,
        /// Replaces the tasks even if they could be kept.
        #[serde(default, skip_serializing_if = "is_default")]
        force: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        note: ChangeNote,
    },
    /// Restores the spec of an earlier revision, except for the replica count. Without a revision, the newest earlier
    /// one that ran something else and did not fail.
    RollBackService {
        id: ServiceId,
        to: Option<u32>,
        note: ChangeNote,
    },
    /// Pauses the update of a service, or continues it.
    SetUpdatePaused {
        id: ServiceId,
        paused: bool,
    },
    /// Starts a run of a job. Refused while another one is in progress.
    StartRun {
        id: ServiceId,
        note: ChangeNote,
    },
    /// Stops the run of a job that is in progress.
    StopRun {
        id: ServiceId,
    },
    /// Stops a task. Its slot gets another one, unless the restart policy is `unless-stopped`.
    StopTask {
        id: TaskId,
        /// Whether the task should run on another node, whatever the restart policy is.
        #[serde(default, skip_serializing_if = "is_default")]
        is_moved: bool,
    },
    ScaleService {
        id: ServiceId,
        replicas: u32,
    },
    RemoveService {
        id: ServiceId,
    },
    /// Changes several services atomically. If one of them has changed since the request was made, all changes are
    /// refused.
    RestoreServices {
        changes: Vec<ServiceChange>,
        #[serde(default, skip_serializing_if = "is_default")]
        note: ChangeNote,
    },
    SetAvailability {
        node: NodeId,
        availability: Availability,
    },
    /// Drains a node gracefully: its tasks are evicted one per service at a time, as soon as another node has room for
    /// them. Tasks that are still there after `within_ms` are stopped. Replaces an earlier deadline.
    DrainNode {
        node: NodeId,
        within_ms: u64,
    },
    /// Changes operator labels, whose keys start with [`crate::model::OPERATOR_LABEL_PREFIX`].
    SetNodeLabels {
        node: NodeId,
        set: BTreeMap<String, String>,
        remove: Vec<String>,
    },
    /// Revokes the node's certificate, whatever state the node is in. Its session ends, so the node goes down when its
    /// lease has expired, and can then be removed.
    RevokeNode {
        node: NodeId,
    },
    /// Removes a node that is down, or drained and empty.
    RemoveNode {
        node: NodeId,
    },

    /// Adds a joining manager, which gets the next free id.
    AddManager {
        name: String,
        /// `HOST:PORT`
        address: String,
    },
    /// Changes a manager's role. The leader then changes Raft's membership accordingly (see [`crate::membership`]).
    SetManager {
        id: u64,
        #[serde(rename = "standing")]
        role: ManagerRole,
    },
    /// Changes the address of a manager, whether or not it is reachable there.
    SetManagerAddress {
        id: u64,
        /// `HOST:PORT`
        address: String,
    },
    /// Makes one manager the only one. Written into its log offline, after all others were lost permanently.
    Recover {
        survivor: u64,
        /// The manager's new `HOST:PORT`, if it has moved.
        address: Option<String>,
        /// Added to versions and fencing tokens. Must exceed what the lost managers can have assigned since.
        #[serde(rename = "leap")]
        skip_versions: u64,
    },

    /// Makes a new manager the only one of a cluster restored from a saved snapshot. Written into the new manager's log
    /// offline, after all managers were lost with their data.
    #[serde(rename = "Refound")]
    BootstrapFromSnapshot {
        id: u64,
        name: String,
        /// `HOST:PORT`
        address: String,
        /// See `Recover`.
        #[serde(rename = "leap")]
        skip_versions: u64,
    },

    RotateJoinSecret {
        #[serde(rename = "invited")]
        role: JoinRole,
        secret: Secret,
    },
    /// Starts a rotation: from now on members trust the new authority as well as the current one.
    AnnounceAuthority {
        authority: Authority,
    },

    /// Records that a client certificate was issued. Refused if the name is revoked.
    IssueClient {
        name: String,
        expires_at_ms: u64,
    },
    /// Revokes all certificates of this name. No further one is issued for it.
    RevokeClient {
        name: String,
    },

    ChangeAccess(AccessChange),
    /// The action of a client, which is checked against its role and recorded in the audit log.
    Requested {
        by: Box<crate::model::access::Requester>,
        action: Box<Action>,
    },
    /// Changes secrets and configs.
    ChangeFiles(FileChange),
    ChangeNetworks(crate::model::network::NetworkChange),
    ChangeImages(crate::model::ImageChange),
    ChangeSettings(super::SettingsChange),
    ChangeCertificates(crate::model::certificate::CertificateChange),
    ChangeTransfers(crate::model::transfer::TransferChange),
    ChangeWebhook(crate::model::notice::WebhookChange),
    /// Replaces the newest task of a slot at once, also if it waits after failures, was given up or was stopped by a user.
    RestartTask {
        id: TaskId,
    },
    /// Deletes the row of a volume that no live task mounts. Does not affect its data.
    RemoveVolume {
        name: String,
        node: NodeId,
    },

    // Proposed by the dispatcher for a worker.
    /// Registers a new node, or a known one that has reconnected. The node is then ready.
    RegisterNode {
        node: NodeId,
        name: String,
        address: String,
        labels: BTreeMap<String, String>,
        inventory: Inventory,
        /// Tasks that still run on the node. If the node was down, tasks of `keep` services are readopted. This happens
        /// in the same command, so that no plan can give their resources away in between.
        #[serde(default)]
        running: Vec<TaskId>,
        /// Tasks that ran when the worker last saw them, and whose runtime has not answered since. They are resumed if nothing
        /// has replaced them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        unverified: Vec<TaskId>,
    },
    /// Reports all tasks that the node knows, ended ones included. Sent at each registration while a restore is
    /// pending.
    #[serde(rename = "TakeStock")]
    ReconcileWorker {
        node: NodeId,
        known: Vec<KnownTask>,
    },
    /// Records volumes and paths that a worker has found, and moves those of its former identity to it.
    ReportVolumes {
        node: NodeId,
        found: Vec<crate::model::volume::FoundVolume>,
    },
    UpdateInventory {
        node: NodeId,
        inventory: Inventory,
    },
    /// Changes only the free disk space in a node's inventory, without repeating its images.
    UpdateFreeDisk {
        node: NodeId,
        bytes: u64,
    },
    ReportTasks {
        node: NodeId,
        reports: Vec<TaskReport>,
    },
    /// Records that the worker follows the policies of these assignments. A confirmation of a changed row is skipped.
    ConfirmLeases {
        node: NodeId,
        confirmations: Vec<LeaseConfirmation>,
    },

    // Proposed by the leader.
    /// Initializes the certificate authority. Proposed once per cluster, by the leader of its first term.
    InitSecurity {
        authority: Authority,
        secrets: JoinSecrets,
    },
    /// Takes the next step of a rotation. Must be proposed only when every member is ready for it.
    AdvanceRotation {
        seen_version: Version,
    },
    /// Changes a node's state. `Down` makes its tasks `lost` and must be proposed only after their leases have expired
    /// (see `lease`).
    SetNodeState {
        node: NodeId,
        seen_version: Version,
        state: NodeState,
    },
    /// Makes the tasks of a disconnected node `lost` that need no fence, so that they do not wait for the leases of its
    /// other tasks. The worker then has to register again.
    GiveUpUnleased {
        node: NodeId,
        seen_version: Version,
    },
    /// Announces an outage of the managers: leases last `duration_ms` from now on, so that leased tasks keep running.
    /// Replaces an earlier freeze.
    Freeze {
        #[serde(rename = "for_ms")]
        duration_ms: u64,
    },
    /// Stops granting leases for the length of the freeze. Leases that were already granted are waited for (see
    /// [`Freeze`]).
    ///
    /// [`Freeze`]: super::Freeze
    StopFreeze,
    /// Ends the freeze: none of its leases can still be valid. Proposed by a leader that has led for the whole length
    /// of the freeze, or to which all workers have confirmed shorter leases.
    EndFreeze {
        seen_version: Version,
    },
    /// Records that no lease is longer any more than those that are granted now.
    SettleLeaseScale {
        seen_version: Version,
    },
    /// Ends a restore from a snapshot: every node has reported its tasks or has been given the full time to do so. From
    /// now on tasks are placed again.
    #[serde(rename = "SettleRestore")]
    FinishRestore {
        seen_version: Version,
    },
    /// Allows commands and rows of this format. Must be proposed only when every manager can read it: an older build
    /// stops at this command and cannot open its data directory any more.
    SetFormat {
        format: u8,
    },
    /// Stands for a command of a later version, for [`crate::codec::act_as_next_version`].
    #[cfg(debug_assertions)]
    #[serde(rename = "Rehearse")]
    ProbeFormat {
        text: String,
    },
    /// Applies a planner's steps. Each step is independent: a stale one is skipped and the others take effect.
    Plan {
        steps: Vec<Step>,
    },
}

/// The change of one service in [`Action::RestoreServices`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceChange {
    pub id: ServiceId,
    /// The service's version that the change is based on; 0 if the service must not exist.
    pub seen_version: Version,
    /// `None` removes the service.
    pub spec: Option<Box<ServiceSpec>>,
}

impl Action {
    /// Returns the action of a client's request, or else this one.
    pub fn inner(&self) -> &Self {
        if let Self::Requested { action, .. } = self { action } else { self }
    }

    /// Returns an action that creates a service, without a note.
    pub fn create_service(id: ServiceId, spec: impl Into<Box<ServiceSpec>>) -> Self {
        Self::CreateService { id, spec: spec.into(), note: ChangeNote::default() }
    }

    /// Returns an action that changes several services, without a note.
    pub fn restore_services(changes: Vec<ServiceChange>) -> Self {
        Self::RestoreServices { changes, note: ChangeNote::default() }
    }

    /// Returns an action that updates a service, without a note.
    pub fn update_service(id: ServiceId, seen_version: Option<Version>, spec: impl Into<Box<ServiceSpec>>) -> Self {
        Self::UpdateService { id, seen_version, spec: spec.into(), force: false, note: ChangeNote::default() }
    }
}
