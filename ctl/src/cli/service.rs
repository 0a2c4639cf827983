//! The arguments of `service` and `job`.

use clap::Subcommand;

use super::{ConvergeFlags, ListFlags, ReadFlags, WaitFlags};
use crate::spec::SpecFlags;
use crate::spec::list_changes::ListChanges;

#[derive(Debug, Subcommand)]
pub enum ServiceCommand {
    /// Create a service and wait until it is running
    Create {
        /// Service name [default: derived from the image, with a random suffix]
        #[arg(long)]
        name: Option<String>,
        #[command(flatten)]
        spec: Box<SpecFlags>,
        #[command(flatten)]
        wait: ConvergeFlags,
        /// Image, then its arguments (after -- if they start with a dash); with --driver process, a program and its
        /// arguments
        #[arg(value_name = "IMAGE [-- ARGS]", help_heading = "Arguments")]
        words: Vec<String>,
    },
    /// Update a service; options that are not given keep their current value
    ///
    /// Tasks are replaced one by one if the change requires it. The next one is replaced when the new one has run for
    /// --update-monitor. If it fails before that, the update is paused, or as --update-failure-action says.
    ///
    /// --env and --label add to the current values. --publish, --mount, --constraint, --command and the arguments after --
    /// replace the current values. Options that end with -add and -rm change single entries.
    ///
    /// Tasks on nodes that --constraint or --max-per-node now excludes are moved one at a time. New labels only apply
    /// to tasks that are started later; --restart and --on-disconnect also apply to running tasks.
    Update {
        /// Name or full ID
        #[arg(value_name = "SERVICE")]
        reference: String,
        /// New image
        #[arg(long)]
        image: Option<String>,
        /// Why the service is changed; shown by `service history`
        #[arg(short, long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        message: String,
        #[command(flatten)]
        lists: Box<ListChanges>,
        /// Replace all tasks, even if no change requires it
        #[arg(long, help_heading = "Service options")]
        force: bool,
        #[command(flatten)]
        spec: Box<SpecFlags>,
        #[command(flatten)]
        wait: ConvergeFlags,
        /// New arguments
        #[arg(last = true, help_heading = "Arguments")]
        args: Vec<String>,
    },
    /// Restore what the service ran before its last update, except for the number of replicas
    Rollback {
        /// Name or full ID
        #[arg(value_name = "SERVICE")]
        reference: String,
        /// Revision to restore [default: the last earlier one that did not fail]
        #[arg(long, value_name = "REVISION")]
        to: Option<u32>,
        /// Roll back although a mount gets other data or none
        #[arg(long)]
        force: bool,
        /// Why the service is changed; shown by `service history`
        #[arg(short, long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        message: String,
        #[command(flatten)]
        wait: ConvergeFlags,
    },
    /// Replace all tasks of a service one by one, without changing it
    ///
    /// Replicas that wait after failures, were given up or were stopped start again at once.
    Restart {
        /// Name or full ID
        #[arg(value_name = "SERVICE")]
        reference: String,
        /// Only replace the task of this slot
        slot: Option<u32>,
        #[command(flatten)]
        wait: ConvergeFlags,
    },
    /// Pause the update of a service: no further tasks are replaced
    Pause {
        /// Name or full ID
        #[arg(value_name = "SERVICE")]
        reference: String,
    },
    /// Continue an update that was paused, that has paused because tasks failed, or that waits after --canary
    #[command(visible_alias = "promote")]
    Resume {
        /// Name or full ID
        #[arg(value_name = "SERVICE")]
        reference: String,
        #[command(flatten)]
        wait: ConvergeFlags,
    },
    /// List the revisions of a service: who changed what, when, and with which result
    History {
        /// Name, ID, or an ID prefix of at least 6 characters
        #[arg(value_name = "SERVICE")]
        reference: String,
        #[command(flatten)]
        read: ReadFlags,
    },
    /// Show what differs between two revisions of a service
    Diff {
        /// Name, ID, or an ID prefix of at least 6 characters
        #[arg(value_name = "SERVICE")]
        reference: String,
        /// Earlier revision [default: the one before TO]
        #[arg(value_name = "FROM")]
        from: Option<u32>,
        /// Later revision [default: the current one]
        #[arg(value_name = "TO")]
        to: Option<u32>,
        #[command(flatten)]
        read: ReadFlags,
    },
    /// List services
    #[command(visible_alias = "list")]
    Ls(ListFlags),
    /// List the tasks of a service, including earlier attempts of each slot
    Ps {
        /// Name, ID, or an ID prefix of at least 6 characters
        #[arg(value_name = "SERVICE")]
        reference: String,
        /// Only show tasks that have not ended
        #[arg(long)]
        current: bool,
        #[command(flatten)]
        list: ListFlags,
    },
    /// Print the output of all tasks of a service; --follow includes tasks that start later
    Logs {
        /// Name, ID, or an ID prefix of at least 6 characters
        #[arg(value_name = "SERVICE")]
        reference: String,
        #[command(flatten)]
        flags: super::LogFlags,
    },
    /// Show the details of a service
    Inspect {
        /// Name, ID, or an ID prefix of at least 6 characters
        #[arg(value_name = "SERVICE")]
        reference: String,
        #[command(flatten)]
        read: ReadFlags,
    },
    /// Change the number of replicas
    Scale {
        /// Name or full ID
        #[arg(value_name = "SERVICE")]
        reference: String,
        /// Number of tasks to keep running
        #[arg(allow_negative_numbers = true)]
        replicas: u32,
        #[command(flatten)]
        wait: ConvergeFlags,
    },
    /// Remove services and wait until their tasks have stopped
    #[command(visible_alias = "remove")]
    Rm {
        /// Names or full IDs
        #[arg(value_name = "SERVICE", required = true)]
        references: Vec<String>,
        #[command(flatten)]
        wait: WaitFlags,
    },
}

#[derive(Debug, Subcommand)]
pub enum JobCommand {
    /// List jobs with their last and next runs
    #[command(visible_alias = "list")]
    Ls(ListFlags),
    /// List the runs of a job, newest first
    Runs {
        /// Name, ID, or an ID prefix of at least 6 characters
        #[arg(value_name = "JOB")]
        reference: String,
        #[command(flatten)]
        read: ReadFlags,
    },
    /// Start a run of a job now, and wait until it has ended
    ///
    /// The schedule of the job stays as it is. Create jobs with `goatctl run --mode replicated-job` or `service create`.
    Run {
        /// Name or full ID
        #[arg(value_name = "JOB")]
        reference: String,
        /// Why the run is started; shown by `job runs`
        #[arg(short, long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        message: String,
        #[command(flatten)]
        wait: WaitFlags,
    },
    /// Stop the run that is in progress
    Stop {
        /// Name or full ID
        #[arg(value_name = "JOB")]
        reference: String,
    },
    /// Print the output of the tasks of a run, one after the other
    Logs {
        /// Name, ID, or an ID prefix of at least 6 characters
        #[arg(value_name = "JOB")]
        reference: String,
        /// Number of the run [default: the last one]
        #[arg(long, value_name = "RUN")]
        run: Option<u32>,
        /// Prefix each line with its time
        #[arg(short, long)]
        timestamps: bool,
    },
}
