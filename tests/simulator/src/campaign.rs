//! Runs many seeds in parallel, prints the progress, and reports what the runs exercised.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use goat_simulator::coverage::Coverage;
use goat_simulator::predictions;
use goat_simulator::script::{Bug, Script};
use goat_simulator::world::{RunResult, World};

use crate::{Options, jobs, report_failure};

const YEAR_MS: f64 = 365.25 * 86_400_000.0;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
struct Sum {
    seeds: u64,
    simulated_ms: u64,
    coverage: Coverage,
    failed: Vec<(u64, String)>,
}

/// Runs the campaign. Returns `true` if no seed failed.
pub(crate) fn run(options: &Options) -> anyhow::Result<bool> {
    let (next, is_done) = (AtomicU64::new(options.from), AtomicBool::new(false));
    let sum = Mutex::new(Sum::default());
    let target_ms = options.years.map(|years| (years * YEAR_MS) as u64);
    let is_enough = |sum: &Sum| match target_ms {
        Some(target_ms) => sum.simulated_ms >= target_ms,
        None => sum.seeds >= options.runs,
    };
    let run_seeds = || {
        while !is_done.load(Ordering::Relaxed) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if target_ms.is_none() && seed >= options.from + options.runs {
                return;
            }
            let result = World::new(Script::from_seed(seed)).run();
            let mut sum = sum.lock().expect("no thread panics while it holds the lock");
            sum.add(seed, result);
            if is_enough(&sum) || (!sum.failed.is_empty() && !options.keep_going) {
                is_done.store(true, Ordering::Relaxed);
            }
        }
    };
    let started = Instant::now();
    run_with_progress(jobs(options)?, run_seeds, || {
        eprintln!("{}", figures(&sum.lock().expect("no thread panics while it holds the lock"), started))
    });
    let sum = sum.into_inner().expect("no thread panicked while it held the lock");
    println!("{}\n{}", figures(&sum, started), sum.coverage);
    report_result(&sum, options)
}

impl Sum {
    fn add(&mut self, seed: u64, result: RunResult) {
        self.seeds += 1;
        self.simulated_ms += result.simulated_ms;
        self.coverage.merge(&result.coverage);
        if let Some(failure) = result.failure {
            println!("seed {seed} FAILED: {failure}");
            self.failed.push((seed, failure));
        }
    }
}

/// Runs `run_seeds` on each thread, and calls `report` at intervals until all have finished.
fn run_with_progress(threads: usize, run_seeds: impl Fn() + Sync, report: impl Fn()) {
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(&run_seeds)).collect();
        let mut last_report = Instant::now();
        while workers.iter().any(|worker| !worker.is_finished()) {
            std::thread::sleep(Duration::from_millis(20));
            if last_report.elapsed() >= PROGRESS_INTERVAL {
                last_report = Instant::now();
                report();
            }
        }
    });
}

fn figures(sum: &Sum, started: Instant) -> String {
    let (seconds, simulated_s) = (started.elapsed().as_secs_f64(), sum.simulated_ms as f64 / 1e3);
    format!(
        "{} seeds in {seconds:.0} s: {:.4} years simulated, {:.0} times real time, {} failed",
        sum.seeds,
        sum.simulated_ms as f64 / YEAR_MS,
        simulated_s / seconds.max(1e-3),
        sum.failed.len()
    )
}

fn report_result(sum: &Sum, options: &Options) -> anyhow::Result<bool> {
    let missing = sum.coverage.missing();
    if options.demand_coverage && !missing.is_empty() {
        println!("never exercised: {}", missing.join(", "));
        return Ok(false);
    }
    let mut failed = sum.failed.clone();
    failed.sort();
    if let Some((seed, _)) = failed.first() {
        println!("{} seeds failed, the first is {seed}; reproduce with: goat-simulator --seed {seed}", failed.len());
        report_failure(&Script::from_seed(*seed), options)?;
    }
    Ok(sum.failed.is_empty())
}

/// Runs each planted bug until a seed detects it. Returns `true` if every bug was detected within `runs` seeds.
pub(crate) fn find_bugs(bugs: &[Bug], from: u64, runs: u64) -> anyhow::Result<bool> {
    let mut are_all_detected = true;
    for bug in bugs {
        let found =
            (from..from + runs).find_map(|seed| Some((seed, World::new(Script::with_bug(seed, *bug)).run().failure?)));
        match found {
            Some((seed, failure)) => println!("{bug:?}: detected after {} seeds: {failure}", seed - from + 1),
            None => {
                are_all_detected = false;
                println!("{bug:?}: NOT DETECTED by {runs} seeds");
            }
        }
    }
    Ok(are_all_detected)
}

/// Returns `true` if each service had its predicted outcome.
pub(crate) fn compare_predictions(seeds: Range<u64>, is_traced: bool) -> bool {
    let mut outcomes: BTreeMap<&str, u64> = BTreeMap::new();
    let mut uncertain = 0;
    let mut late = 0;
    let mut wrong = 0;
    let mut remedies = 0;
    for seed in seeds.clone() {
        let comparison = predictions::compare(seed, is_traced);
        comparison.errors.iter().for_each(|error| println!("seed {seed} FAILED: {error}"));
        comparison.outcomes.into_iter().for_each(|(name, count)| *outcomes.entry(name).or_default() += count);
        uncertain += u64::from(comparison.milder > 0);
        late += u64::from(comparison.has_lost_leases);
        remedies += comparison.remedies;
        wrong += u64::from(!comparison.errors.is_empty());
    }
    println!("{} clusters, whose services {outcomes:?}", seeds.count());
    println!("{uncertain} with a milder outcome than one that was marked as uncertain");
    println!("{late} with another outcome after an election that has outlasted leases");
    println!("{remedies} remedies applied");
    println!("{wrong} with a wrong prediction or remedy");
    wrong == 0
}
