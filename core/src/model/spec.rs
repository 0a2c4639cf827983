//! Service specs. [`super::validate`] defines their limits; every spec in the state has passed it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::health::HealthCheck;
use super::placement::Placement;
use super::template::{Placeholder, placeholders};
use super::{ContainerOptions, Job, Resources, ServiceFile, Tmpfs, UpdatePolicy, VolumeOptions, image};
use crate::codec::is_default;

/// The specification of a service: an image or a command, a replica count, and policies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceSpec {
    /// A DNS label, unique in the cluster.
    pub name: String,
    pub driver: Driver,
    /// The image reference; empty for the `process` driver.
    pub image: String,
    /// The digest to which the tag of `image` was resolved, so that all tasks run the same image. `None` if each node
    /// resolves the tag itself. It may name a [pushed image](super::pushed_image).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image_digest: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub pull: PullPolicy,
    /// Replaces the image's entrypoint; for the `process` driver, the program to run.
    pub command: Vec<String>,
    /// Replaces the image's command; for the `process` driver, appended to `command`.
    pub args: Vec<String>,
    pub env: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    pub mode: Mode,
    /// `None` if the tasks are meant to run for ever.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<Job>,
    /// Resources reserved for each task. They are never oversubscribed.
    pub reservations: Resources,
    /// Resource limits of each task; zero means unlimited. The runtimes do not enforce `disk_bytes`.
    pub limits: Resources,
    /// The number of [units](super::ResourceUnit) of each kind that a task gets for itself.
    #[serde(default, skip_serializing_if = "is_default")]
    pub generic_resources: BTreeMap<String, u32>,
    pub ports: Vec<Port>,
    #[serde(skip_serializing_if = "is_default")]
    pub routing: super::network::Routing,
    pub mounts: Vec<Mount>,
    pub restart: RestartPolicy,
    pub placement: Placement,
    /// `None` selects a default by replica count (see [`ServiceSpec::on_disconnect`]).
    pub on_disconnect: Option<OnDisconnect>,
    /// `None` uses the image's `HEALTHCHECK`, unless [`ContainerOptions::no_healthcheck`] is set.
    pub health: Option<HealthCheck>,
    /// Time between the stop signal and the kill.
    pub stop_grace_ms: u64,
    /// Whether Docker's init process runs in the container as process 1, which reaps orphaned processes.
    #[serde(skip_serializing_if = "is_default")]
    pub init: bool,
    /// Maximum number of processes and threads in the container; 0 means unlimited. `None` selects
    /// [`DEFAULT_PIDS_LIMIT`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pids_limit: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub container: ContainerOptions,
    /// Secrets and configs.
    #[serde(skip_serializing_if = "is_default")]
    pub files: Vec<ServiceFile>,
    /// How tasks are replaced after a change of the spec.
    #[serde(skip_serializing_if = "is_default")]
    pub update: UpdatePolicy,
    /// How tasks are replaced after a rollback. Its failure action is not `rollback`.
    #[serde(skip_serializing_if = "is_default")]
    pub rollback: UpdatePolicy,
    /// Data that clients keep with the service. It has no effect on tasks, and workers do not receive it.
    #[serde(skip_serializing_if = "is_default")]
    pub annotations: BTreeMap<String, String>,
}

/// Enough for programs with thousands of threads. A container that leaks processes reaches it before the machine runs
/// out of process ids.
pub const DEFAULT_PIDS_LIMIT: u32 = 4_096;

/// The host ports that the cluster chooses from, as in Swarm and Kubernetes.
pub const CHOSEN_PORTS: std::ops::Range<u16> = 30_000..32_768;

impl ServiceSpec {
    /// Chooses the host ports that are 0, and adds them to `taken`. A port stays 0 if none is left.
    pub fn choose_ports(&mut self, taken: &mut BTreeSet<u16>) {
        taken.extend(self.published_ports().map(|port| port.host_port));
        let mut free = CHOSEN_PORTS.filter(|port| taken.insert(*port));
        self.published_ports_mut()
            .filter(|port| port.host_port == 0)
            .for_each(|port| port.host_port = free.next().unwrap_or(0));
    }

