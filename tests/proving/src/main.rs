//! `proving`: runs test rounds until the time is over, prints their results, and exits with 1 if there were violations.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use goat_proving::chaos::{self, Chaos, PositiveControl};
use goat_proving::power::damage::{DamageRound, Tally};
use goat_proving::power::{self, FileSystem, PowerFailures};
use goat_proving::report::Report;
use goat_proving::round::Round;
use goat_testcluster::drill::listen_for_signals;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Number of cases on one cluster before it is checked and replaced.
const DAMAGES_PER_ROUND: usize = 10;

#[derive(Debug, Parser)]
#[command(name = "proving", version, about = "Injects faults into real managers under load, and checks every response")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Args)]
struct CommonOptions {
    /// Seed of the first round; each later round uses the next number
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Directory of the clusters; the files of failed rounds are kept next to it [default: /tmp/goat-proving-UID]
    #[arg(long)]
    dir: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Kill, freeze, disconnect and replace managers while clients use all of them, and check every response
    Histories {
        /// Duration in minutes
        #[arg(long, default_value_t = 1.0)]
        minutes: f64,
        /// Length of one round in seconds
        #[arg(long, default_value_t = 45)]
        round: u64,
        #[command(flatten)]
        common: CommonOptions,
    },
    /// Cut the power of one, most or all managers under load, and check that all acknowledged writes survive. Requires
    /// root and loop devices
    Power(PowerOptions),
    /// Inject several concurrent faults into managers, workers, Docker daemons, disks, clocks and links of clusters
    /// with real containers. Requires root and Docker
    Chaos(ChaosOptions),
    /// Damage files of a stopped manager, and check that it refuses to start or has lost nothing
    Damage {
        /// Number of cases
        #[arg(long, default_value_t = 20)]
        cases: usize,
        #[command(flatten)]
        common: CommonOptions,
    },
}

#[derive(Debug, clap::Args)]
struct PowerOptions {
    /// Number of power failures
    #[arg(long, default_value_t = 20)]
    cycles: usize,
    /// Number of power failures on one cluster before it is checked and replaced
    #[arg(long, default_value_t = 20)]
    per_round: usize,
    /// File systems for the managers' data; rounds alternate between several
    #[arg(long, value_delimiter = ',', default_value = "ext4")]
    system: Vec<FileSystem>,
    /// Positive control: managers do not sync their logs. Every round must detect lost writes
    #[arg(long)]
    control: bool,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Debug, clap::Args)]
struct ChaosOptions {
    /// Duration in minutes; a started round is always completed
    #[arg(long, default_value_t = 2.0)]
    minutes: f64,
    /// Length of one fault schedule in seconds
    #[arg(long, default_value_t = 60)]
    round: u64,
    /// Number of workers [default: 1, 2, 3 or 5, depending on the seed]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=9))]
    workers: Option<u8>,
    /// Maximum number of concurrent faults; with 0, only users change services
    #[arg(long, default_value_t = chaos::fault_schedule::MAX_CONCURRENT_FAULTS)]
    faults: usize,
    /// Positive control: cause this violation in each round. Every round must detect it
    #[arg(long)]
    control: Option<PositiveControl>,
    #[command(flatten)]
    common: CommonOptions,
}

impl CommonOptions {
    fn dir(&self) -> PathBuf {
        self.dir.clone().unwrap_or_else(|| PathBuf::from(format!("/tmp/goat-proving-{}", nix::unistd::getuid())))
    }
}

