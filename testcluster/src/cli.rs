//! The command-line interface and its help texts.

pub mod args;
pub mod commands;
pub mod control;
pub mod dashboard;
pub mod detach;
pub mod supervisor;
pub mod up;
pub mod view;

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::cluster::layout;
use crate::cluster::runtime::RuntimeArg;
use crate::drill::{DrillOptions, Output};
use args::{LinkArgs, SlowDiskArgs};

pub use args::UpArgs;

/// Start a local GOAT cluster of real processes, break it, repair it, and run failure drills
#[derive(Debug, Parser)]
#[command(
    name = "testcluster",
    version,
    max_term_width = 110,
    after_help = "Exit codes: 0 success, or the drill passed; 1 failure; 2 invalid usage; 3 a benchmark missed a target"
)]
pub struct Cli {
    /// Directory of the cluster [default: /tmp/goat-testcluster-UID; each drill uses a new one]
    #[arg(long, visible_alias = "data-dir", global = true, env = "GOAT_TESTCLUSTER_DIR", value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Selects one of several clusters: appended to the name of the default directory
    #[arg(long, global = true, env = "GOAT_TESTCLUSTER_TAG", conflicts_with = "dir", value_parser = tag)]
    pub tag: Option<String>,
    #[command(subcommand)]
    pub command: Option<Command>,
}

/// Validates a tag, which becomes part of a directory name.
fn tag(text: &str) -> Result<String, String> {
    let fits = (1..=32).contains(&text.len()) && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    if fits { Ok(text.to_owned()) } else { Err("must be 1 to 32 letters, digits or '-'".into()) }
}

impl Cli {
    /// The cluster's directory, or `None` for the default.
    pub fn named_dir(&self) -> Option<PathBuf> {
        let tagged = || self.tag.as_ref().map(|tag| layout::tagged_dir(tag));
        self.dir.clone().or_else(tagged)
    }
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a cluster with the service echo and show its status until Ctrl-C (the default)
    Up(UpArgs),
    /// Show the processes of the running cluster and its injected faults
    Status {
        /// As JSON
        #[arg(long)]
        json: bool,
        /// Refresh every second until Ctrl-C
        #[arg(short, long, conflicts_with = "json")]
        watch: bool,
    },
    /// Print the last log lines of members
    Logs {
        /// m1, w1, ..., or: leader, follower, worker, random [default: all]
        name: Option<String>,
        /// Follow the logs until Ctrl-C
        #[arg(short, long)]
        follow: bool,
        /// Number of lines per member
        #[arg(long, default_value_t = 20, value_name = "N")]
        tail: u32,
    },
    /// Print the environment for goatctl: eval "$(testcluster env)"
    Env {
        /// Print the environment for `docker service`, `docker stack` and so on instead, with this manager [default: m1]
        #[arg(long, value_name = "MANAGER", num_args = 0..=1, default_missing_value = "m1")]
        docker: Option<String>,
    },
    /// Print a link to the dashboard, which has buttons to kill, cut and heal members; each link works once
    Ui,
    /// Kill a member with SIGKILL
    Kill {
        /// m1, w1, ..., or: leader, follower, worker, random
        name: String,
        /// Also kill a worker's containers or processes, as if its machine had failed
        #[arg(long)]
        with_tasks: bool,
    },
    /// Stop a member with SIGTERM; a worker's tasks keep running
    Stop {
        /// m1, w1, ..., or: leader, follower, worker, random
        name: String,
    },
    /// Start a stopped or killed member
    Start {
        /// m1, w1, ...
        name: String,
    },
    /// Join a stopped member with an empty data directory, and start it
    Join {
        /// m4, ...
        name: String,
    },
    /// Restart a member
    Restart {
        /// m1, w1, ..., or: leader, follower, worker, random
        name: String,
    },
    /// Suspend a member's process
    #[command(visible_alias = "freeze")]
    Pause {
        /// m1, w1, ..., or: leader, follower, worker, random
        name: String,
    },
    /// Resume a paused member
    #[command(visible_alias = "thaw")]
    Resume {
        /// m1, w1, ...
        name: String,
    },
    /// Cut the link between two members without an error, like an unplugged cable
    Cut {
        /// m1, w1, ..., or: leader, follower, worker, client (goatctl and all other clients)
        from: String,
        /// As FROM
        to: String,
        /// Only the direction from FROM to TO
        #[arg(long)]
        one_way: bool,
    },
    /// Delay traffic between two members
    Delay {
        /// As with `cut`
        from: String,
        /// As with `cut`
        to: String,
        /// Milliseconds per direction; 0 removes the delay
        ms: u64,
        /// Only the direction from FROM to TO
        #[arg(long)]
        one_way: bool,
    },
    /// Add latency, loss or a bandwidth limit to links between members
    Link(LinkArgs),
    /// Slow down every fsync of a member; requires `up --slow-disks`
    SlowDisk(SlowDiskArgs),
    /// Cut all links of a member, like an unplugged cable
    Isolate {
        /// m1, w1, ..., or: leader, follower, worker, random
        name: String,
    },
    /// Cut all links between two groups: testcluster partition m1,w1 / m2,m3
    ///
    /// Members that are not listed, and clients, keep all their links.
    Partition {
        /// Members separated by commas, groups by a /
        #[arg(required = true, num_args = 1.., value_name = "MEMBERS / MEMBERS")]
        groups: Vec<String>,
    },
    /// Remove all cuts, delays and limits of links, and all disk delays
    Heal,
    /// Stop the cluster and everything that it runs
    Down {
        /// Keep the directory with its logs and data
        #[arg(long)]
        keep: bool,
    },
    /// Run a failure drill: inject a failure, measure the recovery, and check that no data was lost
    Drill(DrillOptions),
    /// Run benchmarks on a new cluster, each compared with a baseline of the same run
    Bench(BenchArgs),
}

#[derive(Debug, Args)]
pub struct BenchArgs {
    /// Benchmarks to run: idle, writes, latency, create, many, restart, failover [default: these]; and scale, which takes
    /// up to ten minutes
    pub parts: Vec<String>,
    /// Number of hollow workers in the benchmark scale: real sessions that only pretend to run their tasks [default: none, and
    /// the tasks stay pending]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(2..=16_000))]
    pub workers: Option<u32>,
    /// Number of tasks in the benchmark scale
    #[arg(long, default_value_t = 100_000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub tasks: u32,
    /// Number of log entries in the benchmark scale without workers
    #[arg(long, default_value_t = 1_000_000, value_name = "N")]
    pub entries: u64,
    /// Write charts as SVG files into this directory
    #[arg(long, value_name = "DIR", num_args = 0..=1, default_missing_value = ".")]
    pub plot: Option<PathBuf>,
    /// Duration of one measurement of a rate, in seconds
    #[arg(long, default_value_t = 10, value_name = "S", value_parser = clap::value_parser!(u64).range(1..=600))]
    pub seconds: u64,
    /// Number of repetitions of benchmarks that measure single operations
    #[arg(long, default_value_t = 9, value_name = "N")]
    pub repeat: usize,
    /// Runtime for tasks
    #[arg(long, value_enum, default_value_t)]
    pub runtime: RuntimeArg,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Output,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_definition_is_valid() {
        Cli::command().debug_assert();
    }
}
