//! Drills that restore a snapshot: the whole cluster after all managers have lost their data, or services that were
//! removed or changed by mistake.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Instant;

use super::context::DrillContext;
use super::probes::TIMEOUT;
use super::report::Measurements;
use super::topology::OnDisconnect;
use crate::Error;
use crate::cluster::launch;
use crate::patience::Patience;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const DOWN_S: u64 = 10;
/// Number of replicas after the mistaken scaling.
const REDUCED_REPLICAS: u32 = 1;

/// Kills all managers and deletes their data. Only an automatic snapshot remains.
pub(super) async fn restore(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let file = copy_automatic_snapshot(ctx).await?;
    // Replaces a task, so that the snapshot does not contain its successor.
    replace_task(ctx).await?;
    ctx.restart_checks();
    ctx.resume_writes();
    let victims = ctx.managers();
    let killed = ctx.restart_clock();
    ctx.exemptions.may_fail_requests = true;
    ctx.exemptions.may_stop.push(OnDisconnect::Stop);
    // Writes after the snapshot are lost, so they are not verified.
    ctx.abandon().await;
    futures::future::try_join_all(victims.iter().map(|name| ctx.control().kill(name, false))).await?;
    ctx.timeline.record_at(killed, format!("SIGKILL {}, permanently", victims.join(", ")));
    tokio::time::sleep_until(killed + ctx.failure_duration(DOWN_S)).await;
    let Some((first, others)) = victims.split_first() else { return Err(Error::usage("this drill requires managers")) };
    let began = Instant::now();
    ctx.control().restore(first, &file).await?;
    let restored_ms = began.elapsed().as_secs_f64() * 1e3;
    ctx.timeline.record(format!("{first} was restored from {}", file_name(&file)));
    ctx.resume_writes();
    let accepted = ctx.wait_for_accepted_write(began).await?;
    ctx.timeline.record(format!("{first} is the leader of a single-member cluster"));
    for name in others {
        ctx.control().join(name).await?;
        ctx.timeline.record(format!("{name} joins again"));
    }
    ctx.wait_until_healthy().await?;
    ctx.term = ctx.client().status().await?.term;
    let whole_ms = began.elapsed().as_secs_f64() * 1e3;
    Ok(vec![
        ("restore command", restored_ms),
        ("restore start to next accepted write", accepted),
        ("restore start to healthy, three managers", whole_ms),
    ])
}

/// Stops the writes and copies the first automatic snapshot that contains all of them.
async fn copy_automatic_snapshot(ctx: &mut DrillContext) -> Result<PathBuf, Error> {
    ctx.stop_writes().await?;
    let index = ctx.client().status().await?.read.unwrap_or_default().index;
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    let dir = ctx.control().layout().backups();
    let (name, from) = loop {
        if let Some((_, name)) = newest_snapshot(&dir)?.filter(|(found, _)| *found >= index) {
            break (name.clone(), dir.join(name));
        }
        let seconds = TIMEOUT.as_secs();
        patience.pause(format!("no snapshot with index {index} in {} after {seconds} s", dir.display())).await?;
    };
    // Older automatic snapshots are deleted.
    let copy = ctx.control().layout().dir.join("load").join(name);
    std::fs::create_dir_all(ctx.control().layout().dir.join("load")).map_err(Error::io("make", &copy))?;
    std::fs::copy(&from, &copy).map_err(Error::io("copy", &from))?;
    ctx.timeline.record(format!("automatic snapshot: {}", file_name(&copy)));
    Ok(copy)
}

/// Returns the index and name of the newest snapshot.
fn newest_snapshot(dir: &Path) -> Result<Option<(u64, String)>, Error> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(Error::io("list", dir))? {
        names.push(entry.map_err(Error::io("list", dir))?.file_name().to_string_lossy().into_owned());
    }
    let index = |name: &String| name.split('-').nth(3).and_then(|digits| digits.parse().ok());
    Ok(names.into_iter().filter_map(|name| Some((index(&name)?, name))).max())
}

async fn replace_task(ctx: &DrillContext) -> Result<(), Error> {
    let name = ctx.service(OnDisconnect::Keep).to_owned();
    let replicas = replicas(ctx, &name).await?;
    for wanted in [replicas - 1, replicas] {
        ctx.client().scale_service(&name, wanted).await?;
        ctx.wait_until_healthy().await?;
    }
    ctx.timeline.record(format!("{name} has a new task in slot {replicas} that the snapshot does not contain"));
    Ok(())
}

async fn replicas(ctx: &DrillContext, name: &str) -> Result<u32, Error> {
    let services = ctx.client().services().await?;
    let service = services.iter().find(|service| service.spec.as_ref().is_some_and(|spec| spec.name == name));
    service
        .map(|service| service.replicas_desired)
        .ok_or_else(|| Error::failed(format!("service {name} does not exist")))
}

/// Removes one service and scales another by mistake, and restores both: once after the removal has completed, and once
/// while it is in progress.
pub(super) async fn undo(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    ctx.exemptions.may_stop.extend([OnDisconnect::Keep, OnDisconnect::Stop]);
    let layout = ctx.control().layout().clone();
    let file = layout.dir.join("load").join("before.snapshot");
    std::fs::create_dir_all(layout.dir.join("load")).map_err(Error::io("make", &file))?;
    let _ = std::fs::remove_file(&file);
    let began = Instant::now();
    launch::goatctl(&layout, &["operator", "snapshot", "save", &file.display().to_string()]).await?;
    let saved_ms = began.elapsed().as_secs_f64() * 1e3;
    let mut longest_ms: f64 = 0.0;
    for waits in [true, false] {
        make_mistakes(ctx, waits).await?;
        let began = Instant::now();
        // Only the drill's services are restored, since the recorder's services change continuously.
        let names = ctx.services.iter().map(|(_, name)| name.as_str());
        let file = file.display().to_string();
        let args: Vec<_> = ["operator", "snapshot", "restore", &file, "--yes"].into_iter().chain(names).collect();
        let output = launch::goatctl(&layout, &args).await?;
        ctx.timeline.record(output.lines().last().unwrap_or_default().to_owned());
        ctx.wait_until_healthy().await?;
        longest_ms = longest_ms.max(began.elapsed().as_secs_f64() * 1e3);
        let again = launch::goatctl(&layout, &args).await?;
        if !again.contains("nothing to do") {
            ctx.violations.push(format!("a second restore made changes: {again}"));
        }
    }
    Ok(vec![("saving", saved_ms), ("restore to healthy, maximum", longest_ms)])
}

/// Removes one service and scales another. With `waits`, returns when the service is gone.
async fn make_mistakes(ctx: &DrillContext, waits: bool) -> Result<(), Error> {
    let (removed, scaled) = (ctx.service(OnDisconnect::Keep).to_owned(), ctx.service(OnDisconnect::Stop).to_owned());
    ctx.client().scale_service(&scaled, REDUCED_REPLICAS).await?;
    if waits {
        launch::goatctl(ctx.control().layout(), &["service", "rm", &removed]).await?;
    } else {
        ctx.client().remove_service(&removed).await?;
    }
    ctx.timeline.record(format!("removed {removed} and scaled {scaled} to {REDUCED_REPLICAS} by mistake"));
    Ok(())
}

fn file_name(file: &Path) -> String {
    file.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
