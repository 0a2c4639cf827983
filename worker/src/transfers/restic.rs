//! Runs restic, 0.14 or later. A backup is a snapshot whose host is the name of the volume, with the tags `goat`, `cluster=ID` and
//! `method=METHOD`. It has the directory `_data`, or the file `dump`.
//!
//! restic dies with the agent. Otherwise it would go on reading the files of a task that the next agent starts, or take the end of
//! its input for the end of a dump.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use goat_core::model::backup::Retention;
use goat_proto::v1::Backup;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::{Instant, sleep_until};

use super::job::{Error, ErrorOutput, Machine};

pub(super) const DUMP_FILE: &str = "dump";
const TAG: &str = "goat";
/// Time limit for opening a store. restic itself repeats its requests for a quarter of an hour.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit for the steps that report no progress.
const LONG_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
const LIST_TIMEOUT: Duration = Duration::from_secs(120);
/// The exit code of setpriv for a program that does not exist.
const NOT_FOUND: i32 = 127;

/// A line of `restic backup --json`.
#[derive(Debug, Default, Clone, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(super) struct BackupStatus {
    pub total_bytes: u64,
    pub bytes_done: u64,
    files_done: u64,
    total_files: u64,
    /// Only in the last line.
    pub snapshot_id: String,
    pub total_bytes_processed: u64,
}

#[derive(Deserialize)]
struct Snapshot {
    id: String,
    time: String,
    #[serde(default)]
    tags: Vec<String>,
}

#[derive(Debug)]
pub(super) struct Restic<'a> {
    machine: &'a Machine,
    environment: &'a [String],
}

/// A running restic, which is killed when this value is dropped.
#[derive(Debug)]
pub(super) struct Process {
    child: Child,
    repository: String,
}

impl<'a> Restic<'a> {
    pub const fn new(machine: &'a Machine, environment: &'a [String]) -> Self {
        Self { machine, environment }
    }

    fn cluster_tag(&self) -> String {
        format!("cluster={}", self.machine.identity.cluster_id().map(|id| id.to_string()).unwrap_or_default())
    }

    fn start(&self, arguments: &[&str], dir: &Path) -> Result<Process, Error> {
        let variables = || self.environment.iter().filter_map(|pair| pair.split_once('='));
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "restic"]).args(arguments).current_dir(dir).kill_on_drop(true);
        for (key, _) in
            std::env::vars_os().filter(|(key, _)| key.to_str().is_some_and(|key| key.starts_with("RESTIC_")))
        {
            command.env_remove(key);
        }
        command.envs(variables()).env("RESTIC_PROGRESS_FPS", "2");
        command.env("RESTIC_CACHE_DIR", self.machine.identity.root().join("restic"));
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let child = child.map_err(|error| {
            Error::permanent(format!("setpriv, of util-linux, cannot be started in {dir:?}: {error}"))
        })?;
        let repository =
            variables().find(|(key, _)| *key == "RESTIC_REPOSITORY").map_or("", |(_, value)| value).to_owned();
        Ok(Process { child, repository })
    }

    /// Returns the output.
    async fn run(&self, arguments: &[&str], limit: Duration) -> Result<String, Error> {
        let mut process = self.start(arguments, Path::new("/"))?;
        drop(process.take_input());
        let mut output = String::new();
        let add = |line: &str| {
            output.push_str(line);
            false
        };
        process.follow(limit, add).await.map(|()| output)
    }

    /// Checks that the store answers, and accepts the password.
    pub async fn open(&self, may_create: bool) -> Result<(), Error> {
        match self.run(&["--no-lock", "cat", "config"], OPEN_TIMEOUT).await {
            Err(error) if may_create && error.text.contains("Is there a repository") => {
                self.run(&["init"], OPEN_TIMEOUT).await
            }
            opened => opened,
        }
        .map(drop)
    }

    /// Returns the backups of a volume, oldest first.
    pub async fn backups(&self, volume: &str) -> Result<Vec<Backup>, Error> {
        self.open(false).await?;
        let list =
            self.run(&["--no-lock", "snapshots", "--json", "--host", volume, "--tag", TAG], LIST_TIMEOUT).await?;
        let snapshots: Option<Vec<Snapshot>> = serde_json::from_str(&list)
            .map_err(|error| Error::permanent(format!("restic's list of backups: {error}")))?;
        let backup = |Snapshot { id, time, tags }| {
            let value =
                |key: &str| tags.iter().find_map(|tag: &String| tag.strip_prefix(key)).unwrap_or_default().to_owned();
            Backup { method: value("method="), cluster_id: value("cluster="), id, time }
        };
        Ok(snapshots.into_iter().flatten().map(backup).collect())
    }

    /// Starts a backup of a directory, or without one of standard input.
    pub fn start_backup(&self, volume: &str, method: &str, dir: Option<&Path>) -> Result<Process, Error> {
        let tags = format!("{TAG},{},method={method}", self.cluster_tag());
        let arguments = ["backup", "--json", "--host", volume, "--tag", &tags];
        match dir.and_then(|dir| dir.parent().zip(dir.file_name()?.to_str())) {
            // The directory itself has an owner and a mode, too.
            Some((parent, name)) => self.start(&[&arguments[..], &[name]].concat(), parent),
            None => self.start(&[&arguments[..], &["--stdin", "--stdin-filename", DUMP_FILE]].concat(), Path::new("/")),
        }
    }

    pub async fn size_of(&self, snapshot: &str) -> Result<u64, Error> {
        let stats = self.run(&["--no-lock", "stats", "--json", snapshot], LONG_TIMEOUT).await?;
        let size =
            serde_json::from_str::<serde_json::Value>(&stats).ok().and_then(|stats| stats["total_size"].as_u64());
        Ok(size.unwrap_or(0))
    }

    /// Whether restic restores holes.
    pub async fn keeps_holes(&self) -> Result<bool, Error> {
        Ok(self.run(&["restore", "--help"], OPEN_TIMEOUT).await?.contains("--sparse"))
    }

    /// Restores a backup into a directory, and reads the files again.
    pub async fn restore(&self, snapshot: &str, dir: &Path, keeps_holes: bool) -> Result<(), Error> {
        let target = dir.to_string_lossy();
        let arguments = ["--no-lock", "restore", snapshot, "--verify", "--target", &target];
        let holes = if keeps_holes { &["--sparse"][..] } else { &[] };
        self.run(&[&arguments[..], holes].concat(), LONG_TIMEOUT).await.map(drop)
    }

    /// Deletes a backup that must not be restored.
    pub async fn forget(&self, snapshot: &str) -> Result<(), Error> {
        self.run(&["unlock"], LIST_TIMEOUT).await?;
        self.run(&["forget", snapshot], LIST_TIMEOUT).await.map(drop)
    }

    /// Deletes this cluster's backups of a volume that the retention does not keep.
    pub async fn apply_retention(&self, volume: &str, retention: Retention) -> Result<(), Error> {
        if retention == Retention::default() {
            return Ok(());
        }
        let Retention { last, daily, weekly, monthly } = retention;
        let counts = [("last", last), ("daily", daily), ("weekly", weekly), ("monthly", monthly)];
        let counts = counts.map(|(period, count)| format!("--keep-{period}={count}"));
        let tags = format!("{TAG},{}", self.cluster_tag());
        let mut arguments =
            vec!["forget", "--prune", "--quiet", "--host", volume, "--tag", &tags, "--group-by", "host"];
        arguments.extend(counts.iter().map(String::as_str));
        // Removes only the locks of processes that have ended.
        self.run(&["unlock"], LIST_TIMEOUT).await?;
        self.run(&arguments, LONG_TIMEOUT).await.map(drop)
    }
}

