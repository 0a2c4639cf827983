//! Transfers leadership on request, and measures how long no write is accepted.

use std::time::Duration;

use tokio::time::Instant;

use super::context::DrillContext;
use super::report::Measurements;
use crate::error::Error;

const TIMEOUT: Duration = Duration::from_secs(30);
/// Number of writes that must be accepted before the write gap is measured.
const WRITES_AFTERWARDS: usize = 5;

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let status = ctx.client().status().await?;
    let began = ctx.restart_clock();
    ctx.timeline.record(format!("requested a leadership transfer from {} (term {})", status.leader, status.term));
    let reply = ctx.client().transfer_leader("").await?;
    let answered = began.elapsed();
    ctx.timeline.record(format!("{} leads, term {}", reply.leader, reply.term));
    if reply.leader == status.leader {
        return Err(Error::failed(format!("{} is still the leader", status.leader)));
    }
    ctx.term = reply.term;
    for _ in 0..WRITES_AFTERWARDS {
        ctx.recorder()?.first_write_after(Instant::now(), TIMEOUT).await?;
    }
    let gap = ctx.recorder()?.longest_gap(began);
    let ms = |time: Duration| time.as_secs_f64() * 1e3;
    ctx.timeline.record(format!("longest time without an accepted write {:.0} ms", ms(gap)));
    Ok(vec![("write gap", ms(gap)), ("request to answer", ms(answered))])
}
