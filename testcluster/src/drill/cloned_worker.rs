//! Starts an agent with a copy of another worker's data directory, as after cloning a virtual machine. Managers must
//! refuse it, also a new leader that it reaches before the original does, and it must run no task.

use std::path::Path;
use std::time::Duration;

use tokio::process::Command;
use tokio::time::Instant;

use super::context::DrillContext;
use super::failover;
use super::probes::TIMEOUT;
use super::reinstalled::remove_old_nodes;
use super::report::Measurements;
use crate::Error;
use crate::cluster::empty;
use crate::patience::Patience;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let original = ctx.pick_worker()?;
    let copy = ctx.workers().into_iter().find(|worker| *worker != original);
    let copy = copy.ok_or_else(|| Error::failed("the drill needs two workers"))?;
    let lost = vec![copy.clone()];
    ctx.exemptions.lost_nodes.clone_from(&lost);
    ctx.restart_clock();
    ctx.control().kill(&copy, true).await?;
    failover::wait_for_replacements(ctx).await?;
    clone_data_dir(ctx, &original, &copy).await?;
    let started = ctx.restart_clock();
    ctx.control().start(&copy).await?;
    ctx.timeline.record(format!("{copy} started with a copy of the data directory of {original}"));
    let refused = wait_until_refused(ctx, &original, started).await?;

    let killed = Instant::now();
    let mut measured = failover::kill_leader(ctx).await?;
    // The new leader has refused nobody yet.
    let refused_again = wait_until_refused(ctx, &original, killed).await?;

    ctx.control().kill(&copy, false).await?;
    remove_old_nodes(ctx, &lost).await?;
    ctx.control().join(&copy).await?;
    ctx.timeline.record(format!("{copy} joined with an empty data directory"));
    measured.extend([("copy refused", refused), ("copy refused by the new leader", refused_again)]);
    Ok(measured)
}

/// Copies the data directory while its agent stands still, as a snapshot of a disk does.
async fn clone_data_dir(ctx: &DrillContext, original: &str, copy: &str) -> Result<(), Error> {
    let layout = ctx.control().layout();
    let (from, to) = (layout.data_dir_of(original)?, layout.data_dir_of(copy)?);
    empty(&to)?;
    ctx.control().freeze(original).await?;
    let copied = copy_tree(&from, &to).await;
    ctx.control().thaw(original).await?;
    copied
}

async fn copy_tree(from: &Path, to: &Path) -> Result<(), Error> {
    let copied = Command::new("cp").arg("-a").arg(from.join(".")).arg(to).output().await;
    let copied = copied.map_err(Error::io("start", Path::new("cp")))?;
    match copied.status.success() {
        true => Ok(()),
        false => Err(Error::failed(format!("cp: {}", String::from_utf8_lossy(&copied.stderr).trim()))),
    }
}

/// Waits until the managers' status reports the copy. Returns the time since `since` in ms.
async fn wait_until_refused(ctx: &DrillContext, original: &str, since: Instant) -> Result<f64, Error> {
    let expected = format!("worker {original} has two agents");
    let patience = Patience::until(since + TIMEOUT, POLL_INTERVAL);
    while !ctx.client().status().await?.warnings.iter().any(|warning| warning.contains(&expected)) {
        patience.pause(format!("no warning about two agents after {} s", TIMEOUT.as_secs())).await?;
    }
    ctx.timeline.record("the managers report the copy");
    Ok(since.elapsed().as_secs_f64() * 1e3)
}
