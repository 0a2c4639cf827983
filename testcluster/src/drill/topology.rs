//! The three services of a drill, and the configuration of its cluster.

use std::fmt;

use crate::cluster::daemons::DaemonOptions;

/// The services that every drill observes, by their `on_disconnect` option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnDisconnect {
    Keep,
    Stop,
    /// A service with a single instance.
    Isolated,
}

impl OnDisconnect {
    pub const ALL: [Self; 3] = [Self::Keep, Self::Stop, Self::Isolated];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Keep => "keep",
            Self::Stop => "stop",
            Self::Isolated => "stop-if-isolated",
        }
    }

    /// Name of the measurement from the fault until all slots are running on other nodes.
    pub const fn replaced_label(self) -> &'static str {
        match self {
            Self::Keep => "replaced (keep)",
            Self::Stop => "replaced (stop)",
            Self::Isolated => "replaced (stop-if-isolated)",
        }
    }

    /// Name of the measurement from the fault until the old instances have ended.
    pub const fn stopped_label(self) -> &'static str {
        match self {
            Self::Keep => "old instances stopped (keep)",
            Self::Stop => "old instances stopped (stop)",
            Self::Isolated => "old instances stopped (stop-if-isolated)",
        }
    }
}

impl fmt::Display for OnDisconnect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The configuration of a drill's cluster.
#[derive(Debug, Clone)]
pub struct ClusterSpec {
    pub managers: u8,
    /// Managers that are not started until they join.
    pub spares: u8,
    pub workers: u8,
    pub keep_replicas: u32,
    pub stop_replicas: u32,
    /// Size of a separate file system for each manager's data. Requires root.
    pub manager_disk_mib: Option<u32>,
    /// Options of a separate Docker daemon for each worker. Requires root.
    pub daemons: Option<DaemonOptions>,
    /// Whether the managers' disks can be slowed down.
    pub slow_disks: bool,
    /// Whether managers save a snapshot every second.
    pub is_backed_up: bool,
    /// Task limit of each worker. `None` uses the worker's default.
    pub max_tasks: Option<u32>,
}

impl Default for ClusterSpec {
    fn default() -> Self {
        Self {
            managers: 3,
            spares: 0,
            workers: 3,
            keep_replicas: 3,
            stop_replicas: 3,
            manager_disk_mib: None,
            daemons: None,
            slow_disks: false,
            is_backed_up: false,
            max_tasks: None,
        }
    }
}
