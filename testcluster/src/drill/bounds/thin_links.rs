//! Low bandwidth between managers and a follower that lags far behind. It must catch up while writes continue.

use std::time::Duration;

use goat_proto::v1;
use tokio::time::Instant;

use super::{Period, large_specs};
use crate::Error;
use crate::cluster::network_proxy::shape::Shape;
use crate::drill::context::DrillContext;
use crate::drill::report::Measurements;
use crate::observe::recorder::Recorder;

const BYTES_PER_S: u64 = 125_000;
const ENTRIES: u64 = 2_000;
/// Number of writers that create the lag.
const WRITERS: usize = 64;
/// Maximum lag in log entries of a follower that keeps up.
const MAX_LAG: u64 = 200;
/// Fixed part of the catch-up timeout.
const BASE_TIMEOUT: Duration = Duration::from_secs(60);
/// Catch-up timeout per log entry, including all other traffic on the link.
const TIMEOUT_PER_ENTRY: Duration = Duration::from_millis(10);
const PENDING_REPLICAS: u32 = 500;
/// Their text reaches the maximum length of a filter's reason.
const CONSTRAINTS: usize = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let entries = ctx.options.entries.unwrap_or(ENTRIES);
    let leader = ctx.client().status().await?.leader;
    let managers = ctx.managers();
    let lagging = ctx.follower(&leader)?;
    ctx.control().stop(&lagging).await?;
    fall_behind(ctx, &lagging, entries).await?;
    let shape = Shape { bytes_per_s: BYTES_PER_S, ..Shape::default() };
    ctx.control().shape(&managers, &managers, shape).await?;
    let what = format!("{shape} between managers, {lagging} {entries} entries behind");
    ctx.timeline.record(&what);
    let period = Period::begin(ctx, &what).await?;
    let began = Instant::now();
    ctx.control().start(&lagging).await?;
    let within = BASE_TIMEOUT + TIMEOUT_PER_ENTRY * u32::try_from(entries).unwrap_or(u32::MAX);
    let caught_up = wait_for_catch_up(ctx, &lagging, within).await?;
    let took_ms = began.elapsed().as_secs_f64() * 1e3;
    match caught_up {
        Ok(()) => ctx.timeline.record(format!("{lagging} has caught up")),
        Err(lag) => {
            ctx.violations.push(format!("{what}: still {lag} entries behind after {} s", within.as_secs()));
        }
    }
    let gap_ms = period.end(ctx).await?;
    let large_gap_ms = write_large_entries(ctx).await?;
    ctx.control().heal().await?;
    let healed = ctx.measure_recovery().await?;
    Ok(vec![
        ("write gap", gap_ms),
        ("write gap, large entries", large_gap_ms),
        ("start to caught up", took_ms),
        ("fault removed to healthy", healed),
    ])
}

/// Creates many tasks that no node can take. The managers record a long reason for each of them, many in one log entry.
async fn write_large_entries(ctx: &mut DrillContext) -> Result<f64, Error> {
    let mut pending = ctx.extra_spec("pending", PENDING_REPLICAS)?;
    let constraint = |number: usize| v1::Constraint::equality(format!("x{number}"), true, "a".repeat(60));
    pending.constraints.extend((0..CONSTRAINTS).map(constraint));
    large_specs::try_spec(ctx, &format!("{PENDING_REPLICAS} pending tasks on thin links"), pending, false).await
}

/// Writes until the log has `entries` more entries than the stopped manager.
async fn fall_behind(ctx: &mut DrillContext, name: &str, entries: u64) -> Result<(), Error> {
    let first = last_index(ctx).await?;
    let writers = Recorder::start(ctx.client(), WRITERS, 0.0);
    let result = loop {
        match last_index(ctx).await {
            Ok(last) if last >= first + entries => break Ok(()),
            Ok(_) => tokio::time::sleep(POLL_INTERVAL).await,
            Err(error) => break Err(error),
        }
    };
    let report = writers.finish().await?;
    ctx.violations.extend(report.violations);
    ctx.timeline.record(format!("{} writes while {name} is down", report.acknowledged));
    result
}

async fn last_index(ctx: &DrillContext) -> Result<u64, Error> {
    let peers = ctx.client().peers().await?;
    Ok(peers.iter().map(|peer| peer.applied_index).max().unwrap_or(0))
}

/// Waits until the manager has caught up. Returns its remaining lag if it does not in time.
async fn wait_for_catch_up(ctx: &DrillContext, name: &str, within: Duration) -> Result<Result<(), u64>, Error> {
    let deadline = Instant::now() + within;
    loop {
        let peers = ctx.client().peers().await?;
        let last = peers.iter().map(|peer| peer.applied_index).max().unwrap_or(0);
        let own = peers.iter().find(|peer| peer.name == name).map_or(0, |peer| peer.applied_index);
        if own + MAX_LAG >= last {
            return Ok(Ok(()));
        }
        if Instant::now() >= deadline {
            return Ok(Err(last - own));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
