//! Runs restic, 0.14 or later. A backup is a snapshot whose host is the name of the volume. It has the directory `_data`, or the file
//! `dump`.
//!
//! | tag | meaning |
//! | --- | --- |
//! | `goat`, `cluster=ID`, `method=METHOD` | on every backup |
//! | `life=ID` | the life of the volume; without it, the adopted one |
//! | `transfer=ID` | the transfer that has made it |
//! | `node=ID` | the node whose copy it has |
//! | `copy=ID`, `count=N`, `replaces=ID` | the id of that copy, the number of this backup of it, and its former ids |
//! | `use=N` | the fencing token of the last task that had used that copy, or the version of a later transfer that had filled it |
//! | `at=MS` | the start of that transfer by the replicated clock, which orders the backups |
//! | `extra` | a user has made it by hand |
//! | `other-command` | a dump by hand, with another command than the stored one |
//! | `command=N` | the checksum of a dump's command |
//! | `doubtful` | a dump that may lack rows, or may not load |
//! | `confirmed` | a user has said that its data is right |
//! | `bytes=N` | its size, added afterwards if restic does not record one, as before 0.17 |
//!
//! restic dies with the agent. Otherwise it would go on reading the files of a task that the next agent starts, or take the end of
//! its input for the end of a dump.

mod damage;
mod deadline;
mod locks;
mod messages;
mod new_store;
pub(super) mod process;
pub(super) mod snapshot;

use std::convert::Infallible;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde::Deserialize;
use tokio::sync::{Notify, mpsc};
use tracing::debug;

use super::job::{Error, Machine};
use crate::runtime::process::supervise::reset_oom_score;
use process::{Abandoned, INTERRUPT_GRACE, Process, is_locked, is_silent, repository_in};
use snapshot::{SIZE_TAG, Snapshot, TAG};

pub(super) const DUMP_FILE: &str = "dump";
/// The length of the ids in restic's lists. [`Restic::run`] returns them without line ends.
const ID_DIGITS: usize = 64;
/// The first version that reads the repositories which all later ones create.
const MIN_VERSION: (u32, u32) = (0, 14);
/// The first version that records the size of a backup.
const SIZES_VERSION: (u32, u32) = (0, 17);
pub(super) const KEEP_HOLES: &str = "--sparse";
/// XFS lists an ACL under a second name. restic would delete that as unexpected, and the ACL with it.
const KEEP_ACLS_OF_XFS: &str = "--exclude-xattr=trusted.SGI_ACL_*";
/// Time without a list after which a second call asks whether the store answers. Each call derives the key for half a second.
const PROBE_DELAY: Duration = Duration::from_secs(3);
/// Time limit for opening a store. restic itself repeats its requests for a quarter of an hour.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
/// Time limit for the steps that report no progress.
const LONG_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
/// Time without progress after which a read-back is given up. Newer versions of restic repeat a download that hangs before that.
const READ_BACK_STALL: Duration = Duration::from_secs(600);
const LIST_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of backups whose size is computed, of those for which the store has none. Each takes a call of restic.
const MEASURED_BACKUPS: usize = 3;
/// The same before a restore or a deletion, for backups that have a life. A restic before 0.17 cannot read the sizes of a later one.
const MEASURED_FOR_DECISION: usize = 50;
/// The part of a store that is read before old backups are deleted. restic chooses its files at random.
pub(super) const READ_BACK_BYTES: u64 = 512 << 20;
/// Parts of restic's errors about a store that does not exist. From 0.18 on, it repeats the request for a bucket until its time ends.
const ABSENT: [&str; 3] = ["Is there a repository", "bucket does not exist", "NoSuchBucket"];
/// Parts of the errors of S3 about a bucket or an object that does not exist.
const ABSENT_IN_S3: [&str; 3] = ["not exist", "not found", "nosuch"];
/// Parts of the errors of a store that is intact, but does not serve this node.
const REFUSALS: [&str; 7] = [
    "access denied",
    "accessdenied",
    "permission denied",
    "read-only file system",
    "service unavailable",
    "connection refused",
    "already locked",
];
/// A command that uploads only a shared lock. A store may answer reads while it fails uploads.
const WRITE_PROBE: &[&str] = &["cat", "config"];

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

#[derive(Debug)]
pub(super) struct Restic<'a> {
    machine: &'a Machine,
    environment: &'a [String],
    uses_cache: bool,
}

