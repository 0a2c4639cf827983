//! One round of histories: creates a cluster, runs clients and faults, and checks the result.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use goat_testcluster::Cluster;
use goat_testcluster::cluster::layout::RuntimeKind;
use goat_testcluster::cluster::{Options, volumes};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::checks::{order, replay, services};
use crate::committed_log::CommittedLog;
use crate::fault_injector::{Fault, FaultInjector, Target};
use crate::history::{Attempt, Call, Response};
use crate::report::Report;
use crate::workload::{Workload, WorkloadOptions, send_attempt};

/// Snapshot interval in rounds with snapshots. The log keeps as many entries in addition.
const SNAPSHOT_ENTRIES: u64 = 1_500;
/// Snapshot interval that is never reached, in all other rounds.
const NO_SNAPSHOTS: u64 = 100_000_000;
/// Interval for reading the logs in rounds with snapshots. Managers do not purge newer entries in this time.
const READ_LOG_INTERVAL: Duration = Duration::from_secs(4);
const READ_TIMEOUT: Duration = Duration::from_secs(20);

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
        let entries = if self.has_snapshots() { SNAPSHOT_ENTRIES } else { NO_SNAPSHOTS };
        options.manager_args = vec!["--snapshot-entries".into(), entries.to_string()];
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
        check_and_clean_up(&cluster, &self.dir, self.seed, true, records).await
    }

    async fn run_on(&self, cluster: &Cluster) -> anyhow::Result<RoundRecords> {
        let client = cluster.client()?;
        let workload = Workload::start(&client, WorkloadOptions::default(), self.seed);
        let mut injector = FaultInjector::new(cluster, client, workload.recorder.clone(), self.seed);
        let mut faults = 0;
        let until = Instant::now() + self.length;
        let outcome = loop {
            if Instant::now() >= until {
                break Ok(());
            }
            if let Err(error) = injector.run_random_fault().await {
                break Err(error);
            }
            faults += 1;
            if self.has_snapshots() && injector.log_read_at.elapsed() >= READ_LOG_INTERVAL {
                let name = injector.select(Target::Follower).await?.remove(0);
                injector.restart_to_read_log(&name).await?;
            }
        };
        Ok(finish(injector, workload, outcome, faults).await)
    }
}

/// The records of a round, before they are checked.
#[derive(Debug)]
pub struct RoundRecords {
    pub history: Vec<Attempt>,
    pub committed_log: CommittedLog,
    pub events: Vec<String>,
    pub faults: usize,
    /// An error if the cluster did not make the expected progress.
    pub outcome: anyhow::Result<()>,
}

/// Reads the list of services once more through every manager, kills all managers, and reads their logs.
pub async fn finish(
    mut injector: FaultInjector<'_>,
    workload: Workload,
    outcome: anyhow::Result<()>,
    faults: usize,
) -> RoundRecords {
    let finished = workload.finish().await;
    let ended = async {
        outcome?;
        finished?;
        injector.read_through_all_managers().await?;
        injector.check_all_running().await?;
        for name in injector.members.clone() {
            injector.cluster.kill(&name, false).await?;
        }
        for name in injector.members.clone() {
            injector.read_log(&name)?;
        }
        anyhow::Ok(())
    };
    let outcome = ended.await;
    RoundRecords {
        history: injector.recorder.history(),
        committed_log: injector.committed_log,
        events: injector.events,
        faults,
        outcome,
    }
}

impl FaultInjector<'_> {
    /// Restarts a manager to read its log.
    pub async fn restart_to_read_log(&mut self, name: &str) -> anyhow::Result<()> {
        self.record(format!("{:?} {name}, to read its log", Fault::Kill(Target::Follower)));
        self.cluster.kill(name, false).await?;
        self.read_log(name)?;
        self.cluster.start(name).await?;
        Ok(())
    }

    async fn read_through_all_managers(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + READ_TIMEOUT;
        for name in self.members.clone() {
            let manager: usize = name[1..].parse::<usize>().context("the names of managers contain a number")? - 1;
            let attempt = || Attempt {
                client: usize::MAX,
                manager,
                request_id: None,
                call: Call::List { is_stale: false },
                invoked_us: 0,
                responded_us: 0,
                response: Response::Unknown { why: String::new() },
            };
            while send_attempt(&self.client, &self.recorder, attempt()).await.is_unknown() {
                anyhow::ensure!(Instant::now() < deadline, "{name} does not answer a read after everything was healed");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    }
}

/// Checks the records and stops the cluster. With `keeps_files`, keeps the files of a failed round.
///
/// # Errors
/// As [`Round::run`].
pub async fn check_and_clean_up(
    cluster: &Cluster,
    dir: &Path,
    seed: u64,
    keeps_files: bool,
    records: anyhow::Result<RoundRecords>,
) -> anyhow::Result<Report> {
    let records = match records {
        Ok(records) => records,
        Err(error) => {
            cluster.down(false).await?;
            return Err(error);
        }
    };
    let report = check(seed, &records);
    if report.findings.is_empty() || !keeps_files {
        cluster.down(false).await?;
    } else {
        cluster.down(true).await?;
        volumes::unmount_all(dir)?;
        report.keep(dir, &records.history).context("the history cannot be saved")?;
        let kept = dir.with_extension(format!("failed-{seed}"));
        let _ = std::fs::remove_dir_all(&kept);
        std::fs::rename(dir, &kept).context("the directory cannot be renamed")?;
        println!("kept in {}", kept.display());
    }
    Ok(report)
}

fn check(seed: u64, records: &RoundRecords) -> Report {
    let RoundRecords { history, committed_log, events, faults, outcome } = records;
    let mut report = Report { events: events.clone(), faults: *faults, ..Report::of(seed, history) };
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
    report
}
