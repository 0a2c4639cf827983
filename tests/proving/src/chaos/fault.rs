//! The faults that a schedule consists of, and the resources that each of them needs exclusively. Injects nothing
//! itself.

use std::fmt;

use goat_testcluster::cluster::layout::daemon_of;
use goat_testcluster::drill::manual_docker::ManualAction;

use super::stress::Stress;

/// Placeholder for the name of the manager that leads when the fault begins.
pub const LEADER: &str = "leader";

/// The direction in which a partition drops traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Both,
    LeftToRight,
    RightToLeft,
}

/// Names of the members on the two sides of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Partition {
    pub left: Vec<String>,
    pub right: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fault {
    /// Kills managers at the same moment with SIGKILL, and starts them again.
    KillManagers(Vec<String>),
    /// Stops a manager with SIGSTOP.
    FreezeManager(String),
    /// Makes every fsync of a manager fail.
    FailFsync(String),
    /// Fills a manager's disk.
    FillManagerDisk(String),
    TransferLeader,
    /// Makes a manager a learner, and a voter again.
    Demote(String),
    /// Removes a manager, and joins a new manager with the same name.
    Replace(String),
    /// Joins the spare manager, or removes one if all are members.
    Resize,
    KillAgent(String),
    FreezeAgent(String),
    /// Kills a worker's agent, its Docker daemon and all containers.
    KillMachine(String),
    KillDaemon(String),
    StopDaemon(String),
    FreezeDaemon(String),
    /// Fills the disk on which a worker's Docker daemon stores its data.
    FillDaemonDisk(String),
    /// Fills the disk on which an agent stores its journal, its lease and its fence list.
    FillAgentDisk(String),
    Cut(Partition, Direction),
    /// Two sides that cannot reach each other. Members on neither side reach both.
    Bridge(Partition),
    Delay(Partition, u64),
    /// Steps the time of day of a member's machine, in ms.
    StepClock(String, i64),
    /// Sets the time of day of a member's machine wrong by several days, and corrects it at the end.
    FarClock(String, i64),
    /// Changes a container of a worker with the docker CLI.
    ManualAction(String, ManualAction),
    Stress(Stress),
    Drain(String),
    /// Changes the replicas of the service that users change.
    Scale(u32),
    Update,
    Recreate,
}

impl Fault {
    /// Name of the kind of fault, for totals.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::KillManagers(_) => "kill managers",
            Self::FreezeManager(_) => "freeze a manager",
            Self::FailFsync(_) => "fail a manager's fsync",
            Self::FillManagerDisk(_) => "fill a manager's disk",
            Self::TransferLeader => "transfer the leadership",
            Self::Demote(_) => "demote a manager",
            Self::Replace(_) => "replace a manager",
            Self::Resize => "add or remove a manager",
            Self::KillAgent(_) => "kill an agent",
            Self::FreezeAgent(_) => "freeze an agent",
            Self::KillMachine(_) => "kill a worker's machine",
            Self::KillDaemon(_) => "kill a Docker daemon",
            Self::StopDaemon(_) => "stop a Docker daemon",
            Self::FreezeDaemon(_) => "freeze a Docker daemon",
            Self::FillDaemonDisk(_) => "fill a Docker daemon's disk",
            Self::FillAgentDisk(_) => "fill an agent's disk",
            Self::Cut(_, Direction::Both) => "cut links",
            Self::Cut(..) => "cut links in one direction",
            Self::Bridge(_) => "bridge partition",
            Self::Delay(..) => "delay links",
            Self::StepClock(..) => "step a clock",
            Self::FarClock(..) => "set a clock wrong by days",
            Self::ManualAction(_, action) => action.command(),
            Self::Stress(stress) => stress.kind(),
            Self::Drain(_) => "drain a worker",
            Self::Scale(_) => "scale a service",
            Self::Update => "update a service",
            Self::Recreate => "recreate a service",
        }
    }

    /// Resources that only one fault at a time may use.
    pub fn resources(&self) -> Vec<String> {
        match self {
            Self::KillManagers(names) => names.clone(),
            Self::FreezeManager(name) | Self::FailFsync(name) | Self::FillManagerDisk(name) => vec![name.clone()],
            Self::TransferLeader | Self::Resize | Self::Demote(_) => vec!["membership".into()],
            Self::Replace(name) => vec!["membership".into(), name.clone()],
            Self::KillAgent(name) | Self::FreezeAgent(name) | Self::FillAgentDisk(name) => vec![name.clone()],
            Self::KillMachine(name) => vec![name.clone(), daemon_of(name)],
            Self::KillDaemon(name) | Self::StopDaemon(name) | Self::FreezeDaemon(name) | Self::FillDaemonDisk(name) => {
                vec![daemon_of(name)]
            }
            Self::Cut(..) | Self::Bridge(_) | Self::Delay(..) => Vec::new(),
            Self::StepClock(name, _) | Self::FarClock(name, _) => vec![format!("clock of {name}")],
            Self::ManualAction(name, _) => vec![format!("containers of {name}")],
            Self::Stress(stress) => vec![stress.kind().into()],
            Self::Drain(_) => vec!["drain".into()],
            Self::Scale(_) | Self::Update => vec!["busy".into()],
            Self::Recreate => vec!["passing".into()],
        }
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from {}", self.left.join(" "), self.right.join(" "))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Self::Stress(stress) = self {
            return stress.fmt(f);
        }
        f.write_str(self.kind())?;
        match self {
            Self::KillManagers(names) => write!(f, ": {}", names.join(" ")),
            Self::FreezeManager(name)
            | Self::FailFsync(name)
            | Self::FillManagerDisk(name)
            | Self::Demote(name)
            | Self::Replace(name)
            | Self::KillAgent(name)
            | Self::FreezeAgent(name)
            | Self::KillMachine(name)
            | Self::KillDaemon(name)
            | Self::StopDaemon(name)
            | Self::FreezeDaemon(name)
            | Self::FillDaemonDisk(name)
            | Self::FillAgentDisk(name)
            | Self::Drain(name) => write!(f, ": {name}"),
            Self::Cut(partition, Direction::RightToLeft) => write!(f, ": {partition}, incoming only"),
            Self::Cut(partition, _) | Self::Bridge(partition) => write!(f, ": {partition}"),
            Self::Delay(partition, ms) => write!(f, ": {partition}, {ms} ms"),
            Self::StepClock(name, ms) => write!(f, ": {name} by {ms} ms"),
            Self::FarClock(name, days) => write!(f, ": {name} by {days} days"),
            Self::ManualAction(name, _) => write!(f, " on {name}"),
            Self::Scale(replicas) => write!(f, " to {replicas}"),
            Self::TransferLeader | Self::Resize | Self::Update | Self::Recreate | Self::Stress(_) => Ok(()),
        }
    }
}