fn parse_version(version: &str) -> Option<(u32, u32)> {
    let mut numbers = version.split('.').map_while(|part| part.parse::<u32>().ok());
    numbers.next().zip(numbers.next())
}

/// Refuses the output of `restic version` if that version is too old. One that cannot be read passes.
pub(crate) fn check_version(output: &str) -> Result<(), String> {
    let Some(version) = output.split_whitespace().nth(1) else { return Ok(()) };
    match parse_version(version) {
        Some(found) if found < MIN_VERSION => Err(format!(
            "restic {version} is older than {}.{}, and cannot read the stores of later ones",
            MIN_VERSION.0, MIN_VERSION.1
        )),
        _ => Ok(()),
    }
}

/// Whether an error says that a store does not exist. restic 0.14 asks "Is there a repository" after any error about the file
/// `config`. In S3, its `init` then overwrites that file, which makes all backups unreadable.
fn is_absent(store: &str, text: &str) -> bool {
    let reason = text.replace(store, "").to_lowercase();
    ABSENT.iter().any(|part| text.contains(part))
        && (!store.starts_with("s3:") || ABSENT_IN_S3.iter().any(|part| reason.contains(part)))
}

/// Returns the size in the output of `restic stats`.
fn size_in(stats: &str) -> Option<u64> {
    // restic 0.19.0 prints its progress first.
    let json: serde_json::Value = serde_json::from_str(stats.trim_start_matches(|c| c != '{')).ok()?;
    let size = json["total_uncompressed_size"].as_u64().max(json["total_size"].as_u64());
    // restic 0.14 counts 0 bytes for a backup that has just got another id, and ends with 0.
    size.filter(|_| json["snapshots_count"] != 0)
}

/// Whether an error of `restic stats` names a directory or data that the index lacks.
fn is_unindexed(text: &str) -> bool {
    text.contains("not found in repository") || text.contains("> not found")
}

/// Stores a line of `restic check` without its elapsed time. Returns whether it shows progress.
fn update_status(status: &mut String, line: &str) -> bool {
    let new = line.split_once(']').map_or(line, |(_, counts)| counts).trim();
    !new.is_empty() && std::mem::replace(status, new.to_owned()) != new
}

/// Adds the remedy to the error of a command that has read all backups. Silence and refusals are no signs of damage.
fn with_remedy(error: Error) -> Error {
    let text = error.text.to_lowercase();
    let may_be_damage = error.is_permanent && !is_silent(&error) && !REFUSALS.iter().any(|part| text.contains(part));
    // restic cannot forget a backup that it cannot load, and the error has the remedy for that.
    let may_be_damage = may_be_damage && damage::unreadable_backup(&error.text).is_none();
    let remedy = "`restic check` names damaged backups, and `restic forget ID` deletes one";
    if may_be_damage { Error::permanent(format!("{remedy}; {}", error.text)) } else { error }
}

/// Ends the processes that were interrupted, and removes their locks. Never returns while the machine exists.
pub(super) async fn end_abandoned(machine: &Machine, mut abandoned: mpsc::Receiver<Abandoned>) {
    while let Some(mut process) = abandoned.recv().await {
        process.end().await;
        if process.takes_lock
            && let Err(error) = Restic::new(machine, &process.environment).unlock().await
        {
            debug!(error = error.text, "the lock of an interrupted restic could not be removed");
        }
    }
}

/// The backups of a volume, oldest first.
pub(super) struct Listing {
    pub snapshots: Vec<Snapshot>,
    /// The id of a backup in the store that cannot be read, and so may be one of this volume.
    pub unreadable: Option<String>,
}

impl<'a> Restic<'a> {
    pub const fn new(machine: &'a Machine, environment: &'a [String]) -> Self {
        Self { machine, environment, uses_cache: true }
    }

    /// Reads only the store itself. restic 0.14 takes damage in the node's cache for damage of the store.
    pub const fn without_cache(&self) -> Self {
        Self { uses_cache: false, ..*self }
    }

    pub fn store(&self) -> &str {
        repository_in(self.environment)
    }

