//! One round of histories: creates a cluster, runs clients and faults, and checks the result. Rounds of power failures and
//! of damage differ only in their faults.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use goat_testcluster::Cluster;
use goat_testcluster::cluster::layout::RuntimeKind;
use goat_testcluster::cluster::{Options, volumes};
use goat_testcluster::patience::Patience;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::checks::{order, replay, services};
use crate::committed_log::CommittedLog;
use crate::fault_injector::{Fault, FaultInjector, Target};
use crate::history::{Attempt, Call};
use crate::report::Report;
use crate::workload::{Workload, WorkloadOptions};

/// Snapshot interval in rounds with snapshots. The log keeps as many entries in addition.
const SNAPSHOT_ENTRIES: u64 = 1_500;
/// Snapshot interval that is never reached, in all other rounds.
const NO_SNAPSHOTS: u64 = 100_000_000;
/// Interval for reading the logs in rounds with snapshots. Managers do not purge newer entries in this time.
const READ_LOG_INTERVAL: Duration = Duration::from_secs(4);
const READ_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A round of faults.
#[derive(Debug, Clone)]
pub struct Round {
    pub seed: u64,
    pub dir: PathBuf,
    pub length: Duration,
}

impl Round {
    /// Every other round takes snapshots and purges its log. In the others the complete log remains.
    const fn has_snapshots(&self) -> bool {
        self.seed % 2 == 1
    }

    fn options(&self) -> anyhow::Result<Options> {
        let mut options = Options::new(self.dir.clone(), RuntimeKind::Process)?;
        (options.spares, options.workers) = (1, 0);
        options.manager_args = snapshot_args(self.has_snapshots().then_some(SNAPSHOT_ENTRIES));
        Ok(options)
    }

    /// Runs the round. The report contains all violations.
    ///
    /// # Errors
    /// If the cluster does not start, or the round is interrupted.
    pub async fn run(&self, interrupted: &CancellationToken) -> anyhow::Result<Report> {
        let inject = async |injector: &mut FaultInjector<'_>| self.inject(injector).await;
        run_round(self.options()?, WorkloadOptions::default(), self.seed, true, interrupted, inject).await
    }

    async fn inject(&self, injector: &mut FaultInjector<'_>) -> anyhow::Result<Progress> {
        let mut faults = 0;
        let until = Instant::now() + self.length;
        while Instant::now() < until {
            if let Err(error) = injector.run_random_fault().await {
                return Ok(Progress { faults, outcome: Err(error) });
            }
            faults += 1;
            if self.has_snapshots() && injector.log_read_at.elapsed() >= READ_LOG_INTERVAL {
                let name = injector.select(Target::Follower).await?.remove(0);
                injector.record(format!("{:?} {name}, to read its log", Fault::Kill(Target::Follower)));
                injector.restart_to_read_log(&name).await?;
            }
        }
        Ok(Progress { faults, outcome: Ok(()) })
    }
}

/// Returns the arguments of managers that take a snapshot after so many entries, or never.
pub fn snapshot_args(entries: Option<u64>) -> Vec<String> {
    vec!["--snapshot-entries".into(), entries.unwrap_or(NO_SNAPSHOTS).to_string()]
}

/// The result of injecting a round's faults.
#[derive(Debug)]
pub struct Progress {
    faults: usize,
    /// An error if the cluster did not make the expected progress.
    outcome: anyhow::Result<()>,
}

/// Injects a fault `count` times, or until the cluster makes no progress. `what` names a repetition in the error.
pub async fn repeat(what: &str, count: usize, mut inject: impl AsyncFnMut() -> anyhow::Result<()>) -> Progress {
    for faults in 1..=count {
        if let Err(error) = inject().await {
            return Progress { faults, outcome: Err(error.context(format!("{what} {faults}"))) };
        }
    }
    Progress { faults: count, outcome: Ok(()) }
}

/// Starts a cluster and its clients, injects faults, checks the records and stops the cluster. With `keeps_files`, keeps the
/// files of a failed round.
///
/// # Errors
/// As [`Round::run`].
pub async fn run_round(
    options: Options,
    workload: WorkloadOptions,
    seed: u64,
    keeps_files: bool,
    interrupted: &CancellationToken,
    inject: impl AsyncFnOnce(&mut FaultInjector<'_>) -> anyhow::Result<Progress>,
) -> anyhow::Result<Report> {
    let dir = options.dir.clone();
    let cluster = Cluster::up(options).await?;
    let run = async {
        let client = cluster.client()?;
        let workload = Workload::start(&client, workload, seed);
        let mut injector = FaultInjector::new(&cluster, client, workload.recorder.clone(), seed);
        let Progress { faults, outcome } = inject(&mut injector).await?;
        let outcome = match outcome.and(workload.finish().await) {
            Ok(()) => read_final_state(&mut injector, &workload).await,
            stalled => stalled,
        };
        let history = workload.recorder.history();
        let mut report = Report { events: injector.events, faults, ..Report::of(seed, &history) };
        check(&history, &injector.committed_log, outcome, &mut report);
        anyhow::Ok((report, history))
    };
    let checked = tokio::select! {
        checked = run => checked,
        () = interrupted.cancelled() => Err(anyhow::anyhow!("interrupted")),
    };
    let keeps_files = keeps_files && checked.as_ref().is_ok_and(|(report, _)| !report.findings.is_empty());
    cluster.down(keeps_files).await?;
    let (report, history) = checked?;
    if keeps_files {
        let kept = keep_failed(&dir, seed)?;
        report.keep(&kept, &history).context("the history cannot be saved")?;
        println!("kept in {}", kept.display());
    }
    Ok(report)
}

/// Renames the directory of a failed round's stopped cluster, so that the next round does not clear it. Returns the new path.
pub fn keep_failed(dir: &Path, seed: u64) -> anyhow::Result<PathBuf> {
    volumes::unmount_all(dir)?;
    let kept = dir.with_extension(format!("failed-{seed}"));
    let _ = std::fs::remove_dir_all(&kept);
    std::fs::rename(dir, &kept).context("the directory cannot be renamed")?;
    Ok(kept)
}

/// Reads the list of services once more through every manager, kills all managers, and reads their logs.
async fn read_final_state(injector: &mut FaultInjector<'_>, workload: &Workload) -> anyhow::Result<()> {
    let members = injector.members.clone();
    let patience = Patience::new(READ_TIMEOUT, POLL_INTERVAL);
    for name in &members {
        workload.read_at(&injector.client, name, &Call::List { is_stale: false }, patience).await?;
    }
    injector.check_all_running().await?;
    for name in &members {
        injector.cluster.kill(name, false).await?;
    }
    members.iter().try_for_each(|name| injector.read_log(name))
}

/// Adds the results of all checks to the report. `outcome` is an error if the cluster did not make the expected progress.
fn check(history: &[Attempt], committed_log: &CommittedLog, outcome: anyhow::Result<()>, report: &mut Report) {
    order::check(history, &mut report.findings);
    report.services = services::check(history, &mut report.findings);
    match (outcome, committed_log.first_gap()) {
        // Without the end of the log, missing entries cannot be detected.
        (Err(error), _) => {
            report.has_stalled = true;
            report.findings.add(format!("{error:#}"));
        }
        (Ok(()), Some(index)) => {
            report.findings.add(format!("every manager had purged entry {index}: read the logs more often"))
        }
        (Ok(()), None) => report.entries = replay::check(committed_log, history, &mut report.findings),
    }
}
