//! Runs tasks as containers of the local Docker daemon, with API version 1.41 or later (`api_version` negotiates it).
//!
//! A container is named after its task and carries the task's description as labels (`labels`). The daemon is thus the
//! record of what runs; nothing else is needed to find a task again. Several workers may share a daemon: each one only
//! lists containers with its own node id. Docker's restart policy is always `no`.

mod compose_writers;
pub(crate) mod container;
mod daemon;
mod disks;
mod events;
mod exec;
mod former_users;
mod images;
mod local_networks;
mod mounted_paths;
pub(crate) mod networks;
mod options;
mod pauses;
mod pins;
mod volume_data;
mod volume_records;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bollard::models::SystemInfo;
use bollard::{Docker, query_parameters as query};
use futures::StreamExt;
use goat_core::model::{ClusterId, Driver, HealthCheck, ImageInfo, NodeId, ServiceSpec, TaskId, TaskState};
use goat_proto::v1::RegistryLogin;
use goat_system::task_set::TaskSet;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, mpsc};

use super::{
    CreateOutcome, Error, Event, ForeignContainer, LogChunk, LogOptions, LogStream, ObservedState, ObservedTask,
    Runtime, Started,
};
use crate::images::Images;
use crate::task::{Exit, StartRequest, TaskMeta};
use container::{create, fence, followers, foreign, inspect, seeds, stop, subpaths, volume_access};
use daemon::error::DockerError;
use daemon::timeouts::{call_daemon, with_timeout};
use daemon::{api_version, daemon_info, oom_kills, outage, timeouts, unseen_restart};
use exec::data;
use images::pulled_images;
use images::registry_credentials::RegistryCredentials;

pub(crate) use daemon::daemon_info::can_deadlock;
pub use daemon::proc_scan::{container_processes, container_processes_among, processes_of};

const CONTAINERD_ROOT: &str = "/var/lib/containerd";

/// Returns a daemon's description of itself, and the directories that it fills. Fails if its API is not supported.
pub async fn describe_daemon(
    socket: &str,
    containerd_root: Option<&Path>,
) -> Result<(SystemInfo, Vec<PathBuf>), Error> {
    let version = api_version::NegotiatedVersion::default();
    let client = version.client(socket)?;
    let versions = call_daemon(timeouts::PING, client.version()).await?;
    version.negotiate(&versions).map_err(|problem| Error::Unsupported { problem: format!("the daemon {problem}") })?;
    let info = call_daemon(timeouts::INSPECT, client.info()).await?;
    let directories = daemon_info::data_directories(&info, containerd_root.unwrap_or(Path::new(CONTAINERD_ROOT)));
    Ok((info, directories))
}

/// The `docker` runtime of one node.
#[derive(Debug)]
pub struct DockerRuntime {
    node: NodeId,
    socket: String,
    data_dir: PathBuf,
    /// `None` until the socket exists.
    client: Mutex<Option<Docker>>,
    version: api_version::NegotiatedVersion,
    pulls: images::Pulls,
    declared_volumes: images::declared_volumes::DeclaredVolumes,
    pulled_images: Arc<pulled_images::PulledImages>,
    credentials: RegistryCredentials,
    pull_stall: Duration,
    outage: outage::Outage,
    oom_kills: oom_kills::OomKills,
    unseen_restart: unseen_restart::UnseenRestart,
    /// Containers that were sent their stop signal. It is sent only once, however often a stop is repeated.
    stop_signalled: Mutex<BTreeSet<String>>,
    /// The tasks that a backup has paused.
    pauses: Arc<Mutex<pauses::Pauses>>,
    /// The tasks that are loading a dump.
    loading: Mutex<Vec<std::sync::Weak<TaskId>>>,
    /// Whether the daemon's release can deadlock, as of the last ping.
    can_deadlock: AtomicBool,
    /// The tasks' own containers. Their names are not reliable: somebody may have given one to another container.
    container_ids: Mutex<BTreeMap<TaskId, String>>,
    daemon_info: OnceCell<daemon_info::DaemonInfo>,
    /// The `goat-worker` program, for relays.
    program: PathBuf,
    volumes: volumes::VolumeMonitor,
    volume_locks: volume_access::VolumeLocks,
    /// Held while Docker may fill a volume from an image.
    fill_locks: volume_access::VolumeLocks,
    /// The requests that hold such locks. They outlast their tasks, and end with Docker's answer or with the agent.
    fills: TaskSet,
    /// The volumes that this run of the agent has asked for, and with which no container could be created yet.
    unused_volumes: Mutex<BTreeSet<String>>,
    disks: Arc<disks::Disks>,
    containerd_root: PathBuf,
    pushed_images: Images,
    followers: followers::Followers,
}

