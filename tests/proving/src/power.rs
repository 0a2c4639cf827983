//! Power failures: managers whose disks are separate file systems lose power under load, one, most or all of them at
//! once, and some again while they start. The checks are those of histories, so all acknowledged writes must survive.

pub mod cut;
pub mod damage;
pub mod positive_control;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use goat_testcluster::Cluster;
use goat_testcluster::cluster::layout::RuntimeKind;
use goat_testcluster::cluster::{Options, disk_images};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use rand::RngExt;
use tokio_util::sync::CancellationToken;

use crate::fault_injector::{FaultInjector, Target};
use crate::report::Report;
use crate::round::{RoundRecords, check_and_clean_up, finish};
use crate::workload::{Workload, WorkloadOptions};

pub use goat_testcluster::cluster::disk_images::FileSystem;

/// Snapshot interval in rounds with snapshots.
const SNAPSHOT_ENTRIES: u64 = 300;
const NO_SNAPSHOTS: u64 = 100_000_000;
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
        let entries = if self.has_snapshots() { SNAPSHOT_ENTRIES } else { NO_SNAPSHOTS };
        options.manager_args = TIMING.map(str::to_owned).into();
        options.manager_args.extend(["--snapshot-entries".into(), entries.to_string()]);
        options.binaries = self.binaries.clone().unwrap_or(options.binaries);
        Ok(options)
    }

    /// Runs the round. The report contains all violations.
    ///
    /// # Errors
    /// If the cluster does not start, or the round is interrupted.
    pub async fn run(&self, interrupted: &CancellationToken) -> anyhow::Result<Report> {
        let cluster = Cluster::up(self.options()?).await?;
        let records = tokio::select! {
            records = self.run_on(&cluster) => records,
            () = interrupted.cancelled() => Err(anyhow::anyhow!("interrupted")),
        };
        check_and_clean_up(&cluster, &self.dir, self.seed, self.binaries.is_none(), records).await
    }

    async fn run_on(&self, cluster: &Cluster) -> anyhow::Result<RoundRecords> {
        let client = cluster.client()?;
        let options = WorkloadOptions {
            clients: 6,
            pause: Duration::from_millis(8),
            service_lifetime: Duration::from_secs(4),
            services: 3,
            replicas: 3,
        };
        let workload = Workload::start(&client, options, self.seed);
        let mut injector = FaultInjector::new(cluster, client, workload.recorder.clone(), self.seed);
        let mut cycles = 0;
        let mut outcome = Ok(());
        while cycles < self.cycles && outcome.is_ok() {
            outcome = self.cycle(&mut injector).await.with_context(|| format!("cycle {}", cycles + 1));
            cycles += 1;
        }
        Ok(finish(injector, workload, outcome, cycles).await)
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
