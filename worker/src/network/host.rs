//! Runs programs and opens sockets in the network namespace of the Docker daemon, which is usually the agent's own.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::process::{Output, Stdio};
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use serde::de::DeserializeOwned;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::process::Command;

/// Time limit of a program. Each one makes a few calls to the kernel.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum length of the error message of a program.
const MAX_ERROR_CHARS: usize = 400;

/// The machine as the Docker daemon sees it.
#[derive(Debug)]
pub(crate) struct Host {
    /// `None` for the agent's own namespace.
    namespace: Option<File>,
}

impl Host {
    pub const OWN: Self = Self { namespace: None };

    /// Finds the namespace of the process behind a daemon's socket.
    pub async fn of_daemon(socket: &str) -> io::Result<Self> {
        // A daemon in another namespace of processes has no id here. The agent then must run in the host's network.
        let pid = UnixStream::connect(socket).await?.peer_cred()?.pid().filter(|pid| *pid > 0);
        let Some(pid) = pid else { return Ok(Self::OWN) };
        let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
        let is_own = namespace.metadata()?.ino() == fs::metadata("/proc/self/ns/net")?.ino();
        Ok(Self { namespace: (!is_own).then_some(namespace) })
    }

    /// Whether the namespace is not the agent's own.
    pub const fn is_elsewhere(&self) -> bool {
        self.namespace.is_some()
    }

    #[cfg(test)]
    pub const fn in_namespace(namespace: File) -> Self {
        Self { namespace: Some(namespace) }
    }

    /// Whether the daemon and the agent share their network.
    pub const fn is_own_namespace(&self) -> bool {
        self.namespace.is_none()
    }

    /// Calls a quick function in the namespace. The sockets and processes that it creates stay there.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        let Some(namespace) = &self.namespace else { return work() };
        let runtime = tokio::runtime::Handle::current();
        let in_namespace = || {
            setns(namespace, CloneFlags::CLONE_NEWNET)?;
            let _runtime = runtime.enter();
            work()
        };
        let result = std::thread::scope(|scope| scope.spawn(in_namespace).join());
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Runs a command line, whose words contain no blanks.
    pub async fn output(&self, line: &str, input: &str) -> io::Result<Output> {
        let mut words = line.split_whitespace();
        let mut command = Command::new(words.next().unwrap_or_default());
        command.args(words).env("LC_ALL", "C").kill_on_drop(true);
        // A daemon that the program starts must outlive an agent that is interrupted in a terminal.
        command.process_group(0).current_dir("/");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = self.enter(|| command.spawn())?;
        let mut stdin = child.stdin.take().expect("it is a pipe");
        // A program that fails may not read everything. Its own message says why.
        let write = async move { _ = stdin.write_all(input.as_bytes()).await };
        let finished = async { tokio::join!(write, child.wait_with_output()).1 };
        tokio::time::timeout(PROGRAM_TIMEOUT, finished).await?
    }

    /// Runs a command line that must succeed, and returns its output.
    pub async fn run(&self, line: &str, input: &str) -> Result<String, String> {
        let output = self.output(line, input).await.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => format!("`{line}` is not installed; install {}", package_of(line)),
            _ => format!("`{line}` failed: {error}"),
        })?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let message = String::from_utf8_lossy(&output.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
        let remedy = match &message {
            text if text.contains("Unknown device type") => "; the kernel needs the modules vxlan and bridge",
            text if text.contains("not permitted") => "; networks need an agent that runs as root",
            _ => "",
        };
        Err(format!("`{line}` failed: {message:.MAX_ERROR_CHARS$}{remedy}"))
    }

    /// Runs a command line that prints a JSON array.
    pub async fn list<T: DeserializeOwned>(&self, line: &str) -> Result<Vec<T>, String> {
        let output = self.run(line, "").await?;
        let json = if output.trim().is_empty() { "[]" } else { &output };
        serde_json::from_str(json).map_err(|error| format!("the output of `{line}` is invalid: {error}"))
    }

    /// Runs commands of `ip` or `bridge`, if there are any.
    pub async fn batch(&self, program: &str, lines: &[String]) -> Result<(), String> {
        if !lines.is_empty() {
            self.run(&format!("{program} -batch -"), &(lines.join("\n") + "\n")).await?;
        }
        Ok(())
    }
}

fn package_of(line: &str) -> &str {
    match line.split(' ').next().unwrap_or_default() {
        "ip" | "bridge" => "iproute2",
        "nft" => "nftables",
        "wg" => "wireguard-tools",
        program => program,
    }
}
