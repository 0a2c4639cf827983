//! A running restic, and its end.
//!
//! restic removes its lock on SIGINT, and leaves it on SIGKILL. A lock that is left blocks other nodes for half an hour, since only its
//! own machine can tell that its process has ended. So an abandoned restic is interrupted, and its lock removed from here.

use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::OptionFuture;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::unix::pipe;
use tokio::process::{Child, ChildStdin};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep_until};

use super::damage::{self, DamageKind, DamageReport};
use super::deadline::{Deadline, SAMPLE_INTERVAL, SILENT, Sample, TEMPORARY_PACK};
use super::messages::MessageDecoder;
use crate::transfers::error::Error;
use crate::transfers::output::ErrorOutput;

/// The exit code of nice for a program that does not exist.
const NOT_FOUND: i32 = 127;
/// Time in which an interrupted restic must end.
pub(super) const INTERRUPT_GRACE: Duration = Duration::from_secs(3);
/// A part of the error about a store that another program has locked.
const LOCKED: &str = "another program has locked the store";
/// A part of the agent's own error about a store that it does not let grow further.
pub(in crate::transfers) const NEARLY_FULL: &str = "would fill a disk that the node's tasks need";
/// Parts of the errors, in lower case, with which file systems and servers of S3 refuse more data.
const FULL: [&str; 5] =
    ["no space left on device", "quota exceeded", "quotaexceeded", "reached its minimum free", NEARLY_FULL];
/// Parts of the errors, in lower case, with which servers of S3 refuse a key.
const WRONG_KEY: [&str; 2] = ["access key id you provided", "signature we calculated"];

/// A running restic, which is interrupted when this value is dropped.
#[derive(Debug)]
pub(in crate::transfers) struct Process {
    /// `None` only while it is dropped.
    child: Option<Child>,
    environment: Vec<String>,
    takes_lock: bool,
    messages: MessageDecoder,
    errors: ErrorOutput,
    damage: DamageReport,
    abandoned: mpsc::Sender<Abandoned>,
}

/// A restic that was interrupted. Its pipes are open: it would take the end of its input for the end of a dump, and die of a write to
/// its output.
#[derive(Debug)]
pub(in crate::transfers) struct Abandoned {
    child: Child,
    pub environment: Vec<String>,
    pub takes_lock: bool,
}

impl Abandoned {
    /// Waits for the end, and kills the process if that takes too long.
    pub async fn end(&mut self) {
        // `wait` would close the input first.
        let input = self.child.stdin.take();
        if tokio::time::timeout(INTERRUPT_GRACE, self.child.wait()).await.is_err() {
            let _ = self.child.kill().await;
        }
        drop(input);
    }
}

/// Whether restic has failed because of another program's lock.
pub(in crate::transfers) fn is_locked(error: &Error) -> bool {
    error.text.contains(LOCKED)
}

/// Whether restic was given up because its store did not answer.
pub(in crate::transfers) fn is_silent(error: &Error) -> bool {
    error.is_permanent && error.text.contains(SILENT)
}

/// Whether restic has failed for lack of space in the store. The errors of a dump command do not count.
/// Those of a temporary file count if the store is a directory on the same disk.
pub(in crate::transfers) async fn is_full(error: &Error, store: &str) -> bool {
    let text = error.text.to_lowercase();
    if !text.starts_with("the store ") || !FULL.iter().any(|part| text.contains(part)) {
        return false;
    }
    let device = async |dir: PathBuf| tokio::fs::metadata(dir).await.ok().map(|found| found.dev());
    !text.contains(TEMPORARY_PACK)
        || (store.starts_with('/') && device(store.into()).await == device(std::env::temp_dir()).await)
}

/// Names the node's temporary directory if restic could not write its file there.
pub(in crate::transfers) fn with_temporary_remedy(error: Error) -> Error {
    if !error.text.contains(TEMPORARY_PACK) {
        return error;
    }
    let dir = std::env::temp_dir();
    Error {
        text: format!(
            "restic cannot write in {dir:?} on the node; make room there, or set TMPDIR for the agent; {}",
            error.text
        ),
        ..error
    }
}

