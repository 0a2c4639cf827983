//! Kills a process with SIGKILL while it writes, repeatedly on one directory. Everything acknowledged before a kill
//! must exist afterwards.
//!
//! The test runs itself as a child process, which writes and reports on its output what was acknowledged. Set
//! `GOAT_SEED` to repeat a run.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::common::{Entry, Store, Vote, put, reopen};
use goat_raft_store::TypeConfig;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage, RaftStateMachine};
use openraft::type_config::TypeConfigExt;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;
use tokio::sync::{mpsc, oneshot};

const TEST: &str = "crash::nothing_acknowledged_is_missing_after_a_kill";
const CHILD_DIR: &str = "GOAT_CRASH_CHILD_DIR";
const SEED: &str = "GOAT_SEED";
const ROUNDS: usize = 16;
const KEYS: u64 = 50;

#[test]
fn nothing_acknowledged_is_missing_after_a_kill() {
    if let Some(dir) = std::env::var_os(CHILD_DIR) {
        return child(Path::new(&dir));
    }
    let seed = std::env::var(SEED).ok().and_then(|seed| seed.parse().ok()).unwrap_or_else(rand::random);
    println!("{SEED}={seed}");
    let mut random = SmallRng::seed_from_u64(seed);
    let dir = TempDir::new().unwrap();
    let mut acknowledged = Acknowledged::default();
    for round in 0..ROUNDS {
        let lines_before_kill = random.random_range(20..600);
        run_and_kill(dir.path(), random.random(), lines_before_kill, &mut acknowledged);
        check(dir.path(), &mut acknowledged);
        println!("round {round}: {acknowledged}");
    }
    assert!(acknowledged.acked > 1_000, "the child wrote too little: {acknowledged}");
}

/// The acknowledgements that the child reported.
#[derive(Debug, Default)]
struct Acknowledged {
    /// Index and term of each entry that must exist.
    entries: BTreeMap<u64, u64>,
    vote: u64,
    purged: Option<u64>,
    applied: Option<u64>,
    acked: u64,
}

impl std::fmt::Display for Acknowledged {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let last = self.entries.last_key_value().map_or(0, |(index, _)| *index);
        write!(f, "{} acknowledged, last {last}, applied {:?}, vote {}", self.acked, self.applied, self.vote)
    }
}

impl Acknowledged {
    fn record(&mut self, line: &str) {
        let mut words = line.split(' ');
        let what = words.next();
        let numbers: Vec<u64> = words.filter_map(|word| word.parse().ok()).collect();
        match (what, numbers.as_slice()) {
            (Some("appended"), [term, first, end]) => {
                self.entries.extend((*first..*end).map(|index| (index, *term)));
                self.acked += end - first;
            }
            // Reported before the truncation: from then on the entries may exist or not.
            (Some("truncating"), [from]) => drop(self.entries.split_off(from)),
            (Some("purging"), [upto]) => {
                self.entries = self.entries.split_off(&(upto + 1));
                self.purged = Some(*upto);
            }
            (Some("voted"), [term]) => self.vote = *term,
            (Some("applied"), [index]) => self.applied = Some(*index),
            _ => {} // output of the test harness
        }
    }
}

fn run_and_kill(dir: &Path, seed: u64, lines_before_kill: usize, acknowledged: &mut Acknowledged) {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", TEST, "--nocapture"])
        .env(CHILD_DIR, dir)
        .env(SEED, seed.to_string())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap());
    let mut lines = 0;
    let mut line = String::new();
    // After the kill, the pipe still contains earlier output.
    while output.read_line(&mut line).unwrap() > 0 {
        if line.ends_with('\n') {
            acknowledged.record(line.trim_end());
        }
        line.clear();
        lines += 1;
        if lines == lines_before_kill {
            child.kill().unwrap();
        }
    }
    let status = child.wait().unwrap();
    assert!(lines >= lines_before_kill, "the child exited before it was killed: {status}");
}

