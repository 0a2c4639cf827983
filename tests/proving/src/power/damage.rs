//! Damage: files of one manager are changed while it is stopped. It must refuse to start with an error that names the
//! damage, or run without any loss. The other managers must continue.
//!
//! Losses are detected by comparing its vote and the end of its log before and after the damage. A manager that runs
//! with less than it had acknowledged may elect a leader that misses acknowledged writes. Entries that it was still
//! writing when it was killed do not count, because it had not acknowledged them. Therefore the comparison uses the
//! acknowledged position in its file `PROMISED`, which must be close to the end of its log.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use goat_raft_store::{AckedPosition, OfflineStore};
use goat_testcluster::cluster::Options;
use goat_testcluster::cluster::layout::RuntimeKind;
use goat_testcluster::patience::Patience;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio_util::sync::CancellationToken;

use crate::fault_injector::{FaultInjector, Target};
use crate::report::Report;
use crate::round::{repeat, run_round, snapshot_args};
use crate::workload::WorkloadOptions;

const START_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of entries that were written but not yet acknowledged when the manager was killed.
const MAX_UNACKED: u64 = 128;

/// Several cases on one cluster.
#[derive(Debug, Clone)]
pub struct DamageRound {
    pub seed: u64,
    pub dir: PathBuf,
    pub cases: usize,
}

/// A change of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum FileCorruption {
    FlipBit,
    ZeroBlock,
    Truncate,
    Remove,
}

/// Reads the acknowledged position that a data directory records, and the position that its log really has.
fn acked_positions(dir: &Path) -> anyhow::Result<(Option<AckedPosition>, AckedPosition)> {
    let store = OfflineStore::open(dir)?;
    store.visit_log(&mut |_, _| {})?;
    Ok(store.acked_positions()?)
}

/// Reads the position that a killed manager had acknowledged.
fn acked_position(dir: &Path) -> anyhow::Result<AckedPosition> {
    let (recorded, held) = acked_positions(dir)?;
    let recorded = recorded.context("the file PROMISED is missing")?;
    let count = |position: &AckedPosition| position.last.map_or(0, |last| last.index + 1);
    let is_near = count(&held).saturating_sub(count(&recorded)) <= MAX_UNACKED;
    anyhow::ensure!(
        is_near && !held.is_behind(&recorded),
        "the manager acknowledged {recorded:?}, but its log contains {held:?}"
    );
    Ok(recorded)
}

/// The outcome of one case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DamageOutcome {
    /// The manager exited and named the damage.
    Refused,
    /// The manager exited because the leader recognized an old copy of its data.
    OldCopy,
    /// The manager runs and has everything that it had acknowledged.
    Unharmed,
    /// The manager runs. The offline reader, which is stricter than the store, cannot read its data.
    Unreadable,
    /// The manager runs with less than it had acknowledged, and reported no error.
    LostData,
}

/// Number of cases by file, kind of damage, outcome, and whether `goat-manager check` detected the damage.
#[derive(Debug, Default)]
pub struct Tally(BTreeMap<(String, String, DamageOutcome, bool), usize>);

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for ((file, corruption, result, found), count) in &self.0 {
            let found = if *found { "detected by check" } else { "not detected by check" };
            writeln!(f, "{count:4} {file:12} {corruption:10} {result:?}, {found}")?;
        }
        Ok(())
    }
}

impl DamageRound {
    /// Runs the round. The report contains all violations.
    ///
    /// # Errors
    /// If the cluster does not start, or the round is interrupted.
    pub async fn run(&self, tally: &mut Tally, interrupted: &CancellationToken) -> anyhow::Result<Report> {
        let mut options = Options::new(self.dir.clone(), RuntimeKind::Process)?;
        options.workers = 0;
        options.manager_args = snapshot_args(Some(600));
        let program = options.binaries.join("goat-manager");
        let inject = async |injector: &mut FaultInjector<'_>| {
            Ok(repeat("case", self.cases, async || case(injector, &program, tally).await).await)
        };
        run_round(options, WorkloadOptions::default(), self.seed, true, interrupted, inject).await
    }
}

/// Kills a random manager.
async fn kill_random_manager(injector: &mut FaultInjector<'_>) -> anyhow::Result<String> {
    injector.wait_until_all_vote().await?;
    let target = if injector.rng.random_bool(0.3) { Target::Leader } else { Target::Follower };
    let name = injector.select(target).await?.remove(0);
    if injector.rng.random_bool(0.5) {
        // A start moves the content of the write-ahead log to tables. Without a restart there are no tables to damage.
        injector.restart_to_read_log(&name).await?;
        injector.wait_until_all_vote().await?;
    }
    injector.cluster.kill(&name, false).await?;
    injector.read_log(&name)?;
    Ok(name)
}

