//! The command line of goat-manager: parses the options, runs a command, and reports errors.

pub mod man_pages;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, CommandFactory, Parser, Subcommand};
use goat_observe::{LogBuffer, LogOptions, TraceOptions, TracingGuard};
use goat_system::{error_chain, man, stall, stdout};
use goat_tls::{JoinToken, Network, token};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::cluster::bootstrap;
use crate::cluster::join::{self, NewManager, NewManagerArgs};
use crate::config::{Config, Options};
use crate::leader::panics::{self, PlannerPanics};
use crate::raft::admission;
use crate::server::{self, Environment};
use crate::{offline, raft};

const EXIT_FAILED: u8 = 1;
const EXIT_USAGE: u8 = 2;
/// The manager was removed, or runs on an old or an unprepared data directory: starting it again does not help.
const EXIT_REJECTED: u8 = 3;

/// A manager of a GOAT cluster: replicates the cluster's state and, while it leads, decides
#[derive(Debug, Parser)]
#[command(name = "goat-manager", version = goat_system::VERSION, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

/// The source of the join token. On the command line, every user of the machine can see it while the program runs.
#[derive(Args)]
struct TokenArgs {
    /// The output of `goatctl cluster join-token manager`; safer in the environment, or in a file
    #[arg(long, env = "GOAT_JOIN_TOKEN", hide_env_values = true, value_name = "TOKEN")]
    token: Option<String>,
    /// File whose first line is the token; - for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
}

impl std::fmt::Debug for TokenArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenArgs").field("token_file", &self.token_file).finish_non_exhaustive()
    }
}

