//! Arguments of `volume`.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

use super::{ConvergeFlags, WaitFlags};
use crate::values::{self, Words};

/// A transfer may take hours.
fn patient(timeout: clap::Arg) -> clap::Arg {
    timeout.default_value("24h")
}

#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// List the volumes that tasks have mounted, with their nodes, sizes and lives
    #[command(visible_alias = "list")]
    Ls,
    /// Show a volume on each node that has it
    Inspect {
        /// Name of the volume
        name: String,
    },
    /// Delete a volume that no service mounts, with its data
    #[command(visible_alias = "remove")]
    Rm {
        /// Name of the volume
        name: String,
        /// Name or ID of its node; required if several nodes have the volume
        #[arg(long)]
        node: Option<String>,
        /// Only delete the record, as for a lost node: tasks that wait for the volume get an earlier copy, or start empty
        #[arg(long)]
        forget: bool,
        /// Delete an earlier copy although the one in use may be lost
        #[arg(short, long)]
        force: bool,
    },
    /// List the volumes that no service or earlier revision mounts; with --force, delete them with their data
    Prune {
        /// Delete them
        #[arg(short, long)]
        force: bool,
    },
    /// Move volumes to another node, with their tasks
    ///
    /// The files are copied while the tasks run. Then the tasks stop, the rest is copied and verified, and they start on
    /// the new node. The old copy stays until `volume rm NAME --node OLD`. The move continues without this command.
    #[command(visible_alias = "mv", mut_arg("wait_timeout", patient))]
    Move(MoveArgs),
    /// Save a volume with restic, or set a schedule for that
    ///
    /// Options that are omitted are those of the volume's last backup or schedule. With --schedule, the options are only
    /// stored. The node of the volume needs restic.
    #[command(mut_arg("wait_timeout", patient))]
    Backup(Box<BackupArgs>),
    /// List the backups of a volume in its store; without a name, the schedules and last results of all volumes
    Backups {
        /// Name of the volume
        name: Option<String>,
        /// The node that reads the store [default: that of the volume, if it is ready]
        #[arg(long, requires = "name")]
        node: Option<String>,
        #[command(flatten)]
        store: StoreFlags,
    },
    /// Restore a volume from a backup, on any node
    ///
    /// The backup is downloaded and verified first. Only then do the tasks stop, and start again with its files. A dump
    /// is passed to its load command in a running task; if the volume's node is lost, a task starts empty on another one first.
    #[command(mut_arg("wait_timeout", patient))]
    Restore(Box<RestoreArgs>),
    /// Fill a volume with a directory or a tar archive of this machine
    ///
    /// The volume is created if it does not exist. Its tasks stop only when all files have arrived, and start again with them.
    #[command(mut_arg("wait_timeout", patient))]
    Import(Box<VolumeImportArgs>),
    /// Copy the files of a volume into a new directory or tar archive on this machine
    ///
    /// No task has to run, and none is stopped. For a consistent copy of a database, scale its service to 0 first.
    /// That deletes its files outside of named volumes and paths of the node.
    Export {
        /// Name of the volume
        name: String,
        /// A directory that is absent or empty, a new file NAME.tar, or - for an archive on standard output
        destination: PathBuf,
        /// Name or ID of the node whose copy is read [default: the one that tasks use]
        #[arg(long)]
        node: Option<String>,
    },
    /// List the moves, backups and restores in progress, and the last ended ones
    Transfers,
    /// Cancel the move, backup or restore of a volume; its tasks continue where they were
    Cancel {
        /// Name of the volume
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct MoveArgs {
    /// Names of the volumes; those that a service mounts together must move together
    #[arg(value_name = "NAME", required = true)]
    pub names: Vec<String>,
    /// Name or full ID of the target [default: the node with the most free disk on which the tasks fit]
    #[arg(long, value_name = "NODE")]
    pub to: Option<String>,
    /// Stop and move all services that mount the volumes, with their other volumes
    #[arg(long)]
    pub all: bool,
    /// Replace a copy on the target, such as the one that an earlier move has left
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub wait: ConvergeFlags,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Store [default: that of the volume's backups]")]
pub struct StoreFlags {
    /// Repository of restic: a directory of the node, or S3, as in s3:https://s3.example.org/bucket
    #[arg(long = "store", value_name = "PATH|s3:URL")]
    pub repository: Option<String>,
    /// Secret with the password of the repository. Keep a copy outside of the cluster
    #[arg(long, value_name = "SECRET")]
    pub password_secret: Option<String>,
    /// Secret with the lines AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=...
    #[arg(long, value_name = "SECRET")]
    pub credentials_secret: Option<String>,
}

#[derive(Debug, Args)]
pub struct BackupArgs {
    /// Name of the volume
    pub name: String,
    /// Stop the volume's tasks while its files are read
    #[arg(long, group = "method")]
    pub stop: bool,
    /// Pause them instead; the files are then as after a crash
    #[arg(long, group = "method")]
    pub pause: bool,
    /// Save the output of a command in the running task instead of the files, as in 'pg_dump -U postgres -Fc app'
    #[arg(long, group = "method", value_name = "COMMAND", value_parser = values::words)]
    pub dump: Option<Words>,
    /// The command that loads such a dump in `volume restore`; empty removes it
    #[arg(long, value_name = "COMMAND", value_parser = values::words, conflicts_with_all = ["stop", "pause"])]
    pub load: Option<Words>,
    /// The service in which the command runs, if several mount the volume
    #[arg(long, requires = "dump")]
    pub service: Option<String>,
    /// Accept the volume's data as right, although it has started empty or has shrunk. Backups of its earlier life stay
    #[arg(long, conflicts_with = "schedule")]
    pub confirm: bool,
    /// Make backups at these times, as in '0 3 * * *', instead of now; empty removes the schedule
    #[arg(long, value_name = "CRON")]
    pub schedule: Option<String>,
    /// Time zone of the schedule, as in Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE", requires = "schedule")]
    pub time_zone: Option<String>,
    /// Keep this many of the newest backups. Without any --keep option, all backups stay
    #[arg(long, value_name = "N")]
    pub keep_last: Option<u32>,
    /// Keep the last backup of this many days
    #[arg(long, value_name = "N")]
    pub keep_daily: Option<u32>,
    /// Keep the last backup of this many weeks
    #[arg(long, value_name = "N")]
    pub keep_weekly: Option<u32>,
    /// Keep the last backup of this many months
    #[arg(long, value_name = "N")]
    pub keep_monthly: Option<u32>,
    /// Delete the stored options and the schedule. The backups stay in their store
    #[arg(long, conflicts_with_all = ["method", "schedule", "repository", "load", "confirm"])]
    pub forget: bool,
    #[command(flatten)]
    pub store: StoreFlags,
    #[command(flatten)]
    pub wait: ConvergeFlags,
}

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Name of the volume that was saved
    pub name: String,
    /// ID of the backup, or its beginning [default: the newest]
    #[arg(long, value_name = "ID")]
    pub backup: Option<String>,
    /// Name or full ID of the target [default: the volume's node if it is ready, otherwise one on which its tasks fit]
    #[arg(long, value_name = "NODE")]
    pub to: Option<String>,
    /// Restore into a volume with this name instead
    #[arg(long = "as", value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub new_name: Option<String>,
    /// Replace the volume's data. A copy on another node is set aside; if that node does not respond, it must be off
    #[arg(long)]
    pub force: bool,
    /// Pass a dump to this command in the running task [default: the --load of the volume's backups]
    #[arg(long, value_name = "COMMAND", value_parser = values::words, conflicts_with = "to")]
    pub load: Option<Words>,
    /// The service in which the command runs, if several mount the volume
    #[arg(long, conflicts_with = "to")]
    pub service: Option<String>,
    #[command(flatten)]
    pub store: StoreFlags,
    #[command(flatten)]
    pub wait: ConvergeFlags,
}

#[derive(Debug, Args)]
pub struct VolumeImportArgs {
    /// Name of the volume
    pub name: String,
    /// A directory, a tar archive (plain or with gzip), or - for an archive on standard input
    pub source: PathBuf,
    /// Name or full ID of the target [default: the volume's node if it is ready, otherwise one on which its tasks fit]
    #[arg(long, value_name = "NODE")]
    pub to: Option<String>,
    /// Owner of all files of a directory [default: their present owners]
    #[arg(long, value_name = "UID:GID", value_parser = owner)]
    pub owner: Option<(u32, u32)>,
    /// Replace the volume's data. A copy on another node is set aside; if that node does not respond, it must be off
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    pub wait: ConvergeFlags,
}

fn owner(text: &str) -> Result<(u32, u32), String> {
    let (user, group) = text.split_once(':').unwrap_or((text, text));
    user.parse().ok().zip(group.parse().ok()).ok_or_else(|| "expected numbers, as in 999:999".into())
}

impl ConvergeFlags {
    /// Returns the flags of a move that is part of another command.
    pub fn for_move(flags: &WaitFlags) -> Self {
        const DAY: std::time::Duration = std::time::Duration::from_secs(24 * 3_600);
        let wait = WaitFlags { detach: false, wait_timeout: flags.wait_timeout.max(DAY), quiet: flags.quiet };
        Self { wait, monitor: std::time::Duration::ZERO }
    }
}
