//! The machines of workers and the tasks on them, which outlive the agents. Checks that a service that stops on
//! disconnect never has two running instances of a slot, and reports starts, stops and pulls to [`crate::promises`].

mod runtime;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use goat_core::model::{Driver, FailureReason, OnDisconnect, ServiceId, TaskId};
use goat_system::clock;
use goat_worker::runtime::{Error, Event, ObservedState, ObservedTask, Runtime, Started};
use goat_worker::task::{Exit, StartRequest, TaskMeta};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::invariants::InvariantChecker;
use crate::kernel::{HostId, MS};
use crate::promises::Instance;
use crate::trace::Trace;
use runtime::SimulatedRuntime;

/// Exit codes of processes ended by SIGTERM and SIGKILL: 128 plus the signal's number.
const TERMINATED: i32 = 143;
const KILLED: i32 = 137;

/// An image that its registry does not have.
pub const MISSING_IMAGE: &str = "missing:1";
/// An image whose registry never answers.
pub const UNREACHABLE_IMAGE: &str = "unreachable.example/app:1";
/// The environment variable with the time after which a task has done its work and completes.
pub const WORK_MS: &str = "WORK_MS";

#[derive(Debug, Clone)]
struct Container {
    meta: TaskMeta,
    instance: Instance,
    state: State,
}

#[derive(Debug, Clone)]
enum State {
    Created,
    Running { started_at_ms: u64 },
    Ended(Exit),
}

impl Container {
    fn created(host: HostId, request: &StartRequest) -> Self {
        let meta = request.meta.clone();
        let volumes = request.spec.mounts.iter().map(|mount| request.expand(&mount.source)).collect();
        let instance = Instance { service: meta.service.clone(), task: meta.task, host, volumes };
        Self { meta, instance, state: State::Created }
    }

    const fn is_running(&self) -> bool {
        matches!(self.state, State::Running { .. })
    }

    fn observed(&self) -> ObservedTask {
        let state = match &self.state {
            State::Created => ObservedState::Created,
            State::Running { started_at_ms } => {
                ObservedState::Running { started_at_ms: *started_at_ms, is_paused: false }
            }
            State::Ended(exit) => ObservedState::Ended(Some(exit.clone())),
        };
        ObservedTask { meta: self.meta.clone(), container_id: id_of(&self.meta), state }
    }
}

fn id_of(meta: &TaskMeta) -> String {
    format!("sim-{}", meta.task)
}

#[derive(Debug, Default)]
struct ContainerTable {
    containers: BTreeMap<(HostId, TaskId), Container>,
    /// Receivers of runtime events, by host.
    subscribers: BTreeMap<HostId, mpsc::Sender<(Driver, Event)>>,
    /// Number of started containers.
    started_count: u64,
    /// The images on each machine.
    images: BTreeSet<(HostId, String)>,
    /// The image of each task that has ever started.
    started: BTreeMap<TaskId, String>,
    /// Tasks that will complete, by the simulated time at which their work is done.
    working: BTreeSet<(u64, HostId, TaskId)>,
    /// Tasks that have done their work.
    completed: BTreeSet<TaskId>,
}

/// All machines of workers. Clones share them.
#[derive(Debug, Clone)]
pub struct Machines {
    table: Arc<Mutex<ContainerTable>>,
    invariants: InvariantChecker,
    trace: Trace,
}

impl Machines {
    pub fn new(invariants: InvariantChecker, trace: Trace) -> Self {
        Self { table: Arc::default(), invariants, trace }
    }

    /// Returns the runtime for the agent of a host.
    pub fn runtime(&self, host: HostId) -> Arc<dyn Runtime> {
        Arc::new(SimulatedRuntime { machines: self.clone(), host })
    }

    /// Returns the service of every running container.
    pub fn running(&self) -> Vec<ServiceId> {
        let table = self.table.lock();
        table.containers.values().filter(|one| one.is_running()).map(|one| one.meta.service_id).collect()
    }

    /// Number of containers started so far.
    pub fn started(&self) -> u64 {
        self.table.lock().started_count
    }

    /// Whether the task has ever started with the image.
    pub fn has_started(&self, task: TaskId, image: &str) -> bool {
        self.table.lock().started.get(&task).is_some_and(|started| started == image)
    }

    /// Whether the task has done its work.
    pub fn has_completed(&self, task: TaskId) -> bool {
        self.table.lock().completed.contains(&task)
    }

