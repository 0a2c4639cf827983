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
use crate::cluster::runtime::{self, RuntimeArg};

pub use catalogue::Drill;
pub use checks::Checks;
pub use context::DrillContext;
pub use hosting::listen_for_signals;
pub use report::{Measurements, Outcome, Report};
pub use requirement::{Category, Requirement};
pub use topology::OnDisconnect;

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

#[derive(Debug, Clone, clap::Args)]
pub struct DrillOptions {
    /// The drill to run; `list` shows all drills, `all` runs them
    #[arg(value_enum)]
    pub drill: Drill,
    /// Number of repetitions
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub repeat: u32,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Output,
    /// Runtime of the tasks, if the drill starts its own cluster
    #[arg(long, value_enum, default_value_t)]
    pub runtime: RuntimeArg,
    /// Writes per second during the drill
    #[arg(long = "load", default_value_t = 50.0, value_name = "WPS")]
    pub load_per_s: f64,
    /// Seed of random choices, to repeat a run [default: random]
    #[arg(long, value_name = "N", default_value_t = rand::random_range(0..1_000_000), hide_default_value = true)]
    pub seed: u64,
    /// Duration of the fault in seconds [default: depends on the drill]
    #[arg(long, visible_alias = "down", value_name = "S", value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub seconds: Option<u64>,
    /// Number of log entries that a follower lags behind in `thin-links` [default: 2000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub entries: Option<u64>,
    /// Also fail if a measurement exceeds the project's target
    #[arg(long = "strict")]
    pub is_strict: bool,
    /// Draw the drill into this file: a lane for each member and task, with the fault, the election, leases and the gap in writes
    #[arg(long, value_name = "FILE.html")]
    pub report: Option<PathBuf>,
    /// The directory of a running cluster to use. `None` starts a new one.
    #[arg(skip)]
    pub dir: Option<PathBuf>,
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
        Drill::CrashLoop => application::crash_loop(ctx).await,
        Drill::Hang => health::hang(ctx).await,
        Drill::NeverReady => health::never_ready(ctx).await,
        Drill::BadUpdate | Drill::RollbackCut => bad_update::run(ctx, drill == Drill::RollbackCut).await,
        Drill::UpdateDrain => deploys::drain_during_update(ctx).await,
        Drill::UpdateLoad => deploys::update_under_load(ctx).await,
        Drill::GlobalService => deploys::global_service(ctx).await,
        Drill::Oom => application::oom(ctx).await,
        Drill::NoRoom => application::no_room(ctx).await,
        Drill::RegistryDown => images::registry_down(ctx).await,
        Drill::WorkerDiskFull => images::disk_full(ctx).await,
        Drill::DockerByHand => manual_docker::run(ctx).await,
        Drill::AgentRestart => agent::restart(ctx).await,
        Drill::AgentKill => agent::kill(ctx).await,
        Drill::AgentFreeze => agent::freeze(ctx).await,
        Drill::AgentUpgrade => agent::upgrade(ctx).await,
        Drill::WorkerKill => failover::kill_worker(ctx).await,
        Drill::WorkerCut | Drill::WorkerCutOutbound | Drill::WorkerCutInbound | Drill::RandomCuts => {
            cut::worker(ctx, drill).await
        }
        Drill::WorkerCutLeader => cut::worker_from_leader(ctx).await,
        Drill::RelayKill => cut::relays(ctx).await,
        Drill::WorkersCut => cut::workers(ctx).await,
        Drill::Minority => cut::minority(ctx).await,
        Drill::LeaderAndWorker => failover::kill_worker_and_leader(ctx).await,
        Drill::PurgedWorker => reinstalled::purged(ctx).await,
        Drill::ReimagedWorkers => reinstalled::reimaged(ctx).await,
        Drill::ClonedWorker => cloned_worker::run(ctx).await,
        Drill::MovedWorker => moved_worker::run(ctx).await,
        Drill::Load => failover::overload(ctx).await,
        Drill::LeaderKill => failover::kill_leader(ctx).await,
        Drill::ScheduledJob => scheduled_job::run(ctx).await,
        Drill::LeaderTransfer => failover::transfer_leadership(ctx).await,
        Drill::LeaderFreeze => managers::leader_freeze(ctx).await,
        Drill::LeaderCut => cut::leader(ctx, false).await,
        Drill::LeaderCutWorkers => cut::leader(ctx, true).await,
        Drill::ManagerRestart | Drill::ManagersRollingRestart => manager_restart::run(ctx, drill).await,
        Drill::ManagerUpgrade => manager_upgrade::run(ctx).await,
        Drill::ManagersGrowShrink => membership::grow_shrink(ctx).await,
        Drill::ManagerReplace => membership::replace(ctx).await,
        Drill::QuorumRecover => quorum_recover::run(ctx).await,
        Drill::SnapshotRestore => snapshot::restore(ctx).await,
        Drill::SnapshotUndo => snapshot::undo(ctx).await,
        Drill::TwoManagersKill => managers::kill_two(ctx).await,
        Drill::AllManagersKill => managers::kill_all(ctx).await,
        Drill::PlannedOutage => managers::planned_outage(ctx).await,
        Drill::ManagersRollingKill => managers::kill_one_by_one(ctx).await,
        Drill::ManagerDiskFull => disk::full(ctx).await,
        Drill::ManagerFsyncFails => disk::fsync_fails(ctx).await,
        _ if drill.category() == Some(Category::Docker) => docker_daemon::run(ctx, drill).await,
        _ if drill.category() == Some(Category::Bounds) => bounds::run(ctx, drill).await,
        _ if drill.category() == Some(Category::Networks) => networks::run(ctx, drill).await,
        _ => Err(Error::usage("not a single drill")),
    }
}
