//! The options of `testcluster up`, `link` and `slow-disk`.

use std::time::Duration;

use clap::{Args, Parser};

use crate::cluster::network_proxy::shape::{Bandwidth, Loss, Shape};
use crate::cluster::runtime::RuntimeArg;

#[derive(Debug, Clone, Parser)]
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
    /// Allow the members' disks to be slowed down (`testcluster slow-disk`), by preloading a library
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
    /// Member names separated by commas (m1,w2), or: managers, workers, leader, follower
    pub members: String,
    /// Additional duration of each fsync, for example 90ms; 0ms removes it
    #[arg(value_parser = humantime::parse_duration)]
    pub delay: Duration,
    /// Also delay each renaming and deletion of a file, as a busy disk does
    #[arg(long)]
    pub directories: bool,
}