    /// Ends the running tasks whose work is done at the simulated time `now`.
    pub fn complete_work(&self, now: u64) {
        loop {
            let next = self.table.lock().working.first().copied();
            let Some(work @ (_, host, task)) = next.filter(|(due, ..)| *due <= now) else { return };
            let has_completed = self.end(host, task, 0);
            let mut table = self.table.lock();
            table.working.remove(&work);
            table.completed.extend(has_completed.then_some(task));
        }
    }

    /// Removes all containers of a machine that lost power.
    pub fn lose_power(&self, host: HostId) {
        let mut table = self.table.lock();
        table.containers.retain(|(at, _), _| *at != host);
        table.subscribers.remove(&host);
    }

    /// Kills a task as the watchdog does. Returns whether it was running.
    pub fn kill(&self, host: HostId, task: TaskId) -> bool {
        self.end(host, task, KILLED)
    }

    /// Ends a random running task of a host with an error. `choice` selects the task.
    pub fn exit_task(&self, host: HostId, choice: usize) {
        let running: Vec<TaskId> = {
            let table = self.table.lock();
            let here = table.containers.iter().filter(|((at, _), container)| *at == host && container.is_running());
            here.map(|((_, task), _)| *task).collect()
        };
        if let Some(task) = running.get(choice % running.len().max(1)) {
            self.end(host, *task, 1);
        }
    }

    fn end(&self, host: HostId, task: TaskId, code: i32) -> bool {
        let mut table = self.table.lock();
        let Some(container) = table.containers.get_mut(&(host, task)).filter(|container| container.is_running()) else {
            return false;
        };
        self.trace.event(format_args!("host {host} task {task} ends with {code}"));
        if [TERMINATED, KILLED].contains(&code) {
            let problem = self.invariants.promises().check_stop(&container.instance);
            problem.into_iter().for_each(|problem| self.invariants.violation(problem));
        }
        let exit = Exit { code: Some(code), at_ms: clock::now_ms(), ..Exit::default() };
        container.state = State::Ended(exit.clone());
        let container_id = id_of(&container.meta);
        if let Some(subscriber) = table.subscribers.get(&host) {
            // If the channel is full, the agent learns of the exit from its next listing.
            let _ =
                subscriber.try_send((Driver::Docker, Event::Exited { task, container_id: Some(container_id), exit }));
        }
        true
    }

    /// Checks and records the first start of a container.
    fn record_start(&self, table: &mut ContainerTable, host: HostId, request: &StartRequest) {
        let task = request.meta.task;
        let Some(new) = table.containers.get(&(host, task)).filter(|new| !new.is_running()) else { return };
        let running = table.containers.values().filter(|other| other.is_running());
        let running: Vec<_> = running.map(|other| &other.instance).collect();
        let problems = self.invariants.promises().check_start(&new.instance, &running);
        problems.into_iter().for_each(|problem| self.invariants.violation(problem));
        table.started.insert(task, request.spec.image.clone());
        let work_ms = request.spec.env.get(WORK_MS).and_then(|ms| ms.parse::<u64>().ok());
        table.working.extend(work_ms.map(|work_ms| (self.trace.now() + work_ms * MS, host, task)));
    }

    fn start(&self, host: HostId, request: &StartRequest) -> Result<Started, Error> {
        let mut table = self.table.lock();
        let meta = &request.meta;
        let others = table.containers.iter().filter(|((_, task), other)| {
            other.is_running()
                && *task != meta.task
                && other.meta.service_id == meta.service_id
                && other.meta.slot == meta.slot
        });
        let conflicts: Vec<HostId> = others
            .filter(|(_, other)| {
                meta.on_disconnect == OnDisconnect::Stop && other.meta.on_disconnect == OnDisconnect::Stop
            })
            .map(|((at, _), _)| *at)
            .collect();
        if !conflicts.is_empty() {
            self.invariants.violation(format!(
                "task {} of {}.{} starts on host {host} while another instance runs on {conflicts:?}",
                meta.task, meta.service, meta.slot
            ));
        }
        self.record_start(&mut table, host, request);
        let Some(container) = table.containers.get_mut(&(host, meta.task)) else {
            return Err(Error::failed(FailureReason::ContainerLost, "the container was removed before its start"));
        };
        let started_at_ms = match &container.state {
            State::Running { started_at_ms } => *started_at_ms,
            _ => clock::now_ms(),
        };
        container.state = State::Running { started_at_ms };
        table.started_count += 1;
        self.trace.event(format_args!(
            "host {host} task {} of {}.{} starts, {:?}",
            meta.task, meta.service, meta.slot, meta.on_disconnect
        ));
        Ok(Started { container_id: id_of(meta), started_at_ms })
    }
}
