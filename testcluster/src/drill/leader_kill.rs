//! Kills the leader during writes, and measures the time until the next write is accepted.

use super::context::DrillContext;
use super::report::Measurements;
use crate::error::Error;

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let status = ctx.client().status().await?;
    let (leader, term) = (status.leader, status.term);
    let killed = ctx.restart_clock();
    ctx.control().kill(&leader, false).await?;
    ctx.timeline.record_at(killed, format!("SIGKILL {leader} (leader, term {term})"));
    let found = async {
        let found = ctx.wait_for_new_leader(&leader, term).await?;
        Ok::<_, Error>((found.1, killed.elapsed()))
    };
    let ((new_term, elected), accepted) = tokio::try_join!(found, ctx.wait_for_accepted_write(killed))?;
    ctx.control().start(&leader).await?;
    ctx.timeline.record(format!("{leader} restarted"));
    ctx.term = new_term;
    Ok(vec![("SIGKILL to next accepted write", accepted), ("SIGKILL to new leader seen", elected.as_secs_f64() * 1e3)])
}
