//! Commands of users in containers, with their input, output and terminal.

use std::fmt::Debug;
use std::sync::Arc;

use bollard::Docker;
use bollard::exec::{ResizeExecOptions, StartExecOptions, StartExecResults};
use bollard::models::ExecConfig;
use futures::{StreamExt, TryStreamExt};
use goat_core::model::TaskId;
use parking_lot::Mutex;
use tracing::debug;

use super::{
    END_POLL, END_TIMEOUT, create_command, exit_code_of, inspect, kill_command, wait_for_exit_code, wait_while_paused,
};
use crate::runtime::docker::daemon::error::{DockerError, into_exec_error};
use crate::runtime::docker::daemon::timeouts::{self, with_timeout};
use crate::runtime::docker::options::non_empty;
use crate::runtime::docker::pauses::Pauses;
use crate::runtime::docker::{DockerRuntime, log_chunk};
use crate::runtime::{AttachedCommand, CommandControl, Error, TerminalSize, UserCommand};
use crate::task::TaskMeta;

pub(super) async fn attach(
    runtime: &DockerRuntime,
    meta: &TaskMeta,
    command: &UserCommand,
) -> Result<AttachedCommand, Error> {
    let client = runtime.client()?;
    let config = ExecConfig {
        attach_stdin: Some(true),
        attach_stdout: Some(true),
        attach_stderr: Some(true),
        tty: Some(command.terminal.is_some()),
        console_size: command.terminal.map(|size| vec![size.rows.into(), size.columns.into()]),
        env: Some(command.env.clone()),
        user: non_empty(&command.user),
        working_dir: non_empty(&command.workdir),
        cmd: Some(command.argv.clone()),
        ..ExecConfig::default()
    };
    let id = create_command(runtime, meta, config).await?;
    let options = StartExecOptions { detach: false, tty: command.terminal.is_some(), output_capacity: None };
    let started = client.start_exec(&id, Some(options)).await.map_err(|error| into_exec_error(error.into()))?;
    let StartExecResults::Attached { output, input } = started else {
        return Err(Error::agent("the daemon did not attach the command"));
    };
    let output = output.map_ok(log_chunk).map_err(|error| DockerError::from(error).into_unreachable()).boxed();
    let control = Box::new(Command { client, id, task: meta.task, pauses: runtime.pauses.clone() });
    Ok(AttachedCommand { input, output, control })
}

struct Command {
    client: Docker,
    id: Arc<str>,
    task: TaskId,
    pauses: Arc<Mutex<Pauses>>,
}

/// Repeats a request for a command that may not have started yet.
async fn repeated<F, T, E>(what: &'static str, request: impl Fn() -> F + Send)
where
    F: Future<Output = Result<T, E>> + Send,
    T: Send,
    E: Debug + Send,
{
    let requests = async {
        while let Err(error) = request().await {
            debug!(?error, what, "a command does not accept a request yet");
            tokio::time::sleep(END_POLL).await;
        }
    };
    if tokio::time::timeout(END_TIMEOUT, requests).await.is_err() {
        debug!(what, "a command did not accept a request in time");
    }
}

#[async_trait::async_trait]
impl CommandControl for Command {
    async fn resize(&self, size: TerminalSize) {
        let resize = || {
            let options = ResizeExecOptions { height: size.rows, width: size.columns };
            with_timeout(timeouts::INSPECT, self.client.resize_exec(&self.id, options))
        };
        // The daemon refuses this until the command has started.
        repeated("resize", resize).await;
    }

    async fn is_running(&self) -> bool {
        inspect(&self.client, &self.id).await.is_ok_and(|found| exit_code_of(&found).is_none())
    }

    async fn exit_code(&mut self) -> Result<i32, Error> {
        wait_for_exit_code(&self.client, &self.id).await
    }

    async fn kill(&mut self) {
        wait_while_paused(&self.pauses, self.task).await;
        // The daemon does not know the process before the command has started.
        repeated("kill", || kill_command(&self.client, &self.id)).await;
    }
}