fn main() -> ExitCode {
    let command = Cli::parse().command;
    // Must happen before other threads start, since existing threads keep the old mount namespace.
    if matches!(command, Command::Power(_))
        && let Err(error) = power::enter_mount_namespace()
    {
        eprintln!("error: cannot create a mount namespace: {error}");
        return ExitCode::FAILURE;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let outcome = runtime.map_err(Into::into).and_then(|runtime| {
        runtime.block_on(async {
            let interrupted = CancellationToken::new();
            let signals = listen_for_signals(&interrupted)?;
            let outcome = run(command, &interrupted).await;
            signals.stop(Duration::from_secs(1)).await;
            outcome
        })
    });
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(command: Command, interrupted: &CancellationToken) -> anyhow::Result<bool> {
    match command {
        Command::Histories { minutes, round, common } => {
            let until = Instant::now() + Duration::from_secs_f64(minutes * 60.0);
            let mut total = Total::default();
            while Instant::now() < until {
                let length = Duration::from_secs(round).min(until - Instant::now()).max(Duration::from_secs(5));
                let seed = common.seed + total.rounds as u64;
                total.add(&Round { seed, dir: common.dir(), length }.run(interrupted).await?);
            }
            Ok(total.print_summary())
        }
        Command::Power(options) => run_power(options, interrupted).await,
        Command::Chaos(options) => run_chaos(options, interrupted).await,
        Command::Damage { cases, common } => run_damage(cases, &common, interrupted).await,
    }
}

async fn run_chaos(options: ChaosOptions, interrupted: &CancellationToken) -> anyhow::Result<bool> {
    let ChaosOptions { minutes, round, workers, faults, control, common } = options;
    if let Some(missing) = chaos::missing_requirement() {
        println!("not run: needs {missing}");
        return Ok(true);
    }
    let until = Instant::now() + Duration::from_secs_f64(minutes * 60.0);
    let mut total = chaos::report::Total::of(control.is_some());
    while total.rounds() == 0 || Instant::now() < until {
        let seed = common.seed + total.rounds() as u64;
        let (dir, length) = (common.dir(), Duration::from_secs(round));
        total.add(&Chaos { seed, dir, length, workers, faults, control }.run(interrupted).await?);
    }
    Ok(total.print_summary())
}

async fn run_power(options: PowerOptions, interrupted: &CancellationToken) -> anyhow::Result<bool> {
    let PowerOptions { cycles, per_round, system: systems, control, common } = options;
    if let Some(missing) = systems.iter().find_map(|system| system.missing()) {
        println!("not run: needs {missing}");
        return Ok(true);
    }
    let binaries = if control { Some(power::positive_control::programs(&common.dir())?) } else { None };
    let mut total = Total { is_control: control, ..Total::default() };
    let mut left = cycles;
    while left > 0 {
        let seed = common.seed + total.rounds as u64;
        let system = systems[total.rounds % systems.len()];
        let cycles = left.min(per_round.max(1));
        let failures = PowerFailures { seed, dir: common.dir(), cycles, system, binaries: binaries.clone() };
        total.add(&failures.run(interrupted).await?);
        left -= cycles;
    }
    Ok(total.print_summary())
}

async fn run_damage(cases: usize, common: &CommonOptions, interrupted: &CancellationToken) -> anyhow::Result<bool> {
    let (mut total, mut tally, mut left) = (Total::default(), Tally::default(), cases);
    while left > 0 {
        let seed = common.seed + total.rounds as u64;
        let cases = left.min(DAMAGES_PER_ROUND);
        total.add(&DamageRound { seed, dir: common.dir(), cases }.run(&mut tally, interrupted).await?);
        left -= cases;
    }
    print!("{tally}");
    Ok(total.print_summary())
}

/// Totals over all rounds.
#[derive(Debug, Default)]
struct Total {
    rounds: usize,
    faults: usize,
    attempts: usize,
    done: usize,
    failed: Vec<u64>,
    /// Whether every round must detect lost writes.
    is_control: bool,
    undetected: Vec<u64>,
}

impl Total {
    fn add(&mut self, report: &Report) {
        println!("{}", report.line());
        // With a positive control, one violation per round is enough.
        let limit = if self.is_control { 1 } else { usize::MAX };
        for violation in report.findings.violations.iter().take(limit) {
            println!("VIOLATION: {violation}");
        }
        self.rounds += 1;
        self.faults += report.faults;
        self.attempts += report.attempts;
        self.done += report.done;
        if !report.findings.is_empty() {
            self.failed.push(report.seed);
        }
        if !report.has_wrong_responses() {
            self.undetected.push(report.seed);
        }
    }

    fn print_summary(&self) -> bool {
        let Self { rounds, faults, attempts, done, failed, .. } = self;
        println!("{rounds} rounds, {faults} faults, {attempts} attempts, {done} acknowledged writes");
        if self.is_control {
            let lost = rounds - self.undetected.len();
            println!("control: {lost} of {rounds} rounds lost acknowledged writes; every round must");
            return self.undetected.is_empty();
        }
        if !failed.is_empty() {
            println!("failed: seeds {failed:?}; repeat one with --seed");
        }
        failed.is_empty()
    }
}
