//! Arguments of `cluster`, `context`, `manager` and `operator`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::WaitFlags;
use super::route::RouteSettingsFlags;
use crate::values;

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Print a join token and the command that uses it
    JoinToken {
        /// Role of the joining machine
        #[arg(value_enum)]
        role: JoinRole,
        /// Create a new token and invalidate all earlier ones of this role
        #[arg(long)]
        rotate: bool,
        /// Only print the token
        #[arg(short, long, conflicts_with = "output")]
        quiet: bool,
    },
    /// Show or rotate the certificate authority
    Ca {
        #[command(subcommand)]
        command: Option<CaCommand>,
    },
    /// Create credentials for another user
    IssueClient(super::IssueClientArgs),
    /// List users, change their roles, and revoke their certificates
    #[command(subcommand)]
    Client(ClientCommand),
    #[command(flatten)]
    Keys(super::KeyCommand),
    /// Show the settings for all services, or change them
    Settings(SettingsFlags),
    /// Show the webhook that gets lost nodes and leaders, failed updates, runs and backups, and expiring certificates
    Webhook {
        #[command(subcommand)]
        command: Option<WebhookCommand>,
    },
    /// Enable the features of a new version, once all managers run it; cannot be undone
    ///
    /// After an upgrade of the managers, the cluster keeps using a data format that the previous version can read, so
    /// that every manager can still be downgraded. This command switches to the newest format that all managers
    /// support. Older managers are refused from then on. Running it again has no effect.
    Upgrade,
    /// Remove a machine from the cluster: a worker is drained first, a leading manager transfers leadership first
    ///
    /// The process on the machine then ends with exit code 3. The restrictions of `manager rm` apply to managers.
    Leave {
        /// Name of the worker or manager
        name: String,
        /// Which one is meant, if a worker and a manager have the same name
        #[arg(long = "as", value_enum, value_name = "ROLE")]
        role: Option<JoinRole>,
        /// For a worker: drain gracefully within this time (see `node drain`)
        #[arg(long, value_name = "DURATION", value_parser = values::timeout)]
        deadline: Option<Duration>,
        /// For a worker: leave although it has the data of volumes
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        options: super::DrainFlags,
        #[command(flatten)]
        wait: WaitFlags,
    },
    /// Announce an outage of all managers, so that tasks with leases keep running
    ///
    /// Tasks with `--on-disconnect stop` or `stop-if-isolated` stop when their worker has not reached a leader for the
    /// duration of its lease. A freeze extends the leases, so that all managers can be stopped for a while. In
    /// exchange, such tasks are not moved away from a lost worker until the freeze is over. The freeze ends by itself.
    /// A new leader starts it again with its full duration. `--stop` ends it early: workers return to short leases with
    /// their next heartbeat; the leases of workers that are not connected last until the end of the freeze.
    Freeze {
        /// Duration of the outage, up to 24h
        #[arg(long = "for", value_name = "DURATION", value_parser = values::timeout, required_unless_present = "stop")]
        length: Option<Duration>,
        /// End the current freeze
        #[arg(long, conflicts_with = "length")]
        stop: bool,
    },
}

#[derive(Debug, Subcommand)]
pub enum WebhookCommand {
    /// Post each notice to this URL, as JSON, at least once
    Set {
        /// - reads it from standard input. It is stored like a secret
        url: String,
        /// PEM file with the root of the receiver's certificate, if managers do not trust it
        #[arg(long, value_name = "FILE")]
        ca: Option<PathBuf>,
    },
    /// Post a notice now, and wait until it is accepted
    Test,
    /// Remove the webhook, with the notices that wait for it
    #[command(visible_alias = "remove")]
    Rm,
}

#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// List the names that certificates were issued for, and the revoked names
    ///
    /// Certificates issued before the cluster was upgraded to this format (`cluster upgrade`) appear once they are
    /// renewed.
    Ls {
        /// Only print names, one per line
        #[arg(short, long, conflicts_with = "output")]
        quiet: bool,
    },
    /// Replace the role of a user, with its stacks and rights
    ///
    /// It applies at once to all certificates of the name. Open commands and streams end if the user loses a right.
    #[command(mut_arg("role", |role| role.required(true)))]
    SetRole {
        /// Name, as shown by `cluster client ls`
        name: String,
        #[command(flatten)]
        grant: super::GrantFlags,
    },
    /// Revoke all certificates of a user
    ///
    /// The name cannot be used for new certificates until the certificate authority is rotated. The last admin cannot be
    /// revoked.
    Revoke {
        /// Name, as shown by `cluster client ls`
        name: String,
    },
}

#[derive(Debug, Subcommand)]
pub enum CaCommand {
    /// Replace the certificate authority and all certificates, without dropping connections
    ///
    /// The new authority is announced first. It starts to sign when every member trusts it, and the old one is dropped
    /// when every member has a new certificate. Nodes that are down are not waited for and must join again. Old user
    /// credentials become invalid at the end: yours are renewed if this command waits; other users run `goatctl context
    /// renew` during the rotation.
    Rotate {
        #[command(flatten)]
        wait: WaitFlags,
    },
}

/// Role of a machine that joins or leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum JoinRole {
    Manager,
    Worker,
}

impl JoinRole {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Manager => "manager",
            Self::Worker => "worker",
        }
    }
}

