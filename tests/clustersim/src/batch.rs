//! Runs many seeds, each in a process of its own, because a simulation replaces process-wide functions.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use anyhow::Context as _;

/// Seeds to run, and how.
#[derive(Debug)]
pub struct Batch {
    pub seeds: Range<u64>,
    pub jobs: usize,
    /// Run each seed twice and compare the traces.
    pub runs_twice: bool,
    /// Arguments for the process of each seed, in addition to the seed.
    pub arguments: Vec<String>,
}

/// Parses `A..B`.
pub fn range(text: &str) -> Result<Range<u64>, String> {
    let (from, to) = text.split_once("..").ok_or("must have the form A..B, for example 1..100")?;
    let number = |text: &str| text.parse::<u64>().map_err(|error| format!("{text:?}: {error}"));
    let range = number(from)?..number(to)?;
    if range.is_empty() { Err(format!("{text} contains no seed: A must be less than B")) } else { Ok(range) }
}

#[derive(Debug, Default)]
struct Summary {
    done: u64,
    failed: Vec<u64>,
    /// Seeds whose two traces differ.
    nondeterministic: Vec<u64>,
    simulated_s: f64,
    computed_s: f64,
    sums: BTreeMap<String, u64>,
    digests: BTreeMap<u64, String>,
}

impl Summary {
    fn add(&mut self, seed: u64, has_passed: bool, output: &str) {
        self.done += 1;
        let result = output.lines().find(|line| line.starts_with("seed=")).unwrap_or_default();
        let values: BTreeMap<&str, &str> = result.split_whitespace().filter_map(|part| part.split_once('=')).collect();
        let float = |key: &str| values.get(key).and_then(|value| value.parse::<f64>().ok()).unwrap_or(0.0);
        self.simulated_s += float("simulated_s");
        self.computed_s += float("real_s");
        let is_sum = |key: &str| {
            let keys = ["faults", "requests", "changes", "entries", "terms", "tasks", "events", "redirects"];
            keys.contains(&key) || key.starts_with("duty:")
        };
        for key in values.keys().filter(|key| is_sum(key)) {
            *self.sums.entry((*key).into()).or_default() += float(key) as u64;
        }
        let longest_lock = self.sums.entry("longest_lock_us".into()).or_default();
        *longest_lock = (*longest_lock).max(float("longest_lock_us") as u64);
        let digest = values.get("digest").copied().unwrap_or("none").to_owned();
        if let Some(previous) = self.digests.insert(seed, digest.clone())
            && previous != digest
        {
            self.nondeterministic.push(seed);
        }
        if !has_passed {
            self.failed.push(seed);
            println!("{output}");
        }
    }

    /// Prints the final summary. Returns whether all seeds have passed.
    fn print_final(&self, batch: &Batch) -> bool {
        let sums: Vec<String> = self.sums.iter().map(|(key, sum)| format!("{key} {sum}")).collect();
        println!("{}", sums.join(", "));
        if batch.runs_twice {
            println!(
                "{} of {} seeds gave the same trace twice",
                self.digests.len() - self.nondeterministic.len(),
                self.digests.len()
            );
        }
        if !self.failed.is_empty() {
            println!("failed: {:?}", self.failed);
        }
        if !self.nondeterministic.is_empty() {
            println!("different traces: {:?}", self.nondeterministic);
        }
        self.failed.is_empty() && self.nondeterministic.is_empty()
    }

    fn print_progress(&self, began: Instant, runs: u64) {
        let hours = self.simulated_s / 3_600.0;
        let real_s = began.elapsed().as_secs_f64();
        println!(
            "{} of {runs} runs: {hours:.1} simulated hours in {real_s:.0} s, {:.0} x real time, {:.0} x per core; {} failed",
            self.done,
            self.simulated_s / real_s,
            self.simulated_s / self.computed_s.max(0.001),
            self.failed.len()
        );
    }
}

fn start(seed: u64, batch: &Batch) -> anyhow::Result<Child> {
    let program = std::env::current_exe().context("cannot determine the path of this program")?;
    Command::new(program)
        .arg(format!("--seed={seed}"))
        .args(&batch.arguments)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .context("cannot start a process for a seed")
}

/// Runs all seeds and prints a summary. Returns whether all have passed.
pub fn run(batch: &Batch) -> anyhow::Result<bool> {
    let began = Instant::now();
    let repetitions = if batch.runs_twice { 2 } else { 1 };
    let mut waiting = batch.seeds.clone().flat_map(|seed| std::iter::repeat_n(seed, repetitions));
    let runs = (batch.seeds.end - batch.seeds.start) * repetitions as u64;
    let (done, finished) = std::sync::mpsc::channel();
    let mut summary = Summary::default();
    let mut running = 0;
    loop {
        while running < batch.jobs.max(1) {
            let Some(seed) = waiting.next() else { break };
            let child = start(seed, batch)?;
            let done = done.clone();
            std::thread::spawn(move || drop(done.send((seed, child.wait_with_output()))));
            running += 1;
        }
        if running == 0 {
            break;
        }
        let (seed, output) = finished.recv().context("no process reports its end")?;
        running -= 1;
        let output = output.context("cannot read the output of a process")?;
        summary.add(seed, output.status.success(), &String::from_utf8_lossy(&output.stdout));
        if summary.done % 10 == 0 {
            summary.print_progress(began, runs);
        }
    }
    summary.print_progress(began, runs);
    Ok(summary.print_final(batch))
}