/// Returns the error for an output of restic that shows a refused key.
fn wrong_key(store: &str, text: &str) -> Option<Error> {
    WRONG_KEY.iter().any(|part| text.to_lowercase().contains(part)).then(|| {
        Error::permanent(format!(
            "the store {store} refuses its key; put the right one into a new secret, and pass that as --credentials-secret: {text}"
        ))
    })
}

pub(super) fn repository_in(environment: &[String]) -> &str {
    environment.iter().find_map(|pair| pair.strip_prefix("RESTIC_REPOSITORY=")).unwrap_or_default()
}

impl Process {
    pub(super) fn new(
        child: Child,
        environment: &[String],
        takes_lock: bool,
        abandoned: mpsc::Sender<Abandoned>,
    ) -> Self {
        Self {
            child: Some(child),
            environment: environment.to_vec(),
            takes_lock,
            messages: MessageDecoder::default(),
            errors: ErrorOutput::default(),
            damage: DamageReport::default(),
            abandoned,
        }
    }

    fn child(&mut self) -> &mut Child {
        self.child.as_mut().expect("only `drop` takes it")
    }

    /// Returns a second handle of the input. restic sees its end only when that is dropped and [`Self::close_input`] was called.
    pub fn input(&mut self) -> std::io::Result<pipe::Sender> {
        let own: &ChildStdin = self.child().stdin.as_ref().expect("it is piped, and closed last");
        pipe::Sender::from_owned_fd(own.as_fd().try_clone_to_owned()?)
    }

    pub fn close_input(&mut self) {
        self.child().stdin = None;
    }

    fn repository(&self) -> &str {
        repository_in(&self.environment)
    }

    /// Reads the output until its end. `read` gets each line, and returns whether it shows progress, which renews the time limit.
    /// Traffic stretches the limit: see [`Deadline`]. May be dropped and called again.
    pub async fn follow(&mut self, limit: Duration, read: impl FnMut(&str) -> bool) -> Result<(), Error> {
        self.follow_probed(limit, None, read).await
    }

    /// Gives no input, and returns the whole output.
    pub(super) async fn read_output(&mut self, limit: Duration) -> Result<String, Error> {
        self.close_input();
        let mut output = String::new();
        let add = |line: &str| {
            output.push_str(line);
            false
        };
        self.follow(limit, add).await.map(|()| output)
    }

    /// Returns the id of a backup that a listing has left out. restic still ends with 0.
    pub(super) fn unreadable_backup(&self) -> Option<String> {
        damage::unreadable_backup(&self.errors.text())
    }

    /// Reads an output that is no text. Returns its size, and its last bytes. `limit` applies to each read.
    pub(super) async fn read_end(&mut self, limit: Duration) -> Result<(u64, [u8; 4]), Error> {
        let silence = format!("the store {} {SILENT} {} s", self.repository(), limit.as_secs());
        let output = self.child().stdout.as_mut().expect("it is piped");
        let (mut size_bytes, mut end, mut buffer) = (0, [0; 4], vec![0; 1 << 16]);
        loop {
            let read = tokio::time::timeout(limit, output.read(&mut buffer)).await;
            let bytes = read.map_err(|_| Error::permanent(&silence))??;
            if bytes == 0 {
                return self.follow(limit, |_| false).await.map(|()| (size_bytes, end));
            }
            size_bytes += bytes as u64;
            for byte in &buffer[bytes.saturating_sub(end.len())..bytes] {
                end = [end[1], end[2], end[3], *byte];
            }
        }
    }

