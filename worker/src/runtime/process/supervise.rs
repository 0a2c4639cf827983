//! `goat-worker supervise DIR`: the process between the agent and one task. It outlives the agent; it must stay small and
//! must not fail.
//!
//! ```text
//! detach -> open `alive` -> spawn a blocked child (`blocked_child`) -> state.json -> release it -> one line to the
//! agent
//!        -> wait -> kill what the task left -> state.json with the exit -> exit, which closes `alive`
//! ```
//! Termination signals are forwarded to the task, because they are meant for it, for instance when the machine shuts
//! down.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitCode, ExitStatus};
use std::sync::mpsc;
use std::time::Duration;

use goat_core::model::{FailureReason, OnDisconnect};
use goat_system::clock;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::{Pid, setpgid, setsid};

use super::blocked_child::BlockedChild;
use super::cgroup::Cgroup;
use super::logs::{LogWriter, OutputStream};
use super::state::{LaunchSpec, Process, ProcessState, StartupMessage, send_message};
use crate::lease::LeaseFile;
use crate::persistence::durable;
use crate::task::Exit;

/// How long to wait for the rest of the output after the task's processes are gone.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// Why the task was not started.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{problem}")]
    Task { reason: FailureReason, problem: String },
    #[error("{0:?}")]
    NotStarted(Box<StartupMessage>),
    #[error(transparent)]
    File(#[from] durable::Error),
    #[error("{what}: {source}")]
    Io { what: &'static str, source: io::Error },
}

impl Error {
    fn into_message(self) -> StartupMessage {
        if let Self::NotStarted(message) = self {
            return *message;
        }
        let reason = match &self {
            Self::Task { reason, .. } => *reason,
            Self::File(error) if error.is_disk_full() => FailureReason::DiskFull,
            Self::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull => FailureReason::DiskFull,
            _ => FailureReason::StartFailed,
        };
        StartupMessage::Failed { reason: reason.into(), problem: self.to_string() }
    }
}

fn io_error(what: &'static str) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Io { what, source }
}

/// Runs the supervisor. `dir` is the task's directory. Returns this process's exit code.
pub fn run(dir: &Path) -> ExitCode {
    detach();
    reset_oom_score("self");
    // The kernel's default. The agent keeps its own memory out of core dumps.
    let _ = std::fs::write("/proc/self/coredump_filter", "0x33");
    match start(dir) {
        Ok(running) => {
            send_message(&mut io::stdout(), &StartupMessage::Started(running.state.clone()));
            running.wait_and_record();
            ExitCode::SUCCESS
        }
        Err(error) => {
            send_message(&mut io::stdout(), &error.into_message());
            ExitCode::FAILURE
        }
    }
}

/// Makes this process independent of the signals that the agent and its terminal receive. A session of its own is only needed
/// with a terminal. Linux can divide the processors evenly among sessions (`sched_autogroup_enabled`): if hundreds of tasks
/// with a session each start or stop at the same time, the agent's heartbeats come too late.
fn detach() {
    let has_terminal = File::open("/dev/tty").is_ok();
    // Both only fail for the leader of a session, which is already detached.
    let _ = if has_terminal { setsid().map(drop) } else { setpgid(Pid::from_raw(0), Pid::from_raw(0)) };
}

/// Resets a lowered OOM score: the agent's unit may protect the agent from the OOM killer, but a task that uses up the
/// memory must not be protected. `process` is the directory in `/proc`.
pub(crate) fn reset_oom_score(process: &str) {
    reset_lowered_score(Path::new(&format!("/proc/{process}/oom_score_adj")));
}

fn reset_lowered_score(path: &Path) {
    let score = std::fs::read_to_string(path).ok().and_then(|text| text.trim().parse::<i32>().ok());
    if score.is_some_and(|score| score < 0) {
        let _ = std::fs::write(path, "0");
    }
}

struct SupervisedTask {
    state_path: PathBuf,
    state: ProcessState,
    child: Child,
    cgroup: Cgroup,
    /// Receives a message when each of the two pipes has been read to its end.
    output: mpsc::Receiver<()>,
    _alive: File,
    _lock: Flock<File>,
}

/// Whether the task may still start. An agent that was frozen during a start may continue it long after its lease has
/// expired.
fn may_start(dir: &Path, launch: &LaunchSpec) -> Result<bool, Error> {
    let on_disconnect = launch.meta.on_disconnect;
    let Some(root) = dir.parent().and_then(Path::parent).filter(|_| on_disconnect.is_leased()) else {
        return Ok(true);
    };
    let lease = LeaseFile::read(root)?;
    let may_be_extended = on_disconnect == OnDisconnect::StopIfIsolated;
    Ok(lease.is_some_and(|lease| clock::boot_ms() < lease.end_ms(may_be_extended)))
}

fn start(dir: &Path) -> Result<SupervisedTask, Error> {
    let lock = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(dir.join("lock"));
    let lock = Flock::lock(lock.map_err(io_error("lock"))?, FlockArg::LockExclusiveNonblock)
        .map_err(|(_, errno)| io_error("a supervisor already runs this task")(errno.into()))?;
    let alive = OpenOptions::new().read(true).write(true).open(dir.join("alive")).map_err(io_error("alive"))?;
    let missing = || Error::Task { reason: FailureReason::StartFailed, problem: "spec.json is missing".into() };
    let launch: LaunchSpec = durable::read(&dir.join("spec.json"))?.ok_or_else(missing)?;
    if !may_start(dir, &launch)? {
        return Err(Error::Task { reason: FailureReason::LeaseExpired, problem: "the lease has expired".into() });
    }
    let log = LogWriter::open(dir).map_err(io_error("log"))?;
    let mut blocked_child = BlockedChild::spawn(dir).map_err(io_error("cannot spawn a process for the task"))?;
    let started_at_ms = clock::now_ms();
    // Before other threads start: they would not inherit the blocked signals.
    forward_signals(blocked_child.child.id());
    let output = copy_output(&mut blocked_child.child, log);
    let state_path = dir.join("state.json");
    match record_and_release(&mut blocked_child, &launch.cgroup, started_at_ms, &state_path) {
        Ok(state) => {
            let (child, cgroup) = (blocked_child.child, launch.cgroup);
            Ok(SupervisedTask { state_path, state, child, cgroup, output, _alive: alive, _lock: lock })
        }
        Err(error) => {
            let _ = killpg(Pid::from_raw(blocked_child.child.id() as i32), Signal::SIGKILL);
            let _ = blocked_child.child.wait();
            launch.cgroup.remove();
            // The recorded process never ran the task's program.
            let _ = durable::remove(&state_path);
            Err(error)
        }
    }
}

/// Records the child's pid, so that it can be found whatever happens, and releases it.
fn record_and_release(
    blocked_child: &mut BlockedChild,
    cgroup: &Cgroup,
    started_at_ms: u64,
    state_path: &Path,
) -> Result<ProcessState, Error> {
    let problem = "the limits need a cgroup; remove them, or run the agent as root";
    cgroup.create(blocked_child.child.id()).map_err(io_error(problem))?;
    let process = Process::from_pid(blocked_child.child.id() as i32);
    let process = process.ok_or_else(|| io_error("/proc")(io::ErrorKind::NotFound.into()))?;
    let state = ProcessState { process, started_at_ms, exit: None };
    durable::write(state_path, &state)?;
    blocked_child.release().map_or(Ok(state), |message| Err(Error::NotStarted(Box::new(message))))
}

/// Stores the task's output, with one thread per pipe.
fn copy_output(child: &mut Child, log: LogWriter) -> mpsc::Receiver<()> {
    let (done, output) = mpsc::channel();
    let log = std::sync::Arc::new(parking_lot::Mutex::new(log));
    let spawn_copier = |pipe: Option<Box<dyn io::Read + Send>>, stream: OutputStream| {
        let (Some(pipe), log, done) = (pipe, log.clone(), done.clone()) else {
            return;
        };
        std::thread::spawn(move || {
            super::logs::copy_output(pipe, stream, &log);
            let _ = done.send(());
        });
    };
    spawn_copier(child.stdout.take().map(|pipe| Box::new(pipe) as _), OutputStream::Stdout);
    spawn_copier(child.stderr.take().map(|pipe| Box::new(pipe) as _), OutputStream::Stderr);
    output
}

/// Forwards termination signals to the task. They are blocked only now, since the task would have inherited that.
fn forward_signals(pid: u32) {
    let signals = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]);
    if signals.thread_block().is_err() {
        return;
    }
    std::thread::spawn(move || {
        while let Ok(signal) = signals.wait() {
            let signal = if signal == Signal::SIGHUP { Signal::SIGTERM } else { signal };
            let _ = killpg(Pid::from_raw(pid as i32), signal);
        }
    });
}