impl TokenArgs {
    /// The token; `None` in plaintext.
    fn read(&self, is_plaintext: bool) -> anyhow::Result<Option<JoinToken>> {
        match (&self.token, &self.token_file, is_plaintext) {
            (_, _, true) => Ok(None),
            (Some(token), _, false) => Ok(Some(token.parse()?)),
            (None, Some(file), false) => Ok(Some(token::read_file(file)?)),
            (None, None, false) => anyhow::bail!(
                "the join token is missing: use --token-file FILE with the output of `goatctl cluster join-token \
                 manager`"
            ),
        }
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a new cluster of one manager in a data directory, and exit; `run` starts the manager
    Init {
        #[command(flatten)]
        manager: NewManagerArgs,
        /// File for the first user's credentials, for goatctl [default: client.pem in the data directory]
        #[arg(long, value_name = "FILE")]
        client: Option<PathBuf>,
        /// Restore the cluster from a file of `goatctl operator snapshot save` or `backup_dir` instead of creating a
        /// new one: for when all managers are lost with their data. On ONE machine only; the others join it. Workers
        /// that know its address return by themselves
        #[arg(long, value_name = "FILE")]
        from_snapshot: Option<PathBuf>,
    },
    /// Join a cluster: get a number, mark the data directory with it, and exit; `run` starts the manager
    Join {
        /// Managers of the cluster to ask, tried in turn
        #[arg(required = true, value_name = "HOST:PORT")]
        managers: Vec<String>,
        #[command(flatten)]
        manager: NewManagerArgs,
        #[command(flatten)]
        token: TokenArgs,
        /// Local address of the outgoing connection
        #[arg(long, env = "GOAT_MANAGER_BIND_SOURCE", value_name = "IP")]
        bind_source: Option<IpAddr>,
    },
    /// Run a manager until SIGTERM or SIGINT; the leader transfers leadership first
    Run {
        /// TOML file with the options below, `-` written as `_`; flags and environment override it
        #[arg(long, env = "GOAT_MANAGER_CONFIG", value_name = "FILE")]
        config: Option<PathBuf>,
        #[command(flatten)]
        options: Box<Options>,
    },
    /// Check a whole data directory while no manager runs on it; report its contents and any damage
    Check {
        /// The manager's data directory
        #[arg(long, env = "GOAT_MANAGER_DATA_DIR", value_name = "DIR")]
        data_dir: PathBuf,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// When a majority of managers is lost permanently: form a cluster of this manager alone from its data directory
    ///
    /// Reports what would be kept, and does it with --yes. Run it on ONE manager only, the one with the most of the log
    /// (`goat-manager check`), while that manager is stopped. Its number, the cluster's id, services and tasks stay;
    /// tasks keep running. All other managers are removed permanently: their directories cannot be used any more, and
    /// they join again.
    Recover {
        /// Required: confirms that this creates a new cluster
        #[arg(long, required = true)]
        force_new_cluster: bool,
        /// The manager's data directory
        #[arg(long, env = "GOAT_MANAGER_DATA_DIR", value_name = "DIR")]
        data_dir: PathBuf,
        /// Address at which others reach it from now on [default: unchanged]
        #[arg(long, env = "GOAT_MANAGER_ADVERTISE", value_name = "HOST:PORT")]
        advertise: Option<String>,
        /// Perform the recovery; without this, only report what it would do
        #[arg(long)]
        yes: bool,
    },
    /// Write the man pages into a directory
    #[command(hide = true)]
    Man { dir: PathBuf },
}

/// Runs the command of this process's command line.
pub fn main() -> ExitCode {
    let outcome = match Cli::parse().command {
        Command::Init { manager, client, from_snapshot } => init(manager, client, from_snapshot),
        Command::Join { managers, manager, token, bind_source } => join(&managers, manager, &token, bind_source),
        Command::Check { data_dir, json } => check(&data_dir, json),
        Command::Recover { data_dir, advertise, yes, .. } => recover(&data_dir, advertise, yes),
        Command::Man { dir } => man::write(Cli::command(), &man_pages::MAN_PAGES, &dir).map_err(anyhow::Error::from),
        Command::Run { config, options } => match read_config(config, *options) {
            Ok(config) => run(config),
            Err(error) => {
                eprintln!("error: {error}");
                return ExitCode::from(EXIT_USAGE);
            }
        },
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {}", error_chain::error_chain(error.as_ref()));
            ExitCode::from(if is_rejected(&error) { EXIT_REJECTED } else { EXIT_FAILED })
        }
    }
}

fn is_rejected(error: &anyhow::Error) -> bool {
    error.is::<admission::Error>()
        || matches!(error.downcast_ref(), Some(raft::Error::NotAdmitted(_) | raft::Error::Empty(_)))
}

fn init(manager: NewManagerArgs, client: Option<PathBuf>, from_snapshot: Option<PathBuf>) -> anyhow::Result<()> {
    let manager = manager.resolve()?;
    let client = client.unwrap_or_else(|| manager.data_dir.join("client.pem"));
    let (name, dir) = (&manager.name, manager.data_dir.display());
    match from_snapshot {
        Some(file) => {
            let restoring = offline::restore::restore(&manager, &file, &client);
            stdout::print_line(small_runtime()?.block_on(restoring)?)?;
        }
        None => {
            let cluster = small_runtime()?.block_on(bootstrap::bootstrap_on(&manager, &client, None))?;
            stdout::print_line(format_args!(
                "created cluster {cluster}: manager {name} at {}, data in {dir}",
                manager.address
            ))?;
        }
    }
    stdout::print_line(format_args!("start it:     {}", start_command(&manager)))?;
    if !manager.is_plaintext {
        stdout::print_line(format_args!(
            "credentials:  {}, for goatctl --credentials; keep them secret",
            client.display()
        ))?;
        stdout::print_line("add another:  goat-manager join, with the output of `goatctl cluster join-token manager`")?;
    }
    Ok(())
}

/// The command that starts the manager whose directory was prepared, ready to be copied.
fn start_command(manager: &NewManager) -> String {
    let plaintext = if manager.is_plaintext { " --plaintext" } else { "" };
    let dir = manager.data_dir.display();
    format!("goat-manager run{plaintext} --data-dir {dir} --listen {}", listen_address(&manager.address))
}

/// The address to listen on if the advertised address is an IP address; otherwise the user has to choose one.
fn listen_address(address: &str) -> &str {
    if address.parse::<SocketAddr>().is_ok() { address } else { "IP:PORT" }
}

fn join(
    managers: &[String],
    manager: NewManagerArgs,
    token: &TokenArgs,
    bind_source: Option<IpAddr>,
) -> anyhow::Result<()> {
    let manager = manager.resolve()?;
    let token = token.read(manager.is_plaintext)?;
    let joining = join::join_cluster_over(&manager, managers, token.as_ref(), bind_source, Network::TCP);
    let (cluster, id) = small_runtime()?.block_on(joining)?;
    let (name, dir) = (&manager.name, manager.data_dir.display());
    stdout::print_line(format_args!(
        "joined cluster {cluster} as manager {name}, number {id}, at {}, data in {dir}",
        manager.address
    ))?;
    stdout::print_line(format_args!("start it:     {}", start_command(&manager)))?;
    Ok(())
}

fn check(data_dir: &Path, json: bool) -> anyhow::Result<()> {
    let report = offline::check::check(data_dir)?;
    if json {
        stdout::print_line(serde_json::to_string_pretty(&report)?)?;
    } else {
        stdout::print(&report)?;
    }
    let problems = report.problems.len();
    anyhow::ensure!(report.is_healthy(), "{} has {problems} problems, see above", data_dir.display());
    Ok(())
}

fn recover(data_dir: &Path, advertise: Option<String>, yes: bool) -> anyhow::Result<()> {
    let recovery = offline::recover::plan(data_dir)?;
    stdout::print(&recovery)?;
    if recovery.is_done {
        return Ok(());
    }
    if !yes {
        stdout::print_line("nothing was changed: repeat with --yes to perform the recovery")?;
        return Ok(());
    }
    stdout::print_line(recovery.perform(advertise)?)?;
    stdout::print_line("done. Start it with `goat-manager run`, then add managers with `goat-manager join`")?;
    Ok(())
}

fn small_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()
}

