//! Saturates the machine's CPU and disk for a while, which no member may mistake for a failure.

use std::path::Path;
use std::process::Stdio;

use tokio::process::Command;

use super::context::DrillContext;
use super::report::Measurements;
use crate::cluster::programs;
use crate::error::Error;

const LOADED_S: u64 = 60;

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let length = ctx.failure_duration(LOADED_S);
    let dir = ctx.control().layout().dir.join("load");
    std::fs::create_dir_all(&dir).map_err(Error::io("make", &dir))?;
    let began = ctx.restart_clock();
    let stress = Command::from(programs::command("stress-ng"))
        // One process per CPU, and two that write and sync continuously.
        .args(["--cpu", "0", "--hdd", "2", "--hdd-opts", "fsync", "--hdd-bytes", "256m", "--timeout"])
        .arg(length.as_secs().to_string())
        .arg("--temp-path")
        .arg(&dir)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .kill_on_drop(true)
        .spawn();
    let mut stress = stress.map_err(Error::io("start", Path::new("stress-ng")))?;
    ctx.timeline.record(format!("full load on CPU and disk for {} s", length.as_secs()));
    let status = stress.wait().await.map_err(Error::io("wait for", Path::new("stress-ng")))?;
    let gap = ctx.recorder()?.longest_gap(began);
    ctx.timeline.record(format!("longest time without an accepted write {} ms", gap.as_millis()));
    if !status.success() || began.elapsed() < length {
        return Err(Error::failed(format!("stress-ng exited early ({status}); the machine was not under full load")));
    }
    Ok(vec![("write gap", gap.as_secs_f64() * 1e3)])
}
