//! Size of a simulated cluster, and the number of each host.

use crate::kernel::HostId;

/// Numbers of managers, workers and clients, and their settings.
#[derive(Debug, Clone, Copy)]
pub struct ClusterSpec {
    pub managers: usize,
    pub workers: usize,
    pub clients: usize,
    /// Average time between two requests of a client (ms).
    pub pace_ms: u64,
    pub snapshot_entries: u64,
    /// The deployer adds and removes nodes, so that leases become longer and shorter.
    pub scales_leases: bool,
    /// Disks ignore syncs, so that the run must find violations.
    pub is_control: bool,
}

impl Default for ClusterSpec {
    fn default() -> Self {
        Self {
            managers: 3,
            workers: 3,
            clients: 2,
            pace_ms: 2_000,
            snapshot_entries: 300,
            scales_leases: false,
            is_control: false,
        }
    }
}

impl ClusterSpec {
    /// Returns the number of workers for a seed. Five seeds in a row have all sizes.
    pub const fn workers_of_seed(seed: u64) -> usize {
        [5, 3, 1, 2, 3][(seed % 5) as usize]
    }

    pub const fn hosts(&self) -> usize {
        self.managers + 2 * self.workers + 1
    }

    pub const fn client_host(&self) -> HostId {
        self.hosts() - 1
    }

    /// Managers and workers' agents.
    pub const fn members(&self) -> usize {
        self.managers + self.workers
    }

    pub const fn watchdog(&self, worker: HostId) -> HostId {
        worker + self.workers
    }
}
