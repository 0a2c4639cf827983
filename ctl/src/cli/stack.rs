//! The arguments of `apply` and `stack`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use super::{ConvergeFlags, ListFlags, ReadFlags, WaitFlags};

/// The images whose tags are resolved to digests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ResolveImages {
    Always,
    /// Only new and changed ones.
    Changed,
    Never,
}

#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// Compose file, a directory that contains one, or - for standard input; can be repeated [default: $COMPOSE_FILE, or the
    /// working directory]
    #[arg(short, long, value_name = "FILE")]
    pub file: Vec<PathBuf>,
    /// Name of the stack [default: $COMPOSE_PROJECT_NAME, `name` in the file, or the name of its directory]
    #[arg(long, short = 'p', alias = "project-name", value_name = "NAME")]
    pub stack: Option<String>,
    /// File with variables for the Compose file; can be repeated [default: .env next to it]
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<PathBuf>,
    /// Also deploy the services with this profile; can be repeated [default: $COMPOSE_PROFILES]
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// Directory at which relative paths start [default: that of the first file]
    #[arg(long, value_name = "DIR")]
    pub project_directory: Option<PathBuf>,
    /// Also build the images that a registry has
    #[arg(long, conflicts_with = "no_build")]
    pub build: bool,
    /// Build no image; services keep those that they have
    #[arg(long)]
    pub no_build: bool,
    /// Only show what would change
    #[arg(long)]
    pub dry_run: bool,
    /// Remove services of the stack that the file does not contain
    #[arg(long)]
    pub prune: bool,
    /// Apply the file although a mount gets other data or none, or data gets a second writer
    #[arg(long)]
    pub force: bool,
    /// Which images to pin to the digests that their tags have now; `always` updates services whose tags have moved
    #[arg(long, value_name = "WHICH", default_value = "changed")]
    pub resolve_image: ResolveImages,
    /// Why the services are changed; shown by `service history`
    #[arg(short, long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    pub message: String,
    #[command(flatten)]
    pub wait: ConvergeFlags,
}

#[derive(Debug, Subcommand)]
pub enum StackCommand {
    /// List stacks
    #[command(visible_alias = "list")]
    Ls(ListFlags),
    /// List the services of a stack
    Services {
        stack: String,
        #[command(flatten)]
        list: ListFlags,
    },
    /// List the tasks of a stack
    Ps {
        stack: String,
        /// Include tasks that have ended
        #[arg(short, long)]
        all: bool,
        #[command(flatten)]
        list: ListFlags,
    },
    /// Print a Compose file with the current services of a stack
    Export {
        stack: String,
        #[command(flatten)]
        read: ReadFlags,
    },
    /// Remove all services of stacks and wait until their tasks have stopped
    #[command(visible_alias = "remove")]
    Rm {
        #[arg(value_name = "STACK", required = true)]
        stacks: Vec<String>,
        #[command(flatten)]
        wait: WaitFlags,
    },
}

#[derive(Debug, Args)]
pub struct ExportDockerArgs {
    /// Name of the docker context to create
    #[arg(required_unless_present = "dir")]
    pub name: Option<String>,
    /// Address that a manager serves with --docker-listen [default: the first manager, port 2376]
    #[arg(long, value_name = "HOST:PORT")]
    pub docker_address: Option<String>,
    /// Write ca.pem, cert.pem and key.pem to this directory, and print the environment for Docker's clients
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub enum ImportCommand {
    /// Copy the networks, configs, secrets, node labels and services of a Docker Swarm, which is only read
    Swarm(ImportSwarmArgs),
}

#[derive(Debug, Args)]
pub struct ImportSwarmArgs {
    /// The docker context of one of the Swarm's managers
    #[arg(long, value_name = "CONTEXT", default_value = "default")]
    pub from: String,
    /// The docker context of this cluster, from `context export-docker`
    #[arg(long, value_name = "CONTEXT")]
    pub to: String,
    /// Directory with one file for each secret, named like the secret
    #[arg(long, value_name = "DIR")]
    pub secrets: Option<PathBuf>,
    /// Only list the objects that would be copied
    #[arg(long)]
    pub dry_run: bool,
}
