//! Access to running tasks: their addresses, and commands next to them.

use std::fmt;
use std::pin::Pin;
use std::time::Duration;

use goat_proto::v1::{TaskUsage, VolumeReport};
use tokio::io::{AsyncWrite, DuplexStream};
use tokio::sync::watch;

use super::relay::TaskAddress;
use super::{Error, LogStream, VolumeData};
use crate::task::TaskMeta;

/// The result of a command run next to a task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecOutput {
    /// 128 plus the signal's number if a signal ended the command; `None` if it was killed at its time limit.
    pub code: Option<i32>,
    /// The beginning of the command's output.
    pub output: String,
}

/// A command that a user runs next to a task.
#[derive(Debug, Clone, Default)]
pub struct UserCommand {
    pub argv: Vec<String>,
    /// KEY=VALUE, in addition to the task's environment.
    pub env: Vec<String>,
    /// Empty: as the task.
    pub user: String,
    pub workdir: String,
    /// Runs the command in a terminal of this size.
    pub terminal: Option<TerminalSize>,
}

#[derive(Debug, Clone, Copy)]
pub struct TerminalSize {
    pub columns: u16,
    pub rows: u16,
}

/// A running command of a user.
pub struct AttachedCommand {
    /// Its standard input, which ends when this is dropped.
    pub input: Pin<Box<dyn AsyncWrite + Send>>,
    pub output: LogStream,
    pub control: Box<dyn CommandControl>,
}

impl fmt::Debug for AttachedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AttachedCommand").finish_non_exhaustive()
    }
}

/// Controls a running command of a user.
#[async_trait::async_trait]
pub trait CommandControl: Send + Sync {
    async fn resize(&self, size: TerminalSize);

    /// Whether the command is known to run. Only a runtime that drops unread output after the end has to ask.
    async fn is_running(&self) -> bool {
        true
    }

    /// Waits for the command's end, after its output has ended.
    async fn exit_code(&mut self) -> Result<i32, Error>;

    async fn kill(&mut self);
}

/// Access to a running task for its health check and for users.
#[async_trait::async_trait]
pub trait Access {
    /// The address at which this node reaches the task's ports.
    async fn address_of(&self, meta: &TaskMeta) -> Result<TaskAddress, Error>;

    /// Runs a command in the task's environment and kills it after `limit`. The future may be dropped. An error other
    /// than `Unreachable` is caused by the command or its task.
    async fn exec(&self, meta: &TaskMeta, argv: &[String], limit: Duration) -> Result<ExecOutput, Error>;

    /// Returns the resources that a running task uses.
    async fn usage(&self, _meta: &TaskMeta) -> Result<TaskUsage, Error> {
        Err(Error::Unsupported { problem: "this runtime measures nothing".into() })
    }

    /// Returns the output of ps with these arguments for the task's container, in the JSON of Docker's API.
    async fn list_processes(&self, _meta: &TaskMeta, _arguments: &str) -> Result<Vec<u8>, Error> {
        Err(no_containers())
    }

    /// Fails if the log driver of a running task could not start again.
    async fn check_log_server(&self, _meta: &TaskMeta) -> Result<(), Error> {
        Ok(())
    }

    /// Returns a tar archive of a path in the task's container.
    async fn copy_from(&self, _meta: &TaskMeta, _path: &str) -> Result<LogStream, Error> {
        Err(no_containers())
    }

    /// Extracts a tar archive into a directory of the task's container.
    async fn copy_to(&self, _meta: &TaskMeta, _dir: &str, _archive: DuplexStream) -> Result<(), Error> {
        Err(no_containers())
    }

    /// Deletes a volume with its data. Succeeds if it does not exist, and fails if a container has it.
    async fn remove_volume(&self, _name: &str) -> Result<(), Error> {
        Err(no_containers())
    }

    /// Returns those of the volumes that exist.
    async fn find_volumes(&self, _names: &[String]) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }

    /// Returns the newest report of volumes, which is `None` until the first listing. `None` if the runtime has no volumes.
    fn volume_reports(&self) -> Option<watch::Receiver<Option<VolumeReport>>> {
        None
    }

    /// Returns the access to the files of volumes; `None` if the runtime has no volumes.
    fn volume_data(&self) -> Option<&dyn VolumeData> {
        None
    }

    /// Kills the commands that have a KEY=VALUE which begins with `mark`. Needs no daemon. Returns whether it has killed any.
    async fn kill_marked(&self, _mark: String) -> bool {
        false
    }

    /// Starts a command of a user.
    async fn attach(&self, _meta: &TaskMeta, _command: &UserCommand) -> Result<AttachedCommand, Error> {
        Err(Error::Unsupported { problem: "this runtime does not run commands".into() })
    }
}

fn no_containers() -> Error {
    Error::Unsupported { problem: "the task has no container; use `goatctl exec` with tar".into() }
}
