//! The categories and requirements of drills.

use crate::cluster::layout::RuntimeKind;
use crate::cluster::{Options, daemons, programs, slow_disk};

/// A category of drills.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Category {
    Application,
    Resources,
    Docker,
    Agent,
    Machine,
    Managers,
    Bounds,
    Networks,
}

impl Category {
    pub const fn title(self) -> &'static str {
        match self {
            Self::Application => "application",
            Self::Resources => "resources",
            Self::Docker => "docker daemon",
            Self::Agent => "agent",
            Self::Machine => "machine and partitions",
            Self::Managers => "managers",
            Self::Bounds => "bounds",
            Self::Networks => "networks",
        }
    }
}

/// A requirement of a drill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Requirement {
    Root,
    /// Tasks must run in containers.
    Docker,
    /// Tasks must run as plain processes.
    Process,
    /// Separate Docker daemons for the workers.
    Daemons,
    /// A build of goat-manager that can simulate a later version.
    NextVersion,
    /// The library that simulates slow disks.
    SlowDisks,
    /// An external program.
    Program(&'static str),
}

impl Requirement {
    pub fn text(self) -> &'static str {
        match self {
            Self::Root => "root",
            Self::Docker => "Docker",
            Self::Process => "--runtime process",
            Self::Daemons => "dockerd, ip and nsenter",
            Self::NextVersion => "a debug build (testcluster/build)",
            Self::SlowDisks => "libslow_disk.so (cargo build -p goat-testcluster --example slow_disk)",
            Self::Program(name) => name,
        }
    }

    /// Whether the requirement is met on this machine with the given runtime.
    pub fn is_met(self, runtime: RuntimeKind) -> bool {
        match self {
            Self::Root => nix::unistd::geteuid().is_root(),
            Self::Docker => runtime == RuntimeKind::Docker,
            Self::Process => runtime == RuntimeKind::Process,
            Self::Daemons => daemons::missing_requirement().is_none(),
            Self::NextVersion => cfg!(debug_assertions),
            Self::SlowDisks => Options::binaries().is_ok_and(|dir| slow_disk::library(&dir).is_ok()),
            Self::Program(name) => programs::is_there(name),
        }
    }
}
