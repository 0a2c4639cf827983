//! Power failures: managers whose disks are separate file systems lose power under load, one, most or all of them at
//! once, and some again while they start. The checks are those of histories, so all acknowledged writes must survive.

pub mod cut;
pub mod damage;
pub mod positive_control;

use std::path::PathBuf;
use std::time::Duration;

use goat_testcluster::cluster::layout::RuntimeKind;
use goat_testcluster::cluster::{Options, disk_images};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use rand::RngExt;
use tokio_util::sync::CancellationToken;

use crate::fault_injector::{FaultInjector, Target};
use crate::report::Report;
use crate::round::{repeat, run_round, snapshot_args};
use crate::workload::WorkloadOptions;

pub use goat_testcluster::cluster::disk_images::FileSystem;

/// Snapshot interval in rounds with snapshots.
const SNAPSHOT_ENTRIES: u64 = 300;
/// Short election timeouts, since a test cycle mostly waits for a leader.
const TIMING: [&str; 6] =
    ["--heartbeat-interval-ms", "50", "--election-timeout-min-ms", "120", "--election-timeout-max-ms", "240"];

/// Moves this process to its own mount namespace. No other process sees its mounts, and they disappear when it ends.
/// Does nothing without root, since nothing is mounted then.
///
/// # Errors
/// If the kernel refuses.
pub fn enter_mount_namespace() -> nix::Result<()> {
    if !nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)
}

/// Several power failures of one cluster.
#[derive(Debug, Clone)]
pub struct PowerFailures {
    pub seed: u64,
    pub dir: PathBuf,
    pub cycles: usize,
    pub system: FileSystem,
    /// Directory with other programs than those next to this one. The positive control uses programs that do not sync.
    pub binaries: Option<PathBuf>,
}

impl PowerFailures {
    const fn has_snapshots(&self) -> bool {
        self.seed % 2 == 1
    }

    fn options(&self) -> anyhow::Result<Options> {
        let mut options = Options::new(self.dir.clone(), RuntimeKind::Process)?;
        (options.workers, options.manager_image) = (0, Some(self.system));
        options.manager_args = TIMING.map(str::to_owned).into();
        options.manager_args.extend(snapshot_args(self.has_snapshots().then_some(SNAPSHOT_ENTRIES)));
        options.binaries = self.binaries.clone().unwrap_or(options.binaries);
        Ok(options)
    }

    /// Runs the round. The report contains all violations.
    ///
    /// # Errors
    /// If the cluster does not start, or the round is interrupted.
    pub async fn run(&self, interrupted: &CancellationToken) -> anyhow::Result<Report> {
        let workload = WorkloadOptions {
            clients: 6,
            pause: Duration::from_millis(8),
            service_lifetime: Duration::from_secs(4),
            services: 3,
            replicas: 3,
        };
        let inject = async |injector: &mut FaultInjector<'_>| {
            Ok(repeat("cycle", self.cycles, async || self.cycle(injector).await).await)
        };
        run_round(self.options()?, workload, self.seed, self.binaries.is_none(), interrupted, inject).await
    }

    async fn cycle(&self, injector: &mut FaultInjector<'_>) -> anyhow::Result<()> {
        let delay = Duration::from_millis(injector.rng.random_range(60..500));
        tokio::time::sleep(delay).await;
        let target = match injector.rng.random_range(0..10) {
            0..6 => Target::All,
            6..8 => Target::Majority,
            8 => Target::Leader,
            _ => Target::Follower,
        };
        let names = injector.select(target).await?;
        injector.record(format!("power failure of {}", names.join(" ")));
        self.fail_power(injector, &names).await?;
        let mut since_us = injector.recorder.now_us();
        if injector.rng.random_bool(0.25) {
            let running = Duration::from_millis(injector.rng.random_range(0..400));
            tokio::time::sleep(running).await;
            injector.record(format!("another power failure {} ms after the start", running.as_millis()));
            self.fail_power(injector, &names).await?;
            since_us = injector.recorder.now_us();
        }
        injector.wait_for_write(since_us).await
    }

    async fn fail_power(&self, injector: &mut FaultInjector<'_>, names: &[String]) -> anyhow::Result<()> {
        cut::cut(injector.cluster, names).await?;
        for name in names {
            let layout = injector.cluster.layout();
            let member = layout.find(name)?;
            disk_images::mount(&disk_images::path(layout, member), &layout.data_dir(member))?;
            if self.has_snapshots() {
                injector.read_log(name)?;
            }
        }
        for name in names {
            injector.cluster.start(name).await?;
        }
        Ok(())
    }
}
