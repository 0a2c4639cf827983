//! `clustersim`: runs one seed in this process, or many seeds, each in a process of its own.

mod batch;

use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use goat_clustersim::cluster_spec::ClusterSpec;
use goat_clustersim::conditions::SlowParts;
use goat_clustersim::kernel::SECOND;
use goat_clustersim::run::{self, RunOptions, Verdict};
use goat_clustersim::timings;
use goat_clustersim::trace::Trace;

const EXIT_FAILED: u8 = 1;

/// Runs GOAT's managers and workers on a simulated network, disk and clock; the same seed always gives the same run
#[derive(Debug, Parser)]
#[command(version, max_term_width = 100)]
struct Cli {
    /// Seed to run in this process
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Simulated minutes of each seed; a run ends after the phase in which they are over
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// Run these seeds instead of one; B is excluded
    #[arg(long, value_name = "A..B", value_parser = batch::range)]
    seeds: Option<std::ops::Range<u64>>,
    /// Number of --seeds to run at the same time
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Run each of --seeds twice and compare the traces
    #[arg(long)]
    twice: bool,
    /// Print events; -tt also prints every segment, -ttt also the programs' logs
    #[arg(short, long, action = clap::ArgAction::Count)]
    trace: u8,
    #[arg(long, default_value_t = ClusterSpec::default().managers)]
    managers: usize,
    /// Number of workers [default: 1, 2, 3 or 5, depending on the seed]
    #[arg(long)]
    workers: Option<usize>,
    /// Keep the cluster near 200 nodes, and add and remove one repeatedly, so that leases become longer and shorter
    #[arg(long)]
    scale_leases: bool,
    /// Use links between managers with high latency, jitter, loss or 1 Mbit/s, depending on the seed; the cluster must
    /// keep working
    #[arg(long, value_enum, default_value_t, value_name = "SPEED")]
    links: Speed,
    /// Let each fsync of managers take up to 200 ms, depending on the seed; the cluster must keep working
    #[arg(long, value_enum, default_value_t, value_name = "SPEED")]
    disks: Speed,
    /// End random duties of managers or let them panic, and redirect two agents with one identity repeatedly
    #[arg(long)]
    duty_faults: bool,
    /// Instead of random faults, check how long failovers and writes to slow disks take in simulated time
    #[arg(long, conflicts_with_all = ["seeds", "links", "disks", "duty_faults", "scale_leases"])]
    timings: bool,
    /// Let disks ignore syncs, to check that violations are found; such a run must fail
    #[arg(long)]
    control: bool,
}

/// Speed of links and disks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum Speed {
    #[default]
    Fast,
    Slow,
}

impl Cli {
    fn slow(&self) -> SlowParts {
        SlowParts { links: self.links == Speed::Slow, disks: self.disks == Speed::Slow }
    }

    /// Options for additional faults, as arguments for the process of a seed.
    fn fault_options(&self) -> String {
        let SlowParts { links, disks } = self.slow();
        [
            (links, " --links slow"),
            (disks, " --disks slow"),
            (self.duty_faults, " --duty-faults"),
            (self.scale_leases, " --scale-leases"),
            (self.timings, " --timings"),
        ]
        .map(|(is_set, text)| if is_set { text } else { "" })
        .concat()
    }
}

fn main() -> anyhow::Result<ExitCode> {
    let cli = Cli::parse();
    let has_passed = match cli.seeds.clone() {
        Some(seeds) => batch::run(&batch::Batch {
            seeds,
            jobs: cli.jobs,
            runs_twice: cli.twice,
            arguments: vec![format!("--minutes={}", cli.minutes), format!("--managers={}", cli.managers)]
                .into_iter()
                .chain(cli.workers.map(|workers| format!("--workers={workers}")))
                .chain(cli.control.then(|| "--control".to_owned()))
                .chain(cli.fault_options().split_whitespace().map(str::to_owned))
                .collect(),
        })?,
        None => run_seed(&cli)?,
    };
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

fn run_seed(cli: &Cli) -> anyhow::Result<bool> {
    if cli.trace > 2 {
        tracing_subscriber::fmt()
            .with_env_filter("info,openraft=warn")
            .with_writer(std::io::stderr)
            .with_ansi(false)
            .init();
    }
    let mut spec = ClusterSpec {
        managers: cli.managers,
        workers: cli.workers.unwrap_or(ClusterSpec::workers_of_seed(cli.seed)),
        scales_leases: cli.scale_leases,
        is_control: cli.control,
        ..ClusterSpec::default()
    };
    if cli.timings {
        spec.clients = timings::WRITERS;
        spec.pace_ms = timings::WRITER_PACE_MS;
    }
    let options = RunOptions {
        seed: cli.seed,
        duration: cli.minutes * 60 * SECOND,
        spec,
        slow: cli.slow(),
        has_duty_faults: cli.duty_faults,
        measures_timings: cli.timings,
    };
    let verdict = run::run(options, Trace::new(cli.trace > 0, cli.trace > 1))?;
    println!("{}", result_line(&verdict));
    for line in verdict.timings.iter().chain(&verdict.violations) {
        println!("  {line}");
    }
    if !verdict.violations.is_empty() {
        println!(
            "  to print the events of this run: clustersim --seed {} --minutes {} --workers {}{} --trace",
            verdict.seed,
            cli.minutes,
            spec.workers,
            cli.fault_options()
        );
    }
    Ok(verdict.violations.is_empty())
}

/// Formats a result as `key=value` pairs, which [`batch`] parses.
fn result_line(verdict: &Verdict) -> String {
    let Verdict { seed, violations, simulated_s, real_s, digest, counts, longest_lock, duty_faults, .. } = verdict;
    let counts = counts.map(|(name, count)| format!("{name}={count}")).join(" ");
    let duties = duty_faults.iter().map(|(duty, count)| format!(" duty:{}={count}", duty.replace(' ', "-")));
    let duties: String = duties.collect();
    format!(
        "seed={seed} violations={} simulated_s={simulated_s:.0} real_s={real_s:.2} ratio={:.0} digest={digest:016x} \
         {counts} longest_lock_us={}{duties}",
        violations.len(),
        simulated_s / real_s.max(0.001),
        longest_lock.as_micros()
    )
}
