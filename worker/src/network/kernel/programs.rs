//! Runs `ip`, `nft` and the other programs in a [`Host`]'s namespace. A command is the program and its arguments.

use std::io;
use std::process::{Output, Stdio};
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::error::{Cause, Error};
use crate::runtime::host::Host;

/// Time limit of a program. Each one makes a few calls to the kernel.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(20);

impl Host {
    /// Runs a command that may fail.
    pub async fn output(&self, words: &[&str], input: &str) -> io::Result<Output> {
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).env("LC_ALL", "C").kill_on_drop(true);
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

    /// Runs a command that must succeed, and returns its output.
    pub async fn run(&self, words: &[&str], input: &str) -> Result<String, Error> {
        let line = words.join(" ");
        match self.output(words, input).await {
            Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            Ok(output) => {
                let message = String::from_utf8_lossy(&output.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
                Err(Error::Failed { line, cause: Cause::of(&message), message })
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Err(Error::NotInstalled { line, package: package_of(words[0]).into() })
            }
            Err(error) => Err(Error::NotRun { line, error }),
        }
    }

    /// Runs a command that prints a JSON array.
    pub async fn list<T: DeserializeOwned>(&self, words: &[&str]) -> Result<Vec<T>, Error> {
        let output = self.run(words, "").await?;
        let json = if output.trim().is_empty() { "[]" } else { &output };
        serde_json::from_str(json)
            .map_err(|error| Error::InvalidOutput { program: format!("`{}`", words.join(" ")), error })
    }

    /// Passes commands to `ip` or `bridge`, if there are any. `program` includes its options.
    pub async fn batch(&self, program: &[&str], commands: &[impl ToString + Sync]) -> Result<(), Error> {
        if !commands.is_empty() {
            let input: String = commands.iter().map(|command| command.to_string() + "\n").collect();
            self.run(&[program, &["-batch", "-"]].concat(), &input).await?;
        }
        Ok(())
    }
}

fn package_of(program: &str) -> &str {
    match program {
        "ip" | "bridge" => "iproute2",
        "nft" => "nftables",
        "wg" => "wireguard-tools",
        program => program,
    }
}