    /// Stores the defaults that depend on the number of replicas, so that scaling does not change them. A change of the service
    /// keeps the values of its `current` spec.
    pub fn resolve_defaults(&mut self, current: Option<&Self>) {
        for port in self.published_ports_mut().filter(|port| port.host_port == 0) {
            let is_same =
                |other: &&Port| CHOSEN_PORTS.contains(&other.host_port) && Port { host_port: 0, ..**other } == *port;
            *port = current.and_then(|current| current.published_ports().find(is_same)).copied().unwrap_or(*port);
        }
        if self.job.is_some() {
            super::job::limit_restarts(&mut self.restart, current.map(|current| &current.restart));
            // A task of a job does its work once, so it must not run next to its replacement.
            self.on_disconnect = self.on_disconnect.or(current.is_none().then_some(OnDisconnect::StopIfIsolated));
        }
        // A second task of a slot would be a second writer of the slot's data, if all nodes can reach that.
        let is_of_slot = |found| matches!(found, Placeholder::TaskSlot | Placeholder::TaskName);
        let is_own_data = |it: &Mount| !it.read_only && !it.is_shared && placeholders(&it.source).any(is_of_slot);
        if current.is_none() && self.mode != Mode::Global && self.mounts.iter().any(is_own_data) {
            self.on_disconnect.get_or_insert(OnDisconnect::StopIfIsolated);
        }
        // Earlier versions stored no value. Submitting such a spec again must not count as a change.
        let is_same = current
            .is_some_and(|current| current.on_disconnect.is_none() && current.on_disconnect() == self.on_disconnect());
        if self.on_disconnect.is_none() && !is_same {
            self.on_disconnect = Some(current.unwrap_or(self).on_disconnect());
        }
    }

    /// Returns what the service's tasks do while no manager is reachable: the configured policy, or by default
    /// `stop-if-isolated` for a single replica, otherwise `keep`.
    pub fn on_disconnect(&self) -> OnDisconnect {
        self.on_disconnect.unwrap_or(match self.mode {
            Mode::Replicated { replicas: 0 | 1 } => OnDisconnect::StopIfIsolated,
            Mode::Replicated { .. } | Mode::Global => OnDisconnect::Keep,
        })
    }

    /// Returns the reference with which nodes pull and run the image: with its digest, if it is known.
    pub fn image_reference(&self) -> Cow<'_, str> {
        if let Some(digest) = self.pushed_digest() {
            return super::pushed_image::node_reference(&self.image, digest).into();
        }
        match &self.image_digest {
            Some(digest) => image::canonical_reference(&format!("{}@{digest}", self.image)).into(),
            None => Cow::Borrowed(&self.image),
        }
    }

    /// Whether an agent without [`FORMAT_LABEL`](super::node::FORMAT_LABEL) would run the tasks wrongly.
    pub fn needs_current_agent(&self) -> bool {
        self.container.format() >= crate::codec::SAFETY_FORMAT
            || self.container.joined_services().next().is_some()
            || self.pushed_digest().is_some()
            || !self.routing.routes.is_empty()
            || self.files.iter().any(|file| file.is_archive)
    }

    /// Returns the maximum number of processes and threads in a container; 0 means unlimited.
    pub fn pids_limit(&self) -> u32 {
        self.pids_limit.unwrap_or(DEFAULT_PIDS_LIMIT)
    }

    /// Returns the largest number of a job's tasks that may run at the same time; for other services there is no limit.
    pub fn max_concurrent(&self) -> u32 {
        self.job.as_ref().map(|job| job.max_concurrent).filter(|most| *most > 0).unwrap_or(u32::MAX)
    }

    /// Whether several runs of the job may be in progress at the same time.
    pub fn allows_overlap(&self) -> bool {
        self.job
            .as_ref()
            .and_then(|job| job.schedule.as_ref())
            .is_some_and(|schedule| schedule.overlap == super::Overlap::Allow)
    }

    /// Returns the number of replicas that have a task at the same time.
    pub fn concurrent_replicas(&self) -> u32 {
        self.replicas().min(self.max_concurrent())
    }

    /// Returns the number of replicas; 0 for a global service. [`State::desired_tasks`](crate::state::State::desired_tasks)
    /// counts the tasks of both modes.
    pub const fn replicas(&self) -> u32 {
        match self.mode {
            Mode::Replicated { replicas } => replicas,
            Mode::Global => 0,
        }
    }
}