impl DockerRuntime {
    /// Does not connect yet. Blocks. `socket` is the absolute path of the daemon's unix socket, `root` the data
    /// directory.
    pub fn new(node: NodeId, socket: impl Into<String>, root: &Path) -> Self {
        let socket = socket.into();
        Self {
            node,
            data_dir: root.to_owned(),
            client: Mutex::new(None),
            version: api_version::NegotiatedVersion::default(),
            pulls: images::Pulls::default(),
            declared_volumes: Default::default(),
            pulled_images: Arc::new(pulled_images::PulledImages::open(root.join("images.json"))),
            credentials: RegistryCredentials::default(),
            pull_stall: timeouts::PULL_STALL,
            outage: outage::Outage::new(&socket, root),
            oom_kills: oom_kills::OomKills::open(),
            unseen_restart: unseen_restart::UnseenRestart::open(root.join("docker-daemon.json")),
            stop_signalled: Mutex::default(),
            pauses: Arc::default(),
            loading: Mutex::default(),
            can_deadlock: AtomicBool::new(false),
            container_ids: Mutex::default(),
            daemon_info: OnceCell::new(),
            program: "/proc/self/exe".into(),
            volumes: volumes::VolumeMonitor::default(),
            volume_locks: volume_access::VolumeLocks::default(),
            fill_locks: volume_access::VolumeLocks::default(),
            fills: TaskSet::new("fills"),
            unused_volumes: Mutex::default(),
            disks: Arc::new(disks::Disks::open(root.join("disks.json"))),
            containerd_root: CONTAINERD_ROOT.into(),
            pushed_images: Images::default(),
            followers: followers::Followers::default(),
            socket,
        }
    }

    /// Sets the path of `goat-worker`, for use in another program.
    pub fn with_program(self, program: impl Into<PathBuf>) -> Self {
        Self { program: program.into(), ..self }
    }

    /// Sets the Docker configuration with the credentials for registries.
    pub fn with_docker_config(self, path: Option<PathBuf>) -> Self {
        Self { credentials: RegistryCredentials(path), ..self }
    }

    /// Sets the time without progress after which a pull is given up; `None` keeps the default.
    pub fn with_pull_stall(self, limit: Option<Duration>) -> Self {
        Self { pull_stall: limit.unwrap_or(self.pull_stall), ..self }
    }

    /// Sets the data directory of the machine's containerd; `None` keeps the default.
    pub fn with_containerd_root(self, path: Option<PathBuf>) -> Self {
        Self { containerd_root: path.unwrap_or(self.containerd_root), ..self }
    }

    pub fn with_pushed_images(self, pushed_images: Images) -> Self {
        Self { pushed_images, ..self }
    }

    fn image_source(&self, login: Option<RegistryLogin>) -> Result<images::ImageSource, Error> {
        Ok(images::ImageSource {
            client: self.client()?,
            credentials: self.credentials.clone(),
            login,
            pushed: self.pushed_images.clone(),
            stall: self.pull_stall,
        })
    }

    /// Returns a client. It opens a connection per request, so it survives restarts of the daemon.
    fn client(&self) -> Result<Docker, Error> {
        let mut client = self.client.lock();
        if let Some(client) = &*client {
            return Ok(client.clone());
        }
        Ok(client.insert(self.version.client(&self.socket)?).clone())
    }

    /// Whether the daemon answers at all; `ping` also checks its version.
    async fn ping_daemon(&self) -> Result<(), Error> {
        call_daemon(timeouts::PING, self.client()?.ping()).await.map(drop)
    }

