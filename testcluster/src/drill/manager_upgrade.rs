//! Upgrades all managers to another version one after the other, downgrades them, and finally upgrades them
//! permanently. The other version is this manager acting as a later one, with a command in a newer format. It writes
//! that command as soon as the cluster's format allows it.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Instant;

use super::context::DrillContext;
use super::probes::TIMEOUT;
use super::report::Measurements;
use crate::Error;
use crate::cluster::Options;
use crate::patience::Patience;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Log message of the other version after it has written a command in its new format.
const WRITTEN: &str = "wrote a command of the next format";
/// Log message of a version that is too old.
const REFUSED: &str = "upgrade this manager";

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let this = Options::binaries()?;
    let next = write_next_version(&this, ctx.control().layout().dir.join("next"))?;
    let is_last = ctx.nth == ctx.options.repeat;
    let began = ctx.restart_clock();
    replace_all(ctx, &next, "the next version").await?;
    let there = ctx.recorder()?.longest_gap(began);
    let back_began = Instant::now();
    replace_all(ctx, &this, "this version again").await?;
    let back = ctx.recorder()?.longest_gap(back_began);
    if any_log_contains(ctx, WRITTEN) {
        ctx.violations
            .push("a command that this version cannot read was written before the cluster was upgraded".into());
    }
    // Afterwards this version can no longer manage the cluster.
    if is_last {
        replace_all(ctx, &next, "the next version").await?;
        upgrade_permanently(ctx, &this, &next).await?;
    }
    let ms = |time: Duration| time.as_secs_f64() * 1e3;
    Ok(vec![("write gap, to the next version", ms(there)), ("write gap, and back", ms(back))])
}

/// Fills `dir` with a script that starts the manager as the other version, and returns it.
fn write_next_version(binaries: &Path, dir: PathBuf) -> Result<PathBuf, Error> {
    let (script, program) = (dir.join("goat-manager"), binaries.join("goat-manager"));
    let text = format!("#!/bin/sh\nGOAT_ACT_AS_NEXT_VERSION=1 exec '{}' \"$@\"\n", program.display());
    let write = || {
        std::fs::create_dir_all(&dir)?;
        let mut file = std::fs::File::options().write(true).create(true).truncate(true).mode(0o755).open(&script)?;
        file.write_all(text.as_bytes())
    };
    write().map_err(Error::io("write", &script))?;
    Ok(dir)
}

/// Replaces all managers, followers first, so that the leader changes only once.
async fn replace_all(ctx: &mut DrillContext, binaries: &Path, what: &str) -> Result<(), Error> {
    let leader = ctx.client().status().await?.leader;
    let mut names = ctx.managers();
    names.sort_by_key(|name| *name == leader);
    for name in names {
        replace(ctx, &name, binaries).await?;
        ctx.timeline.record(format!("{name} is running {what}"));
    }
    Ok(())
}

/// Stops a manager with SIGTERM, starts the program from the given directory, and waits until the cluster is healthy.
async fn replace(ctx: &mut DrillContext, name: &str, binaries: &Path) -> Result<(), Error> {
    let status = ctx.client().status().await?;
    ctx.control().stop(name).await?;
    if status.leader == name {
        ctx.term = ctx.wait_for_new_leader(name, status.term).await?;
    }
    ctx.control().start_from(binaries, name).await?;
    ctx.wait_until_healthy().await
}

/// Upgrades the cluster to the new format, and checks that an older manager refuses to run without harming the cluster.
async fn upgrade_permanently(ctx: &mut DrillContext, this: &Path, next: &Path) -> Result<(), Error> {
    let upgraded = ctx.client().upgrade_cluster().await?;
    ctx.timeline.record(format!("upgraded the cluster from format {1} to {0}", upgraded.format, upgraded.before));
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    while !any_log_contains(ctx, WRITTEN) {
        patience.pause("the leader does not use the new format").await?;
    }
    let leader = ctx.client().status().await?.leader;
    let follower = ctx.follower(&leader)?;
    ctx.control().stop(&follower).await?;
    ctx.control().start_from(this, &follower).await?;
    while ctx.control().exit_status(&follower).await?.is_none() {
        patience.pause(format!("{follower} keeps running although its version cannot read the log")).await?;
    }
    if !any_log_contains(ctx, REFUSED) {
        ctx.violations.push(format!("{follower} exited without reporting that it must be upgraded"));
    }
    ctx.timeline.record(format!("{follower} refused to run this version"));
    ctx.control().start_from(next, &follower).await
}

/// Whether the log of any manager contains the text.
fn any_log_contains(ctx: &DrillContext, text: &str) -> bool {
    let layout = ctx.control().layout();
    let logs = ctx.managers().into_iter().map(|name| std::fs::read_to_string(layout.log_path(&name)));
    logs.filter_map(Result::ok).any(|log| log.contains(text))
}