    fn start(&self, arguments: &[&str], dir: &Path) -> Result<Process, Error> {
        // restic keeps all processors busy, and shares the agent's cgroup. The heartbeats must come first.
        let mut command = super::children::command("nice");
        command.arg("restic");
        command.args((!self.uses_cache && arguments.first() == Some(&"--no-lock")).then_some("--no-cache"));
        command.args(arguments).current_dir(dir);
        for (key, _) in
            std::env::vars_os().filter(|(key, _)| key.to_str().is_some_and(|key| key.starts_with("RESTIC_")))
        {
            command.env_remove(key);
        }
        command.envs(self.environment.iter().filter_map(|pair| pair.split_once('='))).env("RESTIC_PROGRESS_FPS", "2");
        command.env("RESTIC_CACHE_DIR", self.machine.identity.root().join("restic"));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = super::children::start(command).map_err(|error| {
            Error::permanent(format!("setpriv, of util-linux, cannot be started in {dir:?}: {error}"))
        })?;
        // A large prune must not make the kernel kill tasks instead.
        if let Some(id) = child.id() {
            reset_oom_score(&id.to_string());
        }
        let takes_lock = !matches!(arguments.first(), Some(&("--no-lock" | "unlock" | "init" | "version")));
        Ok(Process::new(child, self.environment, takes_lock, self.machine.abandoned.clone()))
    }

    /// Returns the output.
    async fn run(&self, arguments: &[&str], limit: Duration) -> Result<String, Error> {
        self.start(arguments, Path::new("/"))?.read_output(limit).await
    }

    /// Like [`Self::run`], for a command that locks the store. restic never ignores a lock that an ended process has left.
    async fn run_locking(&self, arguments: &[&str], limit: Duration) -> Result<String, Error> {
        match self.run(arguments, limit).await {
            Err(error) if is_locked(&error) => {
                self.unlock().await?;
                self.run(arguments, limit).await
            }
            result => result,
        }
    }

    /// Like [`Self::snapshots`], as the first call: it fails early if restic is too old, or if the store does not answer.
    pub async fn open(&self, volume: &str) -> Result<Listing, Error> {
        self.check_installed_version().await?;
        tokio::select! {
            listed = self.list(volume) => listed,
            Err(error) = self.probe() => Err(error),
        }
    }

    /// Like [`Self::open`], but takes the lock that a backup needs, and so fails if a backup would.
    pub async fn open_for_backup(&self, volume: &str, may_create: bool) -> Result<Vec<Snapshot>, Error> {
        self.check_installed_version().await?;
        let arguments = ["snapshots", "--json", "--host", volume, "--tag", TAG];
        let listed = tokio::select! {
            listed = self.run_locking(&arguments, LIST_TIMEOUT) => listed,
            Err(error) = self.probe() => Err(error),
        };
        let snapshots = match listed {
            Err(error) if may_create && is_absent(self.store(), &error.text) => {
                self.check_has_no_keys().await?;
                self.check_is_mounted().await?;
                self.check_has_no_other_files().await?;
                // The store has answered, and its creation takes several requests in a row.
                self.run(&["init"], LIST_TIMEOUT).await?;
                Vec::new()
            }
            Err(error) if self.store().starts_with('/') && is_absent(self.store(), &error.text) => {
                self.check_has_no_keys().await?;
                return Err(Error::permanent(format!(
                    "{}; the directory has had backups, so it is not created again; mount it, or copy it from the node that a \
                     volume has left; if it is lost, run `goatctl volume backup NAME --forget` for each volume of this node \
                     that used it, and set up its backups again",
                    error.text
                )));
            }
            listed => Snapshot::parse(&listed?)?,
        };
        if snapshots.is_empty() {
            self.check_has_no_other_objects().await?;
        }
        Ok(snapshots)
    }

    /// Tells a store that does not answer from one with a long list.
    async fn probe(&self) -> Result<(), Error> {
        tokio::time::sleep(PROBE_DELAY).await;
        // restic never caches this file.
        self.run(&["--no-lock", "cat", "config"], OPEN_TIMEOUT).await.map(drop)
    }

    /// Writes to the store with a second restic while `progress` is not notified, and notifies `answers`.
    pub async fn keep_probing(&self, limit: Duration, progress: &Notify, answers: &Notify) -> Infallible {
        deadline::keep_probing(progress, answers, move || async move { self.run(WRITE_PROBE, limit).await.is_ok() })
            .await
    }

    async fn read_version(&self) -> Result<String, Error> {
        let output = self.run(&["version"], OPEN_TIMEOUT).await?;
        *self.machine.restic_version.lock() = Some(output.clone());
        Ok(output)
    }

