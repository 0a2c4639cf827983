//! A reader of a long log pauses. It must receive every line, and nothing else may be affected.

use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::process::Child;
use tokio::time::Instant;

use super::Period;
use crate::Error;
use crate::cluster::launch;
use crate::drill::context::DrillContext;
use crate::drill::probes::TIMEOUT;
use crate::drill::report::Measurements;
use crate::patience::Patience;

/// About the maximum that the process runtime keeps: two files of 10 MiB.
const LINES: u64 = 600_000;
const PAUSE_S: u64 = 25;
/// Bytes read before the pause; less than what is in flight.
const FIRST_BYTES: usize = 64 << 10;
const READ_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(ctx: &mut DrillContext) -> Result<Measurements, Error> {
    let mut spec = ctx.extra_spec("lines", 1)?;
    spec.command = vec!["/bin/sh".into(), "-c".into(), format!("seq 1 {LINES}; exec sleep 3600")];
    let name = ctx.client().create_service(spec).await?.name;
    let task = format!("{name}.1");
    wait_for_last_line(ctx, &task).await?;
    ctx.timeline.record(format!("{task} has printed {LINES} lines"));

    let what = format!("a reader that pauses for {} s", ctx.failure_duration(PAUSE_S).as_secs());
    let period = Period::begin(ctx, &what).await?;
    let resumed = read(ctx, &task, &what).await?;
    let gap_ms = period.end(ctx).await?;
    let took_ms = resumed.elapsed().as_secs_f64() * 1e3;
    ctx.client().remove_service(&name).await?;
    let healed_ms = ctx.measure_recovery().await?;
    Ok(vec![("pause to last line", took_ms), ("write gap", gap_ms), ("removal to healthy", healed_ms)])
}

/// Reads the task's output with a pause. Returns the end of the pause.
async fn read(ctx: &mut DrillContext, task: &str, what: &str) -> Result<Instant, Error> {
    let mut reader = goatctl(ctx, &["task", "logs", task])?;
    let mut output = reader.stdout.take().ok_or_else(|| Error::failed("goatctl has no output"))?;
    let mut buffer = vec![0; FIRST_BYTES];
    let io = |source| Error::Io { what: "cannot read goatctl's output".into(), source };
    output.read_exact(&mut buffer).await.map_err(io)?;
    let mut lines = count(&buffer);
    tokio::time::sleep(ctx.failure_duration(PAUSE_S)).await;
    ctx.timeline.record(format!("the reader resumes after {lines} lines"));
    let resumed = Instant::now();
    let rest = async {
        loop {
            match output.read(&mut buffer).await? {
                0 => return Ok(()),
                bytes => lines += count(&buffer[..bytes]),
            }
        }
    };
    let rest = tokio::time::timeout(READ_TIMEOUT, rest).await;
    rest.map_err(|_| Error::failed(format!("the output was not complete after {} s", READ_TIMEOUT.as_secs())))?
        .map_err(io)?;
    let ended = reader.wait_with_output().await.map_err(io)?;
    ctx.timeline.record(format!("received {lines} lines; goatctl exited with {}", ended.status));
    if lines != LINES || !ended.status.success() {
        let stderr = String::from_utf8_lossy(&ended.stderr);
        ctx.violations.push(format!("{what}: received {lines} of {LINES} lines, {}: {}", ended.status, stderr.trim()));
    }
    Ok(resumed)
}

fn count(bytes: &[u8]) -> u64 {
    bytes.iter().filter(|byte| **byte == b'\n').count() as u64
}

fn goatctl(ctx: &DrillContext, args: &[&str]) -> Result<Child, Error> {
    let mut command = launch::goatctl_command(ctx.control().layout())?;
    command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().map_err(|source| Error::Io { what: "cannot start goatctl".into(), source })
}

/// Waits until the last line of the task is in its log.
async fn wait_for_last_line(ctx: &DrillContext, task: &str) -> Result<(), Error> {
    let last = format!("{LINES}\n");
    let patience = Patience::new(TIMEOUT, POLL_INTERVAL);
    loop {
        let read = goatctl(ctx, &["task", "logs", "--tail", "1", task])?.wait_with_output().await;
        let read = read.map_err(|source| Error::Io { what: "cannot read goatctl's output".into(), source })?;
        if read.stdout == last.as_bytes() {
            return Ok(());
        }
        let (out, err) = (String::from_utf8_lossy(&read.stdout), String::from_utf8_lossy(&read.stderr));
        patience.pause(format!("{task} has not printed its last line: {out}{err}")).await?;
    }
}