    /// Returns whether the container existed.
    async fn remove_by_name(&self, name: &str) -> Result<bool, Error> {
        let options = query::RemoveContainerOptionsBuilder::default().force(true).v(true).build();
        let client = self.client()?;
        match with_timeout(timeouts::REMOVE, client.remove_container(name, Some(options))).await {
            Ok(()) => Ok(true),
            // Its removal is already in progress.
            Err(error) if error.status() == Some(409) => Ok(true),
            Err(error) if error.is_not_found() => Ok(false),
            Err(error) => Err(error.into_unreachable()),
        }
    }

    /// Removes a container whose name is needed. It keeps that until a removal by another client, such as a prune, has ended.
    async fn free_name(&self, name: &str) -> Result<(), Error> {
        if self.remove_by_name(name).await? {
            let options = query::WaitContainerOptionsBuilder::default().condition("removed").build();
            let mut removed = self.client()?.wait_container(name, Some(options)).boxed();
            // The creation that follows reports a name that is still in use.
            let _ = tokio::time::timeout(timeouts::REMOVE, removed.next()).await;
        }
        Ok(())
    }
}

#[async_trait::async_trait]
impl Runtime for DockerRuntime {
    fn driver(&self) -> Driver {
        Driver::Docker
    }

    async fn ping(&self) -> Result<(), Error> {
        let client = self.client()?;
        let version = call_daemon(timeouts::PING, client.version()).await?;
        self.can_deadlock.store(version.version.as_deref().is_some_and(can_deadlock), Ordering::Relaxed);
        self.version.negotiate(&version).map_err(|problem| Error::Unsupported {
            problem: format!("the Docker daemon at {} {problem}", self.socket),
        })
    }

    async fn pull_image(&self, spec: &ServiceSpec, login: Option<RegistryLogin>) -> Result<(), Error> {
        let source = self.image_source(login)?;
        let pull = self.pulls.pull(&source, &self.pulled_images, &spec.image, spec.pull);
        self.outage.unless_down(timeouts::PATIENCE, pull).await?
    }

    async fn resolve_image(&self, image: &str, login: Option<RegistryLogin>) -> Result<String, Error> {
        images::resolve(&self.image_source(login)?, image).await
    }

    async fn check_login(&self, registry: &str, login: RegistryLogin) -> Result<(), Error> {
        images::login::check(&self.socket, registry, login).await
    }

    async fn resumed_image(&self, request: &StartRequest) -> Result<Option<String>, Error> {
        container::resume::image(self, request).await
    }

    async fn health_check(&self, request: &StartRequest) -> Result<Option<HealthCheck>, Error> {
        create::health_check(self, request).await
    }

    async fn create(&self, request: &StartRequest) -> Result<CreateOutcome, Error> {
        create::create_container(self, request).await
    }

    async fn prepare_start(&self, request: &StartRequest, handle: &str) -> Result<(), Error> {
        followers::check_owners(self, request, handle).await?;
        // The volume may have been restored or changed while the task was held.
        subpaths::prepare(self, request).await?;
        volume_records::record_use(self, request).await?;
        seeds::fill(self, request).await?;
        container::inner_points::prepare(self, request).await
    }

    async fn finish(&self, meta: &TaskMeta, state: TaskState) -> Result<(), Error> {
        seeds::settle(self, meta, state).await
    }

    async fn start(&self, request: &StartRequest, handle: &str) -> Result<Started, Error> {
        container::redis_log::check_files(self, request, handle).await?;
        let client = self.client()?;
        let options = None::<query::StartContainerOptions>;
        self.outage.start_requested(handle);
        let result = with_timeout(timeouts::START, client.start_container(handle, options)).await;
        if !matches!(result, Err(DockerError::NoResponse { .. })) {
            self.outage.start_settled(handle);
        }
        result.map_err(DockerError::into_start_error)?;
        self.outage.visibility.confirm_visible(vec![handle.to_owned()]).await;
        Ok(Started { container_id: handle.to_owned(), started_at_ms: goat_system::clock::now_ms() })
    }

