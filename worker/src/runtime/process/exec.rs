//! Runs a command next to a task: as a child of the agent with the task's environment and working directory, in its own
//! process group. The group is killed if the command exceeds its time limit or the future is dropped.

mod attach;

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use goat_core::model::FailureReason;
use goat_proto::v1::TaskUsage;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};

use super::state::{LaunchSpec, ProcessState};
use super::supervise::{exit_code, reset_oom_score};
use super::{ProcessRuntime, read_blocking};
use crate::persistence::durable;
use crate::runtime::relay::TaskAddress;
use crate::runtime::{Access, AttachedCommand, Error, ExecOutput, UserCommand};
use crate::task::TaskMeta;

/// Output beyond this size is read and discarded.
const MAX_OUTPUT_BYTES: usize = 4 << 10;

#[async_trait::async_trait]
impl Access for ProcessRuntime {
    /// Returns the address on which the task was asked to listen at its start. The worker's address may have changed
    /// since.
    async fn address_of(&self, meta: &TaskMeta) -> Result<TaskAddress, Error> {
        let launch = self.read_launch_spec(meta).await?;
        let host = launch.env.get("GOAT_HOST").and_then(|host| host.parse::<IpAddr>().ok());
        host.map(TaskAddress::from)
            .ok_or_else(|| Error::failed(FailureReason::AgentError, "spec.json contains no address to listen on"))
    }

    async fn exec(&self, meta: &TaskMeta, argv: &[String], limit: Duration) -> Result<ExecOutput, Error> {
        let (command, program) = self.command_of(meta, argv).await?;
        let mut running = RunningCommand::spawn(command).map_err(|error| spawn_error(program, &error))?;
        let code = tokio::time::timeout(limit, running.wait()).await.ok();
        Ok(ExecOutput { code: code.transpose().map_err(Error::unreachable)?.flatten(), output: running.output() })
    }

    async fn usage(&self, meta: &TaskMeta) -> Result<TaskUsage, Error> {
        let read = |path: &Path| Ok(durable::read::<ProcessState>(path)?.map(|state| state.process.usage()));
        read_blocking(self.dir(meta.task).join("state.json"), read).await?.ok_or(Error::ContainerMissing)
    }

    async fn attach(&self, meta: &TaskMeta, user_command: &UserCommand) -> Result<AttachedCommand, Error> {
        if user_command.terminal.is_some() || !user_command.user.is_empty() {
            let problem = "the process runtime has neither terminals nor other users: omit --tty and --user";
            return Err(Error::Unsupported { problem: problem.into() });
        }
        let (mut command, program) = self.command_of(meta, &user_command.argv).await?;
        command.envs(user_command.env.iter().filter_map(|variable| variable.split_once('=')));
        if !user_command.workdir.is_empty() {
            command.current_dir(&user_command.workdir);
        }
        attach::spawn(command).map_err(|error| spawn_error(program, &error))
    }
}

impl ProcessRuntime {
    /// Returns a command with the task's environment and working directory, and the name of its program.
    async fn command_of<'a>(&self, meta: &TaskMeta, argv: &'a [String]) -> Result<(Command, &'a str), Error> {
        let launch = self.read_launch_spec(meta).await?;
        let (program, args) =
            argv.split_first().ok_or_else(|| Error::failed(FailureReason::CommandNotFound, "the command is empty"))?;
        Ok((launch.command(&self.dir(meta.task), program, args).into(), program))
    }

    async fn read_launch_spec(&self, meta: &TaskMeta) -> Result<LaunchSpec, Error> {
        let launch = read_blocking(self.dir(meta.task).join("spec.json"), durable::read::<LaunchSpec>).await?;
        launch.ok_or_else(|| Error::failed(FailureReason::ContainerLost, "spec.json is gone"))
    }
}

/// Failures that the program cannot cause are not attributed to it.
fn spawn_error(program: &str, error: &io::Error) -> Error {
    let problem = format!("{program}: {error}");
    match error.kind() {
        ErrorKind::NotFound => Error::failed(FailureReason::CommandNotFound, problem),
        ErrorKind::PermissionDenied => Error::failed(FailureReason::PermissionDenied, problem),
        ErrorKind::ArgumentListTooLong | ErrorKind::InvalidInput | ErrorKind::IsADirectory => {
            Error::failed(FailureReason::StartFailed, problem)
        }
        _ => Error::Unreachable { problem },
    }
}

