//! The command-line arguments and their help texts. `cmd` implements the commands.

mod access;
mod cluster;
mod container;
mod machine;
pub(crate) mod man;
mod network;
mod node;
mod route;
mod service;
mod stack;
mod volume;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use goat_core::model::TaskState;

use crate::context::Globals;
use crate::exit::Failure;
use crate::spec::SpecFlags;
use crate::values;

pub use access::{AuditArgs, GrantFlags, IssueClientArgs, UiArgs};
pub use cluster::{
    CaCommand, ClientCommand, ClusterCommand, ContextCommand, JoinRole, ManagerCommand, OperatorCommand, RaftCommand,
    RestoreSnapshotArgs, SettingsFlags, SnapshotCommand, WebhookCommand,
};
pub use container::{AutolockCommand, ExecArgs, FileCommand, ImageCommand, KeyCommand, LogFlags, RegistryCommand};
pub use machine::{InstallFlags, MachineCommand, MachineRole, ProgramFlags, SshFlags};
pub use network::{CreateNetworkArgs, NetworkCommand};
pub use node::{DrainFlags, NodeCommand};
pub use route::{CertificateCommand, RouteCommand};
pub use service::{JobCommand, ServiceCommand};
pub use stack::{ApplyArgs, ExportDockerArgs, ImportCommand, ImportSwarmArgs, ResolveImages, StackCommand};
pub use volume::{BackupArgs, MoveArgs, RestoreArgs, StoreFlags, VolumeCommand, VolumeImportArgs};

const EXIT_CODES: &str = "Exit codes: 0 success, 1 failure, 2 invalid usage, 3 no node fits, 4 timed out, 5 no leader or \
                          no manager reachable, 6 tasks keep failing, 7 a loss would not be survived";

/// Command-line client of the GOAT container orchestrator
#[derive(Debug, Parser)]
#[command(name = "goatctl", version = goat_system::VERSION, after_help = EXIT_CODES, max_term_width = 110)]
pub struct Cli {
    #[command(flatten)]
    pub globals: Globals,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a service from an image and wait until it is running
    Run(RunArgs),
    /// Manage services
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Manage jobs: services whose tasks run to completion
    #[command(subcommand)]
    Job(JobCommand),
    /// Deploy the services of a Compose file, as a stack
    Apply(ApplyArgs),
    /// Manage stacks: services that were deployed together
    #[command(subcommand)]
    Stack(StackCommand),
    /// Copy the services of another orchestrator
    #[command(subcommand)]
    Import(ImportCommand),
    /// Inspect tasks and read their output
    #[command(subcommand)]
    Task(TaskCommand),
    /// Run a command next to a task, in its container
    Exec(ExecArgs),
    /// Copy files from or into the container of a task
    Cp {
        /// TASK:PATH, or a local path
        source: String,
        /// A local path, or TASK:PATH. The source is copied into it if it is a directory. `-` writes a tar archive to standard output
        destination: String,
    },
    /// Show the CPU, memory, disk and network use of running tasks
    Stats {
        /// Only tasks of this service
        service: Option<String>,
        /// Only tasks on this node
        #[arg(long)]
        node: Option<String>,
    },
    /// Manage volumes: list, move, back up and restore the data of nodes
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Manage networks: services reach each other by name, on any node
    #[command(subcommand, visible_alias = "net")]
    Network(NetworkCommand),
    /// Manage routes: HTTP and HTTPS on every node, with certificates
    #[command(subcommand)]
    Route(RouteCommand),
    /// Manage the images that the cluster stores itself, without a registry
    #[command(subcommand)]
    Image(ImageCommand),
    /// Manage the logins with which nodes pull private images
    #[command(subcommand)]
    Registry(RegistryCommand),
    /// Manage secrets: passwords, keys and other small files that tasks get in memory
    #[command(subcommand)]
    Secret(FileCommand),
    /// Manage configs: like secrets, but users can read them
    #[command(subcommand)]
    Config(FileCommand),
    /// Move tasks to nodes with fewer tasks of their service, one at a time
    Rebalance {
        /// Only list the moves
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        wait: ConvergeFlags,
    },
    /// Set up, list, upgrade and remove machines over SSH
    #[command(subcommand)]
    Machine(MachineCommand),
    /// Manage worker nodes
    #[command(subcommand)]
    Node(NodeCommand),
    /// Join tokens, certificates, upgrades and planned outages
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Manage the managers of the cluster
    #[command(subcommand)]
    Manager(ManagerCommand),
    /// Raft, snapshots and debug bundles
    #[command(subcommand)]
    Operator(OperatorCommand),
    /// Show a summary of the cluster
    Status(ReadFlags),
    /// Predict what the loss of machines would do, and how to prevent it
    ///
    /// Changes nothing. Exits with 7 if a loss would stop a service or lose the managers' quorum.
    WhatIf(WhatIfArgs),
    /// Show past events, or follow new ones
    Events(EventsArgs),
    /// Show who has changed, entered or been denied what
    ///
    /// An admin sees the requests of all clients, and other clients see their own.
    Audit(AuditArgs),
    /// Open a live dashboard in the browser
    ///
    /// It is served on this machine until Ctrl-C, with your certificate and role. Each link works once; the next one is then printed.
    Ui(UiArgs),
    /// Show your name and role in the cluster
    Whoami,
    /// Manage saved clusters: their addresses and credentials
    #[command(subcommand)]
    Context(ContextCommand),
    /// Print a shell completion script
    Completion { shell: Shell },
    /// Write the man pages to a directory
    #[command(hide = true)]
    Man { dir: PathBuf },
    /// Show the versions of goatctl and of all managers and workers
    Version {
        /// Only show the version of goatctl, without contacting a manager
        #[arg(long)]
        client: bool,
    },
}

