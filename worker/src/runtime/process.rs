//! Runs tasks as plain processes: without isolation or image. Disabled by default.
//!
//! Each task has a supervisor (`supervise`): a process with its own session that starts the task's program, stores its
//! output and records its exit. So tasks outlive the agent, and a new agent also learns about exits that it has missed.
//!
//! ```text
//! process/TASK/  spec.json   what to run; written before anything is started
//!                state.json  pid, start, exit; written by the supervisor, first before the program runs
//!                alive       a FIFO that the supervisor keeps open: its end is noticed without polling
//!                log log.1   output (`logs`), the newer and the older part
//!                work/       the working directory
//! ```
//! A process is only signalled after its start time and boot were compared with the recorded ones, since its pid may
//! have been reused. If a supervisor was killed, nobody observes its task any more: the task is killed and counts as
//! failed.

pub mod blocked_child;
mod cgroup;
mod exec;
mod fence;
mod logs;
mod state;
pub mod supervise;
mod watcher;

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use goat_core::model::{Driver, FailureReason, TaskId};
use goat_system::task_set::TaskSet;
use nix::sys::signal::Signal;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::{mpsc, watch};

use super::{CreateOutcome, Error, Event, LogOptions, LogStream, ObservedState, ObservedTask, Runtime, Started};
use crate::persistence::durable;
use crate::runtime;
use crate::task::{Exit, StartRequest, TaskMeta};
use fence::has_supervisor;
use state::{LaunchSpec, ProcessState, StartupMessage, known_reason};
use watcher::join_blocking;

pub use fence::{TaskProcess, is_supervised, kill_task, launched_tasks};
pub use state::Process;

/// Time limit for the supervisor to report that the program runs, or why it does not.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit from killing the task to its recorded exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval of complete listings, in case a watcher has missed something.
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);

/// The exit of a task's process; `None` until it has ended.
type ExitReceiver = watch::Receiver<Option<Exit>>;

/// The `process` runtime of one node.
#[derive(Debug)]
pub struct ProcessRuntime {
    root: PathBuf,
    /// The program that is started as `PROGRAM supervise DIR`: the agent's own.
    supervisor: PathBuf,
    tasks: TaskSet,
    /// Serializes launching, stopping and removing a task.
    locks: Mutex<HashMap<TaskId, Arc<tokio::sync::Mutex<()>>>>,
    exit_receivers: Mutex<HashMap<TaskId, ExitReceiver>>,
    /// Tasks that were sent SIGTERM. It is sent only once, however often a stop is repeated.
    stop_signalled: Mutex<BTreeSet<TaskId>>,
    exits: mpsc::Sender<(TaskId, Exit)>,
    exits_rx: Mutex<Option<mpsc::Receiver<(TaskId, Exit)>>>,
}

impl ProcessRuntime {
    /// `root` is the data directory. `supervisor` is the program to supervise with: `/proc/self/exe` in the agent, so
    /// that replacing the agent's file has no effect. `tasks` is the parent of the background tasks.
    pub fn new(root: &Path, supervisor: PathBuf, tasks: &TaskSet) -> Result<Self, durable::Error> {
        let root = root.join("process");
        durable::make_dir(&root)?;
        let (exits, exits_rx) = mpsc::channel(256);
        Ok(Self {
            root,
            supervisor,
            tasks: tasks.child("process-runtime"),
            locks: Mutex::default(),
            exit_receivers: Mutex::default(),
            stop_signalled: Mutex::default(),
            exits,
            exits_rx: Mutex::new(Some(exits_rx)),
        })
    }

    /// The task's directory.
    fn dir(&self, task: TaskId) -> PathBuf {
        self.root.join(task.to_string())
    }

    fn lock_for(&self, task: TaskId) -> Arc<tokio::sync::Mutex<()>> {
        self.locks.lock().entry(task).or_default().clone()
    }

    /// The task's process, which is watched from now on if it runs. `None` if it was never launched.
    async fn observe(&self, task: TaskId) -> Result<Option<ObservedTask>, Error> {
        let dir = self.dir(task);
        let Some(launch) = read_blocking(dir.join("spec.json"), durable::read::<LaunchSpec>).await? else {
            return Ok(None);
        };
        let Some(state) = read_blocking(dir.join("state.json"), durable::read::<ProcessState>).await? else {
            return Ok(Some(ObservedTask {
                meta: launch.meta,
                container_id: String::new(),
                state: ObservedState::Created,
            }));
        };
        let container_id = format!("pid:{}", state.process.pid);
        let observed = |state| ObservedTask { meta: launch.meta.clone(), container_id, state };
        if let Some(exit) = state.exit {
            return Ok(Some(observed(ObservedState::Ended(Some(exit)))));
        }
        let exit_rx = self.watch_task(task, dir).await?;
        let exit = exit_rx.borrow().clone();
        let state = match exit {
            Some(exit) => ObservedState::Ended(Some(exit)),
            None => ObservedState::Running { started_at_ms: state.started_at_ms, is_paused: false },
        };
        Ok(Some(observed(state)))
    }

