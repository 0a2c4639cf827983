//! The components that the reconciler uses.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use goat_system::task_set::TaskSet;
use tokio::sync::watch;

use crate::fence::FenceList;
use crate::identity::Identity;
use crate::inventory::NodeHealth;
use crate::journal::Journal;
use crate::lease::Lease;
use crate::metrics::Meters;
use crate::outbox::Outbox;
use crate::runtime::Runtimes;
use crate::task_files::TaskFiles;

/// The components that the reconciler uses.
#[derive(Debug)]
pub struct ReconcilerDeps {
    /// This worker's name.
    pub node: String,
    /// Address to which published ports bind.
    pub address: IpAddr,
    pub identity: Arc<Identity>,
    pub runtimes: Runtimes,
    pub files: TaskFiles,
    pub journal: Journal,
    pub outbox: Arc<Outbox>,
    pub max_concurrent_starts: usize,
    /// How long to wait for a runtime that is down before tasks that have certainly ended count as failed.
    pub runtime_down_after: Duration,
    pub lease: Arc<Lease>,
    /// Whether a watchdog is running.
    pub has_watchdog: watch::Receiver<bool>,
    pub fence: FenceList,
    pub health: watch::Sender<NodeHealth>,
    pub meters: Arc<Meters>,
    pub tasks: TaskSet,
}
