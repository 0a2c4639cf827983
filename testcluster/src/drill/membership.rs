//! Changes the managers while the cluster is in use: it grows from one to five and shrinks again, or a dead manager is
//! replaced.

use std::time::Duration;

use tokio::time::Instant;

use super::context::DrillContext;
use super::probes::TIMEOUT;
use super::report::Measurements;
use crate::Error;
use crate::patience::Patience;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Log message of a manager that was removed.
const REMOVED: &str = "was removed from cluster";

const WRITE_GAP_MEASURE: &str = "longest write gap";
const JOIN_MEASURE: &str = "join to voter, maximum";
const REMOVAL_MEASURE: &str = "removal to process exit, maximum";

/// Grows from one to five managers, demotes and promotes one, replaces the first leader, and shrinks to one. Twelve
/// changes in total.
pub(super) async fn grow_shrink(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let began = ctx.restart_clock();
    let first = ctx.client().status().await?.leader;
    let mut others = ctx.managers();
    others.retain(|name| *name != first);
    let mut joined_ms: f64 = 0.0;
    let mut removed_ms: f64 = 0.0;
    for name in &others {
        joined_ms = joined_ms.max(join(ctx, name).await?);
    }
    let Some(last) = others.last().cloned() else { return Err(Error::usage("this drill requires spare managers")) };
    set_role(ctx, &last, "learner").await?;
    wait_for_role(ctx, &last, &["learner"]).await?;
    set_role(ctx, &last, "voter").await?;
    wait_for_role(ctx, &last, &["follower"]).await?;
    removed_ms = removed_ms.max(remove(ctx, &first).await?);
    joined_ms = joined_ms.max(join(ctx, &first).await?);
    // The leader is removed first, so that it has to transfer leadership. One manager stays.
    let leader = ctx.client().status().await?.leader;
    let mut leaving = ctx.managers();
    leaving.sort_by_key(|name| *name != leader);
    leaving.truncate(others.len());
    for name in leaving {
        removed_ms = removed_ms.max(remove(ctx, &name).await?);
    }
    let gap = ctx.recorder()?.longest_gap(began);
    Ok(vec![(WRITE_GAP_MEASURE, gap.as_secs_f64() * 1e3), (JOIN_MEASURE, joined_ms), (REMOVAL_MEASURE, removed_ms)])
}

/// The leader fails permanently with its disk. It is removed, and a new manager with the same name joins.
pub(super) async fn replace(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let status = ctx.client().status().await?;
    let killed = ctx.restart_clock();
    ctx.control().kill(&status.leader, false).await?;
    ctx.timeline.record_at(killed, format!("SIGKILL {}, permanently", status.leader));
    let accepted = ctx.wait_for_accepted_write(killed).await?;
    ctx.term = ctx.wait_for_new_leader(&status.leader, status.term).await?;
    let began = Instant::now();
    set_role(ctx, &status.leader, "removed").await?;
    wait_until_removed(ctx, &status.leader).await?;
    let joined_ms = join(ctx, &status.leader).await?;
    let gap = ctx.recorder()?.longest_gap(began);
    Ok(vec![
        ("SIGKILL to next accepted write", accepted),
        (WRITE_GAP_MEASURE, gap.as_secs_f64() * 1e3),
        (JOIN_MEASURE, joined_ms),
    ])
}

/// Joins a manager. Returns the time from its start until it can vote, in ms.
async fn join(ctx: &mut DrillContext, name: &str) -> Result<f64, Error> {
    let began = Instant::now();
    ctx.control().join(name).await?;
    wait_for_role(ctx, name, &["follower"]).await?;
    ctx.timeline.record(format!("{name} has joined as a voter"));
    ctx.check_term().await?;
    Ok(began.elapsed().as_secs_f64() * 1e3)
}

/// Removes a manager. Returns the time until its process has exited by itself, in ms.
async fn remove(ctx: &mut DrillContext, name: &str) -> Result<f64, Error> {
    let began = Instant::now();
    let before = ctx.client().status().await?;
    set_role(ctx, name, "removed").await?;
    wait_until_removed(ctx, name).await?;
    if before.leader == name {
        ctx.term = ctx.wait_for_new_leader(name, before.term).await?;
    } else {
        ctx.check_term().await?;
    }
    wait_for_exit(ctx, name).await?;
    ctx.timeline.record(format!("{name} was removed and has exited"));
    Ok(began.elapsed().as_secs_f64() * 1e3)
}

async fn set_role(ctx: &DrillContext, name: &str, standing: &str) -> Result<(), Error> {
    let reply = ctx.client().set_manager(name, standing).await?;
    ctx.timeline.record(format!("changing {} (number {}) to {standing}", reply.name, reply.id));
    Ok(())
}

/// Waits until the manager has one of the given roles.
async fn wait_for_role(ctx: &DrillContext, name: &str, roles: &[&str]) -> Result<(), Error> {
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    loop {
        let peers = ctx.client().peers().await?;
        if peers.iter().any(|peer| peer.name == name && peer.reachable && roles.contains(&peer.role.as_str())) {
            return Ok(());
        }
        patience.pause(format!("{name} is not a {} after {} s", roles.join(" or "), TIMEOUT.as_secs())).await?;
    }
}

/// Waits until the manager is no longer a member.
async fn wait_until_removed(ctx: &DrillContext, name: &str) -> Result<(), Error> {
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    while ctx.client().peers().await?.iter().any(|peer| peer.name == name) {
        patience.pause(format!("{name} is still a member after {} s", TIMEOUT.as_secs())).await?;
    }
    Ok(())
}

/// Waits until the process has exited by itself, and checks that it logged the reason.
async fn wait_for_exit(ctx: &mut DrillContext, name: &str) -> Result<(), Error> {
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    while ctx.control().exit_status(name).await?.is_none() {
        patience.pause(format!("{name} was removed but is still running after {} s", TIMEOUT.as_secs())).await?;
    }
    let log = std::fs::read_to_string(ctx.control().layout().log_path(name)).unwrap_or_default();
    if !log.contains(REMOVED) {
        ctx.violations.push(format!("{name} exited without reporting that it was removed"));
    }
    Ok(())
}