/// The runtime that runs a task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Driver {
    #[default]
    Docker,
    /// A supervised child process, without isolation.
    Process,
}

/// When a node pulls the image before it starts a task.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PullPolicy {
    /// If the node does not have the image.
    #[default]
    Missing,
    Always,
    /// The image must be on the node already.
    Never,
}

/// How the number of tasks is determined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// A fixed number of tasks, placed on any suitable nodes.
    Replicated { replicas: u32 },
    /// One task on each node that the placement allows.
    Global,
}

impl Default for Mode {
    fn default() -> Self {
        Self::Replicated { replicas: 1 }
    }
}

/// A port of a task that is published on its node's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Port {
    /// The port on the node. At most one task of a node can hold it. In a submitted spec, 0 lets the cluster choose.
    pub host_port: u16,
    /// The port in the container. The `process` driver has no container and binds `host_port`.
    pub container_port: u16,
    #[serde(default)]
    pub protocol: Protocol,
    /// The address to which the port binds; `None` for the node's.
    #[serde(default, skip_serializing_if = "is_default")]
    pub host_ip: Option<IpAddr>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Protocol {
    #[default]
    Tcp,
    Udp,
    Sctp,
}

/// A path or volume of the node, or memory, that is mounted into the container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// Absolute path on the node, or the name of a volume, with [placeholders](super::template); empty for a `tmpfs`, and
    /// for an anonymous volume, which is removed with its task.
    pub source: String,
    /// Absolute path in the container.
    pub target: String,
    #[serde(default)]
    pub read_only: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tmpfs: Option<Tmpfs>,
    /// Only for volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<VolumeOptions>,
    /// Whether later mounts below a path are visible on the other side, as in `rslave`. Empty selects `rprivate`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub propagation: String,
    /// Whether several tasks of the service may write the data at the same time.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_shared: bool,
    /// The directory of a named volume that is mounted, as in `media/films`. Empty selects the whole volume.
    #[serde(default, skip_serializing_if = "is_default")]
    pub subpath: String,
}

/// Whether and when a task that has ended is replaced by another in its slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestartPolicy {
    pub condition: RestartCondition,
    /// Maximum number of consecutive restarts; `None` means unlimited. Only valid with `on-failure`.
    pub max_attempts: Option<u32>,
    /// Delay before the second consecutive restart, doubled for each further one. The first restart is immediate.
    pub delay_ms: u64,
    /// Upper bound of the delay.
    pub max_delay_ms: u64,
    /// A task that ran for this long was stable: the count of consecutive restarts starts again.
    pub stable_after_ms: u64,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            condition: RestartCondition::Always,
            max_attempts: None,
            delay_ms: 1_000,
            max_delay_ms: 60_000,
            stable_after_ms: 60_000,
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RestartCondition {
    No,
    OnFailure,
    #[default]
    Always,
    /// Like `always`, but a slot whose task the user stopped stays stopped.
    UnlessStopped,
}

/// The policy for a task while its node reaches no manager (see docs/fencing.md).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnDisconnect {
    Keep,
    Stop,
    StopIfIsolated,
}

impl OnDisconnect {
    /// Whether the worker must stop the task when its lease has expired.
    pub const fn is_leased(self) -> bool {
        matches!(self, Self::Stop | Self::StopIfIsolated)
    }
}
