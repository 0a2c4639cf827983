//! `goat-worker hold DIR`: the process of a task before its program runs. It blocks until the supervisor has recorded
//! its pid, and only then executes the program. If the supervisor dies before that, this process exits without having
//! run anything. Otherwise there could be a process that is recorded nowhere, and a second one would be started next to
//! it.
//!
//! The two communicate over this process's standard input, a socket. The supervisor sends a byte to release the
//! process. If the socket then closes without a message, the program runs; a message contains the reason why it does
//! not.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};

use super::state::{LaunchSpec, StartupMessage, send_message};
use crate::persistence::durable;

const RELEASE: &[u8] = b"\n";

/// A child process that waits to be released.
#[derive(Debug)]
pub(super) struct BlockedChild {
    pub child: Child,
    socket: UnixStream,
}

impl BlockedChild {
    /// Spawns the process in its own process group, with its output in pipes. `dir` is the task's directory.
    pub fn spawn(dir: &Path) -> io::Result<Self> {
        let (socket, child_socket) = UnixStream::pair()?;
        let mut command = Command::new("/proc/self/exe");
        command.arg("hold").arg(dir).stdin(OwnedFd::from(child_socket)).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = command.process_group(0).spawn()?;
        // Closes this process's copy of the child's socket, so that the end of the child's is noticed.
        drop(command);
        Ok(Self { child, socket })
    }

    /// Lets the child execute the program. Returns a message if it could not. A child that was killed in the meantime
    /// counts as started.
    pub fn release(&mut self) -> Option<StartupMessage> {
        let mut reply = Vec::new();
        let exchange = self.socket.write_all(RELEASE).and_then(|()| self.socket.read_to_end(&mut reply));
        exchange.ok().and_then(|_| serde_json::from_slice(&reply).ok())
    }
}

/// Runs the blocked process. Only returns, with its exit code, if the program cannot be executed.
pub fn run(dir: &Path) -> ExitCode {
    // The standard input belongs to the program as soon as it is executed.
    let Ok(socket) = io::stdin().as_fd().try_clone_to_owned() else { return ExitCode::FAILURE };
    let mut socket = UnixStream::from(socket);
    if socket.read_exact(&mut [0]).is_err() {
        return ExitCode::FAILURE;
    }
    send_message(&mut socket, &become_program(dir));
    ExitCode::FAILURE
}

fn become_program(dir: &Path) -> StartupMessage {
    let failed = |reason: &str, problem: String| StartupMessage::Failed { reason: reason.into(), problem };
    let launch = match durable::read::<LaunchSpec>(&dir.join("spec.json")) {
        Ok(Some(launch)) => launch,
        Ok(None) => return failed("start-failed", "spec.json is missing".into()),
        Err(error) => return failed("start-failed", error.to_string()),
    };
    let Some((program, args)) = launch.argv.split_first() else {
        return failed("command-not-found", "the command is empty".into());
    };
    let error = launch.command(dir, program, args).stdin(Stdio::null()).exec();
    let reason = match error.kind() {
        io::ErrorKind::NotFound => "command-not-found",
        io::ErrorKind::PermissionDenied => "permission-denied",
        _ => "start-failed",
    };
    failed(reason, format!("{program}: {error}"))
}
