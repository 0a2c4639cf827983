//! Runs the binary, with a timeout for every operation.

use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};
use tokio::time::timeout;

const DEADLINE: Duration = Duration::from_secs(60);

/// The exit code and output of a command.
#[derive(Debug)]
pub struct CommandResult {
    line: String,
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl CommandResult {
    #[track_caller]
    pub fn assert_success(&self) -> &Self {
        assert_eq!(self.code, 0, "{self:?}");
        self
    }

    /// Asserts the exit code, and that standard error contains `text`.
    #[track_caller]
    pub fn assert_failure(&self, code: i32, text: &str) -> &Self {
        assert_eq!(self.code, code, "{self:?}");
        self.assert_stderr_has(text)
    }

    #[track_caller]
    pub fn assert_stderr_has(&self, text: &str) -> &Self {
        assert!(self.stderr.contains(text), "`{}` does not report {text:?}: {self:?}", self.line);
        self
    }

    #[track_caller]
    pub fn assert_stdout_has(&self, text: &str) -> &Self {
        assert!(self.stdout.contains(text), "`{}` does not print {text:?}: {self:?}", self.line);
        self
    }

    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.assert_success().stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    pub fn lines(&self) -> Vec<&str> {
        self.assert_success().stdout.lines().collect()
    }
}

/// Returns a command with the words of `line` as arguments and these manager addresses.
pub fn command(addresses: &str, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_goatctl"));
    command.args(line.split_whitespace()).env("GOAT_ADDR", addresses).env("TZ", "UTC");
    command.env("GOAT_PLAINTEXT", "true").env_remove("GOAT_CREDENTIALS").env_remove("GOAT_CONTEXT");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

pub async fn goatctl(addresses: &str, line: &str) -> CommandResult {
    start(addresses, line).end().await
}

/// A command that is still running.
pub struct RunningCommand {
    line: String,
    child: Child,
    stdout: Lines<BufReader<ChildStdout>>,
    stderr: Lines<BufReader<ChildStderr>>,
}

pub fn start(addresses: &str, line: &str) -> RunningCommand {
    let mut child = command(addresses, line).spawn().expect("the command starts");
    let stdout = BufReader::new(child.stdout.take().expect("the stream is piped")).lines();
    let stderr = BufReader::new(child.stderr.take().expect("the stream is piped")).lines();
    RunningCommand { line: line.into(), child, stdout, stderr }
}

impl RunningCommand {
    pub async fn next_line(&mut self) -> String {
        let line = timeout(DEADLINE, self.stdout.next_line()).await.expect("a line comes in time");
        line.expect("valid UTF-8").expect("the output goes on")
    }

    /// Waits for a line that contains `text` on standard error.
    pub async fn wait_for_stderr(&mut self, text: &str) {
        let found = async {
            while let Some(line) = self.stderr.next_line().await.expect("valid UTF-8") {
                if line.contains(text) {
                    return;
                }
            }
            panic!("standard error ended without {text:?}");
        };
        timeout(DEADLINE, found).await.expect("the text appears in time");
    }

    pub fn interrupt(&self) {
        let pid = i32::try_from(self.child.id().expect("the command is running")).expect("a valid process ID");
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGINT)
            .expect("it can be signalled");
    }

    /// Waits for the end. Returns the output that has not been read yet.
    pub async fn end(mut self) -> CommandResult {
        let ended = async { tokio::join!(self.child.wait(), read_rest(self.stdout), read_rest(self.stderr)) };
        let (status, stdout, stderr) = timeout(DEADLINE, ended).await.expect("the command ends in time");
        let status = status.expect("it is a child");
        let code = status.code().unwrap_or_else(|| panic!("it was killed: {status}"));
        CommandResult { line: self.line, code, stdout, stderr }
    }
}

async fn read_rest(lines: Lines<impl AsyncBufRead + Unpin>) -> String {
    let mut text = String::new();
    lines.into_inner().read_to_string(&mut text).await.expect("the output is UTF-8");
    text
}