#[derive(Debug, Subcommand)]
pub enum ContextCommand {
    /// Save a cluster's addresses (-H) and a copy of the credentials, and make it the current context
    Add {
        name: String,
        /// Credentials file, as written by `goat-manager init` or `cluster issue-client`
        file: Option<PathBuf>,
    },
    /// List saved contexts
    Ls,
    /// Switch to another context
    Use { name: String },
    /// Delete a context and its copy of the credentials
    Rm { name: String },
    /// Renew the certificate in the current credentials; it is valid for one year
    Renew,
    /// Make the current credentials usable for `docker` and other clients of a manager's Docker Engine API
    ExportDocker(super::ExportDockerArgs),
    /// Serve the cluster's Docker Engine API on a local socket, through whichever manager is available
    ServeDocker {
        /// Path of the Unix socket. Root and the current user can use it, with the rights of the current credentials
        socket: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
pub enum ManagerCommand {
    /// List the managers, including those that are joining or leaving
    Ls {
        /// Only print names, one per line
        #[arg(short, long, conflicts_with = "output")]
        quiet: bool,
    },
    /// Make a manager a voter as soon as it has caught up
    Promote {
        /// Name or number
        manager: String,
        #[command(flatten)]
        wait: WaitFlags,
    },
    /// Make a manager a non-voting learner; a leader transfers leadership first
    Demote {
        /// Name or number
        manager: String,
        /// Proceed even if the remaining voters cannot form a majority
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        wait: WaitFlags,
    },
    /// Change a manager's address after its machine has moved
    ///
    /// Start the manager at the new address (`listen`) first, since the cluster connects to it there. No other process
    /// has to be reconfigured or restarted.
    SetAddress {
        /// Name or number
        manager: String,
        /// Address at which managers, workers and clients reach it
        // Not named `address`: clap would confuse it with the global option.
        #[arg(value_name = "HOST:PORT")]
        new_address: String,
        /// Proceed even if the manager does not answer there
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        wait: WaitFlags,
    },
    /// Remove a manager from the cluster, whether it is running or not; a leader transfers leadership first
    ///
    /// A running manager process ends by itself. To add the machine again, empty its data directory and let it join. To
    /// replace a dead manager, remove it first, then let the new one join.
    Rm {
        /// Name or number
        manager: String,
        /// Proceed even if the remaining voters cannot form a majority
        #[arg(long)]
        force: bool,
        /// The manager's disk may be compromised: also replace both join tokens and the certificate authority, and list
        /// the services whose environment variables it contains
        #[arg(long)]
        compromised: bool,
        #[command(flatten)]
        wait: WaitFlags,
    },
}

#[derive(Debug, Subcommand)]
pub enum OperatorCommand {
    /// Inspect the Raft group and transfer leadership
    #[command(subcommand)]
    Raft(RaftCommand),
    /// Save, inspect and restore snapshots of the cluster state
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Collect the information for a bug report in a .tar.gz file
    ///
    /// Contains the version, options, metrics, recent log lines and directory sizes of every manager, and the status,
    /// nodes, services, tasks and events of the cluster, and the networks of up to 100 nodes. Values of environment
    /// variables, arguments, tokens and keys are removed. Members that do not answer are listed in the file and the output.
    Debug {
        /// New file to write [default: goat-debug-TIME.tar.gz]
        #[arg(short, long)]
        file: Option<PathBuf>,
    },
}

#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save the services, tasks and nodes of the running cluster to a file
    ///
    /// The file contains secrets (environment variables, the key of the certificate authority). It is only readable by
    /// its owner; keep it that way.
    Save {
        /// New file to write
        file: PathBuf,
    },
    /// Verify a snapshot and show a summary; contacts no manager
    Inspect { file: PathBuf },
    /// Restore services from a snapshot
    ///
    /// Missing secrets, configs, logins and networks that they need are restored, too.
    /// Shows the changes and asks for confirmation. Tasks of services that are the same as in the snapshot are not
    /// touched. Nodes, managers, certificates and tokens do not change. If all managers are lost, use `goat-manager
    /// init --from-snapshot` instead.
    Restore(RestoreSnapshotArgs),
}

#[derive(Debug, Args)]
pub struct RestoreSnapshotArgs {
    pub file: PathBuf,
    /// Restore only these services [default: all]
    #[arg(value_name = "NAME")]
    pub only: Vec<String>,
    /// Also remove services that the snapshot does not contain
    #[arg(long)]
    pub exact: bool,
    /// Allow a snapshot of another cluster
    #[arg(long)]
    pub from_other_cluster: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Restore although a job would run again or be stopped, or a service would lose data or start without it
    #[arg(long)]
    pub force: bool,
    /// The unlock key from the time of the snapshot, to restore secrets that were saved with autolock
    #[arg(long, value_name = "FILE")]
    pub unlock_key_file: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub enum RaftCommand {
    /// List the managers with their Raft term and log positions
    ListPeers {
        /// Only print names, one per line
        #[arg(short, long, conflicts_with = "output")]
        quiet: bool,
    },
    /// Transfer leadership to another manager
    TransferLeader {
        /// Name or number of the manager [default: the most up-to-date one]
        #[arg(long, value_name = "MANAGER", default_value = "", hide_default_value = true)]
        to: String,
    },
}

#[derive(Debug, Args)]
pub struct SettingsFlags {
    /// Move tasks to emptier nodes, one at a time, unless their service has --auto-rebalance=false
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub auto_rebalance: Option<bool>,
    /// Accept services with --privileged or with namespaces of the host
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub allow_privileged: Option<bool>,
    /// Give tasks that mount Docker's socket on a node with the label goat.manager the cluster's API
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub share_docker_api: Option<bool>,
    /// The role of those tasks; a viewer is enough for Traefik [default of a cluster: admin]
    #[arg(long, value_name = "ROLE", value_parser = ["viewer", "admin"])]
    pub docker_api_role: Option<String>,
    #[command(flatten)]
    pub routes: RouteSettingsFlags,
}