    /// Watches a launched task, unless it is watched already.
    async fn watch_task(&self, task: TaskId, dir: PathBuf) -> Result<ExitReceiver, Error> {
        if let Some(exit_rx) = self.exit_receivers.lock().get(&task) {
            return Ok(exit_rx.clone());
        }
        let watcher = watcher::Watcher::open(dir).map_err(|error| Error::agent(error.to_string()))?;
        let mut exit_receivers = self.exit_receivers.lock();
        if let Some(exit_rx) = exit_receivers.get(&task) {
            return Ok(exit_rx.clone());
        }
        let (exit_tx, exit_rx) = watch::channel(None);
        exit_receivers.insert(task, exit_rx.clone());
        let exits = self.exits.clone();
        self.tasks.spawn("watch-process", async move {
            let exit = watcher.exit().await;
            exit_tx.send_replace(Some(exit.clone()));
            // If the channel is full, the next listing reports the exit.
            let _ = exits.try_send((task, exit));
        });
        Ok(exit_rx)
    }

    /// Starts the supervisor and waits for its startup message.
    async fn launch(&self, request: &StartRequest) -> Result<Started, Error> {
        let dir = self.dir(request.meta.task);
        if has_supervisor(&dir) {
            return Err(Error::Unreachable { problem: "a supervisor is already starting the task".into() });
        }
        goat_system::disk_wait::in_place(|| LaunchSpec::prepare_dir(&dir, request))?;
        let mut child = runtime::agent_command(&self.supervisor)
            .arg("supervise")
            .arg(&dir)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .current_dir("/")
            .spawn()
            .map_err(|error| Error::agent(format!("the supervisor cannot be started: {error}")))?;
        let stdout = child.stdout.take().expect("stdout is piped");
        // Reaps the supervisor when it has ended.
        self.tasks.spawn("reap-supervisor", async move {
            let _ = child.wait().await;
        });
        let mut line = String::new();
        let mut reader = BufReader::new(stdout);
        match tokio::time::timeout(LAUNCH_TIMEOUT, reader.read_line(&mut line)).await {
            Ok(Ok(bytes)) if bytes > 0 => {}
            Ok(_) => return Err(Error::agent("the supervisor ended without an answer")),
            Err(_) => return Err(Error::Unreachable { problem: "the supervisor does not answer".into() }),
        }
        match serde_json::from_str(&line) {
            Ok(StartupMessage::Started(state)) => {
                self.watch_task(request.meta.task, dir).await?;
                let container_id = format!("pid:{}", state.process.pid);
                Ok(Started { container_id, started_at_ms: state.started_at_ms })
            }
            Ok(StartupMessage::Failed { reason, problem }) => Err(Error::failed(known_reason(&reason), problem)),
            Err(error) => Err(Error::agent(format!("invalid answer of the supervisor: {error}"))),
        }
    }

    async fn wait_for(exit_rx: &mut ExitReceiver, limit: Duration) -> Option<Exit> {
        let exit = tokio::time::timeout(limit, exit_rx.wait_for(Option::is_some)).await.ok()?.ok()?;
        exit.clone()
    }
}

async fn read_blocking<T: Send + 'static>(
    path: PathBuf,
    read: impl FnOnce(&Path) -> Result<Option<T>, durable::Error> + Send + 'static,
) -> Result<Option<T>, Error> {
    let result = join_blocking(tokio::task::spawn_blocking(move || read(&path))).await;
    result.map_err(|error| Error::agent(error.to_string()))
}

#[async_trait::async_trait]
impl Runtime for ProcessRuntime {
    fn driver(&self) -> Driver {
        Driver::Process
    }

    async fn create(&self, request: &StartRequest) -> Result<CreateOutcome, Error> {
        if request.spec.command.first().is_none_or(String::is_empty) {
            return Err(Error::failed(FailureReason::CommandNotFound, "the command is empty"));
        }
        let existing = self.observe(request.meta.task).await?.and_then(CreateOutcome::of_existing);
        Ok(existing.unwrap_or(CreateOutcome::Created { handle: String::new() }))
    }

