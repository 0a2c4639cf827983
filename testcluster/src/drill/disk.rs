//! Drills in which the leader's disk fails. The leader must not acknowledge writes that were not persisted, and the
//! others must continue without it.

use std::time::Duration;

use goat_proto::v1;
use tokio::time::Instant;

use super::context::DrillContext;
use super::report::Measurements;
use crate::Error;
use crate::client::Client;
use crate::cluster::tracer::{attach, detach};
use crate::cluster::volumes;

const FAILING_S: u64 = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Time that a manager has to exit after the disk was repaired.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
const BULK_BYTES: usize = 60_000;

/// Fills the leader's file system, and frees the space again.
pub(super) async fn full(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let status = ctx.client().status().await?;
    let data_dir = ctx.control().layout().data_dir_of(&status.leader)?;
    let began = ctx.restart_clock();
    let filled = volumes::fill(&data_dir, 0)?;
    ctx.timeline.record(format!("filled the disk of {} (leader) with {filled} bytes", status.leader));
    let bulk = ctx.extra_spec("bulk", 0)?;
    let client = ctx.client().clone();
    let failing = tokio::select! {
        failing = measure_failure(ctx, &status, began) => failing,
        never = fill_preallocated_blocks(&client, bulk) => never,
    };
    volumes::empty(&data_dir)?;
    ctx.timeline.record("the disk has free space again");
    restart_if_exited(ctx, &status.leader).await?;
    failing
}

/// Makes every fsync of the leader fail.
pub(super) async fn fsync_fails(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let status = ctx.client().status().await?;
    let members = ctx.control().status().await?.members;
    let pid = members.iter().find(|member| member.name == status.leader).and_then(|member| member.pid);
    let pid = pid.ok_or_else(|| Error::failed(format!("{} is not running", status.leader)))?;
    let began = ctx.restart_clock();
    let mut strace = attach(pid).await?;
    ctx.timeline.record(format!("every fsync of {} (leader) fails from now on", status.leader));
    let failing = measure_failure(ctx, &status, began).await;
    detach(&mut strace).await?;
    ctx.timeline.record("its disk works again");
    restart_if_exited(ctx, &status.leader).await?;
    failing
}

/// A full disk still accepts writes to preallocated blocks. This writes until those are used up.
async fn fill_preallocated_blocks(client: &Client, mut bulk: v1::ServiceSpec) -> Result<Measurements, Error> {
    bulk.env.insert("BULK".into(), "x".repeat(BULK_BYTES));
    loop {
        // The recorder measures which writes are accepted.
        let _ = client.create_service(bulk.clone()).await;
        let _ = client.remove_service(&bulk.name).await;
    }
}

/// Waits until another manager is the leader and accepts writes, and then until the end of the fault. Returns the write
/// gap.
async fn measure_failure(ctx: &mut DrillContext, before: &v1::Status, began: Instant) -> Result<Measurements, Error> {
    ctx.term = ctx.wait_for_new_leader(&before.leader, before.term).await?;
    ctx.wait_for_accepted_write(Instant::now()).await?;
    tokio::time::sleep_until(began + ctx.failure_duration(FAILING_S)).await;
    // The exact time of the first failed disk write is unknown; writes were accepted until then.
    let gap = ctx.recorder()?.longest_gap(began);
    ctx.timeline.record(format!("longest time without an accepted write {} ms", gap.as_millis()));
    Ok(vec![("write gap", gap.as_secs_f64() * 1e3)])
}

/// Restarts the manager if it has exited by itself. It may also keep running, if the cluster is healthy afterwards.
async fn restart_if_exited(ctx: &DrillContext, name: &str) -> Result<(), Error> {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    loop {
        if let Some(how) = ctx.control().exit_status(name).await? {
            ctx.timeline.record(format!("{name} had exited by itself ({how}); restarted"));
            return ctx.control().start(name).await;
        }
        if Instant::now() >= deadline {
            ctx.timeline.record(format!("{name} is still running"));
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