    async fn check_installed_version(&self) -> Result<(), Error> {
        let version = self.read_version().await?;
        check_version(&version).map_err(|problem| Error::permanent(format!("{problem}; upgrade it on the node")))
    }

    /// Whether restic itself records the size of a backup.
    pub async fn records_sizes(&self) -> Result<bool, Error> {
        let known = self.machine.restic_version.lock().clone();
        let output = match known {
            Some(output) => output,
            None => self.read_version().await?,
        };
        Ok(output.split_whitespace().nth(1).and_then(parse_version).is_some_and(|found| found >= SIZES_VERSION))
    }

    /// Returns the backups of a volume, oldest first. Also works if the store is locked or cannot be written.
    pub async fn snapshots(&self, volume: &str) -> Result<Vec<Snapshot>, Error> {
        Ok(self.list(volume).await?.snapshots)
    }

    async fn list(&self, volume: &str) -> Result<Listing, Error> {
        let mut process =
            self.start(&["--no-lock", "snapshots", "--json", "--host", volume, "--tag", TAG], Path::new("/"))?;
        let snapshots = Snapshot::parse(&process.read_output(LIST_TIMEOUT).await?)?;
        Ok(Listing { snapshots, unreadable: process.unreadable_backup() })
    }

    /// Computes the newest sizes that are missing. The last good backup needs one however many small ones follow it.
    /// Continues after an error, and returns the first: a small backup may then pass for a good one.
    pub async fn measure(&self, snapshots: &mut [Snapshot]) -> Option<Error> {
        let unmeasured = snapshots.iter().filter(|it| it.size_bytes().is_none() && it.has_life());
        let count = unmeasured.count().clamp(MEASURED_BACKUPS, MEASURED_FOR_DECISION);
        self.measure_newest(snapshots, count).await
    }

    /// Computes fewer sizes, for a list that a user waits for.
    pub async fn measure_for_list(&self, snapshots: &mut [Snapshot]) {
        self.measure_newest(snapshots, MEASURED_BACKUPS).await;
    }

    async fn measure_newest(&self, snapshots: &mut [Snapshot], count: usize) -> Option<Error> {
        let mut first_error = None;
        for snapshot in snapshots.iter_mut().rev().filter(|it| it.size_bytes().is_none()).take(count) {
            match self.size_of(&snapshot.id).await {
                Ok(bytes) => snapshot.measured_bytes = Some(bytes),
                Err(error) => {
                    let text = format!("the size of the backup {:.8} cannot be read: {:.300}", snapshot.id, error.text);
                    first_error = first_error.or(Some(Error { text, ..error }));
                }
            }
        }
        first_error
    }

    /// Starts a backup of a directory, or without one of standard input. `reads_all`: it is not compared with an earlier one.
    pub fn start_backup(
        &self,
        volume: &str,
        tags: &str,
        dir: Option<&Path>,
        reads_all: bool,
    ) -> Result<Process, Error> {
        let mut arguments = vec!["backup", "--json", "--host", volume, "--tag", tags];
        arguments.extend(reads_all.then_some("--force"));
        match dir.and_then(|dir| dir.parent().zip(dir.file_name()?.to_str())) {
            // The directory itself has an owner and a mode, too.
            Some((parent, name)) => self.start(&[&arguments[..], &[name]].concat(), parent),
            None => self.start(&[&arguments[..], &["--stdin", "--stdin-filename", DUMP_FILE]].concat(), Path::new("/")),
        }
    }

    pub async fn size_of(&self, snapshot: &str) -> Result<u64, Error> {
        self.count_bytes(snapshot, "restore-size").await
    }

    /// Returns the size of a backup without its holes, and without contents that it has several times.
    pub async fn distinct_bytes(&self, snapshot: &str) -> Result<u64, Error> {
        self.count_bytes(snapshot, "raw-data").await
    }

    async fn count_bytes(&self, snapshot: &str, mode: &str) -> Result<u64, Error> {
        let stats = self.run(&["--no-lock", "stats", "--json", snapshot, "--mode", mode], LONG_TIMEOUT).await?;
        size_in(&stats).ok_or_else(|| Error::permanent(format!("restic has named no size: {stats:.200}")))
    }

