//! The results of a round, and the files that are kept for a failed round.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use goat_testcluster::observe::witness::TaskRun;

use crate::history::Attempt;

/// The results of one round.
#[derive(Debug, Default)]
pub struct Report {
    pub seed: u64,
    /// Number of completed faults by kind.
    pub completed: BTreeMap<&'static str, usize>,
    pub skipped: usize,
    pub workers: u8,
    /// Number of changes of the deployments by kind.
    pub changes: BTreeMap<&'static str, usize>,
    /// Number of containers that were started.
    pub starts: usize,
    pub attempts: usize,
    /// Acknowledged writes.
    pub done: usize,
    /// Time from the end of the faults until the cluster was healthy.
    pub recovery_ms: u64,
    /// Index of the last replayed log entry; `None` if the log was not replayed.
    pub replayed: Option<u64>,
    pub stalled_ms: u64,
    pub excused: Vec<String>,
    pub violations: Vec<String>,
    /// All actions and observations, ordered by time.
    pub events: Vec<String>,
    pub task_runs: Vec<TaskRun>,
    pub history: Vec<Attempt>,
    /// Directory with the files of a failed round.
    pub kept: Option<PathBuf>,
}

impl Report {
    pub fn faults(&self) -> usize {
        self.completed.values().sum()
    }

    /// Returns a summary in one line.
    pub fn line(&self) -> String {
        let Self { seed, workers, skipped, starts, attempts, done, recovery_ms, stalled_ms, .. } = self;
        let mut line = format!(
            "seed {seed}: {workers} workers, {} faults ({skipped} more not completed), {} changes by users, \
             {starts} container starts, {attempts} attempts, {done} acknowledged writes, healthy after {:.1} s",
            self.faults(),
            self.changes.values().sum::<usize>(),
            *recovery_ms as f64 / 1e3
        );
        if let Some(entries) = self.replayed {
            let _ = write!(line, ", log of {entries} replayed");
        }
        if *stalled_ms >= 250 {
            let _ = write!(line, ", machine stalled for {stalled_ms} ms");
        }
        if !self.excused.is_empty() {
            let _ = write!(line, ", {} excused", self.excused.len());
        }
        if !self.violations.is_empty() {
            let _ = write!(line, ", {} VIOLATIONS", self.violations.len());
        }
        line
    }

    /// Writes the violations, faults, task runs and the history next to the cluster's own files.
    pub fn keep(&self, dir: &Path) -> std::io::Result<()> {
        let lines = |texts: &[String]| texts.join("\n") + "\n";
        std::fs::write(dir.join("violations.txt"), lines(&self.violations))?;
        std::fs::write(dir.join("excused.txt"), lines(&self.excused))?;
        std::fs::write(dir.join("faults.txt"), lines(&self.events))?;
        let task_runs: Vec<_> =
            self.task_runs.iter().map(|task_run| format!("{} {task_run:?}", task_run.from_ms)).collect();
        std::fs::write(dir.join("task_runs.txt"), lines(&task_runs))?;
        std::fs::write(dir.join("history.txt"), lines(&self.history.iter().map(Attempt::to_string).collect::<Vec<_>>()))
    }
}

/// Totals over all rounds.
#[derive(Debug, Default)]
pub struct Total {
    rounds: usize,
    completed: BTreeMap<&'static str, usize>,
    changes: BTreeMap<&'static str, usize>,
    starts: usize,
    done: usize,
    excused: usize,
    failed: Vec<u64>,
    /// Whether every round contains a violation that must be detected.
    is_control: bool,
}

impl Total {
    /// `is_control`: every round contains a violation that must be detected.
    pub fn of(is_control: bool) -> Self {
        Self { is_control, ..Self::default() }
    }

    /// Number of rounds so far. The next round uses the first seed plus this number.
    pub const fn rounds(&self) -> usize {
        self.rounds
    }

    /// Adds the results of a round and prints them.
    pub fn add(&mut self, report: &Report) {
        println!("{}", report.line());
        for text in &report.excused {
            println!("  excused: {text}");
        }
        if !report.violations.is_empty() {
            if !self.is_control {
                report.events.iter().for_each(|event| println!("  {event}"));
            }
            report.violations.iter().for_each(|violation| println!("VIOLATION: {violation}"));
            self.failed.push(report.seed);
        }
        if let Some(kept) = &report.kept {
            println!("kept in {}", kept.display());
        }
        self.rounds += 1;
        for (kind, count) in &report.completed {
            *self.completed.entry(kind).or_default() += count;
        }
        for (kind, count) in &report.changes {
            *self.changes.entry(kind).or_default() += count;
        }
        self.starts += report.starts;
        self.done += report.done;
        self.excused += report.excused.len();
    }

    /// Prints the totals. Returns whether the result is as expected.
    pub fn print_summary(&self) -> bool {
        let Self { rounds, completed, changes, starts, done, excused, failed, is_control } = self;
        let faults: usize = completed.values().sum();
        for (kind, count) in completed.iter().chain(changes) {
            println!("  {count:>6} × {kind}");
        }
        println!(
            "{rounds} rounds, {faults} faults, {starts} container starts, {done} acknowledged writes, \
             {excused} excused, {} rounds with violations",
            failed.len()
        );
        if *is_control {
            println!(
                "control: violations were detected in {} of {rounds} rounds; every round must detect one",
                failed.len()
            );
            return failed.len() == *rounds;
        }
        if !failed.is_empty() {
            println!("failed: seeds {failed:?}; repeat one with --seed");
        }
        failed.is_empty()
    }
}
