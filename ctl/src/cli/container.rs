//! Arguments of the commands for what containers need: `exec`, logs, `secret`, `config` and `registry`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use goat_proto::v1;

use crate::values;

#[derive(Debug, Args)]
pub struct ExecArgs {
    /// Send the standard input to the command
    #[arg(short, long)]
    pub interactive: bool,
    /// Run the command in a terminal
    #[arg(short, long)]
    pub tty: bool,
    /// User of the command [default: as the task]
    #[arg(short, long, value_name = "USER", default_value = "", hide_default_value = true)]
    pub user: String,
    /// Working directory of the command [default: as the task]
    #[arg(short, long, value_name = "DIR", default_value = "", hide_default_value = true)]
    pub workdir: String,
    /// Set an environment variable, in addition to those of the task; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub env: Vec<String>,
    /// SERVICE.SLOT, SERVICE if it has a single task, ID, or an ID prefix of at least 6 characters
    #[arg(value_name = "TASK")]
    pub reference: String,
    /// The command and its arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    pub command: Vec<String>,
}

#[derive(Debug, Subcommand)]
pub enum FileCommand {
    /// Create one from a file or from standard input; its content cannot change later
    Create {
        name: String,
        /// File with the content, at most 500 KiB; - reads standard input
        file: PathBuf,
        /// Set a label; can be repeated
        #[arg(short, long, value_name = "KEY=VALUE", value_parser = values::label)]
        label: Vec<(String, String)>,
    },
    /// List names, sizes, and the services that use them
    #[command(visible_alias = "list")]
    Ls {
        /// Only print names
        #[arg(short, long, conflicts_with = "output")]
        quiet: bool,
    },
    /// Show the details; for a config, also its content
    Inspect { name: String },
    /// Remove those that no service uses
    #[command(visible_alias = "remove")]
    Rm {
        #[arg(required = true)]
        names: Vec<String>,
        /// Also remove what only earlier revisions of services use; these cannot be restored any more
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Clone, Copy, Default, Args)]
pub struct LogFlags {
    /// Follow the output
    #[arg(short, long)]
    pub follow: bool,
    /// Number of lines to show from the end of each task's output
    #[arg(short = 'n', long, value_name = "N")]
    pub tail: Option<u32>,
    /// Prefix each line with its time
    #[arg(short, long)]
    pub timestamps: bool,
    /// Only output since this time: relative, as in 10m, or RFC 3339, as in 2026-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = values::since)]
    pub since: Option<u64>,
    /// Only output until this time
    #[arg(long, value_name = "TIME", value_parser = values::since, conflicts_with = "follow")]
    pub until: Option<u64>,
}

#[derive(Debug, Subcommand)]
pub enum RegistryCommand {
    /// Store a login, encrypted, or replace it; reads the password from standard input
    Login {
        /// HOST[:PORT], as in docker.io, or one repository, as in ghcr.io/team/app
        registry: String,
        /// Name of the user at the registry
        #[arg(short, long)]
        username: String,
        /// Let only deployers of this stack use the login [default: all deployers; a replaced login keeps its stack]
        #[arg(long)]
        stack: Option<String>,
        /// Accepted as in docker; the password is always read from standard input
        #[arg(long, hide = true)]
        password_stdin: bool,
    },
    /// List the logins, without their passwords
    #[command(visible_alias = "list")]
    Ls,
    /// Remove a login
    Logout {
        /// As `registry ls` shows it
        registry: String,
        /// Also remove a login that services use; their tasks may not start on nodes without the image
        #[arg(long)]
        force: bool,
    },
}

impl LogFlags {
    pub fn request(self, reference: String) -> v1::TaskLogsRequest {
        let Self { follow, tail, timestamps, since, until: until_ms } = self;
        let from = since.map(|ms| v1::LogPosition { at_ns: ms.saturating_mul(1_000_000), records: 0 });
        v1::TaskLogsRequest {
            reference,
            follow,
            tail,
            timestamps,
            cursor: from.map(|_| v1::LogCursor { stdout: from, stderr: from }),
            until_ms,
        }
    }
}

#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Protect secrets with an unlock key, which managers need after each restart
    #[command(subcommand)]
    Autolock(AutolockCommand),
    /// Give the unlock key to all managers
    Unlock {
        /// File with the key; - for standard input
        #[arg(value_name = "FILE")]
        key_file: PathBuf,
    },
    /// Encrypt all secrets, configs and logins with a new data key
    RotateKey,
}

#[derive(Debug, Subcommand)]
pub enum AutolockCommand {
    /// Switch autolock on, or replace the unlock key
    On {
        /// New file for the key. Keep it away from managers and backups; without it, all secrets are lost
        #[arg(value_name = "FILE")]
        key_file: PathBuf,
    },
    /// Store the data key unencrypted again
    Off,
}

#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// Send images of this machine's Docker to the cluster; services can then use their names
    Push {
        #[arg(value_name = "IMAGE", required = true)]
        images: Vec<String>,
    },
    /// List the images that were pushed or built; a name in parentheses is no tag
    #[command(visible_alias = "list")]
    Ls {
        /// Only print digests, one per line
        #[arg(short, long, conflicts_with = "output")]
        quiet: bool,
    },
    /// Remove tags or images; an image stays as long as a revision has it
    #[command(visible_alias = "remove")]
    Rm {
        /// A tag, or the beginning of a digest
        #[arg(value_name = "IMAGE", required = true)]
        references: Vec<String>,
    },
}