#[tokio::main(flavor = "current_thread")]
async fn check(dir: &Path, acknowledged: &mut Acknowledged) {
    let mut store = reopen(dir);
    let ends = store.log.ends();
    let found = store.log.try_get_log_entries(0..).await.unwrap();
    let found: BTreeMap<u64, &Entry> = found.iter().map(|entry| (entry.log_id.index(), entry)).collect();
    for (index, term) in &acknowledged.entries {
        let entry = found.get(index).unwrap_or_else(|| panic!("entry {index} of term {term} is missing: {ends:?}"));
        assert_eq!(**entry, command(*term, *index));
    }
    let vote = store.log.read_vote().await.unwrap().map_or(0, |vote| vote.leader_id.term);
    assert!(vote >= acknowledged.vote, "vote {vote} after {} was acknowledged", acknowledged.vote);
    // Rows are not synced, but data passed to the kernel survives a kill.
    let applied = store.machine.applied_state().await.unwrap().0.map(|id| id.index());
    assert!(applied >= acknowledged.applied, "applied {applied:?} after {:?}", acknowledged.applied);
    acknowledged.applied = applied;
    let rows = store.state_machine.rows();
    for key in 0..KEYS {
        let newest = applied.and_then(|applied| (0..=applied).rev().take(50).find(|index| index % KEYS == key));
        let row = rows.get(format!("key-{key}").as_bytes()).map(|row| String::from_utf8_lossy(row).into_owned());
        assert_eq!(row.and_then(|row| row.split('.').next().and_then(|index| index.parse().ok())), newest);
    }
}

fn command(term: u64, index: u64) -> Entry {
    let filler = "x".repeat((index * 37 % 2_000) as usize);
    put(term, index, format!("key-{}={index}.{term}.{filler}", index % KEYS))
}

fn report(line: &str) {
    let mut out = std::io::stdout().lock();
    // The parent may have exited.
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

/// Writes until the process is killed.
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn child(dir: &Path) {
    let seed = std::env::var(SEED).unwrap().parse().unwrap();
    let mut random = SmallRng::seed_from_u64(seed);
    let mut store = reopen(dir);
    // Acknowledgements arrive in order, so one task reports them one by one while more appends are in flight.
    let (reports, mut report_queue) = mpsc::channel(64);
    tokio::spawn(async move {
        while let Some(message) = report_queue.recv().await {
            match message {
                Report::When(flushed, line) => {
                    flushed.await.unwrap().unwrap();
                    report(&line);
                }
                Report::Settled(settled) => settled.send(()).unwrap(),
            }
        }
    });
    let mut term = store.log.vote_term();
    begin_next_term(&mut store, &mut term).await;
    loop {
        let next = store.log.ends().last.map_or(0, |last| last.index + 1);
        let end = next + random.random_range(1..12);
        let entries: Vec<Entry> = (next..end).map(|index| command(term, index)).collect();
        let (done, flushed) = TypeConfig::oneshot();
        store.log.append(entries, IOFlushed::signal(done)).await.unwrap();
        reports.send(Report::When(flushed, format!("appended {term} {next} {end}"))).await.ok().unwrap();
        match random.random_range(0..40) {
            0 => begin_next_term(&mut store, &mut term).await,
            1 => truncate(&mut store, &reports).await,
            2..5 => apply_some(&mut store).await,
            5 => purge(&mut store, &reports).await,
            _ => {}
        }
    }
}

/// A message to the reporting task, which handles messages in order.
enum Report {
    When(oneshot::Receiver<std::io::Result<()>>, String),
    /// Answered after everything before it is reported.
    Settled(oneshot::Sender<()>),
}

/// Waits until all previous appends are acknowledged and reported, so that they are not reported after the next
/// operation.
async fn wait_until_reported(reports: &mpsc::Sender<Report>) {
    let (done, settled) = oneshot::channel();
    reports.send(Report::Settled(done)).await.ok().unwrap();
    settled.await.unwrap();
}

async fn begin_next_term(store: &mut Store, term: &mut u64) {
    *term += 1;
    store.log.save_vote(&Vote::new(*term, 1)).await.unwrap();
    report(&format!("voted {term}"));
}

/// Truncates all entries that are not applied.
async fn truncate(store: &mut Store, reports: &mpsc::Sender<Report>) {
    wait_until_reported(reports).await;
    let Some(applied) = store.machine.applied_state().await.unwrap().0 else { return };
    report(&format!("truncating {}", applied.index() + 1));
    store.log.truncate_after(Some(applied)).await.unwrap();
}

async fn apply_some(store: &mut Store) {
    let from = store.machine.applied_state().await.unwrap().0.map_or(0, |id| id.index() + 1);
    let entries = store.log.try_get_log_entries(from..from + 40).await.unwrap();
    let Some(last) = entries.last().map(|entry| entry.log_id.index()) else { return };
    store.apply(entries).await;
    report(&format!("applied {last}"));
}

async fn purge(store: &mut Store, reports: &mpsc::Sender<Report>) {
    wait_until_reported(reports).await;
    let Some(applied) = store.machine.applied_state().await.unwrap().0 else { return };
    let Some(upto) = applied.index().checked_sub(30) else { return };
    let Some(entry) = store.log.try_get_log_entries(upto..=upto).await.unwrap().pop() else { return };
    report(&format!("purging {upto}"));
    store.log.purge(entry.log_id).await.unwrap();
}
