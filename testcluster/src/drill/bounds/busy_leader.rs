//! Expensive requests to a leader with many tasks: debug bundles, many readers of its metrics, and the removal of a
//! service with 100,000 tasks. None of them may cause an expired lease or an election, or block other users' writes.

use std::time::Duration;

use goat_proto::v1;
use goat_system::task_set::TaskSet;
use tokio::time::Instant;

use super::Period;
use crate::Error;
use crate::cluster::launch;
use crate::drill::context::DrillContext;
use crate::drill::report::Measurements;
use crate::observe::metrics::Page;
use crate::patience::Patience;

const TASKS: u32 = 100_000;
const BUNDLES: u32 = 3;
const READERS: usize = 64;
const READ_S: u64 = 10;
/// Timeout until all tasks exist, or all are removed.
const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const STOP_GRACE: Duration = Duration::from_secs(10);

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let mut spec = ctx.extra_spec("waiting", TASKS)?;
    spec.constraints.push(v1::Constraint::equality("node.name", true, "nowhere"));
    let others = tasks(ctx).await?;
    let began = Instant::now();
    let name = ctx.client().create_service(spec).await?.name;
    until(ctx, "waiting until all tasks exist", |count| count >= others + TASKS).await?;
    ctx.timeline.record(format!("{TASKS} tasks exist after {} s", began.elapsed().as_secs()));

    let mut measured = Vec::new();
    let period = Period::begin(ctx, format!("{BUNDLES} debug bundles")).await?;
    for number in 0..BUNDLES {
        debug_bundle(ctx, number).await?;
    }
    measured.push(("write gap, debug bundles", period.end(ctx).await?));

    let period = Period::begin(ctx, format!("{READERS} readers of the leader's metrics")).await?;
    read_metrics(ctx).await?;
    measured.push(("write gap, metrics", period.end(ctx).await?));

    let period = Period::begin(ctx, format!("removal of {TASKS} tasks")).await?;
    let began = Instant::now();
    ctx.client().remove_service(&name).await?;
    until(ctx, "waiting until all tasks are removed", |count| count <= others).await?;
    ctx.timeline.record(format!("removed after {} ms", began.elapsed().as_millis()));
    measured.push(("write gap, removal", period.end(ctx).await?));
    Ok(measured)
}

/// Returns the number of tasks that have not ended.
async fn tasks(ctx: &DrillContext) -> Result<u32, Error> {
    let status = ctx.client().status().await?;
    Ok(status.tasks.get("total").copied().unwrap_or(0))
}

/// Waits until the number of tasks satisfies `is_reached`.
async fn until(ctx: &DrillContext, what: &str, is_reached: impl Fn(u32) -> bool) -> Result<(), Error> {
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    loop {
        let count = tasks(ctx).await?;
        if is_reached(count) {
            return Ok(());
        }
        patience.pause(format!("{what}: timed out after {} s with {count} tasks", TIMEOUT.as_secs())).await?;
    }
}

/// Creates a debug bundle with goatctl, as a user does.
async fn debug_bundle(ctx: &DrillContext, number: u32) -> Result<(), Error> {
    let layout = ctx.control().layout();
    let file = layout.dir.join(format!("debug-{number}.tar.gz"));
    launch::goatctl(layout, &["operator", "debug", "--file", &file.display().to_string()]).await?;
    let bytes = std::fs::metadata(&file).map_or(0, |file| file.len());
    let _ = std::fs::remove_file(&file);
    ctx.timeline.record(format!("created a debug bundle of {} KiB", bytes >> 10));
    if bytes > 0 { Ok(()) } else { Err(Error::failed("the debug bundle is empty")) }
}

/// Reads the leader's metrics continuously with many concurrent readers.
async fn read_metrics(ctx: &DrillContext) -> Result<(), Error> {
    let layout = ctx.control().layout();
    let leader = ctx.client().status().await?.leader;
    let at = layout.http(layout.find(&leader)?);
    let readers = TaskSet::new("metrics readers");
    let (pages, mut read) = tokio::sync::mpsc::channel(READERS);
    for _ in 0..READERS {
        let pages = pages.clone();
        readers.spawn("reader", async move { while pages.send(Page::read(at).await).await.is_ok() {} });
    }
    drop(pages);
    let mut count = 0_u32;
    let length = ctx.failure_duration(READ_S);
    let counted = tokio::time::timeout(length, async {
        while let Some(page) = read.recv().await {
            page?;
            count += 1;
        }
        Ok::<_, Error>(())
    });
    if let Ok(Err(error)) = counted.await {
        return Err(error);
    }
    readers.stop(STOP_GRACE).await;
    ctx.timeline.record(format!("{leader} returned its metrics {count} times in {} s", length.as_secs()));
    Ok(())
}
