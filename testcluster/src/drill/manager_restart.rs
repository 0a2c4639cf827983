//! Restarts managers one after the other, the leader last, as for an update. No request may fail.

use std::time::Duration;

use tokio::time::Instant;

use super::catalogue::Drill;
use super::context::DrillContext;
use super::report::Measurements;
use crate::Error;

const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn run(ctx: &mut DrillContext, drill: Drill) -> Result<Measurements, Error> {
    let status = ctx.client().status().await?;
    let mut followers: Vec<_> = ctx.managers().into_iter().filter(|name| *name != status.leader).collect();
    if followers.is_empty() {
        return Err(Error::failed("this drill requires at least two managers"));
    }
    if drill == Drill::ManagerRestart {
        followers.truncate(1);
    }
    let zero = ctx.restart_clock();
    let mut follower_gap = Duration::ZERO;
    for follower in &followers {
        follower_gap = follower_gap.max(restart_follower(ctx, follower).await?);
    }
    let leader_gap = restart_leader(ctx, &status.leader, status.term).await?;
    let ms = |time: Duration| time.as_secs_f64() * 1e3;
    let whole = match drill {
        Drill::ManagerRestart => "both restarted, cluster healthy",
        _ => "all restarted, cluster healthy",
    };
    Ok(vec![
        ("write gap, follower restarted", ms(follower_gap)),
        ("write gap, leader restarted", ms(leader_gap)),
        (whole, ms(zero.elapsed())),
    ])
}

async fn restart_leader(ctx: &mut DrillContext, leader: &str, term: u64) -> Result<Duration, Error> {
    let began = Instant::now();
    ctx.control().stop(leader).await?;
    ctx.timeline.record_at(began, format!("SIGTERM {leader} (leader, term {term})"));
    ctx.timeline.record(format!("{leader} exited"));
    ctx.term = ctx.wait_for_new_leader(leader, term).await?;
    ctx.recorder()?.first_write_after(Instant::now(), TIMEOUT).await?;
    ctx.control().start(leader).await?;
    wait_until_back(ctx, leader, began).await
}

async fn restart_follower(ctx: &DrillContext, name: &str) -> Result<Duration, Error> {
    let began = Instant::now();
    ctx.timeline.record(format!("SIGTERM {name} (follower)"));
    ctx.control().stop(name).await?;
    ctx.timeline.record(format!("{name} exited"));
    ctx.control().start(name).await?;
    ctx.timeline.record(format!("{name} restarted"));
    wait_until_back(ctx, name, began).await
}

/// Waits until the cluster is healthy. Returns the longest time without an accepted write since `began`.
async fn wait_until_back(ctx: &DrillContext, name: &str, began: Instant) -> Result<Duration, Error> {
    ctx.wait_until_healthy().await?;
    let gap = ctx.recorder()?.longest_gap(began);
    ctx.timeline
        .record(format!("{name} is back; longest time without an accepted write {:.0} ms", gap.as_secs_f64() * 1e3));
    Ok(gap)
}
