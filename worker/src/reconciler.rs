//! Reconciles the tasks on this machine with the assignments of the managers.
//!
//! ```text
//! session ── assignments ─┐                             ┌─ actor (one per task): create, start, supervise, stop
//! runtimes ─ exits, lists ├─► control_loop: plan ─► act ┤
//! lease ──── status ──────┘        ▲                    └─ removal of ended tasks that are not assigned any more
//!                                  └──── updates ───────┘ ──► outbox ──► managers
//! ```
//! `plan` decides and is pure. `actor` drives one task and writes its journal entry. `control_loop` owns the table of
//! tracked tasks. A task is one-shot: it is started at most once, its state only moves forward, and an ended task stays
//! ended, also across restarts of the agent. Losing a session has no effect here.

mod actor;
pub mod adopt;
mod control_loop;
mod desired_action;
mod stages;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use goat_core::model::TaskId;
use goat_proto::v1;
use goat_system::task_set::TaskSet;
use tokio::sync::{mpsc, oneshot, watch};

use crate::fence::FenceList;
use crate::lease::Lease;
use crate::meters::Meters;
use crate::network::Networks;
use crate::persistence::identity::Identity;
use crate::persistence::journal::Journal;
use crate::persistence::outbox::Outbox;
use crate::resources::inventory::NodeHealth;
use crate::runtime::Runtimes;
use crate::task::{Assignment, TaskMeta, TaskRecord};
use crate::task_files::TaskFiles;
use actor::ConcurrencyLimits;

pub use control_loop::Reconciler;

/// Messages from the session.
#[derive(Debug)]
enum Command {
    /// Replaces the whole set of assignments. Tasks that it does not contain are no longer this worker's.
    AssignAll(Vec<Assignment>),
    AssignChanges {
        set: Vec<Assignment>,
        removed: Vec<TaskId>,
    },
    ListTasks(oneshot::Sender<Vec<TaskSnapshot>>),
    FindTask(TaskId, oneshot::Sender<Option<TaskMeta>>),
}

/// The current state of a task.
#[derive(Debug, Clone)]
pub struct TaskSnapshot {
    pub record: TaskRecord,
    /// Whether the task is being stopped, whatever its current state.
    pub is_stopping: bool,
}

/// The reconciler has ended because the agent is stopping.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the reconciler has ended")]
pub struct ReconcilerClosed;

/// The session's handle to the reconciler. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Handle {
    commands: mpsc::Sender<Command>,
}

impl Handle {
    /// Replaces all assignments.
    pub async fn assign_all(&self, assignments: Vec<Assignment>) -> Result<(), ReconcilerClosed> {
        self.commands.send(Command::AssignAll(assignments)).await.map_err(|_| ReconcilerClosed)
    }

    /// Changes some assignments and removes others.
    pub async fn assign_changes(&self, set: Vec<Assignment>, removed: Vec<TaskId>) -> Result<(), ReconcilerClosed> {
        self.commands.send(Command::AssignChanges { set, removed }).await.map_err(|_| ReconcilerClosed)
    }

    /// Reports of all tracked tasks.
    pub async fn task_reports(&self) -> Result<Vec<v1::TaskReport>, ReconcilerClosed> {
        Ok(self.task_snapshots().await?.iter().map(|task| task.record.report()).collect())
    }

    /// Snapshots of all tracked tasks.
    pub async fn task_snapshots(&self) -> Result<Vec<TaskSnapshot>, ReconcilerClosed> {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.commands.send(Command::ListTasks(reply_tx)).await.map_err(|_| ReconcilerClosed)?;
        reply_rx.await.map_err(|_| ReconcilerClosed)
    }

    /// Looks up a tracked task.
    pub async fn find(&self, task: TaskId) -> Result<Option<TaskMeta>, ReconcilerClosed> {
        let (reply_tx, reply_rx) = oneshot::channel();
        self.commands.send(Command::FindTask(task, reply_tx)).await.map_err(|_| ReconcilerClosed)?;
        reply_rx.await.map_err(|_| ReconcilerClosed)
    }
}

/// This worker as a member of the cluster.
#[derive(Debug, Clone)]
pub struct LocalNode {
    pub name: String,
    /// Address to which published ports bind.
    pub address: IpAddr,
    pub identity: Arc<Identity>,
}

/// The means by which leased tasks end in time.
#[derive(Debug, Clone)]
pub struct Fencing {
    pub lease: Arc<Lease>,
    /// Whether a watchdog is running.
    pub has_watchdog: watch::Receiver<bool>,
    pub fence: FenceList,
}

impl Fencing {
    /// Whether the lease allows the task to run at this moment.
    fn allows(&self, meta: &TaskMeta) -> bool {
        self.lease.allows(self.fence.policy_of(meta))
    }
}

/// The receivers of the reconciler's results.
#[derive(Debug)]
pub struct Outputs {
    pub outbox: Arc<Outbox>,
    pub health: watch::Sender<NodeHealth>,
    pub meters: Arc<Meters>,
}

/// The configured limits of the reconciler.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub max_concurrent_starts: usize,
    /// How long to wait for a runtime that is down before tasks that have certainly ended count as failed.
    pub runtime_down_after: Duration,
}

/// The components that the reconciler uses.
#[derive(Debug)]
pub struct ReconcilerDeps {
    pub node: LocalNode,
    pub runtimes: Runtimes,
    pub files: TaskFiles,
    pub networks: Networks,
    pub journal: Journal,
    pub fencing: Fencing,
    pub outputs: Outputs,
    pub limits: Limits,
    pub tasks: TaskSet,
}
