//! Specs at the limits of size and count. Each must either run or be refused with an error that names the limit. Other
//! writes must continue, and the managers' logs must not grow without bound.

use std::path::Path;
use std::time::Duration;

use goat_proto::v1;
use tonic::Code;

use super::Period;
use crate::Error;
use crate::drill::context::DrillContext;
use crate::drill::report::Measurements;
use crate::patience::Patience;

/// Observation time with a spec that no node satisfies.
const WATCHED_S: u64 = 15;
/// Maximum growth of each manager's data directory during the observation. RocksDB reuses its logs, and a spec of 64
/// KiB is written once.
const MAX_GROWTH_BYTES: u64 = 64 << 20;
const PENDING_REPLICAS: u32 = 500;
const CONSTRAINT_LETTERS: usize = 20_000;
const RUNNING_REPLICAS: u32 = 200;
const ENV_LETTERS: usize = 60_000;
/// The longest time in which no further task may start. How long Docker needs for all of them depends on the machine.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let mut measured = Vec::new();
    let mut pending = ctx.extra_spec("constraint", PENDING_REPLICAS)?;
    pending.constraints.push(v1::Constraint::equality("x", true, "a".repeat(CONSTRAINT_LETTERS)));
    let what = format!("{PENDING_REPLICAS} replicas with a constraint of {CONSTRAINT_LETTERS} letters");
    measured.push(("write gap, long constraint", try_spec(ctx, &what, pending, false).await?));
    let mut large = ctx.extra_spec("env", RUNNING_REPLICAS)?;
    large.env.insert("LARGE".into(), "a".repeat(ENV_LETTERS));
    large.constraints.push(v1::Constraint::equality("node.name", true, "w1"));
    let what = format!("{RUNNING_REPLICAS} replicas with {ENV_LETTERS} letters of environment on one worker");
    measured.push(("write gap, large environment", try_spec(ctx, &what, large, true).await?));
    Ok(measured)
}

/// Creates a service, observes the cluster, and removes the service. Returns the longest time without an accepted
/// write, in ms.
pub(super) async fn try_spec(
    ctx: &mut DrillContext,
    what: &str,
    spec: v1::ServiceSpec,
    must_run: bool,
) -> Result<f64, Error> {
    let (name, replicas) = (spec.name.clone(), spec.replicas);
    let period = Period::begin(ctx, what).await?;
    let before = disk_bytes(ctx);
    ctx.timeline.record(format!("creating {what}"));
    match ctx.client().create_service(spec).await {
        Err(Error::Refused { status, .. }) if names_limit(&status) => {
            ctx.timeline.record(format!("refused: {}", status.message()));
            tokio::time::sleep(ctx.failure_duration(WATCHED_S)).await;
        }
        Err(error) => {
            ctx.violations.push(format!("{what}: refused with an error that does not name the limit: {error}"))
        }
        Ok(_) if must_run => {
            wait_until_running(ctx, &name, replicas as usize).await?;
            ctx.timeline.record(format!("all {replicas} are running"));
        }
        Ok(_) => {
            ctx.timeline.record("accepted");
            tokio::time::sleep(ctx.failure_duration(WATCHED_S)).await;
        }
    }
    check_growth(ctx, what, &before);
    let gap_ms = period.end(ctx).await?;
    remove_if_created(ctx, &name).await?;
    ctx.wait_until_healthy().await?;
    Ok(gap_ms)
}

/// Fails if the number of running tasks ceases to grow before it is `replicas`.
async fn wait_until_running(ctx: &DrillContext, name: &str, replicas: usize) -> Result<(), Error> {
    let request = v1::ListTasksRequest { service: name.to_owned(), ..Default::default() };
    let (mut most, mut patience) = (0, Patience::new(STALL_TIMEOUT, POLL_INTERVAL));
    loop {
        let tasks = ctx.client().list_tasks(request.clone()).await?;
        let running = tasks.iter().filter(|task| task.state == "running").count();
        if running >= replicas {
            return Ok(());
        }
        if running > most {
            (most, patience) = (running, Patience::new(STALL_TIMEOUT, POLL_INTERVAL));
        }
        let seconds = STALL_TIMEOUT.as_secs();
        patience
            .pause(format!("{name}: {running} of {replicas} tasks run, and none has started for {seconds} s"))
            .await?;
    }
}

async fn remove_if_created(ctx: &DrillContext, name: &str) -> Result<(), Error> {
    let services = ctx.client().services().await?;
    if services.iter().any(|service| service.spec.as_ref().is_some_and(|spec| spec.name == name)) {
        ctx.client().remove_service(name).await?;
    }
    Ok(())
}

/// Checks the growth of the managers' data directories.
fn check_growth(ctx: &mut DrillContext, what: &str, before: &[(String, u64)]) {
    for (member, bytes) in disk_bytes(ctx) {
        let grown = bytes.saturating_sub(before.iter().find(|(of, _)| *of == member).map_or(0, |(_, bytes)| *bytes));
        ctx.timeline.record(format!("the data directory of {member} grew by {} KiB", grown >> 10));
        if grown > MAX_GROWTH_BYTES {
            ctx.violations.push(format!("{what}: the directory of {member} grew by {} MiB", grown >> 20));
        }
    }
}

/// Whether an error blames the request and names a number.
pub(super) fn names_limit(status: &tonic::Status) -> bool {
    let blames_request = matches!(
        status.code(),
        Code::InvalidArgument | Code::FailedPrecondition | Code::ResourceExhausted | Code::OutOfRange
    );
    blames_request && status.message().contains(|letter: char| letter.is_ascii_digit())
}

/// Returns the size of each manager's data directory.
fn disk_bytes(ctx: &DrillContext) -> Vec<(String, u64)> {
    let layout = ctx.control().layout();
    layout.all_managers().map(|member| (member.name(), bytes_below(&layout.data_dir(member)))).collect()
}

fn bytes_below(dir: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else { return 0 };
    let bytes = entries.filter_map(Result::ok).map(|entry| match entry.metadata() {
        Ok(data) if data.is_dir() => bytes_below(&entry.path()),
        Ok(data) => data.len(),
        // Removed in the meantime.
        Err(_) => 0,
    });
    bytes.sum()
}
