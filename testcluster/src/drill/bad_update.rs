//! A service is updated to a program that fails, and the leader is killed or isolated meanwhile: the update must be rolled
//! back, and may cost one task.

use std::ops::Range;
use std::time::Duration;

use goat_proto::v1;
use rand::RngExt;
use tokio::time::Instant;

use super::context::DrillContext;
use super::deploys::{wait_for_revision, wait_until_running};
use super::health::make_unhealthy;
use super::report::Measurements;
use crate::Error;
use crate::observe::witness::TaskRun;

const REPLICAS: usize = 10;
/// When the leader is killed after the update: before, during or after the new task's failure.
const KILL_AFTER_MS: Range<u64> = 0..6_000;

/// How the new program fails.
#[derive(Debug, Clone, Copy)]
enum ProgramFault {
    CrashesAtStart,
    CrashesLater,
    NeverHealthy,
    Missing,
}

impl ProgramFault {
    const ALL: [Self; 4] = [Self::CrashesAtStart, Self::CrashesLater, Self::NeverHealthy, Self::Missing];

    fn apply(self, spec: &mut v1::ServiceSpec) {
        match self {
            Self::CrashesAtStart => spec.args = vec!["--crash-at-start".into(), "3".into()],
            Self::CrashesLater => spec.args = vec!["--crash-after-ms".into(), "3000".into()],
            Self::NeverHealthy => make_unhealthy(spec, 1_000),
            Self::Missing if !spec.image.is_empty() => {
                (spec.image, spec.pull) = ("goat-missing:1".into(), "never".into())
            }
            Self::Missing => spec.command = vec!["/missing".into()],
        }
    }
}

pub(super) async fn run(ctx: &mut DrillContext, is_cut: bool) -> Result<Measurements, Error> {
    let mut spec = ctx.extra_spec("update", REPLICAS as u32)?;
    spec.update = Some(v1::UpdatePolicy { failure_action: "rollback".into(), ..Default::default() });
    let name = ctx.client().create_service(spec.clone()).await?.name;
    let before = wait_until_running(ctx, &name, REPLICAS).await?;
    let fault = ProgramFault::ALL[(ctx.nth as usize).saturating_sub(1) % ProgramFault::ALL.len()];
    fault.apply(&mut spec);
    let updated = ctx.restart_clock();
    ctx.client().update_service(spec).await?;
    ctx.timeline.record(format!("updated {name} to a program that fails: {fault:?}"));
    let kill_after_ms = ctx.rng.random_range(KILL_AFTER_MS);
    tokio::time::sleep_until(updated + Duration::from_millis(kill_after_ms)).await;
    replace_leader(ctx, is_cut).await?;
    let revision = wait_for_revision(ctx, &name).await?;
    if revision.restores != Some(1) {
        return Err(Error::failed(format!("{name} was not rolled back: {revision:?}")));
    }
    ctx.timeline.record(format!("{name} was rolled back: {}", revision.message));
    ctx.control().heal().await?;
    let restored_ms = updated.elapsed().as_secs_f64() * 1e3;
    let task_runs = ctx.extra_task_runs(&name)?;
    let is_lost = |task_run: &&TaskRun| before.contains(&task_run.task) && !task_run.is_alive();
    let lost = task_runs.iter().filter(is_lost).count();
    if lost > 1 {
        ctx.violations.push(format!("the update stopped {lost} of {REPLICAS} tasks before it was rolled back"));
    }
    ctx.check_instance_limit(&name, REPLICAS)?;
    ctx.client().remove_service(&name).await?;
    Ok(vec![("update to previous revision restored", restored_ms)])
}

async fn replace_leader(ctx: &mut DrillContext, is_cut: bool) -> Result<(), Error> {
    let (status, lost) = (ctx.client().status().await?, Instant::now());
    let leader = std::slice::from_ref(&status.leader);
    match is_cut {
        true => drop(ctx.control().cut(leader, &ctx.others(leader), false).await?),
        false => ctx.control().kill(&status.leader, false).await?,
    }
    ctx.timeline.record(format!("{} {} (leader)", if is_cut { "isolated" } else { "SIGKILL" }, status.leader));
    ctx.wait_for_failover(&status, lost).await?;
    if is_cut { Ok(()) } else { ctx.control().start(&status.leader).await }
}
