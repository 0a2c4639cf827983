//! Kills the leader around the time at which a run of a job is due: the run must start, and only once.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use super::context::DrillContext;
use super::probes::TIMEOUT;
use super::report::Measurements;
use crate::Error;
use crate::patience::Patience;
use goat_proto::v1;
use goat_system::clock::now_ms;
use rand::RngExt;

const MINUTE_MS: u64 = 60_000;
/// Time for creating the job before its first run.
const PREPARATION_MS: u64 = 3_000;
/// When the leader is killed, in relation to the second before the run is due.
const KILL_AFTER_MS: Range<u64> = 0..2_000;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let mut spec = ctx.extra_spec("job", 1)?;
    spec.args = vec!["--crash-at-start".into(), "0".into()];
    spec.mode = "replicated-job".into();
    spec.restart = None;
    spec.health = None;
    let schedule = v1::Schedule { cron: "* * * * *".into(), ..Default::default() };
    spec.job = Some(v1::Job { schedule: Some(schedule), ..Default::default() });
    let due_ms = (now_ms() + PREPARATION_MS).next_multiple_of(MINUTE_MS);
    sleep_until(due_ms - PREPARATION_MS).await;
    let name = ctx.client().create_service(spec).await?.name;
    sleep_until(due_ms - 1_000 + ctx.rng.random_range(KILL_AFTER_MS)).await;
    let status = ctx.client().status().await?;
    let killed = ctx.restart_clock();
    let now_ms = now_ms();
    let offset = if now_ms < due_ms { "before" } else { "after" };
    ctx.control().kill(&status.leader, false).await?;
    ctx.timeline.record(format!(
        "SIGKILL {} (leader) {} ms {offset} a run was due",
        status.leader,
        now_ms.abs_diff(due_ms)
    ));
    ctx.wait_for_failover(&status, killed).await?;
    ctx.control().start(&status.leader).await?;
    let started_at_ms = wait_for_run(ctx, &name, due_ms).await?;
    let runs = ctx.client().runs(&name).await?;
    let times = runs.iter().filter(|run| run.due_at_ms == Some(due_ms)).count();
    let tasks: BTreeSet<_> = ctx.extra_task_runs(&name)?.into_iter().map(|task_run| task_run.task).collect();
    if times != 1 || tasks.len() > runs.len() {
        let text = format!("{times} runs for one scheduled time, and {} tasks in {} runs", tasks.len(), runs.len());
        ctx.violations.push(text);
    }
    ctx.client().remove_service(&name).await?;
    Ok(vec![("due to started", started_at_ms.saturating_sub(due_ms) as f64)])
}

async fn sleep_until(at_ms: u64) {
    tokio::time::sleep(Duration::from_millis(at_ms.saturating_sub(now_ms()))).await;
}

/// Waits until the run is complete, and returns when it started.
async fn wait_for_run(ctx: &DrillContext, name: &str, due_ms: u64) -> Result<u64, Error> {
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    loop {
        let runs = ctx.client().runs(name).await?;
        let run = runs.iter().find(|run| run.due_at_ms == Some(due_ms));
        if let Some(run) = run.filter(|run| run.state == "complete") {
            ctx.timeline.record(format!("run {} of {name} is complete", run.number));
            return Ok(run.started_at_ms);
        }
        patience.pause(format!("the run of {name} has not completed: {run:?}")).await?;
    }
}
