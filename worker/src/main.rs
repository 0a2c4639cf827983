//! `goat-worker`: the agent and, as separate processes, its watchdog and the supervisors of the process runtime's
//! tasks.
#![forbid(unsafe_code)]

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, CommandFactory, Parser, Subcommand};
use goat_core::model::NodeId;
use goat_observe::{LogFormat, LogOptions, TraceOptions, TracingGuard};
use goat_system::stall::Watchdog;
use goat_system::task_set::TaskSet;
use goat_system::{error_chain, notify, stdout};
use goat_tls::{JoinToken, token};
use goat_worker::config::{Config, Options, man};
use goat_worker::fence::{DockerDaemon, watchdog};
use goat_worker::network::dns::standby;
use goat_worker::runtime::relay;
use goat_worker::{agent, credentials};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

/// Invalid options; the same code as clap's.
const USAGE: u8 = 2;
/// Removed from the cluster, or not joined yet: starting the worker again would not help.
const REMOVED: u8 = 3;
/// Time limit for blocking work when the agent stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(300);

/// Runs containers and processes for a GOAT cluster.
#[derive(Debug, Parser)]
#[command(name = "goat-worker", version = goat_system::VERSION, about, max_term_width = 110)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the agent until SIGTERM or SIGINT; its tasks keep running, and the next agent adopts them
    ///
    /// Options come from flags, GOAT_WORKER_* variables and the config file, in this order of precedence. Exit codes: 0
    /// stopped on request, 1 failure, 2 invalid options, 3 removed from the cluster or not joined yet.
    Run {
        /// TOML file; its keys are the names of the flags, with _ instead of -
        #[arg(long, env = "GOAT_WORKER_CONFIG", value_name = "FILE")]
        config: Option<PathBuf>,
        #[command(flatten)]
        options: Box<Options>,
    },
    /// Examine Docker, the kernel, ports, clock and disk, and print a remedy for each problem
    ///
    /// Takes the options of `run`, which makes the same checks at its start. Exit codes: 0 tasks can run, perhaps with
    /// warnings, 1 they cannot, 2 invalid options.
    Check {
        /// TOML file, as for `run`
        #[arg(long, env = "GOAT_WORKER_CONFIG", value_name = "FILE")]
        config: Option<PathBuf>,
        #[command(flatten)]
        options: Box<Options>,
    },
    /// Join a cluster: obtain a certificate and store it in the data directory; `run` then starts the agent
    Join {
        /// Managers of the cluster, tried one after the other
        #[arg(required = true, value_name = "HOST:PORT")]
        managers: Vec<String>,
        /// Directory for this worker's identity and the journal of its tasks; must be empty or not exist yet
        #[arg(long, env = "GOAT_WORKER_DATA_DIR", value_name = "DIR")]
        data_dir: PathBuf,
        #[command(flatten)]
        token: TokenArgs,
        /// Local source address of the connection
        #[arg(long, env = "GOAT_WORKER_BIND_SOURCE", value_name = "IP")]
        bind_source: Option<IpAddr>,
    },
    /// Supervise one process
    #[command(hide = true)]
    Supervise { dir: PathBuf },
    /// Wait until released, then execute the program of a process task
    #[command(hide = true)]
    Hold { dir: PathBuf },
    /// Connect standard input to an address in the network namespace of a process
    #[command(hide = true)]
    Relay { pid: u32, address: SocketAddr },
    /// Answer DNS queries on these gateways when the agent that started this process has ended
    #[command(hide = true)]
    DnsStandby { dir: PathBuf, node: NodeId, gateways: Vec<Ipv4Addr> },
    /// Serve routes from the files in a directory, while the file OWNER exists
    #[command(hide = true)]
    Proxy { dir: PathBuf, owner: PathBuf },
    /// Keep the socket on standard input open while its file exists
    #[command(hide = true)]
    KeepSocket { path: PathBuf },
    /// Kill leased tasks when the lease of this data directory's agent has expired
    #[command(hide = true)]
    Watchdog {
        dir: PathBuf,
        #[arg(long)]
        node: NodeId,
        #[arg(long)]
        docker_host: String,
        /// The agent runs no containers, so there may be no daemon
        #[arg(long)]
        docker_unused: bool,
    },
    /// Write the man pages to a directory
    #[command(hide = true)]
    Man { dir: PathBuf },
}

/// The sources of the join token. A command line argument would be visible to every user of the machine.
#[derive(Args)]
struct TokenArgs {
    /// The output of `goatctl cluster join-token worker`; better set in the environment or in a file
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
    fn read(&self) -> anyhow::Result<JoinToken> {
        match (&self.token, &self.token_file) {
            (Some(token), _) => Ok(token.parse()?),
            (None, Some(file)) => Ok(token::read_file(file)?),
            (None, None) => anyhow::bail!(
                "the join token is missing: use --token-file FILE with the output of `goatctl cluster join-token \
                 worker`"
            ),
        }
    }
}