    /// Like [`Self::follow`]. With `answers`, traffic stretches the limit only while that is notified.
    pub async fn follow_probed(
        &mut self,
        limit: Duration,
        answers: Option<&Notify>,
        mut read: impl FnMut(&str) -> bool,
    ) -> Result<(), Error> {
        let repository = self.repository().to_owned();
        let child = self.child.as_mut().expect("only `drop` takes it");
        let id = child.id();
        let mut lines = BufReader::new(child.stdout.as_mut().expect("it is piped")).lines();
        let stderr = child.stderr.as_mut().expect("it is piped");
        let mut buffer = [0; 4_096];
        let mut deadline = Deadline::new(limit, answers.is_some(), Instant::now());
        let mut sample_at = Instant::now() + SAMPLE_INTERVAL;
        let mut is_open = [true; 2];
        while is_open.contains(&true) {
            let answer = OptionFuture::from(answers.map(Notify::notified));
            tokio::select! {
                line = lines.next_line(), if is_open[0] => match line? {
                    Some(line) if read(&line) => deadline = Deadline::new(limit, answers.is_some(), Instant::now()),
                    line => is_open[0] = line.is_some(),
                },
                bytes = stderr.read(&mut buffer), if is_open[1] => {
                    let bytes = bytes?;
                    let messages = self.messages.decode(&buffer[..bytes]);
                    deadline.add_errors(&messages);
                    self.errors.add(&messages);
                    self.damage.add(&buffer[..bytes]);
                    is_open[1] = bytes > 0;
                }
                Some(()) = answer => deadline.add_answer(Instant::now()),
                () = sleep_until(sample_at) => {
                    sample_at = Instant::now() + SAMPLE_INTERVAL;
                    if let Some(sample) = id.and_then(Sample::of) {
                        deadline.add_sample(sample, Instant::now());
                    }
                }
                () = sleep_until(deadline.at()) => {
                    // restic 0.18 repeats a request whose key is refused.
                    let errors = self.errors.text();
                    let text = format!("the store {repository} {}. {errors}", deadline.problem());
                    return Err(wrong_key(&repository, &errors).unwrap_or_else(|| Error::permanent(text.trim_end())));
                }
            }
        }
        let status = child.wait().await?;
        if status.success() && self.damage.of(DamageKind::Undeleted).is_none() {
            Ok(())
        } else {
            Err(self.error(status.code()))
        }
    }

    /// Follows `restic check` until it has compared the store's files with its index, and returns its first report of a lost one.
    /// The later steps would read the directories of all backups.
    pub async fn follow_check(&mut self, limit: Duration) -> Result<Option<String>, Error> {
        let id = self.child().id();
        let mut has_compared = false;
        let read = |line: &str| {
            if let Some(id) = id.filter(|_| line.starts_with("check snapshots")) {
                has_compared = true;
                let _ = kill(Pid::from_raw(id as i32), Signal::SIGKILL);
            }
            true
        };
        let ended = self.follow(limit, read).await;
        match self.damage.of(DamageKind::Index) {
            None if !has_compared => ended.map(|()| None),
            report => Ok(report),
        }
    }

    /// Whether a backup has failed over an earlier one.
    pub fn has_damaged_parent(&self) -> bool {
        self.damage.of(DamageKind::Parent).is_some()
    }

    /// Returns the id of the file whose contents `restic check` has found damaged.
    pub fn damaged_pack(&self) -> Option<String> {
        self.damage.damaged_pack()
    }

    fn error(&self, code: Option<i32>) -> Error {
        let store = self.repository();
        let text = self.errors.text();
        match code {
            Some(NOT_FOUND) => {
                Error::permanent("the node has no restic; install it there, as with `apt-get install restic`")
            }
            _ if text.contains("wrong password") => {
                Error::permanent(format!("the password is wrong for the store {store}"))
            }
            _ if text.contains("already locked") => Error::passing(format!(
                "{LOCKED} {store}; if none is using it, the lock ends after 30 min, or with `restic unlock --remove-all`"
            )),
            Some(_) if text.contains("certificate signed by unknown authority") => Error::permanent(format!(
                "the node does not trust the certificate of the store {store}; add its authority on each node, as with \
                 `update-ca-certificates`: {text}"
            )),
            None => Error::passing("restic was killed"),
            _ => wrong_key(store, &text).unwrap_or_else(|| {
                let remedy = self.unreadable_backup().map(|id| {
                    format!("; move the file snapshots/{id}* out of the store, since restic cannot load that backup")
                });
                Error::permanent(format!("the store {store}: {text}{}", remedy.unwrap_or_default()))
            }),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // A child that has been waited for has no id.
        let Some((id, child)) = self.child.take().and_then(|child| Some((child.id()?, child))) else { return };
        let _ = kill(Pid::from_raw(id as i32), Signal::SIGINT);
        // If the queue is full, the child is dropped, which kills it.
        let environment = std::mem::take(&mut self.environment);
        let _ = self.abandoned.try_send(Abandoned { child, environment, takes_lock: self.takes_lock });
    }
}
