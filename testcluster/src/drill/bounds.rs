//! Drills at the limits: slow links and disks, maximum sizes and counts, unauthenticated clients, and malicious
//! workers. None of them may stop the cluster.

mod busy_leader;
mod hostile_worker;
mod incomplete_request;
mod large_specs;
mod load_thread;
mod many_tasks;
mod slow_disks;
mod slow_links;
mod stopped_reader;
mod stranger;
mod thin_links;

pub use hostile_worker::HostileWorker;
pub use load_thread::LoadThread;
pub use stranger::send_unauthenticated_requests;

use std::path::PathBuf;
use std::time::Duration;

use tokio::time::Instant;

use super::Drill;
use super::context::DrillContext;
use super::report::Measurements;
use crate::Error;
use crate::cluster::process::memory_kib;
use crate::observe::liveness;

/// Memory that all unauthenticated clients together, or one worker, may occupy in a manager.
pub const MAX_GROWTH_KIB: u64 = 64 << 10;
const STEP_S: u64 = 60;

pub(super) async fn run(ctx: &mut DrillContext, drill: Drill) -> Result<Measurements, Error> {
    match drill {
        Drill::SlowLinks => slow_links::run(ctx).await,
        Drill::SlowDisks => slow_disks::run(ctx).await,
        Drill::ThinLinks => thin_links::run(ctx).await,
        Drill::LargeSpecs => large_specs::run(ctx).await,
        Drill::ManyTasks => many_tasks::run(ctx).await,
        Drill::BusyLeader => busy_leader::run(ctx).await,
        Drill::Stranger => stranger::run(ctx).await,
        Drill::HostileWorker => hostile_worker::run(ctx).await,
        Drill::StoppedReader => stopped_reader::run(ctx).await,
        _ => Err(Error::usage("not a drill of the category `bounds`")),
    }
}

/// Returns the target of a measurement of these drills, in ms.
pub(super) fn target_ms(drill: Drill, measure: &str) -> Option<f64> {
    match (drill, measure) {
        (Drill::ThinLinks, "write gap") => Some(2_000.0),
        (Drill::BusyLeader, _) if measure.starts_with("write gap") => Some(200.0),
        (Drill::SlowLinks, _) if measure.contains("transfer") => Some(1_500.0),
        _ if measure.contains("write gap") => Some(3_000.0),
        _ if measure.ends_with("to healthy") => Some(30_000.0),
        _ => None,
    }
}

/// An observation period of a drill.
#[derive(Debug)]
pub struct Period {
    what: String,
    period: liveness::Period,
}

impl Period {
    /// Starts a period. `what` describes the disturbance in messages.
    pub async fn begin(ctx: &DrillContext, what: impl Into<String>) -> Result<Self, Error> {
        let period = liveness::Period::begin(ctx.client(), ctx.control().layout(), &ctx.managers()).await?;
        Ok(Self { what: what.into(), period })
    }

    /// Ends the period and records violations. Returns the longest time without an accepted write, in ms.
    pub async fn end(self, ctx: &mut DrillContext) -> Result<f64, Error> {
        let Self { what, period } = self;
        let liveness = period.end(ctx.client(), ctx.recorder()?).await?;
        ctx.timeline.record(format!("{what}: {}", liveness.summary));
        ctx.violations.extend(liveness.violations.iter().map(|violation| format!("{what}: {violation}")));
        Ok(liveness.write_gap.as_secs_f64() * 1e3)
    }
}

impl DrillContext {
    /// The duration of one step towards a limit. `--seconds` prolongs only the step at the limit.
    fn step_duration(&self, is_limit: bool) -> Duration {
        let wanted = self.failure_duration(STEP_S);
        if is_limit { wanted } else { wanted.min(Duration::from_secs(STEP_S)) }
    }

    /// Waits until the cluster is healthy after a disturbance. Returns the elapsed time in ms.
    async fn measure_recovery(&mut self) -> Result<f64, Error> {
        let ended = Instant::now();
        self.wait_until_healthy().await?;
        Ok(ended.elapsed().as_secs_f64() * 1e3)
    }
}

/// Memory of one process at the start.
#[derive(Debug)]
struct Start {
    name: String,
    pid: i32,
    kib: u64,
}

/// Observes the memory of all managers.
#[derive(Debug)]
pub struct Memory(Vec<Start>);

impl Memory {
    /// Starts the observation and resets the kernel's peak value of each process.
    pub async fn begin(ctx: &DrillContext) -> Result<Self, Error> {
        let members = ctx.control().status().await?.members;
        let managers = members.into_iter().filter(|member| member.name.starts_with('m'));
        let mut starts = Vec::new();
        for (name, pid) in managers.filter_map(|member| Some((member.name, member.pid?))) {
            let path = PathBuf::from(format!("/proc/{pid}/clear_refs"));
            std::fs::write(&path, "5").map_err(Error::io("reset the peak of", &path))?;
            starts.push(Start { kib: memory_kib(pid, "VmRSS:").unwrap_or_default(), name, pid });
        }
        Ok(Self(starts))
    }

    /// Adds a violation for every manager that exceeds the limit. Managers that have exited are ignored.
    pub fn check(&self, ctx: &mut DrillContext, what: &str) {
        for Start { name, pid, kib } in &self.0 {
            let Some(peak) = memory_kib(*pid, "VmHWM:") else { continue };
            let grown = peak.saturating_sub(*kib);
            ctx.timeline.record(format!("{what}: {name} grew from {} MiB by {} MiB", kib >> 10, grown >> 10));
            if grown > MAX_GROWTH_KIB {
                let most = MAX_GROWTH_KIB >> 10;
                ctx.violations.push(format!("{what}: {name} grew by {} MiB, the limit is {most} MiB", grown >> 10));
            }
        }
    }
}
