//! Drills in which a worker's agent fails while its machine and tasks keep running.

use std::time::Duration;

use goat_proto::v1;
use tokio::time::Instant;

use super::context::DrillContext;
use super::probes::TIMEOUT;
use super::report::Measurements;
use super::topology::OnDisconnect;
use crate::Error;
use crate::patience::Patience;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
const FROZEN_S: u64 = 10;

/// Kills an agent and restarts it immediately: the new agent must adopt the running tasks.
pub(super) async fn restart(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let victim = ctx.pick_worker()?;
    let killed = ctx.restart_clock();
    ctx.control().kill(&victim, false).await?;
    ctx.timeline.record_at(killed, format!("SIGKILL the agent of {victim}"));
    ctx.control().start(&victim).await?;
    ctx.timeline.record(format!("the agent of {victim} started again"));
    Ok(vec![("SIGKILL to adopted", wait_until_adopted(ctx, &victim, killed).await?)])
}

/// Stops an agent with SIGTERM and starts it from a different program file.
pub(super) async fn upgrade(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let victim = ctx.pick_worker()?;
    let layout = ctx.control().layout();
    let binaries = layout.dir.join("upgrade").join(format!("{victim}-{}", ctx.nth));
    copy_program(&crate::cluster::Options::binaries()?, &binaries)?;
    let began = ctx.restart_clock();
    ctx.control().stop(&victim).await?;
    ctx.timeline.record(format!("SIGTERM the agent of {victim}, which exited"));
    ctx.control().start_from(&binaries, &victim).await?;
    ctx.timeline.record(format!("the agent of {victim} started from a new file"));
    Ok(vec![("SIGTERM to adopted", wait_until_adopted(ctx, &victim, began).await?)])
}

fn copy_program(from: &std::path::Path, to: &std::path::Path) -> Result<(), Error> {
    std::fs::create_dir_all(to).map_err(Error::io("make", to))?;
    let copied = std::fs::copy(from.join("goat-worker"), to.join("goat-worker"));
    copied.map(drop).map_err(Error::io("copy goat-worker to", to))
}

/// Kills an agent and leaves it down, while its machine and tasks keep running.
pub(super) async fn kill(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let victim = ctx.pick_worker()?;
    let lost = vec![victim.clone()];
    ctx.exemptions.lost_nodes.clone_from(&lost);
    let killed = ctx.restart_clock();
    ctx.control().kill(&victim, false).await?;
    ctx.timeline.record_at(killed, format!("SIGKILL the agent of {victim}, without a restart"));
    let measured = wait_until_fenced(ctx).await?;
    ctx.check_kept_tasks(&lost)?;
    ctx.control().start(&victim).await?;
    ctx.timeline.record(format!("the agent of {victim} started again"));
    Ok(measured)
}

/// Pauses an agent for longer than its lease, then resumes it.
pub(super) async fn freeze(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let victim = ctx.pick_worker()?;
    let lost = vec![victim.clone()];
    ctx.exemptions.lost_nodes.clone_from(&lost);
    let thaw_at = ctx.restart_clock() + ctx.failure_duration(FROZEN_S);
    ctx.control().freeze(&victim).await?;
    ctx.timeline.record(format!("SIGSTOP the agent of {victim}"));
    let measured = wait_until_fenced(ctx).await;
    tokio::time::sleep_until(thaw_at).await;
    let kept = ctx.check_kept_tasks(&lost);
    ctx.control().thaw(&victim).await?;
    ctx.timeline.record(format!("SIGCONT the agent of {victim}"));
    kept.and(measured)
}

/// Waits until leased tasks have stopped on the nodes without agents and all tasks are running on other nodes.
async fn wait_until_fenced(ctx: &DrillContext) -> Result<Measurements, Error> {
    let measured = tokio::try_join!(
        ctx.wait_until_replaced(OnDisconnect::Stop),
        ctx.wait_until_stopped(OnDisconnect::Stop),
        ctx.wait_until_replaced(OnDisconnect::Isolated),
        ctx.wait_until_stopped(OnDisconnect::Isolated),
        ctx.wait_until_replaced(OnDisconnect::Keep),
    )?;
    Ok(<[_; 5]>::from(measured).into())
}

/// Waits until the new agent serves the output of every task that was running on the node. Returns the milliseconds
/// since `since`.
async fn wait_until_adopted(ctx: &DrillContext, node: &str, since: Instant) -> Result<f64, Error> {
    let task_runs = ctx.witness()?.task_runs().into_iter();
    let tasks: Vec<_> = task_runs
        .filter(|task_run| task_run.node == node && task_run.is_alive())
        .map(|task_run| task_run.task)
        .collect();
    let client = ctx.client().with_limits(REQUEST_TIMEOUT, REQUEST_TIMEOUT);
    let patience = Patience::until(since + TIMEOUT, POLL_INTERVAL);
    for task in &tasks {
        let request = v1::TaskLogsRequest { reference: task.clone(), tail: Some(1), ..Default::default() };
        while client.first_log(request.clone()).await.is_err() {
            patience.pause(format!("task {task} on {node} was not adopted within {} s", TIMEOUT.as_secs())).await?;
        }
    }
    ctx.timeline.record(format!("it has adopted all {} tasks", tasks.len()));
    Ok(since.elapsed().as_secs_f64() * 1e3)
}
