//! Drills with machine failures: a worker with its tasks, alone or together with the leader. Measures the time until
//! all slots are running on other nodes.

use super::context::DrillContext;
use super::report::Measurements;
use super::topology::OnDisconnect;
use crate::error::Error;

/// Kills a worker with its tasks.
pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let victim = ctx.pick_worker()?;
    ctx.exemptions.lost_nodes.push(victim.clone());
    let killed = ctx.restart_clock();
    ctx.control().kill(&victim, true).await?;
    ctx.timeline.record_at(killed, format!("SIGKILL {victim} and its tasks"));
    let measured = wait_for_replacements(ctx).await?;
    ctx.control().start(&victim).await?;
    ctx.timeline.record(format!("{victim} restarted"));
    Ok(measured)
}

/// Kills a worker with its tasks and the leader simultaneously.
pub(super) async fn with_leader(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let victim = ctx.pick_worker()?;
    let status = ctx.client().status().await?;
    ctx.exemptions.lost_nodes.push(victim.clone());
    let killed = ctx.restart_clock();
    tokio::try_join!(ctx.control().kill(&status.leader, false), ctx.control().kill(&victim, true))?;
    ctx.timeline.record_at(killed, format!("SIGKILL {} (leader), {victim} and its tasks", status.leader));
    let (measured, accepted, (_, term)) = tokio::try_join!(
        wait_for_replacements(ctx),
        ctx.wait_for_accepted_write(killed),
        ctx.wait_for_new_leader(&status.leader, status.term)
    )?;
    ctx.term = term;
    tokio::try_join!(ctx.control().start(&status.leader), ctx.control().start(&victim))?;
    ctx.timeline.record(format!("{} and {victim} restarted", status.leader));
    Ok(measured.into_iter().chain([("SIGKILL to next accepted write", accepted)]).collect())
}

pub(super) async fn wait_for_replacements(ctx: &DrillContext) -> Result<Measurements, Error> {
    let lost = &ctx.exemptions.lost_nodes;
    let (keep, stop, one) = tokio::try_join!(
        ctx.wait_until_replaced(OnDisconnect::Keep, lost),
        ctx.wait_until_replaced(OnDisconnect::Stop, lost),
        ctx.wait_until_replaced(OnDisconnect::Isolated, lost),
    )?;
    Ok(vec![
        (OnDisconnect::Keep.replaced_label(), keep),
        (OnDisconnect::Stop.replaced_label(), stop),
        (OnDisconnect::Isolated.replaced_label(), one),
    ])
}
