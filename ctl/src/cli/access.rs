//! Arguments of roles, `audit` and `ui`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::values;

const ROLES: [&str; 3] = ["viewer", "deployer", "admin"];

#[derive(Debug, Args)]
pub struct GrantFlags {
    /// A viewer reads, without the values of variables; a deployer also changes its stacks; an admin may do everything
    #[arg(long, value_parser = ROLES)]
    pub role: Option<String>,
    /// A stack of the deployer; can be repeated
    #[arg(long = "stack", value_name = "STACK", value_delimiter = ',', requires = "role")]
    pub stacks: Vec<String>,
    /// Also allow reading the output of tasks (logs), or exec and cp (exec); can be repeated
    #[arg(long = "allow", value_name = "RIGHT", value_delimiter = ',', value_parser = ["logs", "exec"], requires = "role")]
    pub rights: Vec<String>,
}

#[derive(Debug, Args)]
pub struct IssueClientArgs {
    /// Name of the user. Without --role, a new name is an admin and a known one keeps its role
    pub name: String,
    /// File to write; keep it secret
    #[arg(short, long, value_name = "FILE")]
    pub file: PathBuf,
    #[command(flatten)]
    pub grant: GrantFlags,
    /// Let the certificate end after this time, as in 1h; no renewal extends it [default: a year, renewable]
    #[arg(long, value_name = "DURATION", value_parser = values::timeout)]
    pub valid_for: Option<Duration>,
}

#[derive(Debug, Args)]
pub struct AuditArgs {
    /// Keep printing new entries, also across a failover
    #[arg(short, long)]
    pub follow: bool,
    /// Only this many of the newest entries, up to 1000
    #[arg(short = 'n', long, value_name = "N")]
    pub tail: Option<u32>,
    /// Only entries since this time, as in 10m or 2026-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = values::since)]
    pub since: Option<u64>,
    /// Only requests of this client
    #[arg(long, value_name = "NAME")]
    pub client: Option<String>,
    /// Only actions that begin with these words, as in exec or "service scale"
    #[arg(long, value_name = "WORDS")]
    pub action: Option<String>,
    /// Only requests about this object; a service includes its tasks
    #[arg(long, value_name = "NAME")]
    pub target: Option<String>,
    /// Only requests about the services of this stack
    #[arg(long)]
    pub stack: Option<String>,
    /// Only requests with this outcome
    #[arg(long, value_parser = ["done", "failed", "denied"])]
    pub outcome: Option<String>,
}

#[derive(Debug, Args)]
pub struct UiArgs {
    /// Port on 127.0.0.1 [default: a free one]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    pub port: u16,
    /// Only print the link, without opening a browser
    #[arg(long)]
    pub no_open: bool,
    /// The program and the directory of a test cluster, for buttons that break it. goatctl then ends with its standard input
    #[arg(long, hide = true, num_args = 2, value_names = ["PROGRAM", "DIR"])]
    pub testcluster: Vec<PathBuf>,
}
