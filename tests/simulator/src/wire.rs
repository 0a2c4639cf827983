//! Messages between workers and managers, and their connections. A cut delays the messages of a connection but does not
//! lose them, as with TCP.

use std::collections::{BTreeMap, VecDeque};

use goat_core::assignments::AssignedLease;
use goat_core::model::{Desired, NodeId, OnDisconnect, ServiceId, TaskId};
use goat_core::state::command::{LeaseConfirmation, TaskReport};

/// A message from a worker.
#[derive(Debug, Clone)]
pub enum WorkerMessage {
    Hello(Box<Hello>),
    Heartbeat {
        sequence: u64,
        /// The heartbeat whose grant the worker's lease is based on; 0 if there is none.
        lease_sequence: u64,
    },
    Reports {
        sequence: u64,
        reports: Vec<TaskReport>,
    },
    Confirmations(Vec<LeaseConfirmation>),
    /// The connection was closed.
    Close,
}

#[derive(Debug, Clone)]
pub struct Hello {
    pub node: NodeId,
    /// The highest term that the worker has accepted.
    pub term: u64,
    pub tasks: Vec<TaskReport>,
    /// Tasks that still run and are being stopped.
    pub stopping: Vec<TaskId>,
    /// Whether the runtime did not answer, so that the worker cannot say which of its tasks run.
    pub is_unverified: bool,
    /// Whether the manager should relay the session to the leader, which the worker cannot reach.
    pub is_relay: bool,
}

/// A message from a manager. It is sent together with the manager's term.
#[derive(Debug, Clone)]
pub enum ManagerMessage {
    Welcome,
    Redirect(Option<usize>),
    Assignments {
        sequence: u64,
        tasks: Vec<Assignment>,
    },
    Changes {
        sequence: u64,
        set: Vec<Assignment>,
        removed: Vec<TaskId>,
    },
    Lease {
        sequence: u64,
        ttl_ms: u64,
    },
    Ack(u64),
    /// Other workers to probe if no manager answers.
    Peers(Vec<NodeId>),
    /// This node was removed from the cluster.
    Removed,
    Close,
}

#[derive(Debug, Clone)]
pub struct Assignment {
    pub task: TaskId,
    pub service: ServiceId,
    pub slot: u32,
    pub desired: Desired,
    pub is_held: bool,
    pub on_disconnect: OnDisconnect,
    pub lease: AssignedLease,
    pub has_health: bool,
    pub data: TaskData,
    pub stop_grace_ms: u64,
}

/// The mounts of a task. A path has the name of its record.
#[derive(Debug, Clone, Default)]
pub struct TaskData {
    /// The name of the service.
    pub service: String,
    /// The volumes and paths that the task creates on its machine's disk.
    pub stored: Vec<String>,
    /// The lives with which it labels the volumes that it creates.
    pub lives: Vec<(String, goat_core::model::LifeId)>,
    /// The fencing token that the machine records with the volumes, if they tie the task to it.
    pub recorded_use: Option<goat_core::model::Version>,
    /// Those that must be there already.
    pub required: Vec<String>,
    /// The sources that only one task may write.
    pub exclusive: Vec<String>,
    /// Whether the user was warned that several replicas write them.
    pub is_contended: bool,
}

impl TaskData {
    pub fn is_empty(&self) -> bool {
        self.stored.is_empty() && self.exclusive.is_empty()
    }
}

/// A worker's connection to a manager, possibly relayed by another one.
#[derive(Debug)]
pub struct Connection {
    pub worker: usize,
    pub manager: usize,
    pub via: Option<usize>,
    pub to_manager: Stream<WorkerMessage>,
    pub to_worker: Stream<(u64, ManagerMessage)>,
}

#[derive(Debug)]
pub struct Stream<T> {
    /// The messages in flight, with their times of arrival if no fault delays them.
    pub messages: VecDeque<(u64, T)>,
    pub last_ms: u64,
    /// Whether the receiver still reads.
    pub is_read: bool,
}

impl<T> Stream<T> {
    fn new() -> Self {
        Self { messages: VecDeque::new(), last_ms: 0, is_read: true }
    }

    /// Adds a message, and returns its time of arrival. Messages do not overtake each other.
    pub fn push(&mut self, arrives_ms: u64, message: T) -> u64 {
        self.last_ms = self.last_ms.max(arrives_ms);
        self.messages.push_back((self.last_ms, message));
        self.last_ms
    }

    pub fn pop_due(&mut self, now_ms: u64) -> Option<T> {
        if self.messages.front().is_none_or(|(at_ms, _)| *at_ms > now_ms) {
            return None;
        }
        self.messages.pop_front().map(|(_, message)| message)
    }
}

/// All connections, by number.
#[derive(Debug, Default)]
pub struct Connections {
    pub all: BTreeMap<u32, Connection>,
    last: u32,
}

impl Connections {
    pub fn open(&mut self, worker: usize, manager: usize) -> u32 {
        self.last += 1;
        let connection = Connection { worker, manager, via: None, to_manager: Stream::new(), to_worker: Stream::new() };
        self.all.insert(self.last, connection);
        self.last
    }

    /// Closes the worker's end. The connection is removed when both ends are closed.
    pub fn close_worker_end(&mut self, number: u32) {
        if let Some(connection) = self.all.get_mut(&number) {
            connection.to_worker.is_read = false;
        }
        self.remove_if_closed(number);
    }

    pub fn close_manager_end(&mut self, number: u32) {
        if let Some(connection) = self.all.get_mut(&number) {
            connection.to_manager.is_read = false;
        }
        self.remove_if_closed(number);
    }

    fn remove_if_closed(&mut self, number: u32) {
        if self.all.get(&number).is_some_and(|both| !both.to_manager.is_read && !both.to_worker.is_read) {
            self.all.remove(&number);
        }
    }
}
