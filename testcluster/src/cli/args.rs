//! The options of `testcluster up`, `drill`, `link` and `slow-disk`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::cli::RuntimeArg;
use crate::cluster::network_proxy::shape::{Bandwidth, Loss, Shape};
use crate::drill::{Drill, DrillOptions, Output};

#[derive(Debug, Clone, Args)]
pub struct UpArgs {
    /// Number of managers
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub managers: u8,
    /// Number of additional managers that do not run until they join (`testcluster join m4`)
    #[arg(long, default_value_t = 0, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=8))]
    pub spare_managers: u8,
    /// Number of workers
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub workers: u8,
    /// Runtime for tasks
    #[arg(long, value_enum, default_value_t)]
    pub runtime: RuntimeArg,
    /// Port of echo on 127.0.0.1
    #[arg(long, default_value_t = 7777, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// Start a separate Docker daemon for each worker: d1, d2, ... Requires root
    #[arg(long)]
    pub daemons: bool,
    /// Keep containers running when those daemons stop
    #[arg(long, requires = "daemons")]
    pub live_restore: bool,
    /// Allow the managers' disks to be slowed down (`testcluster slow-disk`), by preloading a library
    #[arg(long)]
    pub slow_disks: bool,
    /// OTLP collector for the traces of traced requests, such as http://127.0.0.1:4317
    #[arg(long, value_name = "URL")]
    pub otlp_endpoint: Option<String>,
    /// Start without the service echo
    #[arg(long)]
    pub no_echo: bool,
    /// Keep the directory with its logs and data at the end; the next `up` deletes it
    #[arg(long)]
    pub keep: bool,
    /// Run the cluster in the background and return when it is ready
    #[arg(short, long)]
    pub detach: bool,
    /// Set for the background process
    #[arg(long, hide = true, conflicts_with = "detach")]
    pub is_detached: bool,
}

impl Default for UpArgs {
    fn default() -> Self {
        Self {
            managers: 3,
            spare_managers: 0,
            workers: 3,
            runtime: RuntimeArg::Auto,
            port: 7777,
            daemons: false,
            live_restore: false,
            slow_disks: false,
            otlp_endpoint: None,
            no_echo: false,
            keep: false,
            detach: false,
            is_detached: false,
        }
    }
}

#[derive(Debug, Args)]
pub struct DrillArgs {
    /// The drill to run; `list` shows all drills, `all` runs them
    #[arg(value_enum)]
    pub drill: Drill,
    /// Number of repetitions
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub repeat: u32,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Output,
    /// Runtime of the tasks, if the drill starts its own cluster
    #[arg(long, value_enum, default_value_t)]
    pub runtime: RuntimeArg,
    /// Writes per second during the drill
    #[arg(long, default_value_t = 50.0, value_name = "WPS")]
    pub load: f64,
    /// Seed of random choices, to repeat a run [default: random]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Duration of the fault in seconds [default: depends on the drill]
    #[arg(long, visible_alias = "down", value_name = "S", value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub seconds: Option<u64>,
    /// Number of log entries that a follower lags behind in `thin-links` [default: 2000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub entries: Option<u64>,
    /// Also fail if a measurement exceeds the project's target
    #[arg(long)]
    pub strict: bool,
    /// Draw the drill into this file: a lane for each member and task, with the fault, the election, leases and the gap in writes
    #[arg(long, value_name = "FILE.html")]
    pub report: Option<PathBuf>,
}

impl DrillArgs {
    pub fn into_options(self, dir: Option<PathBuf>) -> DrillOptions {
        DrillOptions {
            drill: self.drill,
            repeat: self.repeat,
            output: self.output,
            runtime: self.runtime.kind(),
            load_per_s: self.load,
            dir,
            seed: self.seed.unwrap_or_else(|| rand::random_range(0..1_000_000)),
            seconds: self.seconds,
            entries: self.entries,
            is_strict: self.strict,
            report: self.report,
        }
    }
}

/// Shapes the links between all members of the first group and all members of the second alike. Each link has its own
/// bandwidth in each direction, which all its connections share. Without options, the links are no longer limited.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  testcluster link managers managers --delay 50ms --jitter 20ms\n  \
                        testcluster link m1 m2 --rate 1mbit --loss 1%\n  testcluster link workers managers --delay 100ms\n  \
                        testcluster link m1 m2                             # remove the limits")]
pub struct LinkArgs {
    /// Member names separated by commas (m1,w1), or: managers, workers, leader, follower, worker, client
    pub from: String,
    /// Same syntax as FROM
    pub to: String,
    /// One-way delay, for example 50ms; a round trip takes twice as long
    #[arg(long, default_value = "0ms", value_parser = humantime::parse_duration)]
    pub delay: Duration,
    /// Random variation of --delay, plus or minus; the order of packets is kept
    #[arg(long, default_value = "0ms", value_parser = humantime::parse_duration)]
    pub jitter: Duration,
    /// Bandwidth of each direction, for example 1mbit or 500kbit [default: unlimited]
    #[arg(long)]
    pub rate: Option<Bandwidth>,
    /// Packet loss, for example 1%; TCP sees each lost packet as a stall until its retransmission [default: none]
    #[arg(long)]
    pub loss: Option<Loss>,
    /// Only the direction from FROM to TO
    #[arg(long)]
    pub one_way: bool,
}

impl LinkArgs {
    pub fn shape(&self) -> Shape {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Shape {
            delay_ms: ms(self.delay),
            jitter_ms: ms(self.jitter),
            bytes_per_s: self.rate.map_or(0, |rate| rate.bytes_per_s),
            loss_ppm: self.loss.map_or(0, |loss| loss.ppm),
        }
    }
}

#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  testcluster slow-disk managers 50ms\n  testcluster slow-disk m1 0ms    # remove the limits"
)]
pub struct SlowDiskArgs {
    /// Manager names separated by commas (m1,m2), or: managers, leader, follower
    pub managers: String,
    /// Additional duration of each fsync, for example 90ms; 0ms removes it
    #[arg(value_parser = humantime::parse_duration)]
    pub delay: Duration,
}