#[derive(Debug, Args)]
pub struct RunArgs {
    /// Service name [default: derived from the image, with a random suffix]
    #[arg(long)]
    pub name: Option<String>,
    #[command(flatten)]
    pub spec: Box<SpecFlags>,
    #[command(flatten)]
    pub wait: ConvergeFlags,
    /// Image and its arguments; with --driver process, a program and its arguments. Options must come first
    #[arg(
        value_name = "IMAGE [ARGS]",
        help_heading = "Arguments",
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    pub words: Vec<String>,
}

/// How long to wait for a change to take effect.
#[derive(Debug, Args)]
#[command(next_help_heading = "Wait options")]
pub struct WaitFlags {
    /// Exit as soon as the change is accepted, without waiting for it to take effect
    #[arg(short, long, action = clap::ArgAction::Set, num_args = 0..=1, require_equals = true, value_name = "BOOL")]
    #[arg(
        default_value_t = false,
        default_missing_value = "true",
        hide_default_value = true,
        hide_possible_values = true
    )]
    pub detach: bool,
    /// Maximum time to wait
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = values::timeout)]
    pub wait_timeout: Duration,
    /// Only print the ID, as soon as the change is accepted
    #[arg(short, long, conflicts_with = "output")]
    pub quiet: bool,
}

/// How long to wait for the tasks that a change starts, and how long to monitor them.
#[derive(Debug, Args)]
#[command(next_help_heading = "Wait options")]
pub struct ConvergeFlags {
    #[command(flatten)]
    pub wait: WaitFlags,
    /// How long new tasks must keep running before the change counts as successful; 0 disables monitoring
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = values::duration_or_zero)]
    pub monitor: Duration,
}

#[derive(Debug, Args)]
pub struct ReadFlags {
    /// Read from the manager that answers, without confirming with the leader; the result may be outdated
    #[arg(long)]
    pub stale: bool,
}

#[derive(Debug, Args)]
pub struct ListFlags {
    /// Only print IDs or names, one per line
    #[arg(short, long, conflicts_with = "output")]
    pub quiet: bool,
    #[command(flatten)]
    pub read: ReadFlags,
}