async fn case(injector: &mut FaultInjector<'_>, program: &Path, tally: &mut Tally) -> anyhow::Result<()> {
    let name = kill_random_manager(injector).await?;
    let layout = injector.cluster.layout();
    let dir = layout.data_dir_of(&name)?;
    let before = acked_position(&dir)?;
    let (file, corruption) = damage_random_file(&dir, &mut injector.rng)?;
    injector.record(format!("{corruption:?} {} of {name}", file.display()));
    let is_found = !Command::new(program).args(["check", "--data-dir"]).arg(&dir).output()?.status.success();
    let after = acked_positions(&dir);
    let log = layout.log_path(&name);
    let log_bytes = std::fs::metadata(&log).map_or(0, |log| log.len());
    let since_us = injector.recorder.now_us();
    injector.cluster.start(&name).await?;
    let result = match has_exited(injector, &name).await? {
        true => {
            let output = std::fs::read(&log)?.split_off(log_bytes as usize);
            check_error_message(&String::from_utf8_lossy(&output), &dir)?
        }
        false => match after {
            Err(_) => DamageOutcome::Unreadable,
            Ok((_, after)) if after.is_behind(&before) => DamageOutcome::LostData,
            Ok(_) => DamageOutcome::Unharmed,
        },
    };
    *tally.0.entry((file_kind(&file), format!("{corruption:?}"), result, is_found)).or_default() += 1;
    anyhow::ensure!(
        result != DamageOutcome::LostData,
        "{name} runs with less than it had acknowledged: {corruption:?} {}; it had acknowledged {before:?}",
        file.display()
    );
    match result {
        DamageOutcome::Refused | DamageOutcome::OldCopy => injector.replace_damaged(&name).await?,
        _ => injector.wait_until_all_vote().await?,
    }
    injector.wait_for_write(since_us).await
}

/// Damages a random file in a random way. Each kind of file is equally likely.
fn damage_random_file(dir: &Path, rng: &mut StdRng) -> anyhow::Result<(PathBuf, FileCorruption)> {
    let mut kinds: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
    for below in ["db", "snapshots", "."] {
        for entry in std::fs::read_dir(dir.join(below))? {
            let path = entry?.path();
            // RocksDB's info log and lock files contain no data, and the certificates' keys do not belong to the store.
            if path.metadata()?.len() > 0 && path.is_file() && belongs_to_store(&path, dir) {
                kinds.entry(file_kind(&path)).or_default().push(path);
            }
        }
    }
    let names: Vec<_> = kinds.keys().cloned().collect();
    let file = names
        .choose(rng)
        .and_then(|name| kinds[name].choose(rng))
        .context("the data directory contains no files")?
        .clone();
    let corruption = *[
        FileCorruption::FlipBit,
        FileCorruption::FlipBit,
        FileCorruption::ZeroBlock,
        FileCorruption::Truncate,
        FileCorruption::Remove,
    ]
    .choose(rng)
    .context("the list of corruptions is not empty")?;
    let mut bytes = std::fs::read(&file)?;
    let at = rng.random_range(0..bytes.len());
    match corruption {
        FileCorruption::FlipBit => bytes[at] ^= 1 << rng.random_range(0..8),
        FileCorruption::ZeroBlock => {
            let until = (at + 512).min(bytes.len());
            bytes[at..until].fill(0);
        }
        FileCorruption::Truncate => bytes.truncate(at),
        FileCorruption::Remove => return std::fs::remove_file(&file).map(|()| (file, corruption)).map_err(Into::into),
    }
    std::fs::write(&file, bytes)?;
    Ok((file, corruption))
}

fn belongs_to_store(path: &Path, dir: &Path) -> bool {
    let kind = file_kind(path);
    let is_store_identity = kind != "IDENTITY" || path.parent() == Some(&dir.join("."));
    is_store_identity
        && ["log", "sst", "MANIFEST", "CURRENT", "IDENTITY", "PROMISED", "snapshot"].contains(&kind.as_str())
}

fn file_kind(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let end = path.extension().map(|end| end.to_string_lossy().into_owned());
    end.unwrap_or_else(|| name.split('-').next().unwrap_or_default().to_owned())
}

/// Waits until the manager has exited (`true`) or is a member again (`false`).
async fn has_exited(injector: &FaultInjector<'_>, name: &str) -> anyhow::Result<bool> {
    let patience = Patience::new(START_TIMEOUT, POLL_INTERVAL);
    loop {
        if injector.cluster.exit_status(name).await.is_some() {
            return Ok(true);
        }
        let peers = injector.client.peers().await?;
        let is_back = |peer: &goat_proto::v1::Peer| {
            peer.name == name && peer.reachable && peer.applied_index + 100 >= peer.last_log_index
        };
        if peers.iter().any(|peer| is_back(peer) && (peer.role == "follower" || peer.role == "leader")) {
            return Ok(false);
        }
        patience.pause(format!("{name} neither exits nor becomes a member again")).await?;
    }
}

/// Checks that the error names the damaged directory.
fn check_error_message(output: &str, dir: &Path) -> anyhow::Result<DamageOutcome> {
    let line = output.lines().rev().find(|line| line.starts_with("error: ")).unwrap_or_default();
    let names_dir = line.contains(&dir.display().to_string());
    anyhow::ensure!(names_dir, "the manager exited without naming the damage: {}", output.trim());
    Ok(if line.contains("is an old copy") { DamageOutcome::OldCopy } else { DamageOutcome::Refused })
}
