//! Runtimes run tasks: one trait and its implementations `docker` and `process`.
//!
//! A runtime knows nothing about managers and makes no decisions. Every operation is idempotent per task, so that it
//! can be repeated after a crash or a timeout. Every call returns within a bounded time; only pulling an image and
//! creating a task may take longer while the runtime answers. A runtime only sees the tasks of this node.

mod access;
pub mod docker;
pub(crate) mod fstab;
pub(crate) mod host;
pub(crate) mod init_scripts;
pub(crate) mod mount_points;
pub mod process;
pub mod relay;
pub(crate) mod stores;
mod volume_data;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::stream::BoxStream;
use goat_core::model::{
    ClusterId, Driver, FailureReason, HealthCheck, ImageInfo, NodeId, ServiceSpec, TaskId, TaskState,
};
use goat_proto::v1::RegistryLogin;
use goat_system::notify;
use tokio::process::Command;
use tokio::sync::mpsc;

use crate::persistence::durable;
use crate::task::{Exit, StartRequest, TaskMeta};

pub use access::{Access, AttachedCommand, CommandControl, ExecOutput, TerminalSize, UserCommand};
pub use volume_data::{ContainerMount, ImageDefaults, LocalVolume, MountSource, MountedVolume, VolumeData, VolumeUser};

/// The variable that marks the command of a dump or a load.
pub(crate) const TRANSFER_VARIABLE: &str = "GOAT_TRANSFER_COMMAND";

/// In the name of each volume into which `apply` sends files.
pub(crate) const COPY_INFIX: &str = "__copy.";
/// In the name of the volume of a project's directory that had no files.
const DATA_INFIX: &str = "__data.";

/// Whether a volume stands for a directory of a project.
pub(crate) fn is_project_directory(volume: &str) -> bool {
    volume.contains(COPY_INFIX) || volume.contains(DATA_INFIX)
}

/// Why an operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Says nothing about the task; the operation should be retried.
    #[error("the runtime does not answer: {problem}")]
    Unreachable { problem: String },
    /// The runtime answers but cannot be used.
    #[error("{problem}")]
    Unsupported { problem: String },
    /// The image has to be pulled first.
    #[error("the image is not present")]
    ImageMissing,
    /// The container was removed before it was started: the task has not run, and can be created again.
    #[error("the container was removed before it was started")]
    ContainerMissing,
    /// The task cannot run.
    #[error("{problem}")]
    Failed { reason: FailureReason, problem: String },
}

impl Error {
    pub fn failed(reason: FailureReason, problem: impl Into<String>) -> Self {
        Self::Failed { reason, problem: problem.into() }
    }

    pub fn unreachable(problem: impl ToString) -> Self {
        Self::Unreachable { problem: problem.to_string() }
    }

    /// The reason why an image that is on this node has no digest.
    pub fn local_image() -> Self {
        Self::failed(FailureReason::ImageNotFound, "it was built or loaded on a worker, not pulled from a registry")
    }

    /// An error of the agent itself.
    pub fn agent(problem: impl Into<String>) -> Self {
        Self::failed(FailureReason::AgentError, problem)
    }
}

impl From<durable::Error> for Error {
    fn from(error: durable::Error) -> Self {
        let reason = if error.is_disk_full() { FailureReason::DiskFull } else { FailureReason::AgentError };
        Self::failed(reason, error.to_string())
    }
}

/// A running container or process of a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Started {
    pub container_id: String,
    pub started_at_ms: u64,
}

/// The result of `create`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CreateOutcome {
    /// The container exists and has never run. `handle` is for `start`.
    Created { handle: String },
    /// The task was already running; nothing was changed.
    Running(Started),
    /// The task has already ended; nothing was changed.
    Ended { container_id: String, exit: Exit },
}

impl CreateOutcome {
    /// The outcome for a task that exists already; `None` if it was never started.
    fn of_existing(ObservedTask { container_id, state, .. }: ObservedTask) -> Option<Self> {
        match state {
            ObservedState::Created => None,
            ObservedState::Running { started_at_ms, .. } => {
                Some(Self::Running(Started { container_id, started_at_ms }))
            }
            ObservedState::Ended(exit) => Some(Self::Ended { container_id, exit: exit.unwrap_or_else(Exit::unknown) }),
        }
    }
}

/// A container or process of this node, as its runtime reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedTask {
    pub meta: TaskMeta,
    pub container_id: String,
    pub state: ObservedState,
}

