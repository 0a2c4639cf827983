//! The machines of workers and the tasks on them, which outlive the agents. Checks that a service that stops on
//! disconnect never has two running instances of a slot.

mod runtime;

use std::collections::BTreeMap;
use std::sync::Arc;

use goat_core::model::{Driver, FailureReason, OnDisconnect, ServiceId, TaskId};
use goat_system::clock;
use goat_worker::runtime::{Error, Event, ObservedState, ObservedTask, Runtime, Started};
use goat_worker::task::{Exit, StartRequest, TaskMeta};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::invariants::InvariantChecker;
use crate::kernel::HostId;
use crate::trace::Trace;
use runtime::SimulatedRuntime;

/// Exit codes of processes ended by SIGTERM and SIGKILL: 128 plus the signal's number.
const TERMINATED: i32 = 143;
const KILLED: i32 = 137;

#[derive(Debug, Clone)]
struct Container {
    meta: TaskMeta,
    state: State,
}

#[derive(Debug, Clone)]
enum State {
    Created,
    Running { started_at_ms: u64 },
    Ended(Exit),
}

impl Container {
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

    /// Returns service, slot and host of every running container.
    pub fn running(&self) -> Vec<(ServiceId, u32, HostId)> {
        let table = self.table.lock();
        let running = table.containers.iter().filter(|(_, container)| container.is_running());
        running.map(|((host, _), container)| (container.meta.service_id, container.meta.slot, *host)).collect()
    }

    /// Number of containers started so far.
    pub fn started(&self) -> u64 {
        self.table.lock().started_count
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
        let now = self.trace.now();
        let mut table = self.table.lock();
        let Some(container) = table.containers.get_mut(&(host, task)).filter(|container| container.is_running()) else {
            return false;
        };
        self.trace.event(now, format_args!("host {host} task {task} ends with {code}"));
        let exit = Exit { code: Some(code), at_ms: clock::now_ms(), ..Exit::default() };
        container.state = State::Ended(exit.clone());
        if let Some(subscriber) = table.subscribers.get(&host) {
            // If the channel is full, the agent learns of the exit from its next listing.
            let _ = subscriber.try_send((Driver::Process, Event::Exited { task, container_id: None, exit }));
        }
        true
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
        let Some(container) = table.containers.get_mut(&(host, meta.task)) else {
            return Err(Error::failed(FailureReason::ContainerLost, "the container was removed before its start"));
        };
        let started_at_ms = match &container.state {
            State::Running { started_at_ms } => *started_at_ms,
            _ => clock::now_ms(),
        };
        container.state = State::Running { started_at_ms };
        table.started_count += 1;
        let now = self.trace.now();
        self.trace.event(
            now,
            format_args!(
                "host {host} task {} of {}.{} starts, {:?}",
                meta.task, meta.service, meta.slot, meta.on_disconnect
            ),
        );
        Ok(Started { container_id: id_of(meta), started_at_ms })
    }
}