impl SupervisedTask {
    fn wait_and_record(mut self) {
        let pid = Pid::from_raw(self.state.process.pid);
        // Does not reap the process yet: as long as it is a zombie, its pid and its group cannot be reused.
        while let Err(nix::errno::Errno::EINTR) = waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT) {}
        let at_ms = clock::now_ms();
        let _ = killpg(pid, Signal::SIGKILL);
        let status = self.child.wait();
        let has_oom_kill = self.cgroup.has_oom_kill();
        self.cgroup.remove();
        for _ in 0..2 {
            let _ = self.output.recv_timeout(OUTPUT_TIMEOUT);
        }
        let code = status.ok().and_then(exit_code);
        self.state.exit = Some(Exit { code, at_ms, is_oom: has_oom_kill && code != Some(0), ..Exit::default() });
        // Not synced: after a reboot the exit does not count. Retried, since a full disk may have space again later; without
        // the record the exit counts as unknown.
        for _ in 0..50 {
            if durable::write_unsynced(&self.state_path, &self.state).is_ok() {
                return;
            }
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

pub(super) fn exit_code(status: ExitStatus) -> Option<i32> {
    status.code().or_else(|| status.signal().map(|signal| 128 + signal))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A plain file stands in for the kernel's, in which a score below 0 requires `CAP_SYS_RESOURCE`.
    #[test]
    fn only_a_lowered_oom_score_is_reset() {
        let file = tempfile::NamedTempFile::new().expect("it can be created");
        for (inherited, expected) in [("-500\n", "0"), ("-1\n", "0"), ("300\n", "300\n")] {
            std::fs::write(file.path(), inherited).expect("it is writable");
            reset_lowered_score(file.path());
            assert_eq!(std::fs::read_to_string(file.path()).expect("it is readable"), expected);
        }
    }
}
