//! Arguments of `machine`.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use crate::values;

#[derive(Debug, Subcommand)]
pub enum MachineCommand {
    /// Create a cluster on a first machine, and save its context
    ///
    /// The machine needs systemd, and a user that is root or may use sudo. After an interruption, repeat
    /// the command.
    Init {
        /// As for ssh: [USER@]HOST, a host of its configuration, or ssh://USER@HOST:PORT
        destination: String,
        /// Name of the context
        #[arg(long, default_value = "default")]
        name: String,
        #[command(flatten)]
        install: InstallFlags,
    },
    /// Add machines to the cluster. After an interruption, repeat the command
    Add {
        /// As for `machine init`
        #[arg(required = true)]
        destinations: Vec<String>,
        /// [default: manager until the cluster has three, then worker]
        #[arg(long, value_enum)]
        role: Option<MachineRole>,
        #[command(flatten)]
        install: InstallFlags,
    },
    /// List the machines with their roles and versions
    #[command(visible_alias = "list")]
    Ls,
    /// Drain a machine, remove it from the cluster, and remove GOAT from it. Docker, volumes and backups stay
    #[command(visible_alias = "remove")]
    Rm {
        /// Name of the machine
        name: String,
        /// Also if its volumes are then lost to their services, or if it does not answer
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        ssh: SshFlags,
    },
    /// Install other programs on one machine after the other, the leader last. Tasks keep running
    ///
    /// Stops at the first machine that is not healthy afterwards. The data format stays until `cluster upgrade`.
    Upgrade {
        /// Names of machines, or destinations of machines that were set up by hand [default: all]
        machines: Vec<String>,
        #[command(flatten)]
        programs: ProgramFlags,
        #[command(flatten)]
        ssh: SshFlags,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum MachineRole {
    /// A manager and a worker
    Manager,
    Worker,
}

#[derive(Debug, Args)]
pub struct InstallFlags {
    /// IPv4 address at which the other machines reach this one [default: the one that SSH has reached]
    #[arg(long, value_name = "IP")]
    pub advertise: Option<Ipv4Addr>,
    /// Name of the machine in the cluster [default: its host name]
    #[arg(long, value_name = "NAME")]
    pub machine_name: Option<String>,
    /// Install Docker and other missing packages of the distribution without asking
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub programs: ProgramFlags,
    #[command(flatten)]
    pub ssh: SshFlags,
}

#[derive(Debug, Args)]
pub struct ProgramFlags {
    /// Directory with goat-manager and goat-worker for the machines [default: the one of goatctl]
    #[arg(long, value_name = "DIR", env = "GOAT_PROGRAMS")]
    pub programs: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct SshFlags {
    /// Configuration file of ssh, instead of the user's
    #[arg(short = 'F', long, value_name = "FILE", env = "GOAT_SSH_CONFIG")]
    pub ssh_config: Option<PathBuf>,
    /// Maximum time to wait for a machine to be healthy or drained
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = values::timeout)]
    pub wait_timeout: Duration,
}