    async fn start(&self, request: &StartRequest, _handle: &str) -> Result<Started, Error> {
        let lock = self.lock_for(request.meta.task);
        let _guard = lock.lock().await;
        match self.observe(request.meta.task).await? {
            Some(ObservedTask { state: ObservedState::Running { started_at_ms, .. }, container_id, .. }) => {
                Ok(Started { container_id, started_at_ms })
            }
            Some(ObservedTask { state: ObservedState::Ended(_), .. }) => {
                Err(Error::failed(FailureReason::StartFailed, "the task has already ended"))
            }
            _ => self.launch(request).await,
        }
    }

    async fn stop(&self, meta: &TaskMeta, grace: Duration) -> Result<Option<Exit>, Error> {
        let lock = self.lock_for(meta.task);
        let _guard = lock.lock().await;
        match self.observe(meta.task).await? {
            None | Some(ObservedTask { state: ObservedState::Created, .. }) => return Ok(None),
            Some(ObservedTask { state: ObservedState::Ended(exit), .. }) => return Ok(exit),
            Some(_) => {}
        }
        let dir = self.dir(meta.task);
        let mut exit_rx = self.watch_task(meta.task, dir.clone()).await?;
        let Some(state) = read_blocking(dir.join("state.json"), durable::read::<ProcessState>).await? else {
            return Ok(None);
        };
        if !grace.is_zero() {
            if self.stop_signalled.lock().insert(meta.task) {
                state.process.signal_group(Signal::SIGTERM);
            }
            if let Some(exit) = Self::wait_for(&mut exit_rx, grace).await {
                return Ok(Some(exit));
            }
        }
        state.process.signal_group(Signal::SIGKILL);
        match Self::wait_for(&mut exit_rx, KILL_TIMEOUT).await {
            Some(exit) => Ok(Some(exit)),
            None => Err(Error::Unreachable { problem: "a killed process does not end".into() }),
        }
    }

    fn assume_stop_signalled(&self, task: TaskId, _container_id: &str) {
        self.stop_signalled.lock().insert(task);
    }

    async fn remove(&self, meta: &TaskMeta) -> Result<(), Error> {
        self.stop(meta, Duration::ZERO).await?;
        let lock = self.lock_for(meta.task);
        let _guard = lock.lock().await;
        let dir = self.dir(meta.task);
        let removed = tokio::task::spawn_blocking(move || LaunchSpec::remove_dir(&dir));
        join_blocking(removed).await.map_err(Error::unreachable)?;
        self.exit_receivers.lock().remove(&meta.task);
        self.stop_signalled.lock().remove(&meta.task);
        self.locks.lock().remove(&meta.task);
        Ok(())
    }

    async fn inspect(&self, meta: &TaskMeta) -> Result<Option<ObservedTask>, Error> {
        self.observe(meta.task).await
    }

    async fn list(&self) -> Result<Vec<ObservedTask>, Error> {
        let mut dirs = tokio::fs::read_dir(&self.root).await.map_err(Error::unreachable)?;
        let mut observed = Vec::new();
        while let Some(entry) = dirs.next_entry().await.map_err(Error::unreachable)? {
            let Some(task) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            match self.observe(task).await {
                Ok(one) => observed.extend(one),
                Err(error) => tracing::warn!(task_id = %task, %error, "a process could not be inspected"),
            }
        }
        Ok(observed)
    }

    async fn logs(&self, meta: &TaskMeta, options: LogOptions) -> Result<LogStream, Error> {
        let dir = self.dir(meta.task);
        let ended = match self.observe(meta.task).await? {
            Some(ObservedTask { state: ObservedState::Running { .. }, .. }) if options.follow => {
                Some(self.watch_task(meta.task, dir.clone()).await?)
            }
            _ => None,
        };
        Ok(logs::read(dir, options, ended))
    }

    async fn watch(&self, events: mpsc::Sender<(Driver, Event)>) {
        let Some(mut exits) = self.exits_rx.lock().take() else {
            return;
        };
        if events.send((Driver::Process, Event::Up)).await.is_err() {
            return;
        }
        let mut due = tokio::time::interval(RESYNC_INTERVAL);
        loop {
            let event = tokio::select! {
                Some((task, exit)) = exits.recv() => Event::Exited { task, container_id: None, exit },
                _ = due.tick() => {
                    let requested_at = Instant::now();
                    match self.list().await {
                        Ok(observed) => Event::Resync { requested_at, observed },
                        Err(error) => {
                            tracing::warn!(%error, "processes could not be listed");
                            continue;
                        }
                    }
                }
            };
            if events.send((Driver::Process, event)).await.is_err() {
                return;
            }
        }
    }
}