    /// Stores the size of a backup in the store. The backup gets a new id.
    pub async fn record_size(&self, snapshot: &str, bytes: u64) -> Result<(), Error> {
        self.run_locking(&["tag", "--add", &format!("{SIZE_TAG}{bytes}"), snapshot], LIST_TIMEOUT).await.map(drop)
    }

    /// Returns the options for a restore that this version has.
    pub async fn restore_options(&self) -> Result<Vec<&'static str>, Error> {
        let help = self.run(&["restore", "--help"], OPEN_TIMEOUT).await?;
        let is_known = |option: &&str| option.split('=').next().is_some_and(|name| help.contains(name));
        Ok([KEEP_HOLES, KEEP_ACLS_OF_XFS].into_iter().filter(is_known).collect())
    }

    /// Restores a backup into a directory, and reads the files again.
    pub async fn restore(&self, snapshot: &str, dir: &Path, options: &[&str]) -> Result<(), Error> {
        let target = dir.to_string_lossy();
        let arguments = ["--no-lock", "restore", snapshot, "--verify", "--target", &target];
        self.run(&[&arguments[..], options].concat(), LONG_TIMEOUT).await.map(drop)
    }

    /// Returns restic's report of a file that the store has lost. A backup relies on the index, and does not store that data again.
    /// The node's cache would hide damage to the index.
    pub async fn lost_pack(&self) -> Result<Option<String>, Error> {
        let check = async || {
            self.start(&["--no-lock", "check", "--no-cache"], Path::new("/"))?.follow_check(LIST_TIMEOUT).await
        };
        // Without a lock, a file that another program has just pruned seems to be lost once.
        if check().await?.is_none() { Ok(None) } else { check().await }
    }

    /// Whether the store's index lists all directories and data of a backup. The node's cache hides no lost file of the index.
    pub async fn is_indexed(&self, snapshot: &str) -> Result<bool, Error> {
        match self.run(&["--no-lock", "stats", "--mode", "raw-data", snapshot], LIST_TIMEOUT).await {
            Err(error) if is_unindexed(&error.text) => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Returns the id of a file of the store whose contents are damaged, if one is among those that are read.
    pub async fn damaged_pack(&self) -> Result<Option<String>, Error> {
        let part = format!("--read-data-subset={}M", READ_BACK_BYTES >> 20);
        let mut process = self.start(&["--no-lock", "check", &part], Path::new("/"))?;
        let mut status = String::new();
        let ended = process.follow(READ_BACK_STALL, |line| update_status(&mut status, line)).await;
        match process.damaged_pack() {
            None => ended.map(|()| None).map_err(with_remedy),
            found => Ok(found),
        }
    }

    /// Fails if any backup needs a file that is missing, cut short or not in the index. Uses no cache of the node, and reads no contents.
    pub async fn check_structure(&self) -> Result<(), Error> {
        let mut process = self.start(&["--no-lock", "check"], Path::new("/"))?;
        let mut status = String::new();
        process.follow(READ_BACK_STALL, |line| update_status(&mut status, line)).await
    }

    /// Whether the store has a file of data whose id begins like this.
    pub async fn has_pack(&self, id: &str) -> Result<bool, Error> {
        Ok(self.run(&["--no-lock", "list", "packs"], LIST_TIMEOUT).await?.contains(id))
    }

    /// Deletes a backup that must not be restored.
    pub async fn forget(&self, snapshot: &str) -> Result<(), Error> {
        self.run_locking(&["forget", snapshot], LIST_TIMEOUT).await.map(drop)
    }

    /// Deletes the files that no backup needs. It repacks none, which would take space. restic refuses this if a backup lacks data.
    pub async fn free_unused(&self, limit: Duration) -> Result<(), Error> {
        let arguments = ["prune", "--quiet", "--max-repack-size", "0"];
        match self.run(&arguments, limit).await {
            // A backup that was interrupted may still have its lock.
            Err(error) if is_locked(&error) => {
                tokio::time::sleep(INTERRUPT_GRACE).await;
                self.run_locking(&arguments, limit).await
            }
            result => result,
        }
        .map(drop)
    }

    /// Deletes backups, and the data that only they have.
    pub async fn prune(&self, snapshots: &[&str]) -> Result<(), Error> {
        let forget = [&["forget", "--quiet"], snapshots].concat();
        // restic forgets first, and only then finds that the backups which stay lack data.
        self.run_locking(&[&forget[..], &["--prune", "--dry-run"]].concat(), LONG_TIMEOUT)
            .await
            .map_err(with_remedy)?;
        // With `--prune`, restic 0.17 and 0.18 also delete the data of a backup that the store has refused to delete.
        self.run_locking(&forget, LONG_TIMEOUT).await?;
        match self.run_locking(&["prune", "--quiet"], LONG_TIMEOUT).await {
            // The backups are gone, and the next prune frees their space.
            Err(error) if is_locked(&error) => Ok(()),
            pruned => pruned.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_version_that_is_known_to_be_too_old_is_refused() {
        let verdict = |version| check_version(&format!("restic {version} compiled with go1.19.8 on linux/amd64"));
        assert!(verdict("0.12.1").is_err_and(|text| text.starts_with("restic 0.12.1 is older than 0.14")));
        for version in ["0.14.0", "0.18.1-dev", "1.0.0", "unknown"] {
            assert_eq!(verdict(version), Ok(()), "{version}");
        }
    }

    #[test]
    fn a_bucket_that_refuses_reads_is_not_taken_for_a_new_one() {
        let store = "s3:https://s3.example.org/nosuch";
        for (reason, expected) in [
            ("The specified key does not exist.", true),
            ("The specified bucket does not exist", true),
            ("Bucket not found: backups", true),
            ("Access Denied.", false),
            ("503 Service Unavailable", false),
            ("dial tcp: lookup s3.example.org: no such host", false),
        ] {
            let text =
                format!("unable to open config file: Stat: {reason} Is there a repository at this location? {store}");
            assert_eq!(is_absent(store, &text), expected, "{reason}");
        }
    }

    #[test]
    fn a_backup_that_is_gone_is_not_an_empty_one() {
        assert_eq!(size_in(r#"{"total_size":0,"total_file_count":0,"snapshots_count":0}"#), None);
        assert_eq!(size_in(r#"{"total_size":0,"total_file_count":1,"snapshots_count":1}"#), Some(0));
    }

    #[test]
    fn the_elapsed_time_of_a_check_is_no_progress() {
        let mut status = String::new();
        let lines = ["[0:01] 0.00%  0 / 2 packs", "", "[0:02] 0.00%  0 / 2 packs", "[0:03] 50.00%  1 / 2 packs"];
        assert_eq!(lines.map(|line| update_status(&mut status, line)), [true, false, false, true]);
    }

    #[test]
    fn a_silent_or_refusing_store_is_no_reason_to_delete_a_backup() {
        let advises = |text: &str| with_remedy(Error::permanent(text)).text.contains("restic forget");
        assert!(advises("the store /s: Fatal: repository contains errors"));
        assert!(!advises("the store s3:s: Fatal: unable to create lock in backend: client.PutObject: Access Denied."));
        assert!(!advises("the store /s has not answered for 600 s"));
    }

    #[tokio::test]
    async fn a_temporary_file_without_space_shows_a_full_store_only_on_its_own_disk() {
        let near = tempfile::tempdir().expect("a directory");
        let near = near.path().to_str().expect("it is UTF-8");
        for (path, store, is_full) in [
            ("/s/data/1f/1f-tmp-14", "/s", true),
            ("/tmp/restic-temp-pack-14", near, true),
            ("/tmp/restic-temp-pack-14", "/proc", false),
            ("/tmp/restic-temp-pack-14", "s3:host/bucket", false),
        ] {
            let error = Error::permanent(format!("the store {store}: write {path}: no space left on device"));
            assert_eq!(process::is_full(&error, store).await, is_full, "{path} {store}");
        }
    }

    #[test]
    fn the_write_probe_writes_to_the_store_and_leaves_no_lock() {
        let store = tempfile::tempdir().expect("created");
        let restic = |arguments: &[&str]| {
            let mut command = std::process::Command::new("restic");
            command.env("RESTIC_PASSWORD", "test").args(["--no-cache", "--repo"]).arg(store.path());
            command.args(arguments).output().map(|output| assert!(output.status.success(), "{output:?}"))
        };
        if restic(&["init"]).is_err() {
            eprintln!("not run: needs restic");
            return;
        }
        // restic creates this directory again when it writes a lock.
        let locks = store.path().join("locks");
        std::fs::remove_dir(&locks).expect("it is empty");
        restic(WRITE_PROBE).expect("started");
        assert_eq!(locks.read_dir().expect("the probe has written").count(), 0);
    }
}