impl Process {
    pub fn take_input(&mut self) -> ChildStdin {
        self.child.stdin.take().expect("it is piped, and taken once")
    }

    /// Waits for the end. `read` gets each line of the output, and returns whether it shows progress, which renews the time limit.
    pub async fn follow(&mut self, limit: Duration, mut read: impl FnMut(&str) -> bool) -> Result<(), Error> {
        let mut lines = BufReader::new(self.child.stdout.take().expect("it is piped")).lines();
        let mut stderr = self.child.stderr.take().expect("it is piped");
        let mut errors = ErrorOutput::default();
        let mut buffer = [0; 4_096];
        let mut deadline = Instant::now() + limit;
        let mut is_open = [true; 2];
        while is_open.contains(&true) {
            tokio::select! {
                line = lines.next_line(), if is_open[0] => match line? {
                    Some(line) if read(&line) => deadline = Instant::now() + limit,
                    line => is_open[0] = line.is_some(),
                },
                bytes = stderr.read(&mut buffer), if is_open[1] => {
                    let bytes = bytes?;
                    errors.add(&buffer[..bytes]);
                    is_open[1] = bytes > 0;
                }
                () = sleep_until(deadline) => {
                    let text = format!("the store {} has not answered for {} s. {}", self.repository, limit.as_secs(), errors.text());
                    return Err(Error::permanent(text.trim_end()));
                }
            }
        }
        let status = self.child.wait().await?;
        if status.success() { Ok(()) } else { Err(self.error(status.code(), errors.text())) }
    }

    fn error(&self, code: Option<i32>, text: String) -> Error {
        let store = &self.repository;
        match code {
            Some(NOT_FOUND) => {
                Error::permanent("the node has no restic; install it there, as with `apt-get install restic`")
            }
            _ if text.contains("wrong password") => {
                Error::permanent(format!("the password is wrong for the store {store}"))
            }
            _ if text.contains("already locked") => {
                Error::passing(format!("another program has locked the store {store}"))
            }
            None => Error::passing("restic was killed"),
            _ => Error::permanent(format!("the store {store}: {text}")),
        }
    }
}