fn read_config(file: Option<PathBuf>, options: Options) -> Result<Config, crate::config::Error> {
    goat_system::config_file::layer(options, file.as_deref())?.into_config()
}

fn run(config: Config) -> anyhow::Result<()> {
    goat_tls::exclude_memory_from_core_dumps();
    panics::abort_on_panic(PlannerPanics::new(&config.data_dir));
    let watchdog = stall::Watchdog::start()?;
    let log = LogBuffer::default();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let outcome = runtime.block_on(async {
        let tracing = start_tracing(&config, &log)?;
        let stop = CancellationToken::new();
        let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        let (on_signal, beat) = (stop.clone(), watchdog.watch("the runtime"));
        let signals = async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            on_signal.cancel();
        };
        tokio::spawn(async { tokio::join!(signals, beat.beat_forever()) });
        let environment = Environment { watchdog: Some(watchdog), ..Environment::default() };
        let outcome = server::run(config, log, environment, stop).await;
        tracing.flush().await;
        outcome
    });
    runtime.shutdown_timeout(std::time::Duration::from_secs(1));
    outcome
}

fn start_tracing(config: &Config, ring: &LogBuffer) -> Result<TracingGuard, goat_observe::Error> {
    let logs = LogOptions {
        level: config.log_level.clone(),
        // openraft warns about each attempt to reach an unreachable peer, ten times a second; `raft::reachability` logs
        // it once.
        default_directives: "openraft=error,",
        format: config.log_format,
        buffer: Some(ring.clone()),
    };
    let instance = config.listen.to_string();
    let traces =
        config.otlp_endpoint.clone().map(|endpoint| TraceOptions { endpoint, service: "goat-manager", instance });
    goat_observe::init(Some(&logs), traces.as_ref())
}