fn main() -> ExitCode {
    match Cli::parse().command {
        Command::Supervise { dir } => goat_worker::runtime::process::supervise::run(&dir),
        Command::Hold { dir } => goat_worker::runtime::process::blocked_child::run(&dir),
        Command::Watchdog { dir, node, docker_host, docker_unused } => {
            watchdog(&dir, node, &DockerDaemon { socket: docker_host, is_used: !docker_unused })
        }
        Command::Relay { pid, address } => exit_code(relay::run(pid, address)),
        Command::DnsStandby { dir, node, gateways } => exit_code(standby::run(&dir, node, &gateways)),
        Command::Proxy { dir, owner } => exit_code(goat_proxy::run(&dir, &owner)),
        Command::Join { managers, data_dir, token, bind_source } => {
            exit_code(join(&managers, &data_dir, &token, bind_source))
        }
        Command::Man { dir } => exit_code(goat_system::man::write(Cli::command(), &man::MAN_PAGES, &dir)),
        Command::KeepSocket { path } => {
            goat_worker::task_files::api_socket::keep_open(&path);
            ExitCode::SUCCESS
        }
        Command::Check { config, options } => with_config(config, *options, |config| exit_code(check(&config))),
        Command::Run { config, options } => with_config(config, *options, run),
    }
}

fn check(config: &Config) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let findings = runtime.block_on(goat_worker::check::examine(config));
    findings.iter().try_for_each(stdout::print_line)?;
    anyhow::ensure!(!findings.iter().any(goat_worker::check::Finding::is_failure), "this machine cannot run tasks");
    Ok(())
}

fn join(managers: &[String], dir: &Path, token: &TokenArgs, bind_source: Option<IpAddr>) -> anyhow::Result<()> {
    let token = token.read()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (cluster, node) = runtime.block_on(credentials::join(dir, managers, &token, bind_source))?;
    stdout::print_line(format_args!("joined cluster {cluster} as node {node}, data in {}", dir.display()))?;
    stdout::print_line(format_args!("start it:     goat-worker run --data-dir {}", dir.display()))?;
    Ok(())
}

fn watchdog(dir: &Path, node: NodeId, docker: &DockerDaemon) -> ExitCode {
    let logs = LogOptions { level: "info".into(), default_directives: "", format: LogFormat::Text, buffer: None };
    // The watchdog sends no traces, so there is nothing to flush.
    let logged = goat_observe::init(Some(&logs), None).map_err(anyhow::Error::from);
    if let Err(error) = logged.and_then(|_| Ok(watchdog::run(dir, node, docker)?)) {
        eprintln!("goat-worker watchdog: {}", error_chain::error_chain(error.as_ref()));
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn with_config(file: Option<PathBuf>, options: Options, command: impl FnOnce(Config) -> ExitCode) -> ExitCode {
    load_config(file, options).map_or_else(
        |error| {
            eprintln!("goat-worker: {error}");
            ExitCode::from(USAGE)
        },
        command,
    )
}

fn run(config: Config) -> ExitCode {
    abort_on_panic();
    goat_tls::exclude_memory_from_core_dumps();
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let builder = builder.enable_all().max_blocking_threads(MAX_BLOCKING_THREADS);
    let started = Watchdog::start().and_then(|watchdog| Ok((watchdog, builder.build()?)));
    let (watchdog, runtime) = match started {
        Ok(started) => started,
        Err(error) => {
            eprintln!("goat-worker: cannot start: {error}");
            return ExitCode::FAILURE;
        }
    };
    let result = runtime.block_on(run_agent(config, watchdog));
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    exit_code(result)
}

fn exit_code(outcome: Result<(), impl Into<anyhow::Error>>) -> ExitCode {
    match outcome.map_err(Into::<anyhow::Error>::into) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("goat-worker: {}", error_chain::error_chain(error.as_ref()));
            match error.downcast_ref() {
                Some(error) if agent::Error::is_final(error) => ExitCode::from(REMOVED),
                _ if error.is::<goat_observe::Error>() => ExitCode::from(USAGE),
                _ => ExitCode::FAILURE,
            }
        }
    }
}

/// Threads for file operations. If hundreds of tasks start or stop at the same time, as many threads would compete with the
/// heartbeats for the processor.
const MAX_BLOCKING_THREADS: usize = 16;

/// Runs the agent until it receives a signal or fails.
async fn run_agent(config: Config, watchdog: Watchdog) -> anyhow::Result<()> {
    let tracing = start_telemetry(&config)?;
    // An agent whose async runtime has stalled aborts: its tasks keep running, and the next agent adopts them.
    let stall_tasks = TaskSet::new("watchdog");
    stall_tasks.spawn("beat", watchdog.watch("the runtime").beat_forever());
    let stop = CancellationToken::new();
    let result = tokio::select! {
        result = agent::run(config, "/proc/self/exe".into(), stop.clone()) => result.map_err(anyhow::Error::from),
        result = wait_for_signal(stop) => result,
    };
    tracing.flush().await;
    result
}

fn load_config(file: Option<PathBuf>, options: Options) -> Result<Config, goat_worker::config::Error> {
    goat_system::config_file::layer(options, file.as_deref())?.into_config()
}

fn start_telemetry(config: &Config) -> Result<TracingGuard, goat_observe::Error> {
    let logs =
        LogOptions { level: config.log_level.clone(), default_directives: "", format: config.log_format, buffer: None };
    let instance = config.name.clone();
    let traces =
        config.otlp_endpoint.clone().map(|endpoint| TraceOptions { endpoint, service: "goat-worker", instance });
    goat_observe::init(Some(&logs), traces.as_ref())
}

/// Aborts on a panic in any thread: an agent with a missing part is worse than none, and the next agent adopts all
/// tasks.
fn abort_on_panic() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        default_hook(info);
        std::process::abort();
    }));
}

/// Cancels `stop` on SIGTERM or SIGINT. Only returns if signals cannot be received; otherwise the agent ends first.
async fn wait_for_signal(stop: CancellationToken) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    notify::stopping("stopping; tasks keep running");
    stop.cancel();
    std::future::pending().await
}
