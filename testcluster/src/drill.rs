//! Drills: fault-injection tests that measure the effects and verify the cluster afterwards.
//!
//! Each repetition waits until the cluster is healthy, injects a fault while a recorder writes, measures until the
//! cluster works again, and verifies that no acknowledged write is missing, that no task restarted unnecessarily, and
//! that every slot has exactly one running task, according to both the managers and the runtime. The witness observes
//! when task instances ran, independent of the managers.

mod agent;
mod all;
mod application;
mod bad_update;
pub mod bounds;
mod catalogue;
mod checks;
mod cloned_worker;
mod context;
mod cut;
mod deploys;
mod disk;
mod docker_daemon;
mod drawing;
mod failover;
mod health;
mod hosting;
mod images;
mod manager_restart;
mod manager_upgrade;
mod managers;
pub mod manual_docker;
mod membership;
mod moved_worker;
mod networks;
mod probes;
mod quorum_recover;
mod reinstalled;
mod report;
mod requirement;
mod run_checks;
mod scheduled_job;
mod snapshot;
mod topology;

use std::path::PathBuf;

use clap::ValueEnum;

use crate::Error;
use crate::cluster::layout::RuntimeKind;
use crate::cluster::runtime;

pub use catalogue::Drill;
pub use checks::Checks;
pub use context::DrillContext;
pub use report::{Measurements, Outcome, Report};
pub use requirement::{Category, Requirement};
pub use topology::{ClusterSpec, OnDisconnect};

/// The error of a drill that was interrupted by a signal.
const INTERRUPTED: &str = "interrupted";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// The timeline while the drill runs, then the result
    #[default]
    Text,
    /// A JSON document at the end
    Json,
}

#[derive(Debug, Clone)]
pub struct DrillOptions {
    pub drill: Drill,
    pub repeat: u32,
    pub output: Output,
    pub runtime: Option<RuntimeKind>,
    /// Write rate of the recorder.
    pub load_per_s: f64,
    /// The directory of a running cluster to use. `None` starts a new one.
    pub dir: Option<PathBuf>,
    /// Random seed of the first repetition. Each following one uses the next number.
    pub seed: u64,
    /// Duration of the fault, if the drill can control it. `None` uses the drill's default.
    pub seconds: Option<u64>,
    /// Number of log entries that a follower lags behind, if the drill uses one. `None` uses the drill's default.
    pub entries: Option<u64>,
    /// Whether the drill also fails if a measurement exceeds the project's target.
    pub is_strict: bool,
    /// The file into which the drill is drawn.
    pub report: Option<PathBuf>,
}

/// Runs one or all drills and prints the result. Returns whether they passed.
pub async fn run(options: DrillOptions) -> Result<bool, Error> {
    if !(options.load_per_s > 0.0 && options.load_per_s <= 100_000.0) {
        return Err(Error::usage("--load must be more than 0 and at most 100000 writes per second"));
    }
    if let Some(file) = &options.report {
        if matches!(options.drill, Drill::List | Drill::All) {
            return Err(Error::usage("--report draws one drill; name it, as in `drill leader-kill`"));
        }
        // A wrong path is reported before the drill, not after it.
        std::fs::write(file, "").map_err(Error::io("write", file))?;
    }
    match options.drill {
        Drill::List => {
            all::list();
            return Ok(true);
        }
        Drill::All => return all::run(&options).await,
        _ => {}
    }
    let (runtime, _) = runtime::choose(options.runtime).await?;
    if let Some(missing) = options.drill.missing(runtime) {
        return Err(Error::failed(format!("cannot run {}: it requires {missing}", options.drill.name())));
    }
    let report = run_repeats(&options).await?;
    report.print(options.output);
    Ok(report.passed && !(options.is_strict && report.missed().is_some()))
}

/// Runs all repetitions of one drill on one cluster.
async fn run_repeats(options: &DrillOptions) -> Result<Report, Error> {
    let mut report = Report::begin(options);
    let mut ctx = DrillContext::set_up(options).await?;
    let interrupted = ctx.interrupted();
    let mut problem = None;
    for nth in 1..=options.repeat {
        let outcome = tokio::select! {
            outcome = run_once(&mut ctx, options, nth) => outcome,
            () = interrupted.cancelled() => Err(Error::failed(INTERRUPTED)),
        };
        match outcome {
            Ok(outcome) => report.add(outcome),
            Err(error) => {
                problem = Some(error);
                break;
            }
        }
    }
    let keeps = !interrupted.is_cancelled() && (problem.is_some() || !report.is_passed());
    ctx.finish_trace().await;
    let traces = std::mem::take(&mut ctx.traces);
    let left = ctx.tear_down(keeps).await?;
    report.finish(problem.map(|error| error.to_string()), left);
    if let Some(file) = &options.report {
        std::fs::write(file, drawing::page(&report, &traces)).map_err(Error::io("write", file))?;
    }
    Ok(report)
}

