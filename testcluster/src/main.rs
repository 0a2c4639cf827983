//! testcluster: parses the command line and runs one command. The library implements the commands.
#![forbid(unsafe_code)]

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use goat_testcluster::Error;
use goat_testcluster::bench::{self, Bench, Scale};
use goat_testcluster::cli::control::ControlClient;
use goat_testcluster::cli::view::print_line;
use goat_testcluster::cli::{BenchArgs, Cli, Command, UpArgs, commands, detach, up};
use goat_testcluster::cluster::{directory, layout, runtime};
use goat_testcluster::drill::{self, DrillOptions, Output};

/// Hollow workers and the clients of benchmarks share the processor with the managers that they measure.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The exit code of benchmarks that have run without an error, but not reached every target.
const TARGET_MISSED: u8 = 3;
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

fn main() -> ExitCode {
    let cli = Cli::parse();
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("error: cannot start: {error}");
            return ExitCode::FAILURE;
        }
    };
    let outcome = runtime.block_on(run(cli));
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    match outcome {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(if matches!(error, Error::Usage(_)) { 2 } else { 1 })
        }
    }
}

async fn run(cli: Cli) -> Result<ExitCode, Error> {
    let named = cli.named_dir();
    let dir = named.clone().unwrap_or_else(layout::default_dir);
    match cli.command.unwrap_or_else(|| Command::Up(UpArgs::parse_from(["up"]))) {
        Command::Up(args) if args.detach => detach::up(&dir, &args).await?,
        Command::Up(args) => {
            if args.is_detached {
                // From here on, Ctrl-C and closing the terminal do not affect this process.
                let _ = nix::unistd::setsid();
            }
            up::run(dir, args).await?;
        }
        Command::Drill(args) => {
            let is_passed = drill::run(DrillOptions { dir: named, ..args }).await?;
            return Ok(if is_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        Command::Bench(args) => return bench_it(named, args).await,
        Command::Down { keep } if directory::is_abandoned(&dir) && ControlClient::open(&dir).await.is_err() => {
            commands::end_abandoned(&dir, keep).await?;
        }
        command => commands::run(&ControlClient::open(&dir).await?, command).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn bench_it(dir: Option<PathBuf>, args: BenchArgs) -> Result<ExitCode, Error> {
    let (runtime, why) = runtime::choose(args.runtime).await?;
    eprintln!("runtime   {why}");
    let dir = dir.unwrap_or_else(|| layout::default_dir().with_extension("bench"));
    let repeat = args.repeat.max(1);
    let scale = Scale { workers: args.workers.unwrap_or(0), tasks: args.tasks, entries: args.entries };
    let figures = bench::run(Bench { dir, runtime, parts: args.parts, seconds: args.seconds, repeat, scale }).await?;
    match args.output {
        Output::Json => print_line(&serde_json::to_string_pretty(&figures).expect("the results can be serialized")),
        Output::Text => print_line(&bench::table(&figures)),
    }
    if let Some(dir) = &args.plot {
        bench::plot::write(&figures.iter().filter_map(|figure| figure.curve.as_ref()).collect::<Vec<_>>(), dir)?;
    }
    let are_met = figures.iter().all(|figure| figure.is_met);
    Ok(if are_met { ExitCode::SUCCESS } else { ExitCode::from(TARGET_MISSED) })
}
