//! Runs the steps of `steps.sh` on a machine, with the system's `ssh`. All steps share one connection.

use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::process::{Output, Stdio};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::cli::SshFlags;
use crate::exit::Failure;
use crate::terminal::printable;

const STEPS: &str = include_str!("steps.sh");
/// The exit code with which ssh reports its own errors.
const SSH_FAILED: i32 = 255;
/// The last lines of a failed step that are shown.
const MAX_ERROR_LINES: usize = 20;
const OPTIONS: [&str; 6] = [
    "ControlMaster=auto",
    "ControlPersist=30",
    "ConnectTimeout=15",
    "ServerAliveInterval=15",
    "RemoteCommand=none",
    "ClearAllForwardings=yes",
];

enum Access {
    Root,
    Sudo,
    SudoWithPassword(String),
}

pub(super) struct Ssh {
    pub destination: String,
    /// The machine's address in this connection.
    pub reached_address: String,
    config: Option<PathBuf>,
    /// Has the socket of the shared connection.
    dir: TempDir,
    access: Access,
}

/// A destination may come from a label of the cluster, and ssh passes parts of it to `ProxyCommand`.
fn check_destination(text: &str) -> Result<(), Failure> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"@.-_:/[]".contains(&byte);
    if (1..=128).contains(&text.len()) && !text.starts_with('-') && !text.contains("@-") && text.bytes().all(is_plain) {
        return Ok(());
    }
    Err(Failure::usage(format!("{text:.128?} is not a destination"))
        .with_hint("use [USER@]HOST or ssh://USER@HOST:PORT, with at most 128 characters"))
}

/// Returns the value of a line `KEY=VALUE`. A login script may have printed other lines.
pub(super) fn value_of<'a>(output: &'a str, key: &str) -> &'a str {
    output.lines().rev().find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).unwrap_or_default().trim()
}

impl Ssh {
    pub async fn connect(destination: &str, flags: &SshFlags) -> Result<Self, Failure> {
        check_destination(destination)?;
        // The path of a socket must be short, which that of TMPDIR on macOS is not.
        let dir = tempfile::Builder::new().prefix("goatctl-").tempdir_in("/tmp");
        let dir = dir.map_err(|error| Failure::failed(format!("cannot create a directory in /tmp: {error}")))?;
        let destination = destination.to_owned();
        let config = flags.ssh_config.clone();
        let mut ssh = Self { destination, reached_address: String::new(), config, dir, access: Access::Root };
        let script = r#"echo; echo "connection=$SSH_CONNECTION"; echo "user=$(id -u)"
            [ "$(id -u)" = 0 ] || ! sudo -n true 2>/dev/null || echo sudo=yes"#;
        let login = ssh.run("log in", &["sh", "-c", script], &[]).await?;
        ssh.reached_address = value_of(&login, "connection").split(' ').nth(2).unwrap_or_default().to_owned();
        ssh.access = match (value_of(&login, "user"), value_of(&login, "sudo")) {
            ("0", _) => Access::Root,
            (_, "yes") => Access::Sudo,
            _ => Access::SudoWithPassword(ask_password(&ssh.destination)?),
        };
        Ok(ssh)
    }

    /// Runs a step as root, and returns its output.
    pub async fn step(&self, words: &[&str], input: &[u8]) -> Result<String, Failure> {
        let (prefix, password): (&[&str], _) = match &self.access {
            Access::Root => (&[], String::new()),
            Access::Sudo => (&["sudo", "-n"], String::new()),
            Access::SudoWithPassword(password) => (&["sudo", "-k", "-S", "-p", ""], format!("{password}\n")),
        };
        let command = [prefix, &["sh", "-c", STEPS, "goatctl"], words].concat();
        self.run(&words[0].replace('_', " "), &command, &[password.as_bytes(), input]).await
    }

    /// Returns the host to which the user's configuration leads.
    pub async fn host_name(&self) -> Option<String> {
        let settings = self.command(&["-G"]).output().await.ok()?.stdout;
        String::from_utf8_lossy(&settings).lines().find_map(|line| line.strip_prefix("hostname ").map(str::to_owned))
    }

    fn command(&self, flags: &[&str]) -> Command {
        let mut command = Command::new("ssh");
        command.args(self.config.iter().flat_map(|file| ["-F".as_ref(), file.as_os_str()]));
        command.args(OPTIONS.iter().flat_map(|option| ["-o", option])).arg("-S").arg(self.dir.path().join("ssh"));
        command.arg("-T").args(flags).arg("--").arg(&self.destination).kill_on_drop(true);
        command
    }

    async fn run(&self, what: &str, words: &[&str], input: &[&[u8]]) -> Result<String, Failure> {
        let line = shlex::try_join(words.iter().copied()).map_err(|error| Failure::usage(error.to_string()))?;
        let mut command = self.command(&[]);
        command.arg(line).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let not_run = |error| Failure::failed(format!("cannot run ssh: {error}")).with_hint("install OpenSSH's client");
        let mut child = command.spawn().map_err(not_run)?;
        let mut stdin = child.stdin.take().expect("it is a pipe");
        let write = async move {
            for part in input {
                // A step that ends early says why.
                let _ = stdin.write_all(part).await;
            }
        };
        let ((), output) = tokio::join!(write, child.wait_with_output());
        let Output { status, stdout, stderr } = output.map_err(not_run)?;
        if status.success() {
            return Ok(String::from_utf8_lossy(&stdout).into_owned());
        }
        let text = String::from_utf8_lossy(if stderr.trim_ascii().is_empty() { &stdout } else { &stderr });
        let lines: Vec<_> = text.lines().map(|line| format!("\n  {line}")).collect();
        let detail = lines[lines.len().saturating_sub(MAX_ERROR_LINES)..].concat();
        let hint = match status.code() {
            Some(SSH_FAILED) => format!("`ssh {}` must work; then repeat the command", self.destination),
            _ => "repeat the command when that is solved: it continues with this step".into(),
        };
        Err(Failure::failed(format!("{}: the step \"{what}\" has failed{detail}", self.destination)).with_hint(hint))
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        // Otherwise the shared connection ends after its idle time.
        let _ = self.command(&["-O", "exit"]).as_std_mut().stdin(Stdio::null()).output();
    }
}

/// Reads a line from the terminal; `None` without one.
pub(super) fn ask(question: &str) -> Option<String> {
    if !std::io::stdin().is_terminal() || !std::io::stderr().is_terminal() {
        return None;
    }
    write!(std::io::stderr(), "{} ", printable(question)).ok()?;
    std::io::stdin().lines().next()?.ok()
}

fn ask_password(destination: &str) -> Result<String, Failure> {
    let read = || {
        let before = tcgetattr(std::io::stdin()).ok()?;
        let mut hidden = before.clone();
        hidden.local_modes = (before.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
        tcsetattr(std::io::stdin(), OptionalActions::Now, &hidden).ok()?;
        let password = ask(&format!("Password for sudo on {destination}:"));
        let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &before);
        password
    };
    read().ok_or_else(|| {
        Failure::failed(format!("{destination}: the user is not root, and sudo is missing or needs a password"))
            .with_hint("log in as root, allow sudo without a password, or run goatctl in a terminal")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_is_neither_an_option_nor_a_command() {
        for text in ["a", "root@10.0.0.1", "ssh://ops@[fd00::1]:2222"] {
            assert_eq!(check_destination(text), Ok(()));
        }
        for text in ["", "-oProxyCommand=id", "root@-F", "a b", "a;b", "$(id)", "a\nb"] {
            assert!(check_destination(text).is_err(), "{text}");
        }
    }
}
