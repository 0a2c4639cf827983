//! The domain's values: ids, specs, resources, tasks, nodes. Which value may follow which is decided in `state`.

pub mod access;
pub mod audit;
pub mod backup;
pub mod certificate;
pub mod command_words;
pub mod container;
pub mod docker_names;
pub mod failure_reason;
pub mod file;
pub mod handover;
pub mod health;
pub mod host_name;
pub mod id;
pub mod image;
pub mod job;
pub mod manager;
mod names;
pub mod network;
pub mod node;
pub mod notice;
pub mod placement;
pub mod postgres;
pub mod pushed_image;
pub mod redis;
mod resources;
pub mod revision;
pub mod route;
pub mod security;
pub mod setting;
pub mod spec;
pub mod task;
pub mod task_lease;
pub mod template;
pub mod text;
pub mod transfer;
pub mod update;
pub mod validate;
pub mod volume;

pub use container::{ContainerOptions, Device, NetworkAttachment, Tmpfs, Ulimit, VolumeOptions};
pub use failure_reason::FailureReason;
pub use file::{
    FileKind, KeyRing, MAX_FILE_BYTES, MAX_FILE_LABELS_BYTES, MAX_FILES, MAX_FILES_BYTES, ServiceFile, StoredFile,
};
pub use handover::Handover;
pub use health::{HealthCheck, HealthProbe, ProbeRequest};
pub use id::{ClusterId, LifeId, NodeId, ParseIdError, RequestId, ServiceId, TaskId, TransferId, Version};
pub use job::{Job, MAX_ACTIVE_RUNS, MAX_RUNS, Overlap, Run, RunState, Schedule};
pub use manager::{Manager, ManagerRole};
pub use network::{EndpointMode, Network};
pub use node::{
    Availability, ImageInfo, Inventory, MANAGER_LABEL, MAX_NODE_TASKS, MAX_OPERATOR_LABEL_BYTES, MAX_OPERATOR_LABELS,
    Node, NodeState, OPERATOR_LABEL_PREFIX, ResourceUnit, default_task_limit,
};
pub use placement::{Comparison, Constraint, Placement, Strategy};
pub use pushed_image::{ImageChange, PushedImage};
pub use resources::Resources;
pub use revision::{ChangeNote, MAX_MESSAGE_BYTES, MAX_REVISION_SPEC_BYTES, MAX_REVISIONS, Revision, UpdateState};
pub use route::Route;
pub use security::{Authority, JoinRole, JoinSecrets, Secret};
pub use setting::Setting;
pub use spec::{
    DEFAULT_PIDS_LIMIT, Driver, Mode, Mount, OnDisconnect, Port, Protocol, PullPolicy, RestartCondition, RestartPolicy,
    ServiceSpec,
};
pub use task::{Cause, Desired, Task, TaskState, reason};
pub use task_lease::{TASK_LEASES_LABEL, TaskLease};
pub use update::{FailureAction, UpdateOrder, UpdatePolicy};
pub use volume::Volume;