/// A command in its own process group, which is killed when this is dropped.
struct ProcessGroup {
    child: Child,
    /// `None` after the command was reaped: the number may be reused.
    group: Option<Pid>,
}

impl ProcessGroup {
    fn spawn(command: &mut Command) -> io::Result<Self> {
        let child = command.process_group(0).spawn()?;
        let group = child.id().and_then(|pid| i32::try_from(pid).ok()).map(Pid::from_raw);
        if let Some(pid) = group {
            // The agent may be protected from the OOM killer; the commands that it runs for a task are not.
            reset_oom_score(&pid.to_string());
        }
        Ok(Self { child, group })
    }

    async fn wait(&mut self) -> io::Result<Option<i32>> {
        let status = self.child.wait().await?;
        self.group = None;
        Ok(exit_code(status))
    }

    fn kill_group(&mut self) {
        if let Some(group) = self.group.take() {
            // The command may just have ended. Tokio reaps the child itself.
            let _ = killpg(group, Signal::SIGKILL);
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.kill_group();
    }
}

/// A command whose output is collected.
struct RunningCommand {
    process: ProcessGroup,
    pipe: pipe::Receiver,
    output_bytes: Vec<u8>,
}

impl RunningCommand {
    fn spawn(mut command: Command) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        let process = ProcessGroup::spawn(command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer))?;
        Ok(Self { process, pipe: pipe::Receiver::from_owned_fd(reader.into())?, output_bytes: Vec::new() })
    }

    /// Waits for the command and returns its exit code. Processes that it left behind are not waited for.
    async fn wait(&mut self) -> io::Result<Option<i32>> {
        let mut buffer = [0; 1_024];
        let mut is_open = true;
        let code = loop {
            tokio::select! {
                biased;
                read = self.pipe.read(&mut buffer), if is_open => match read {
                    Ok(0) | Err(_) => is_open = false,
                    Ok(bytes) => self.append_output(bytes, &buffer),
                },
                code = self.process.wait() => break code?,
            }
        };
        while let Ok(bytes @ 1..) = self.pipe.try_read(&mut buffer) {
            self.append_output(bytes, &buffer);
        }
        Ok(code)
    }

    fn append_output(&mut self, bytes: usize, buffer: &[u8]) {
        let room = MAX_OUTPUT_BYTES - self.output_bytes.len();
        self.output_bytes.extend_from_slice(&buffer[..bytes.min(room)]);
    }

    fn output(&self) -> String {
        String::from_utf8_lossy(&self.output_bytes).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use nix::sys::stat::Mode;

    use super::*;
    use crate::task::samples::meta;
    use goat_system::task_set::TaskSet;

    const PATIENT: Duration = Duration::from_secs(60);

    /// A runtime with a launched task, as far as `exec` and `address_of` need it.
    fn launched(root: &Path) -> ProcessRuntime {
        let runtime = ProcessRuntime::new(root, "/nowhere".into(), &TaskSet::new("test")).expect("created");
        let dir = runtime.dir(meta(1).task);
        durable::make_dir(&dir.join("work")).expect("created");
        let env = BTreeMap::from([("GOAT_HOST".to_owned(), "127.0.0.9".to_owned()), ("A".into(), "b c".into())]);
        let launch = LaunchSpec {
            meta: meta(1),
            argv: vec!["/bin/true".into()],
            env,
            ids: None,
            cgroup: Default::default(),
            workdir: String::new(),
        };
        durable::write(&dir.join("spec.json"), &launch).expect("written");
        runtime
    }

    fn shell(script: &str) -> [String; 3] {
        ["sh".into(), "-c".into(), script.into()]
    }

    #[tokio::test]
    async fn a_command_runs_in_the_tasks_environment_and_directory() {
        let root = tempfile::tempdir().expect("a directory");
        let runtime = launched(root.path());
        let run = async |script: &str| runtime.exec(&meta(1), &shell(script), PATIENT).await;
        let ran = |code, output: &str| Ok(ExecOutput { code: Some(code), output: output.into() });
        assert_eq!(run("echo $A $(basename $PWD) >&2; exit 3").await, ran(3, "b c work\n"));
        assert_eq!(run("kill -9 $$").await, ran(137, ""));
        let lots = run("head -c 100000 /dev/zero").await.expect("it ran");
        assert_eq!((lots.code, lots.output.len()), (Some(0), MAX_OUTPUT_BYTES));
        // A background process with the output open is not waited for.
        let left = run("sleep 1000 & echo $!").await.expect("it ran");
        let pid = left.output.trim().parse().map(Pid::from_raw).expect("a process id");
        assert_eq!((left.code, nix::sys::signal::kill(pid, Signal::SIGKILL)), (Some(0), Ok(())));
        assert_eq!(runtime.address_of(&meta(1)).await, Ok(TaskAddress::from(IpAddr::from([127, 0, 0, 9]))));
    }

    /// Only root may lower an OOM score, as the agent's unit does.
    #[tokio::test]
    async fn a_command_does_not_inherit_the_agents_protection_from_the_oom_killer() {
        const SCORE: &str = "/proc/self/oom_score_adj";
        if std::fs::write(SCORE, "-100").is_err() {
            return eprintln!("not run: this user may not lower an OOM score");
        }
        let root = tempfile::tempdir().expect("a directory");
        let script = "until [ $(cat /proc/$$/oom_score_adj) = 0 ]; do sleep 0.01; done";
        let ran = launched(root.path()).exec(&meta(1), &shell(script), Duration::from_secs(5)).await;
        std::fs::write(SCORE, "0").expect("it may be raised again");
        assert_eq!(ran.map(|ran| ran.code), Ok(Some(0)));
    }

    #[tokio::test]
    async fn a_missing_command_fails_with_a_constant_reason() {
        let root = tempfile::tempdir().expect("a directory");
        let runtime = launched(root.path());
        let spawn_error = async |task, argv: &[&str]| {
            let argv: Vec<String> = argv.iter().map(|word| (*word).to_owned()).collect();
            match runtime.exec(&meta(task), &argv, PATIENT).await {
                Err(Error::Failed { reason, .. }) => reason,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(spawn_error(1, &["/no/such/program"]).await, FailureReason::CommandNotFound);
        assert_eq!(spawn_error(1, &[]).await, FailureReason::CommandNotFound);
        assert_eq!(spawn_error(2, &["true"]).await, FailureReason::ContainerLost);
    }

    #[tokio::test]
    async fn a_command_that_exceeds_its_limit_or_is_dropped_is_killed_with_its_group() {
        let root = tempfile::tempdir().expect("a directory");
        let runtime = launched(root.path());
        let limit = Duration::from_millis(50);
        let late = runtime.exec(&meta(1), &shell("sleep 1000"), limit).await;
        assert_eq!(late, Ok(ExecOutput { code: None, output: String::new() }));

        // Both processes keep the FIFO open; it ends when both are gone.
        let fifo = runtime.dir(meta(1).task).join("work/fifo");
        nix::unistd::mkfifo(&fifo, Mode::S_IRWXU).expect("created");
        let mut held = pipe::OpenOptions::new().open_receiver(&fifo).expect("opened");
        let script = shell("exec 3>fifo; sleep 1000 & echo begun >&3; wait");
        let (meta, mut started) = (meta(1), [0; 6]);
        tokio::select! {
            ran = runtime.exec(&meta, &script, PATIENT) => panic!("{ran:?}"),
            read = read_started(&mut held, &mut started) => read,
        }
        let mut rest = Vec::new();
        let ended = tokio::time::timeout(PATIENT, held.read_to_end(&mut rest)).await;
        ended.expect("both are killed").expect("readable");
    }

    /// Reads until the buffer is full. Before a writer has opened it, the FIFO reads as ended.
    async fn read_started(held: &mut pipe::Receiver, started: &mut [u8]) {
        let mut filled = 0;
        while filled < started.len() {
            held.readable().await.expect("open");
            filled += held.try_read(&mut started[filled..]).unwrap_or(0);
            tokio::task::yield_now().await;
        }
    }
}
