//! Processes identified by pid and start time, so that a reused pid is never mistaken for the same process, and the
//! supervisor's children.

use std::fs::OpenOptions;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use goat_system::clock::boot_id;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::process::{Child, Command};

use super::programs;
use crate::Error;

/// Identifies one process, even if its pid is reused later.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessId {
    pub pid: i32,
    /// The start time in kernel ticks since boot.
    pub start_ticks: u64,
    pub boot_id: String,
}

impl ProcessId {
    /// Returns `None` if there is no such process.
    pub fn of(pid: i32) -> Option<Self> {
        Some(Self { pid, start_ticks: stat(pid)?.1, boot_id: boot_id() })
    }

    /// Whether the process is running. A zombie is not.
    pub fn is_alive(&self) -> bool {
        self.boot_id == boot_id()
            && stat(self.pid).is_some_and(|(state, start)| start == self.start_ticks && state != 'Z')
    }

    /// Signals the process if it is still running.
    pub fn signal(&self, signal: Signal) {
        if self.is_alive() {
            let _ = kill(Pid::from_raw(self.pid), signal);
        }
    }

    /// Signals the process group that this process leads, if it is still running.
    pub fn signal_group(&self, signal: Signal) {
        if self.is_alive() {
            let _ = killpg(Pid::from_raw(self.pid), signal);
        }
    }
}

/// Returns the state and the start time. The preceding name field may contain any characters, including parentheses.
fn stat(pid: i32) -> Option<(char, u64)> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = text.rsplit_once(')')?.1.split_whitespace();
    let state = fields.next()?.chars().next()?;
    Some((state, fields.nth(18)?.parse().ok()?))
}

/// Returns the parent of a process, or `None` if there is no such process.
pub fn parent_of(pid: i32) -> Option<i32> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    text.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()
}

/// Returns a field of `/proc/PID/status` in KiB, such as `VmRSS:`.
pub fn memory_kib(pid: i32, field: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Returns the arguments of all processes that this user can inspect.
pub fn command_lines() -> Vec<(i32, Vec<String>)> {
    let Ok(entries) = std::fs::read_dir("/proc") else {
        return Vec::new();
    };
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<i32>().ok());
    pids.filter_map(|pid| {
        let bytes = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let text = String::from_utf8(bytes).ok()?;
        Some((pid, text.split_terminator('\0').map(str::to_owned).collect()))
    })
    .collect()
}

/// A child process of the supervisor.
#[derive(Debug)]
pub struct Running {
    pub id: ProcessId,
    child: Child,
    pub is_frozen: bool,
}

impl Running {
    /// Starts a program and appends its output to `log`. The program gets its own process group, so that Ctrl-C in the
    /// terminal only reaches the supervisor. Its environment lacks the variables that would override its options; `env`
    /// is added.
    pub fn start(program: &Path, args: &[String], env: &[(String, String)], log: &Path) -> Result<Self, Error> {
        let out = OpenOptions::new().create(true).append(true).open(log).map_err(Error::io("open", log))?;
        let err = out.try_clone().map_err(Error::io("open", log))?;
        let mut command = Command::new(program);
        command.args(args).stdin(Stdio::null()).stdout(out).stderr(err).process_group(0).kill_on_drop(true);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("GOAT_")) {
            command.env_remove(name);
        }
        // Docker daemons search for system programs themselves.
        command.env("PATH", programs::search_path());
        command.envs(env.iter().map(|(name, value)| (name, value)));
        let child = command.spawn().map_err(Error::io("start", program))?;
        let id = child.id().and_then(|pid| ProcessId::of(pid as i32));
        let id = id
            .ok_or_else(|| Error::failed(format!("{} exited immediately; see {}", program.display(), log.display())))?;
        Ok(Self { id, child, is_frozen: false })
    }

    /// Describes how the process ended, if it has: `code 1`, `signal 9`.
    pub fn ended(&mut self) -> Option<String> {
        self.child.try_wait().ok().flatten().map(|status| {
            use std::os::unix::process::ExitStatusExt;
            match (status.code(), status.signal()) {
                (Some(code), _) => format!("code {code}"),
                (None, Some(signal)) => format!("signal {signal}"),
                (None, None) => "unknown".to_owned(),
            }
        })
    }

    /// Signals the process. Its pid cannot have been reused, since the supervisor has not reaped it yet.
    pub fn signal(&mut self, signal: Signal) -> Result<(), Error> {
        match kill(Pid::from_raw(self.id.pid), signal) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(errno) => {
                return Err(Error::failed(format!("cannot signal process {}: {errno}", self.id.pid)));
            }
        }
        match signal {
            Signal::SIGSTOP => self.is_frozen = true,
            Signal::SIGCONT => self.is_frozen = false,
            _ => {}
        }
        Ok(())
    }

    /// Stops the process with SIGTERM, and with SIGKILL after `grace`. Returns whether SIGTERM was sufficient.
    pub async fn stop(&mut self, grace: Duration) -> Result<bool, Error> {
        self.signal(Signal::SIGTERM)?;
        self.signal(Signal::SIGCONT)?;
        if tokio::time::timeout(grace, self.child.wait()).await.is_ok() {
            return Ok(true);
        }
        self.kill().await?;
        Ok(false)
    }

    /// Kills the process with SIGKILL and waits until it has ended.
    pub async fn kill(&mut self) -> Result<(), Error> {
        self.signal(Signal::SIGKILL)?;
        let gone = tokio::time::timeout(Duration::from_secs(10), self.child.wait()).await;
        gone.map_err(|_| Error::failed(format!("process {} did not end after SIGKILL", self.id.pid)))?
            .map(drop)
            .map_err(|source| Error::Io { what: format!("cannot wait for process {}", self.id.pid), source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_with_a_reused_pid_is_not_mistaken_for_the_original() {
        let own = ProcessId::of(std::process::id() as i32).expect("this process exists");
        assert!(own.is_alive());
        assert!(!ProcessId { start_ticks: own.start_ticks + 1, ..own.clone() }.is_alive());
        assert!(!ProcessId { boot_id: "another".into(), ..own }.is_alive());
        assert_eq!(ProcessId::of(i32::MAX), None);
    }
}
