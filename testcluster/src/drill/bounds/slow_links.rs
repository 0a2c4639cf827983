//! Slow links between managers. With round trips of up to 300 ms the cluster may become slower but must not stop. At the
//! longest one, leadership is transferred, and then the leader is killed.

use tokio::time::Instant;

use super::Period;
use crate::Error;
use crate::cluster::network_proxy::shape::Shape;
use crate::drill::context::DrillContext;
use crate::drill::report::Measurements;
use crate::drill::topology::OnDisconnect;

/// The longest supported round trip.
const LONGEST_MS: u64 = 300;
/// Round-trip times in ms, and the name of each measurement.
const STEPS: [(u64, &str); 4] = [
    (60, "write gap at a round trip of 60 ms"),
    (100, "write gap at a round trip of 100 ms"),
    (200, "write gap at a round trip of 200 ms"),
    (LONGEST_MS, "write gap at a round trip of 300 ms"),
];

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let managers = ctx.managers();
    let mut measured = Vec::new();
    for (round_trip_ms, measure) in STEPS {
        let what = format!("round trip of {round_trip_ms} ms between managers");
        let period = Period::begin(ctx, &what).await?;
        let shape = Shape { delay_ms: round_trip_ms / 2, ..Shape::default() };
        ctx.control().shape(&managers, &managers, shape).await?;
        ctx.timeline.record(&what);
        tokio::time::sleep(ctx.step_duration(round_trip_ms == LONGEST_MS)).await;
        measured.push((measure, period.end(ctx).await?));
        if round_trip_ms == LONGEST_MS {
            measured.extend(change_leader(ctx).await?);
        }
        ctx.control().heal().await?;
        ctx.timeline.record("removed the link delays");
        measured.push(("fault removed to healthy", ctx.measure_recovery().await?));
    }
    // The last step has changed the leader.
    ctx.term = ctx.client().status().await?.term;
    Ok(measured)
}

/// Transfers leadership, and then kills the leader and starts it again.
async fn change_leader(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    // An election may take longer than a lease.
    ctx.checkpoint()?;
    ctx.exemptions.may_stop.push(OnDisconnect::Stop);
    let began = Instant::now();
    let leader = ctx.client().transfer_leader("").await?.leader;
    let transfer_ms = measure_gap(ctx, &format!("transferred leadership to {leader}"), began).await?;
    // The new leader has to renew all leases first. A worker that lost its leader twice in a row counts as isolated.
    ctx.wait_until_healthy().await?;
    let killed = Instant::now();
    ctx.control().kill(&leader, false).await?;
    let kill_ms = measure_gap(ctx, &format!("SIGKILL {leader} (leader)"), killed).await?;
    ctx.control().start(&leader).await?;
    Ok(vec![
        ("write gap of a leadership transfer at a round trip of 300 ms", transfer_ms),
        ("write gap after SIGKILL of the leader at a round trip of 300 ms", kill_ms),
    ])
}

/// Waits for the next accepted write. Returns the longest time without one since `began`, in ms.
async fn measure_gap(ctx: &mut DrillContext, what: &str, began: Instant) -> Result<f64, Error> {
    ctx.wait_for_accepted_write(Instant::now()).await?;
    let gap = ctx.recorder()?.longest_gap(began);
    ctx.timeline.record_at(began, format!("{what}: no accepted write for {} ms", gap.as_millis()));
    Ok(gap.as_secs_f64() * 1e3)
}