impl ObservedTask {
    /// Whether it runs, paused or not.
    pub fn is_running(&self) -> bool {
        matches!(self.state, ObservedState::Running { .. })
    }
}

/// A running container of another node of the cluster whose agent is not visible on this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignContainer {
    pub container_id: String,
    pub node: NodeId,
    pub meta: TaskMeta,
    /// Whether the node's agent certainly does not run on this machine, since this worker would see its watchdog.
    pub is_unattended: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ObservedState {
    /// Never started.
    Created,
    Running {
        started_at_ms: u64,
        /// Whether its processes are suspended.
        is_paused: bool,
    },
    /// The exit is `None` if a listing does not contain it; `inspect` returns it.
    Ended(Option<Exit>),
}

/// Events of a runtime. An event may be sent more than once.
#[derive(Debug, Clone)]
pub enum Event {
    Up,
    /// The runtime does not answer. Repeated until it does.
    Down {
        problem: String,
    },
    Exited {
        task: TaskId,
        /// `None` for a process.
        container_id: Option<String>,
        exit: Exit,
    },
    /// A container with the task's labels was started, by this worker or from outside GOAT.
    Started {
        task: TaskId,
        container_id: String,
    },
    /// A complete listing. `requested_at` was taken before the request: a task that was running by then and is not
    /// listed is gone.
    Resync {
        requested_at: Instant,
        observed: Vec<ObservedTask>,
    },
    ImagesChanged,
}

/// Options for reading a task's output.
#[derive(Debug, Clone, Copy, Default)]
pub struct LogOptions {
    /// Continue until the task ends.
    pub follow: bool,
    /// Return only the last lines of the existing output; `None` returns all of it.
    pub tail: Option<u32>,
    /// Prefix each line with its time in RFC 3339.
    pub timestamps: bool,
    /// The runtime may omit the output before this time (Unix ms).
    pub since_ms: u64,
}

/// A piece of output. It may end in the middle of a line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogChunk {
    pub is_stderr: bool,
    pub data: Bytes,
}

pub type LogStream = BoxStream<'static, Result<LogChunk, Error>>;

/// A runtime. The module documentation has the guarantees that all implementations give. The defaults are for a runtime
/// without a daemon, images and containers.
#[async_trait::async_trait]
pub trait Runtime: Access + fmt::Debug + Send + Sync {
    fn driver(&self) -> Driver;

