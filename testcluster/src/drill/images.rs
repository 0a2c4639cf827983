//! Drills in which images cannot be pulled: the registry is unavailable, the image does not exist, or the disk is full.

use goat_proto::v1;
use tokio::time::Instant;

use super::application::wait_for_attempts;
use super::context::DrillContext;
use super::report::Measurements;
use crate::Error;
use crate::cluster::layout::Member;
use crate::cluster::registry::{self, Registries};
use crate::cluster::runtime::docker_of;
use crate::cluster::{daemons, volumes};
use crate::observe::witness::TaskRun;

/// Duration of the registry outage.
const OUTAGE_S: u64 = 5;
const MIB: u64 = 1 << 20;
/// Fits on an empty disk, both compressed and unpacked, but not on a full one.
const LARGE_IMAGE_BYTES: usize = 48 << 20;
/// Above the threshold at which the node would report disk pressure before the pull.
const FREE_BYTES: u64 = 40 * MIB;
/// Minimum delay after an image was not found: 30 s minus the maximum jitter.
const MIN_RETRY_DELAY_MS: u64 = 20_000;
const DISK_PRESSURE: &str = "disk-pressure";

/// The registry is unreachable for all workers for a while. Another service requests an image that does not exist.
pub(super) async fn registry_down(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let layout = ctx.control().layout().clone();
    let mut registries = Registries::start(&layout).await?;
    let client = docker_of(&layout, Member::Worker(1))?;
    let image = registry::publish(&client, "app", &ctx.nth.to_string(), 1).await?;
    let misnamed = create(ctx, "misnamed", 1, registry::image("app:none")).await?;
    wait_for_image_not_found(ctx, &misnamed).await?;
    registries.kill().await?;
    let began = ctx.restart_clock();
    ctx.timeline.record("all registries are down");
    let name = create(ctx, "pulled", u32::from(layout.workers), image).await?;
    let unreachable = |tasks: &[v1::Task]| has_failed(tasks, "registry-unreachable").then_some(());
    ctx.wait_for_tasks(&name, "does not report that the registry is unreachable", unreachable).await?;
    ctx.timeline.record(format!("{name} reports that the registry is unreachable"));
    tokio::time::sleep_until(began + ctx.failure_duration(OUTAGE_S)).await;
    if !ctx.extra_task_runs(&name)?.is_empty() {
        ctx.violations.push(format!("{name} ran although there was no registry"));
    }
    for n in 1..=layout.workers {
        registries.add(&layout, n).await?;
    }
    ctx.restart_clock();
    ctx.timeline.record("the registry is back");
    wait_for_attempts(ctx, &name, usize::from(layout.workers)).await?;
    let from_ms = ctx.extra_task_runs(&name)?.last().map_or(0, |task_run| task_run.from_ms);
    check_retry_delay(ctx, &misnamed).await?;
    for service in [&name, &misnamed] {
        ctx.client().remove_service(service).await?;
    }
    Ok(vec![("registry back to all running", ctx.since_ms(from_ms))])
}

/// One worker has no disk space for an image that the others pull.
pub(super) async fn disk_full(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let layout = ctx.control().layout().clone();
    let (victim, n) = (Member::Worker(1).name(), 1);
    let root = daemons::data_root(&layout, n);
    let _registries = Registries::start(&layout).await?;
    let client = docker_of(&layout, Member::Worker(n))?;
    let image = registry::publish(&client, "bulky", &ctx.nth.to_string(), LARGE_IMAGE_BYTES).await?;
    let filled = volumes::fill(&root, FREE_BYTES)?;
    let created = ctx.restart_clock();
    ctx.timeline.record(format!("filled the disk of {victim} with {filled} bytes, {} MiB are free", FREE_BYTES / MIB));
    let name = create(ctx, "bulky", u32::from(layout.workers), image).await?;
    let full = |tasks: &[v1::Task]| has_failed(tasks, "disk-full").then_some(());
    ctx.wait_for_tasks(&name, "does not report a full disk", full).await?;
    ctx.timeline.record(format!("{name} reports a full disk"));
    let shown_ms = ctx.wait_for_node_condition(&victim, DISK_PRESSURE, true, created).await?;
    wait_for_attempts(ctx, &name, usize::from(layout.workers)).await?;
    let task_runs = ctx.extra_task_runs(&name)?;
    if let Some(TaskRun { task, .. }) = task_runs.iter().find(|task_run| task_run.node == victim) {
        ctx.violations.push(format!("{task} of {name} ran on {victim}, which had no space for its image"));
    }
    let moved_ms = ctx.since_ms(task_runs.last().map_or(0, |task_run| task_run.from_ms));
    volumes::empty(&root)?;
    let room = Instant::now();
    ctx.timeline.record("the disk has free space again");
    let cleared_ms = ctx.wait_for_node_condition(&victim, DISK_PRESSURE, false, room).await?;
    ctx.client().remove_service(&name).await?;
    Ok(vec![
        ("created to disk-pressure shown", shown_ms),
        ("created to all running elsewhere", moved_ms),
        ("space freed to disk-pressure cleared", cleared_ms),
    ])
}

/// Creates a service with the given image and returns its name.
async fn create(ctx: &DrillContext, what: &str, replicas: u32, image: String) -> Result<String, Error> {
    let spec = v1::ServiceSpec { image, ..ctx.extra_spec(what, replicas)? };
    Ok(ctx.client().create_service(spec).await?.name)
}

fn has_failed(tasks: &[v1::Task], reason: &str) -> bool {
    tasks.iter().any(|task| task.state == "failed" && task.reason == reason)
}

async fn wait_for_image_not_found(ctx: &DrillContext, service: &str) -> Result<(), Error> {
    let is_reported = |tasks: &[v1::Task]| has_failed(tasks, "image-not-found").then_some(());
    ctx.wait_for_tasks(service, "does not report a missing image", is_reported).await?;
    ctx.timeline.record(format!("{service} reports that its image does not exist"));
    Ok(())
}

/// Checks that since the missing image was detected there is only one further attempt, and that it is delayed.
async fn check_retry_delay(ctx: &mut DrillContext, service: &str) -> Result<(), Error> {
    let tasks = ctx.tasks_of(service).await?;
    let waits: Vec<_> = tasks.iter().map(|task| task.not_before_ms.saturating_sub(task.created_at_ms)).collect();
    if tasks.len() != 2 || waits.iter().all(|wait_ms| *wait_ms < MIN_RETRY_DELAY_MS) {
        ctx.violations.push(format!("{service} has had {} attempts, with delays of {waits:?} ms", tasks.len()));
    }
    Ok(())
}