    async fn stop(&self, meta: &TaskMeta, grace: Duration) -> Result<Option<Exit>, Error> {
        // Stop it first, without a lookup that could delay the stop.
        let container = inspect::container_of(self, meta);
        stop::stop_by_name(self, &container, grace).await?;
        let ended = match inspect::inspect_by_name(self, &container).await? {
            Some(observed) => Some(observed),
            None => match inspect::find_renamed(self, meta).await? {
                Some(id) => {
                    stop::stop_by_name(self, &id, grace).await?;
                    inspect::inspect_by_name(self, &id).await?
                }
                None => None,
            },
        };
        Ok(ended.and_then(|observed| match observed.state {
            ObservedState::Ended(exit) => exit,
            _ => None,
        }))
    }

    fn announce_stop(&self, container_id: &str) {
        self.followers.leaving.lock().insert(container_id.to_owned());
    }

    fn is_stop_signalled(&self, _task: TaskId, container_id: &str) -> bool {
        self.stop_signalled.lock().contains(container_id)
    }

    fn needs_single_stops(&self) -> bool {
        self.can_deadlock.load(Ordering::Relaxed)
    }

    fn assume_stop_signalled(&self, _task: TaskId, container_id: &str) {
        self.stop_signalled.lock().insert(container_id.to_owned());
    }

    async fn remove(&self, meta: &TaskMeta) -> Result<(), Error> {
        if !self.remove_by_name(&inspect::container_of(self, meta)).await?
            && let Some(id) = inspect::find_renamed(self, meta).await?
        {
            self.remove_by_name(&id).await?;
        }
        let removed = self.container_ids.lock().remove(&meta.task);
        if let Some(id) = removed {
            self.followers.leaving.lock().remove(&id);
            self.outage.start_settled(&id);
        }
        self.volumes.is_outdated.notify_one();
        Ok(())
    }

    async fn inspect(&self, meta: &TaskMeta) -> Result<Option<ObservedTask>, Error> {
        inspect::find_container(self, meta).await
    }

    async fn seal(&self, container_id: &str) -> Result<bool, Error> {
        fence::seal_container(self, container_id).await
    }

    async fn stop_container(&self, container_id: &str, grace: Duration) -> Result<bool, Error> {
        stop::stop_if_running(self, container_id, grace).await
    }

    async fn list(&self) -> Result<Vec<ObservedTask>, Error> {
        inspect::list_verified(self).await
    }

    async fn logs(&self, meta: &TaskMeta, options: LogOptions) -> Result<LogStream, Error> {
        data::logs(self, meta, options).await
    }

    async fn watch(&self, events: mpsc::Sender<(Driver, Event)>) {
        tokio::select! {
            () = events::watch(self, events) => {}
            () = volumes::watch(self) => {}
            () = followers::watch(self) => {}
        }
    }

    async fn has_image(&self, reference: &str) -> Result<bool, Error> {
        Ok(timeouts::call_if_exists(
            timeouts::INSPECT,
            self.client()?.inspect_image(reference, None::<query::InspectImageOptions>),
        )
        .await?
        .is_some())
    }

    async fn images(&self) -> Result<Vec<ImageInfo>, Error> {
        let mut listed = images::list(&self.client()?, &self.declared_volumes).await?;
        images::untagged::add(self, &mut listed).await?;
        Ok(listed)
    }

    async fn data_directories(&self) -> Result<Vec<PathBuf>, Error> {
        let info = call_daemon(timeouts::INSPECT, self.client()?.info()).await?;
        Ok(daemon_info::data_directories(&info, &self.containerd_root))
    }

    async fn prune_images(&self, unused_for: Duration) -> Result<Vec<String>, Error> {
        self.pulled_images.prune(&self.client()?, unused_for).await
    }

    async fn foreign_containers(&self, cluster: ClusterId) -> Result<Vec<ForeignContainer>, Error> {
        foreign::list_foreign(self, cluster).await
    }

    async fn certainly_running(&self) -> Result<Vec<TaskId>, Error> {
        inspect::certainly_running(self).await
    }

    async fn certainly_ended(&self, container_ids: Vec<String>) -> Vec<String> {
        self.outage.certainly_ended(container_ids).await
    }
}

fn log_chunk(output: bollard::container::LogOutput) -> LogChunk {
    let is_stderr = matches!(output, bollard::container::LogOutput::StdErr { .. });
    LogChunk { is_stderr, data: output.into_bytes() }
}
