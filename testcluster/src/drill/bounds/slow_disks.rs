//! Slow disks on all managers. With fsync delays of up to 200 ms the cluster may become slower but must not stop.
//! `clustersim --timings` bounds the duration of a write.

use std::time::Duration;

use super::Period;
use crate::Error;
use crate::drill::context::DrillContext;
use crate::drill::report::Measurements;
use crate::observe::recorder::Recorder;

/// The longest supported fsync.
const LONGEST_MS: u64 = 200;
const WRITERS: usize = 64;
/// Write rate of all writers together. On a slow disk each writer waits for responses most of the time.
const WRITES_PER_S: f64 = 640.0;

/// Additional duration of each fsync in ms, and the name of its measurement.
const STEPS: [(u64, &str); 4] = [
    (20, "write gap at an fsync of 20 ms"),
    (50, "write gap at an fsync of 50 ms"),
    (100, "write gap at an fsync of 100 ms"),
    (LONGEST_MS, "write gap at an fsync of 200 ms"),
];

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let managers = ctx.managers();
    let mut measured = Vec::new();
    for (fsync_ms, measure) in STEPS {
        let what = format!("fsync of {fsync_ms} ms on all managers");
        let period = Period::begin(ctx, &what).await?;
        ctx.control().slow_disks(&managers, Duration::from_millis(fsync_ms), false).await?;
        ctx.timeline.record(format!("{what}, {WRITERS} writers"));
        let writers = Recorder::start(ctx.client(), WRITERS, WRITES_PER_S);
        tokio::time::sleep(ctx.step_duration(fsync_ms == LONGEST_MS)).await;
        let gap_ms = period.end(ctx).await;
        ctx.control().heal().await?;
        ctx.timeline.record("removed the disk delays");
        let report = writers.finish().await?;
        ctx.timeline.record(format!(
            "{what}: {} writes accepted, {} failed, {} attempts repeated, p50 {:.0} ms, p99 {:.0} ms",
            report.acknowledged, report.failed, report.repeated_attempts, report.latency_p50_ms, report.latency_p99_ms
        ));
        let failures = report.failures.iter().map(|failure| format!("a request failed: {failure}"));
        ctx.violations
            .extend(report.violations.iter().cloned().chain(failures).map(|violation| format!("{what}: {violation}")));
        measured.push((measure, gap_ms?));
        measured.push(("fault removed to healthy", ctx.measure_recovery().await?));
    }
    Ok(measured)
}