#[derive(Debug, Subcommand)]
pub enum TaskCommand {
    /// List tasks
    #[command(visible_alias = "list")]
    Ls(ListTasksArgs),
    /// Show the details of a task, including why it is pending
    Inspect {
        /// SERVICE.SLOT, SERVICE if it has a single task, ID, or an ID prefix of at least 6 characters
        #[arg(value_name = "TASK")]
        reference: String,
        #[command(flatten)]
        read: ReadFlags,
    },
    /// Stop a task
    ///
    /// It is replaced at once, on the node that fits best. A replica of a service with --restart unless-stopped stays stopped
    /// until `goatctl service restart`.
    Stop {
        /// SERVICE.SLOT, SERVICE if it has a single task, or full ID
        #[arg(value_name = "TASK")]
        reference: String,
    },
    /// Print the output of a task
    Logs {
        /// SERVICE.SLOT, SERVICE if it has a single task, ID, or an ID prefix of at least 6 characters
        #[arg(value_name = "TASK")]
        reference: String,
        #[command(flatten)]
        flags: LogFlags,
    },
}

#[derive(Debug, Args)]
pub struct ListTasksArgs {
    /// Include tasks that have ended
    #[arg(short, long)]
    pub all: bool,
    /// Only tasks of this service
    #[arg(long)]
    pub service: Option<String>,
    /// Only tasks on this node
    #[arg(long)]
    pub node: Option<String>,
    /// Only tasks in this state
    #[arg(long, value_parser = values::enum_value::<TaskState>)]
    pub state: Option<String>,
    #[command(flatten)]
    pub list: ListFlags,
}

#[derive(Debug, Args)]
pub struct WhatIfArgs {
    /// Workers or managers whose machines are lost together [default: each machine in turn]
    #[arg(value_name = "NODE")]
    pub machines: Vec<String>,
    /// Lose all machines with one value of this label together, for each value in turn
    #[arg(long, value_name = "LABEL", conflicts_with = "machines", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub by: Option<String>,
    /// Also exit with 7 if a service would shrink, or be away while it moves
    #[arg(long)]
    pub strict: bool,
}

#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Follow new events
    #[arg(short, long)]
    pub follow: bool,
    /// Only events of this service
    #[arg(long, value_name = "SERVICE")]
    pub service: Option<String>,
    /// Number of past events to show
    #[arg(short = 'n', long, value_name = "N")]
    pub tail: Option<u32>,
    /// Only events since this time: relative, as in 10m, or RFC 3339, as in 2026-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = values::events_since)]
    pub since: Option<u64>,
    /// Only events from this log index on
    #[arg(long, value_name = "INDEX", default_value_t = 0, hide_default_value = true)]
    pub since_index: u64,
}

impl Command {
    pub const fn converge_flags(&self) -> Option<&ConvergeFlags> {
        use ServiceCommand::{Create, Restart, Resume, Rollback, Scale, Update};
        match self {
            Self::Run(args) => Some(&args.wait),
            Self::Apply(args) => Some(&args.wait),
            Self::Volume(VolumeCommand::Move(args)) => Some(&args.wait),
            Self::Volume(VolumeCommand::Backup(args)) => Some(&args.wait),
            Self::Volume(VolumeCommand::Restore(args)) => Some(&args.wait),
            Self::Volume(VolumeCommand::Import(args)) => Some(&args.wait),
            Self::Rebalance { wait, .. }
            | Self::Service(Create { wait, .. } | Update { wait, .. } | Scale { wait, .. })
            | Self::Service(Restart { wait, .. } | Rollback { wait, .. } | Resume { wait, .. }) => Some(wait),
            _ => None,
        }
    }
}

impl ConvergeFlags {
    /// Refuses a wait that cannot succeed, before anything is changed.
    pub fn check(&self) -> Result<(), Failure> {
        if self.wait.detach || self.monitor < self.wait.wait_timeout {
            return Ok(());
        }
        let [monitor, timeout] = [self.monitor, self.wait.wait_timeout].map(humantime::format_duration);
        Err(Failure::usage(format!("--monitor ({monitor}) must be shorter than --wait-timeout ({timeout})"))
            .with_hint("raise --wait-timeout, or lower --monitor"))
    }
}

#[cfg(test)]
mod tests;
