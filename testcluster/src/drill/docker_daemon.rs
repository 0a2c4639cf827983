//! Drills in which a worker's Docker daemon fails while its agent and usually its containers keep running.

use tokio::time::Instant;

use super::Drill;
use super::context::DrillContext;
use super::report::Measurements;
use crate::Error;
use crate::cluster::layout::daemon_of;

const DOWN_S: u64 = 5;
const FROZEN_S: u64 = 10;
/// Condition of a node whose runtime does not respond.
const RUNTIME_DOWN: &str = "runtime-down";

pub(super) async fn run(ctx: &mut DrillContext, drill: Drill) -> Result<Measurements, Error> {
    let victim = ctx.pick_worker()?;
    let daemon = daemon_of(&victim);
    let is_halted = drill == Drill::DockerFreeze;
    if matches!(drill, Drill::DockerKill | Drill::DockerRestart) {
        ctx.exemptions.lost_nodes.push(victim.clone());
    }
    let began = ctx.restart_clock();
    let control = ctx.control();
    let what = match drill {
        Drill::DockerFreeze => control.freeze(&daemon).await.map(|()| "SIGSTOP"),
        Drill::DockerRestart | Drill::DockerRestartLive => control.stop(&daemon).await.map(|()| "SIGTERM"),
        _ => control.kill(&daemon, false).await.map(|()| "SIGKILL"),
    }?;
    ctx.timeline.record_at(began, format!("{what} {daemon}, the Docker daemon of {victim}"));
    let shown = ctx.wait_for_node_condition(&victim, RUNTIME_DOWN, true, began).await;
    tokio::time::sleep_until(began + ctx.failure_duration(if is_halted { FROZEN_S } else { DOWN_S })).await;
    let back = Instant::now();
    if is_halted {
        ctx.control().thaw(&daemon).await?;
    } else {
        ctx.control().start(&daemon).await?;
    }
    ctx.timeline.record(format!("{daemon} is back"));
    let shown_ms = shown?;
    let cleared_ms = ctx.wait_for_node_condition(&victim, RUNTIME_DOWN, false, back).await?;
    ctx.wait_until_healthy().await?;
    Ok(vec![
        ("daemon back to healthy", back.elapsed().as_secs_f64() * 1e3),
        ("runtime-down shown", shown_ms),
        ("daemon back to runtime-down cleared", cleared_ms),
    ])
}