    /// Checks that the runtime answers and can be used.
    async fn ping(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Pulls the image as the spec's pull policy says. Needed after `create` has returned `ImageMissing`, and before it for
    /// the policy `always`. `login` takes precedence over the node's own credentials.
    async fn pull_image(&self, _spec: &ServiceSpec, _login: Option<RegistryLogin>) -> Result<(), Error> {
        Ok(())
    }

    /// Returns the digest that the tag of an image has in its registry.
    async fn resolve_image(&self, _image: &str, _login: Option<RegistryLogin>) -> Result<String, Error> {
        Err(Error::Unsupported { problem: "this runtime has no images".into() })
    }

    /// Checks whether a registry accepts a login.
    async fn check_login(&self, _registry: &str, _login: RegistryLogin) -> Result<(), Error> {
        Err(Error::Unsupported { problem: "this runtime has no images".into() })
    }

    /// Returns a name for the image of [`StartRequest::resumed_container`]; `None` if the container or its image is gone.
    async fn resumed_image(&self, _request: &StartRequest) -> Result<Option<String>, Error> {
        Ok(None)
    }

    /// Returns the health check of a task, which may be that of its image. Fails like `create` if the image is missing.
    async fn health_check(&self, request: &StartRequest) -> Result<Option<HealthCheck>, Error> {
        Ok(request.meta.health.clone())
    }

    /// Prepares everything for `start`, which is then quick. The future may be dropped.
    async fn create(&self, request: &StartRequest) -> Result<CreateOutcome, Error>;

    /// Does what must wait until the task that this one replaces has ended.
    async fn prepare_start(&self, _request: &StartRequest, _handle: &str) -> Result<(), Error> {
        Ok(())
    }

    /// Does what must be done before the managers learn that a task has ended in this state.
    async fn finish(&self, _meta: &TaskMeta, _state: TaskState) -> Result<(), Error> {
        Ok(())
    }

    /// Starts what `create` prepared. Succeeds if the task was already started.
    async fn start(&self, request: &StartRequest, handle: &str) -> Result<Started, Error>;

    /// Asks the task to stop, once, and kills it after `grace`. When this returns, the task does not run. `None` if it did
    /// not exist.
    async fn stop(&self, meta: &TaskMeta, grace: Duration) -> Result<Option<Exit>, Error>;

    /// Records that `stop` will be called after a delay.
    fn announce_stop(&self, _container_id: &str) {}

    /// Whether `stop`, which is still waiting for the task's end, has sent the stop signal.
    fn is_stop_signalled(&self, _task: TaskId, _container_id: &str) -> bool {
        true
    }

    /// Whether tasks should not end at the same time.
    fn needs_single_stops(&self) -> bool {
        false
    }

    /// Records that an earlier agent has sent the task its stop signal, so that `stop` does not send it again.
    fn assume_stop_signalled(&self, _task: TaskId, _container_id: &str) {}

    /// Removes what is left of the task, including its logs. A running task is killed first.
    async fn remove(&self, meta: &TaskMeta) -> Result<(), Error>;

    /// The task's container or process, with its exit if it has ended.
    async fn inspect(&self, meta: &TaskMeta) -> Result<Option<ObservedTask>, Error>;

    /// Makes sure that an ended task's container does not run and cannot be started again, as far as the runtime can
    /// prevent that. Returns whether it had been started again and was killed. The default is for runtimes whose ended
    /// tasks cannot be restarted.
    async fn seal(&self, _container_id: &str) -> Result<bool, Error> {
        Ok(false)
    }

    /// Stops a container that must not run. Returns whether it was running.
    async fn stop_container(&self, _container_id: &str, _grace: Duration) -> Result<bool, Error> {
        Ok(false)
    }

    /// All tasks of this node. Of several containers with the labels of one task, the oldest comes first.
    async fn list(&self) -> Result<Vec<ObservedTask>, Error>;

    /// A task's output.
    async fn logs(&self, meta: &TaskMeta, options: LogOptions) -> Result<LogStream, Error>;

    /// Sends events until the receiver is dropped. Called once.
    async fn watch(&self, events: mpsc::Sender<(Driver, Event)>);

    /// The images that are present.
    async fn images(&self) -> Result<Vec<ImageInfo>, Error> {
        Ok(Vec::new())
    }

    /// Whether a task can start from this reference without a pull.
    async fn has_image(&self, reference: &str) -> Result<bool, Error> {
        let listed = goat_core::model::image::listed_reference(reference);
        Ok(self.images().await?.iter().any(|present| present.reference == listed))
    }

    /// The directories in which the runtime keeps its data, for measuring their disks. The main one is first.
    async fn data_directories(&self) -> Result<Vec<PathBuf>, Error> {
        Ok(Vec::new())
    }

    /// Removes images that this worker pulled and that have not been used for the given time. Returns their names.
    async fn prune_images(&self, _unused_for: Duration) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }

    /// The running containers of other nodes of the cluster whose agent is not visible on this machine.
    async fn foreign_containers(&self, _cluster: ClusterId) -> Result<Vec<ForeignContainer>, Error> {
        Ok(Vec::new())
    }

    /// Returns tasks that run. It may miss some, but unlike [`Self::list`] it does not wait for a task that starts or ends.
    async fn certainly_running(&self) -> Result<Vec<TaskId>, Error> {
        Ok(Vec::new())
    }

    /// Returns those of the containers or processes that have certainly ended and will not be started, as far as this
    /// can be known while the runtime does not answer.
    async fn certainly_ended(&self, _container_ids: Vec<String>) -> Vec<String> {
        Vec::new()
    }
}

/// The enabled runtimes of this worker.
#[derive(Debug, Clone, Default)]
pub struct Runtimes(Arc<BTreeMap<Driver, Arc<dyn Runtime>>>);

impl Runtimes {
    pub fn new(runtimes: impl IntoIterator<Item = Arc<dyn Runtime>>) -> Self {
        Self(Arc::new(runtimes.into_iter().map(|runtime| (runtime.driver(), runtime)).collect()))
    }

    pub fn get(&self, driver: Driver) -> Option<&Arc<dyn Runtime>> {
        self.0.get(&driver)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<dyn Runtime>> {
        self.0.values()
    }
}

/// Returns a command that runs this agent's own program as a separate process. Such processes outlive the agent and
/// must not send notifications for it.
pub fn agent_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.arg0("goat-worker");
    for variable in notify::ENVIRONMENT_VARIABLES {
        command.env_remove(variable);
    }
    command
}