async fn run_once(ctx: &mut DrillContext, options: &DrillOptions, nth: u32) -> Result<Outcome, Error> {
    let outcome = attempt(ctx, options, nth).await?;
    if !context::is_election_by_stall(&outcome) {
        return Ok(outcome);
    }
    ctx.timeline.record("the stall explains the election; the repetition is run once more");
    attempt(ctx, options, nth).await
}

async fn attempt(ctx: &mut DrillContext, options: &DrillOptions, nth: u32) -> Result<Outcome, Error> {
    ctx.begin(nth).await?;
    let measured = run_drill(ctx, options.drill).await;
    if measured.is_err() {
        ctx.record_violations();
    }
    ctx.end(measured).await
}

async fn run_drill(ctx: &mut DrillContext, drill: Drill) -> Result<Measurements, Error> {
    match drill {
        drill if drill.category() == Some(Category::Application) => application::run(ctx, drill).await,
        Drill::Oom => application::oom(ctx).await,
        Drill::NoRoom => application::no_room(ctx).await,
        Drill::RegistryDown => images::registry_down(ctx).await,
        Drill::WorkerDiskFull => images::disk_full(ctx).await,
        Drill::DockerByHand => manual_docker::run(ctx).await,
        drill if drill.category() == Some(Category::Docker) => docker_daemon::run(ctx, drill).await,
        drill if drill.category() == Some(Category::Bounds) => bounds::run(ctx, drill).await,
        drill if drill.category() == Some(Category::Agent) => agent::run(ctx, drill).await,
        drill if drill.category() == Some(Category::Networks) => networks::run(ctx, drill).await,
        Drill::WorkerKill => failover::kill_worker(ctx).await,
        drill @ (Drill::WorkerCut | Drill::WorkerCutOutbound | Drill::WorkerCutInbound | Drill::RandomCuts) => {
            cut::worker(ctx, drill).await
        }
        Drill::WorkerCutLeader => cut::worker_from_leader(ctx).await,
        Drill::RelayKill => cut::relays(ctx).await,
        Drill::WorkersCut => cut::workers(ctx).await,
        Drill::Minority => cut::minority(ctx).await,
        Drill::LeaderAndWorker => failover::kill_worker_and_leader(ctx).await,
        drill @ (Drill::PurgedWorker | Drill::ReimagedWorkers) => reinstalled::run(ctx, drill).await,
        Drill::ClonedWorker => cloned_worker::run(ctx).await,
        Drill::MovedWorker => moved_worker::run(ctx).await,
        Drill::Load => failover::overload(ctx).await,
        Drill::LeaderKill => failover::kill_leader(ctx).await,
        Drill::ScheduledJob => scheduled_job::run(ctx).await,
        Drill::LeaderTransfer => failover::transfer_leadership(ctx).await,
        Drill::LeaderFreeze => managers::leader_freeze(ctx).await,
        Drill::LeaderCut => cut::leader(ctx, false).await,
        Drill::LeaderCutWorkers => cut::leader(ctx, true).await,
        drill @ (Drill::ManagerRestart | Drill::ManagersRollingRestart) => manager_restart::run(ctx, drill).await,
        Drill::ManagerUpgrade => manager_upgrade::run(ctx).await,
        drill @ (Drill::ManagersGrowShrink | Drill::ManagerReplace) => membership::run(ctx, drill).await,
        Drill::QuorumRecover => quorum_recover::run(ctx).await,
        drill @ (Drill::SnapshotRestore | Drill::SnapshotUndo) => snapshot::run(ctx, drill).await,
        Drill::TwoManagersKill | Drill::AllManagersKill | Drill::PlannedOutage | Drill::ManagersRollingKill => {
            managers::kill(ctx, drill).await
        }
        Drill::ManagerDiskFull => disk::full(ctx).await,
        Drill::ManagerFsyncFails => disk::fsync_fails(ctx).await,
        _ => Err(Error::usage("not a single drill")),
    }
}
