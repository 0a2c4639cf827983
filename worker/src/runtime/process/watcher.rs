//! Observes the end of a supervised task by the end of its supervisor, without polling.

use std::fs::OpenOptions;
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::Duration;

use goat_core::model::FailureReason;
use nix::fcntl::OFlag;
use nix::sys::signal::Signal;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tracing::warn;

use super::state::ProcessState;
use crate::persistence::durable;
use crate::task::Exit;

/// Interval of checks after a task without a supervisor was killed.
const GONE_POLL: Duration = Duration::from_millis(20);

/// Reads a FIFO that the supervisor keeps open and nobody writes to, until its end.
#[derive(Debug)]
pub(super) struct Watcher {
    dir: PathBuf,
    /// `None` if no process had the FIFO open any more.
    alive: Option<pipe::Receiver>,
}

impl Watcher {
    /// The supervisor must have opened the FIFO, or be dead.
    pub(super) fn open(dir: PathBuf) -> io::Result<Self> {
        let mut file = OpenOptions::new().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(dir.join("alive"))?;
        // If no process has the FIFO open, epoll never reports it as readable, but a read returns immediately.
        let is_held = !matches!(file.read(&mut [0]), Ok(0));
        let alive = is_held.then(|| pipe::Receiver::from_file(file)).transpose()?;
        Ok(Self { dir, alive })
    }

    /// Waits until the task has ended.
    pub(super) async fn exit(mut self) -> Exit {
        if let Some(alive) = &mut self.alive {
            let mut byte = [0];
            // An error is treated like the end: the file has the exit.
            while alive.read(&mut byte).await.is_ok_and(|bytes| bytes > 0) {}
        }
        let path = self.dir.join("state.json");
        match join_blocking(tokio::task::spawn_blocking(move || durable::read::<ProcessState>(&path))).await {
            Ok(Some(ProcessState { exit: Some(exit), .. })) => exit,
            Ok(Some(state)) => end_unsupervised(state).await,
            Ok(None) => unknown_exit(FailureReason::AgentError, "the supervisor left no state"),
            Err(error) => unknown_exit(FailureReason::AgentError, &error.to_string()),
        }
    }
}

/// Returns the result of blocking work. If the runtime is shutting down, the work is cancelled; then this never
/// returns, so that no conclusions are drawn.
pub(super) async fn join_blocking<T>(work: tokio::task::JoinHandle<T>) -> T {
    match work.await {
        Ok(done) => done,
        Err(error) if error.is_cancelled() => std::future::pending().await,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// Kills a task that has lost its supervisor, since nobody would observe its exit.
async fn end_unsupervised(state: ProcessState) -> Exit {
    if state.process.is_from_another_boot() {
        return unknown_exit(FailureReason::RuntimeDown, "the machine was rebooted while it ran");
    }
    if state.process.exists() {
        warn!(pid = state.process.pid, "a supervisor was killed, so its task is killed too");
        state.process.signal_group(Signal::SIGKILL);
        while state.process.exists() {
            tokio::time::sleep(GONE_POLL).await;
        }
    }
    unknown_exit(FailureReason::SupervisorLost, "its supervisor was killed, so its exit status is unknown")
}

fn unknown_exit(reason: FailureReason, problem: &str) -> Exit {
    Exit { failure: Some((reason.into(), problem.into())), ..Exit::unknown() }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::super::state::Process;
    use super::*;

    /// Generous for slow machines; the test takes milliseconds.
    const SOON: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn the_end_of_a_task_that_died_with_its_supervisor_is_noticed() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut child = Command::new("sleep").arg("60").stdin(Stdio::null()).spawn().expect("started");
        let process = Process::from_pid(child.id() as i32).expect("it runs");
        child.kill().expect("killed");
        child.wait().expect("collected");
        let state = ProcessState { process, started_at_ms: 1, exit: None };
        durable::write(&dir.path().join("state.json"), &state).expect("written");
        nix::unistd::mkfifo(&dir.path().join("alive"), nix::sys::stat::Mode::S_IRWXU).expect("made");
        let watcher = Watcher::open(dir.path().to_owned()).expect("opened");
        let exit = tokio::time::timeout(SOON, watcher.exit()).await.expect("the watcher returns immediately");
        assert_eq!(exit.failure.expect("there is a reason").0, "supervisor-lost");
    }
}
