//! Simulates disk write errors: strace makes system calls of a running process fail.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use super::programs;
use crate::Error;
use crate::patience::Patience;
use tokio::process::{Child, Command};

const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
const DETACH_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Makes every fsync of the process fail with EIO. The fault is active when this returns.
pub async fn attach(pid: i32) -> Result<Child, Error> {
    let strace = Command::from(programs::command("strace"))
        .args(["-f", "-qqq", "-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:error=EIO", "-p"])
        .arg(pid.to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .kill_on_drop(true)
        .spawn();
    let mut strace = strace.map_err(Error::io("start", Path::new("strace")))?;
    let patience = Patience::new(ATTACH_TIMEOUT, POLL_INTERVAL);
    while !is_traced(pid) {
        if let Ok(Some(status)) = strace.try_wait() {
            return Err(Error::failed(format!(
                "strace cannot attach to process {pid} ({status}); another tracer may be attached"
            )));
        }
        patience.pause(format!("strace did not attach to process {pid} within {} s", ATTACH_TIMEOUT.as_secs())).await?;
    }
    Ok(strace)
}

/// Whether all threads of the process are traced.
fn is_traced(pid: i32) -> bool {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{pid}/task")) else { return false };
    threads.filter_map(Result::ok).all(|thread| {
        let status = std::fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:"));
        // The thread may have exited in the meantime.
        tracer.is_none_or(|tracer| tracer.trim() != "0")
    })
}

/// Ends strace. It detaches on SIGTERM, or exits by itself when the traced process has exited.
pub async fn detach(strace: &mut Child) -> Result<(), Error> {
    if let Some(pid) = strace.id() {
        let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid as i32), nix::sys::signal::Signal::SIGTERM);
    }
    match tokio::time::timeout(DETACH_TIMEOUT, strace.wait()).await {
        Ok(_) => Ok(()),
        Err(_) => Err(Error::failed("strace did not detach from the manager in time")),
    }
}
