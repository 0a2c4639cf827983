//! The simulator's command line: one seed, many seeds, simulated years, or a script. Only this program reads the
//! machine's clock, to report its speed.

mod campaign;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::Parser;
use goat_simulator::script::{Bug, Script};
use goat_simulator::shrink::shrink;
use goat_simulator::world::World;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs simulated clusters around GOAT's real core and checks invariants after every step. Exits with 1 if a run fails.
#[derive(Debug, Parser)]
#[command(version)]
struct Options {
    /// Run only this seed, and shrink its script if it fails
    #[arg(long, conflicts_with_all = ["runs", "years", "script"])]
    seed: Option<u64>,
    /// Number of seeds to run
    #[arg(long, default_value_t = 1_000)]
    runs: u64,
    /// Run until this many years have been simulated
    #[arg(long, conflicts_with = "runs")]
    years: Option<f64>,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Run a script that was written after a failure or with --print
    #[arg(long, conflicts_with_all = ["runs", "years"])]
    script: Option<PathBuf>,
    /// Print the seed's script without running it
    #[arg(long, requires = "seed")]
    print: bool,
    /// Print the committed commands of a seed or script, with the tasks that they change
    #[arg(long, conflicts_with_all = ["runs", "years", "print", "bug"])]
    trace: bool,
    /// Number of parallel runs; 0 uses all processors
    #[arg(long, default_value_t = 0)]
    jobs: usize,
    /// Directory for the scripts of failed runs
    #[arg(long, default_value = "simulator-failures")]
    failures: PathBuf,
    /// Do not shrink the scripts of failed runs
    #[arg(long)]
    raw: bool,
    /// Continue after a failure, to count the seeds that fail
    #[arg(long)]
    keep_going: bool,
    /// Fail if an expected behaviour was never exercised
    #[arg(long)]
    demand_coverage: bool,
    /// Plant a bug in the simulation and report how many seeds it takes to detect it: a name, or `all`
    #[arg(long, value_parser = parse_bugs)]
    bug: Option<Bugs>,
    /// Compare the predictions of `what-if` with losses of machines, in one cluster for each seed
    #[arg(long, conflicts_with_all = ["years", "script", "print", "bug"])]
    what_if: bool,
}

/// An alias, because clap would otherwise parse each value as a single bug.
type Bugs = Vec<Bug>;

fn parse_bugs(text: &str) -> Result<Bugs, String> {
    if text == "all" {
        return Ok(Bug::ALL.to_vec());
    }
    let parsed = serde_json::from_value(serde_json::Value::String(text.into()));
    parsed.map(|bug| vec![bug]).map_err(|error| error.to_string())
}

fn main() -> ExitCode {
    let options = Options::parse();
    match run(&options) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("goat-simulator: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Returns `true` if no run failed.
fn run(options: &Options) -> anyhow::Result<bool> {
    if let Some(path) = &options.script {
        let text = fs::read_to_string(path).with_context(|| format!("{}", path.display()))?;
        return run_script(Script::from_text(&text)?, options);
    }
    if let Some(bugs) = &options.bug {
        return campaign::find_bugs(bugs, options.from, options.runs);
    }
    if options.what_if {
        let seeds = options.seed.map_or(options.from..options.from + options.runs, |seed| seed..seed + 1);
        return Ok(campaign::compare_predictions(seeds, options.trace));
    }
    match options.seed {
        Some(seed) if options.print => {
            print!("{}", Script::from_seed(seed).to_text());
            Ok(true)
        }
        Some(seed) => run_script(Script::from_seed(seed), options),
        None => campaign::run(options),
    }
}

fn run_script(script: Script, options: &Options) -> anyhow::Result<bool> {
    let seed = script.parameters.seed;
    let mut world = World::new(script.clone());
    world.is_traced = options.trace;
    let result = world.run();
    println!(
        "seed {seed}: {} s simulated, state {:016x}\n{}",
        result.simulated_ms / 1_000,
        result.hash,
        result.coverage
    );
    let Some(failure) = result.failure else {
        println!("no invariant was violated");
        return Ok(true);
    };
    println!("FAILED: {failure}");
    report_failure(&script, options)?;
    Ok(false)
}

/// Shrinks the script of a failed run, and writes it to a file.
fn report_failure(script: &Script, options: &Options) -> anyhow::Result<()> {
    let progress = |actions, runs| eprintln!("shrinking: {actions} actions left after {runs} runs");
    let (script, failure) = match options.raw {
        true => (script.clone(), String::new()),
        false => shrink(script, progress).unwrap_or_else(|| (script.clone(), String::new())),
    };
    let path = write(&options.failures, &script, &failure)?;
    println!("{} actions remain: {failure}", script.actions.len());
    println!("reproduce with: goat-simulator --script {}", path.display());
    Ok(())
}

fn write(dir: &Path, script: &Script, failure: &str) -> anyhow::Result<PathBuf> {
    fs::create_dir_all(dir).with_context(|| format!("{}", dir.display()))?;
    let path = dir.join(format!("seed-{}.script", script.parameters.seed));
    let comment: String = failure.lines().map(|line| format!("# {line}\n")).collect();
    fs::write(&path, comment + &script.to_text()).with_context(|| format!("{}", path.display()))?;
    Ok(path)
}

/// The number of parallel runs.
fn jobs(options: &Options) -> anyhow::Result<usize> {
    match options.jobs {
        0 => Ok(std::thread::available_parallelism().map_or(1, usize::from)),
        jobs if jobs <= 256 => Ok(jobs),
        jobs => bail!("--jobs {jobs}: at most 256"),
    }
}
